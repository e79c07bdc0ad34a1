//! Tests of record batches.

use std::io::Write;

use bytes::{Bytes, BytesMut};
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression as TheirCompression, Record as Theirs, RecordBatchDecoder, RecordBatchEncoder,
    RecordEncodeOptions, TimestampType,
};
use proptest::prelude::*;

use crate::batch::CHECKSUMMED_FROM;
use crate::{
    Batch, BatchBuilder, Compression, HEADER_BYTES, InvalidBatch, InvalidRecords, NextRecord, RecordContents,
    Records,
};

#[derive(Clone, Debug, PartialEq, Eq)]
struct OwnedRecord {
    timestamp_ms: i64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
}

fn record() -> impl Strategy<Value = OwnedRecord> {
    let headers = prop::collection::vec(("[a-c]{0,2}", any::<Option<Vec<u8>>>()), 0..4);
    let times = -1_i64..4_000_000_000_000;
    (times, any::<Option<Vec<u8>>>(), any::<Option<Vec<u8>>>(), headers).prop_map(
        |(timestamp_ms, key, value, headers)| OwnedRecord {
            timestamp_ms,
            key,
            value,
            headers,
        },
    )
}

fn build_batch(base_offset: i64, records: &[OwnedRecord]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(base_offset);
    for (offset, record) in (base_offset..).zip(records) {
        let headers: Vec<_> = record
            .headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_deref()))
            .collect();
        let entry = RecordContents {
            timestamp_ms: record.timestamp_ms,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
        };
        builder.push(offset, &entry);
    }
    assert_eq!(builder.is_empty(), records.is_empty());
    let bytes = builder.len();
    let batch = builder.finish();
    assert_eq!(batch.len(), bytes);
    batch
}

/// Decodes all records of a batch.
fn decode_records(batch: &Batch<'_>) -> Vec<OwnedRecord> {
    let mut records = Records::new(batch, 1 << 20).unwrap();
    let mut all = Vec::new();
    while let Some(next) = records.next().unwrap() {
        let NextRecord::Record(record) = next else {
            panic!("none is too large")
        };
        let headers = record.headers().map(|header| {
            let name = String::from_utf8(header.name.to_vec()).unwrap();
            (name, header.value.map(<[u8]>::to_vec))
        });
        all.push(OwnedRecord {
            timestamp_ms: batch.first_timestamp_ms() + record.timestamp_delta_ms,
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers.collect(),
        });
    }
    all
}

/// Returns `batch` with its records replaced by `body` and its compression type set to `kind`.
fn with_body(batch: &[u8], kind: u8, body: &[u8]) -> Vec<u8> {
    let mut batch = [&batch[..HEADER_BYTES], body].concat();
    let length = batch.len() as i32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = kind;
    let checksum = crc_fast::crc32_iscsi(&batch[CHECKSUMMED_FROM..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

proptest! {
    #[test]
    fn others_read_what_we_write(records in prop::collection::vec(record(), 1..12), offset in 0..1_i64 << 40) {
        let batch = build_batch(offset, &records);
        let (own, rest) = Batch::read(&batch).unwrap();
        prop_assert!(rest.is_empty());
        prop_assert_eq!(own.check(), Ok(()));
        prop_assert_eq!(own.base_offset(), offset);
        prop_assert_eq!(own.max_timestamp_ms(), records.iter().map(|record| record.timestamp_ms).max().unwrap());
        prop_assert_eq!(&decode_records(&own), &records);
        let theirs = RecordBatchDecoder::decode(&mut Bytes::from(batch)).unwrap().records;
        prop_assert_eq!(theirs.len(), records.len());
        for ((theirs, own), offset) in theirs.iter().zip(&records).zip(offset..) {
            prop_assert_eq!((theirs.offset, theirs.timestamp), (offset, own.timestamp_ms));
            prop_assert_eq!(theirs.key.as_deref(), own.key.as_deref());
            prop_assert_eq!(theirs.value.as_deref(), own.value.as_deref());
            // The reference codec keeps only the last header of each name.
            let last: IndexMap<_, _> = own.headers.iter().cloned().collect();
            prop_assert_eq!(theirs.headers.len(), last.len());
            for (name, value) in &theirs.headers {
                prop_assert_eq!(last[name.as_str()].as_deref(), value.as_deref());
            }
        }
    }

    #[test]
    fn we_read_what_others_write(values in prop::collection::vec(any::<Option<Vec<u8>>>(), 1..12), producer_id in -1..9_i64) {
        let records: Vec<_> = values.iter().zip(0..).map(|(value, number)| Theirs {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 3,
            producer_id,
            producer_epoch: 5,
            timestamp_type: TimestampType::Creation,
            offset: i64::from(number),
            sequence: 70 + number,
            timestamp: 1_000_000 + i64::from(number),
            key: Some("key".into()),
            value: value.clone().map(Bytes::from),
            headers: IndexMap::from([(StrBytes::from_static_str("a"), None)]),
        }).collect();
        let mut out = BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: TheirCompression::None };
        RecordBatchEncoder::encode(&mut out, &records, &options).unwrap();
        let (batch, _) = Batch::read(&out).unwrap();
        prop_assert_eq!(batch.check(), Ok(()));
        prop_assert_eq!((batch.producer_id(), batch.producer_epoch(), batch.base_sequence()), (producer_id, 5, 70));
        let own = decode_records(&batch);
        prop_assert_eq!(own.len(), values.len());
        for ((own, value), number) in own.into_iter().zip(values).zip(0..) {
            let expected = OwnedRecord {
                timestamp_ms: 1_000_000 + number,
                key: Some(b"key".to_vec()),
                value,
                headers: vec![("a".into(), None)],
            };
            prop_assert_eq!(own, expected);
        }
    }

    #[test]
    fn all_compressions_are_read(records in prop::collection::vec(record(), 1..40)) {
        let plain = build_batch(0, &records);
        let body = &plain[HEADER_BYTES..];
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        gzip.write_all(body).unwrap();
        let snappy = snap::raw::Encoder::new().compress_vec(body).unwrap();
        let mut blocks = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
        let (first, second) = body.split_at(body.len() / 2);
        for half in [first, second] {
            let block = snap::raw::Encoder::new().compress_vec(half).unwrap();
            blocks.extend_from_slice(&(block.len() as u32).to_be_bytes());
            blocks.extend_from_slice(&block);
        }
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(body).unwrap();
        let zstd = zstd::encode_all(body, 1).unwrap();
        let all = [(1, gzip.finish().unwrap()), (2, snappy), (2, blocks), (3, lz4.finish().unwrap()), (4, zstd)];
        for (kind, body) in all {
            let batch = with_body(&plain, kind, &body);
            let (batch, _) = Batch::read(&batch).unwrap();
            prop_assert_eq!(batch.check(), Ok(()));
            prop_assert_eq!(&decode_records(&batch), &records, "compression {}", kind);
        }
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(body: Vec<u8>, kind in 0..8_u8, count: i32) {
        let mut start = build_batch(0, &[]);
        start[57..61].copy_from_slice(&count.to_be_bytes());
        let batch = with_body(&start, kind, &body);
        let (batch, _) = Batch::read(&batch).unwrap();
        let _ = batch.check();
        if let Ok(mut records) = Records::new(&batch, 100) {
            while let Ok(Some(_)) = records.next() {}
        }
        let _ = Batch::read(&body);
    }
}

#[test]
fn corrupt_batches_are_refused() {
    let record = OwnedRecord {
        timestamp_ms: 7,
        key: None,
        value: Some(b"value".to_vec()),
        headers: Vec::new(),
    };
    let batch = build_batch(0, &[record.clone(), record]);
    let check = |batch: &[u8]| Batch::read(batch).and_then(|(batch, _)| batch.check());
    assert_eq!(check(&batch), Ok(()));
    assert_eq!(check(&batch[..batch.len() - 1]), Err(InvalidBatch::Short));
    for at in CHECKSUMMED_FROM..batch.len() {
        let mut damaged = batch.clone();
        damaged[at] ^= 1;
        assert_eq!(check(&damaged), Err(InvalidBatch::Checksum));
    }
    let mut older = batch.clone();
    older[16] = 1;
    assert_eq!(check(&older), Err(InvalidBatch::Version(1)));
    let mut fewer = batch[..HEADER_BYTES].to_vec();
    fewer[60] = 1;
    let fewer = with_body(&fewer, 0, &batch[HEADER_BYTES..]);
    assert_eq!(check(&fewer), Err(InvalidBatch::Count { count: 1, last: 1 }));
}

#[test]
fn oversized_record_is_skipped() {
    let record = |len| OwnedRecord {
        timestamp_ms: 0,
        key: None,
        value: Some(vec![b'x'; len]),
        headers: Vec::new(),
    };
    let batch = build_batch(0, &[record(1), record(5000), record(2)]);
    let (batch, _) = Batch::read(&batch).unwrap();
    let mut records = Records::new(&batch, 1000).unwrap();
    let mut lengths = Vec::new();
    while let Some(next) = records.next().unwrap() {
        lengths.push(match next {
            NextRecord::Record(record) => record.value.map(<[u8]>::len),
            NextRecord::TooLarge => None,
        });
    }
    assert_eq!(lengths, [Some(1), None, Some(2)]);
}

#[test]
fn assigning_offsets_keeps_the_checksum_valid() {
    let record = OwnedRecord {
        timestamp_ms: 0,
        key: None,
        value: None,
        headers: Vec::new(),
    };
    let batch = build_batch(0, &[record]);
    let (stored, _) = Batch::read(&batch).unwrap();
    let placed = [&stored.prefix_with_offset(700, 3)[..], &batch[16..]].concat();
    let (placed, _) = Batch::read(&placed).unwrap();
    assert_eq!((placed.check(), placed.base_offset()), (Ok(()), 700));
}

#[test]
fn every_codec_round_trips_and_detects_truncation_and_excess() {
    let record = |len| OwnedRecord {
        timestamp_ms: 0,
        key: None,
        value: Some(vec![b'x'; len]),
        headers: Vec::new(),
    };
    let records = [record(1), record(100_000), record(2)];
    let plain = build_batch(0, &records);
    for kind in 0..5 {
        let pack = |plain: &[u8]| {
            let mut body = Vec::new();
            Compression::from_attributes(kind.into())
                .unwrap()
                .compress(plain, None, &mut body)
                .unwrap();
            body
        };
        let validate = |body: &[u8]| -> Result<(), InvalidRecords> {
            let bytes = with_body(&plain, kind, body);
            let (batch, _) = Batch::read(&bytes)?;
            batch.check()?;
            let mut records = Records::new(&batch, 1000)?;
            while records.next()?.is_some() {}
            records.finish()
        };
        let body = pack(&plain[HEADER_BYTES..]);
        validate(&body).unwrap();
        assert_eq!(
            decode_records(&Batch::read(&with_body(&plain, kind, &body)).unwrap().0),
            records
        );
        for cut in 1..20 {
            assert!(validate(&body[..body.len() - cut]).is_err(), "{kind}, {cut}");
        }
        assert!(
            validate(&pack(&plain[HEADER_BYTES..].repeat(2))).is_err(),
            "{kind}"
        );
        assert!(validate(&[&body[..], b"junk"].concat()).is_err(), "{kind}");
    }
}
