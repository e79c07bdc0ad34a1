//! Converts between Kafka records and the messages of other protocols.
//!
//! Keys and headers are converted by [`mainstem_message::kafka`]. A message without a key gets its subject as the key.

use std::ops::ControlFlow;

use mainstem_message::kafka;
use mainstem_record::{Batch as Stored, Native, Origin};
use mainstem_streams::FetchedRecord;
use wire_kafka::{Batch, BatchBuilder, Compression, InvalidRecords, NextRecord, Record, RecordContents};

use super::decode::{MAX_INLINE_BYTES, MAX_RECORD_BYTES, MAX_STORED_BYTES, read};

/// The record header for a subject that is not the key.
const SUBJECT_HEADER: &[u8] = b"Mainstem-Subject";

/// Visits a batch's records as messages, starting at index `from`. Returns the number of unreadable records that were skipped.
pub fn unpack(stored: &Stored<'_>, from: u32, visit: MessageVisitor<'_>) -> u64 {
    unpack_within(stored, from, MAX_STORED_BYTES, visit).unwrap_or_default()
}

/// Like [`unpack`], but returns `None` if the batch is too large to decompress on an async task.
pub fn try_unpack(stored: &Stored<'_>, from: u32, visit: MessageVisitor<'_>) -> Option<u64> {
    unpack_within(stored, from, MAX_INLINE_BYTES, visit)
}

type MessageVisitor<'a> = &'a mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>;

fn unpack_within(stored: &Stored<'_>, from: u32, limit: usize, visit: MessageVisitor<'_>) -> Option<u64> {
    if stored.origin != Origin::KAFKA {
        return Some(u64::from(stored.messages.saturating_sub(from)));
    }
    let mut skipped = 0;
    let mut number = 0;
    let mut each = |index: u32, seen: NextRecord<'_>| {
        number = index + 1;
        match seen {
            _ if index < from => ControlFlow::Continue(()),
            NextRecord::TooLarge => {
                skipped += 1;
                ControlFlow::Continue(())
            }
            NextRecord::Record(record) => {
                let message = Native {
                    origin: Origin::KAFKA,
                    subject: stored.subject,
                    headers: &header_block(&record),
                    properties: b"",
                    payload: record.value.unwrap_or_default(),
                };
                visit(index, message)
            }
        }
    };
    if let Err(error) = read(stored.data, limit, &mut each) {
        if limit == MAX_INLINE_BYTES && matches!(error, InvalidRecords::TooLarge) {
            return None;
        }
        tracing::warn!("skipping records of a batch: {error}");
        skipped += u64::from(stored.messages.saturating_sub(number.max(from)));
    }
    Some(skipped)
}

/// The header block for a record's key and headers; empty if it has neither.
pub(crate) fn header_block(record: &Record<'_>) -> Vec<u8> {
    kafka::encode(
        record.key,
        record.headers().map(|header| (header.name, header.value)),
    )
}

/// Appends a message to a batch as a record at its own offset.
pub(crate) fn pack(
    builder: &mut BatchBuilder,
    fetched: &FetchedRecord,
    subject: &[u8],
    block: &[u8],
    payload: &[u8],
) {
    let decoded = kafka::decode(block);
    let mut headers: Vec<_> = decoded
        .headers
        .iter()
        .map(|(name, value)| (&**name, Some(&**value)))
        .collect();
    headers.extend(decoded.key.is_some().then_some((SUBJECT_HEADER, Some(subject))));
    let entry = RecordContents {
        timestamp_ms: (fetched.timestamp_ns / 1_000_000) as i64,
        key: Some(decoded.key.as_deref().unwrap_or(subject)),
        value: Some(payload),
        headers: &headers,
    };
    builder.push(offset_of(fetched.first_seq), &entry);
}

/// Converts a stream sequence to a Kafka offset.
pub(crate) fn offset_of(seq: u64) -> i64 {
    seq as i64 - 1
}

/// Rebuilds a batch, uncompressed, without the sorted sequences in `deleted`. The other records keep their offsets. It ends with
/// the record that exceeds `max_bytes`. `limit` is as in [`read`].
///
/// If the batch is malformed, the records before the fault are kept.
pub(crate) fn rebuild_without(
    data: &[u8],
    first_seq: u64,
    deleted: &[u64],
    max_bytes: usize,
    limit: usize,
) -> Result<Vec<u8>, InvalidRecords> {
    let mut builder = BatchBuilder::new(offset_of(first_seq));
    if let Err(error) = copy_records(&mut builder, data, first_seq, deleted, max_bytes, limit) {
        if builder.is_empty() || (limit == MAX_INLINE_BYTES && matches!(error, InvalidRecords::TooLarge)) {
            return Err(error);
        }
        tracing::warn!(
            offset = offset_of(first_seq),
            "skipping the rest of a batch: {error}"
        );
    }
    Ok(builder.finish())
}

/// Implements [`StreamEvents::unpack`](mainstem_streams::StreamEvents::unpack): visits a Kafka batch's records as native
/// messages, and counts the unreadable ones.
pub fn compact_batch(stored: &Stored<'_>, deleted: &[u64]) -> Option<Vec<u8>> {
    let (batch, _) = Batch::read(stored.data)
        .ok()
        .filter(|_| stored.origin == Origin::KAFKA)?;
    if omits_exactly(&batch, deleted) {
        return None;
    }
    let remaining = rebuild(stored.data, 0, deleted, MAX_RECORD_BYTES, MAX_STORED_BYTES).ok()??;
    let remaining = match batch.compression().ok()? {
        Compression::None => remaining.finish(),
        _ => remaining.finish_compressed(Compression::Gzip, Some(3)).ok()?,
    };
    // Keep the original if a record was too large to read, since it would be lost.
    omits_exactly(&Batch::read(&remaining).ok()?.0, deleted).then_some(remaining)
}

/// Whether the batch already omits the deleted records, and no others.
pub(crate) fn omits_exactly(batch: &Batch<'_>, deleted: &[u64]) -> bool {
    batch.count() as usize + deleted.len() == batch.last_offset_delta() as usize + 1
}

pub(super) fn rebuild(
    data: &[u8],
    first_seq: u64,
    deleted: &[u64],
    max_bytes: usize,
    limit: usize,
) -> Result<Option<BatchBuilder>, InvalidRecords> {
    let mut builder = BatchBuilder::new(offset_of(first_seq));
    copy_records(&mut builder, data, first_seq, deleted, max_bytes, limit)?;
    Ok((builder.len() <= max_bytes).then_some(builder))
}

/// Copies a batch's records, except the `deleted` sequences, into `builder`. Stops at an unreadable record, or once `builder`
/// exceeds `max_bytes`.
fn copy_records(
    builder: &mut BatchBuilder,
    data: &[u8],
    first_seq: u64,
    deleted: &[u64],
    max_bytes: usize,
    limit: usize,
) -> Result<(), InvalidRecords> {
    let (batch, _) = Batch::read(data)?;
    if batch.has_append_time() {
        builder.use_append_time();
    }
    let copied = read(data, limit, &mut |number, seen| {
        let seq = first_seq + u64::from(number);
        if let (NextRecord::Record(record), false) = (seen, deleted.binary_search(&seq).is_ok()) {
            let headers: Vec<_> = record
                .headers()
                .map(|header| (header.name, header.value))
                .collect();
            let entry = RecordContents {
                timestamp_ms: batch.timestamp_ms(&record),
                key: record.key,
                value: record.value,
                headers: &headers,
            };
            builder.push(offset_of(seq), &entry);
        }
        if builder.len() > max_bytes {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    if builder.len() <= max_bytes {
        builder.set_last_offset(offset_of(first_seq) + i64::from(batch.last_offset_delta()));
    }
    copied
}

#[cfg(test)]
mod tests {
    use wire_kafka::Records;

    use super::*;
    use crate::records::decode::is_well_formed;

    fn batch(values: &[&str]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(0);
        for (value, offset) in values.iter().zip(0..) {
            let headers: [(&[u8], Option<&[u8]>); 2] = [(b"a", Some(b"1")), (b"a", Some(b" 2\n"))];
            let entry = RecordContents {
                timestamp_ms: 1000 + offset,
                key: Some(b"\xff%20"),
                value: Some(value.as_bytes()),
                headers: &headers,
            };
            builder.push(offset, &entry);
        }
        builder.finish()
    }

    fn unpacked(data: &[u8], from: u32, limit: usize) -> (Vec<(u32, String, String)>, u64) {
        let stored = Stored {
            origin: Origin::KAFKA,
            messages: 3,
            subject: b"t",
            properties: b"",
            data,
        };
        let mut all = Vec::new();
        let skipped = unpack(&stored, from, &mut |number, message| {
            assert_eq!((message.subject, message.origin), (&b"t"[..], Origin::KAFKA));
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            all.push((
                number,
                text(message.payload),
                text(&mainstem_message::nats::decode(message.headers)),
            ));
            if all.len() == limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        (all, skipped)
    }

    #[test]
    fn records_unpack_as_messages() {
        let data = batch(&["x", "y", "z"]);
        let block = "NATS/1.0\r\nKafka-Key: %FF%2520\r\na: 1\r\na: %202%0A\r\n\r\n";
        let message = |number, payload: &str| (number, payload.to_owned(), block.to_owned());
        assert_eq!(
            unpacked(&data, 0, 9),
            (vec![message(0, "x"), message(1, "y"), message(2, "z")], 0)
        );
        assert_eq!(unpacked(&data, 1, 1), (vec![message(1, "y")], 0));
        assert_eq!(unpacked(&data[..70], 1, 9), (vec![], 2));
    }

    #[test]
    fn records_of_a_compacted_batch_keep_their_indexes() {
        let thinned = |data: &[u8], deleted: &[u64]| {
            compact_batch(
                &Stored {
                    origin: Origin::KAFKA,
                    messages: 3,
                    data,
                    ..Stored::default()
                },
                deleted,
            )
        };
        let plain = batch(&["x", "y", "z"]);
        let packed = rebuild(&plain, 1, &[], usize::MAX, MAX_STORED_BYTES)
            .unwrap()
            .unwrap()
            .finish_compressed(Compression::Gzip, Some(3))
            .unwrap();
        for data in [plain, packed] {
            let (all, _) = unpacked(&data, 0, 9);
            let once = thinned(&data, &[0]).unwrap();
            assert_eq!(unpacked(&once, 0, 9), (all[1..].to_vec(), 0));
            assert_eq!(thinned(&once, &[0]), None);
            let twice = thinned(&once, &[0, 2]).unwrap();
            assert_eq!(unpacked(&twice, 1, 9), (all[1..2].to_vec(), 0));
        }
    }

    #[test]
    fn a_malformed_batch_keeps_its_readable_records_and_its_offsets() {
        let mut data = batch(&["x", "y", "z"]);
        assert!(is_well_formed(&data, MAX_INLINE_BYTES).unwrap());
        // The length of the third record becomes -1.
        data[batch(&["x", "y"]).len()] = 1;
        assert!(is_well_formed(&data, MAX_INLINE_BYTES).is_err());
        let remaining = rebuild_without(&data, 1, &[], usize::MAX, MAX_INLINE_BYTES).unwrap();
        assert!(is_well_formed(&remaining, MAX_INLINE_BYTES).unwrap());
        let (remaining, _) = Batch::read(&remaining).unwrap();
        assert_eq!((remaining.count(), remaining.last_offset_delta()), (2, 2));
        assert!(rebuild_without(&data, 1, &[1, 2], usize::MAX, MAX_INLINE_BYTES).is_err());
    }

    #[test]
    fn huge_declared_record_length_fails_validation() {
        let mut data = batch(&["x"]);
        // One Snappy literal: a record length of 128 MiB, and nothing else.
        data.truncate(61);
        data.extend([5, 4 << 2, 0x80, 0x80, 0x80, 0x80, 1]);
        (data[11], data[22]) = (data.len() as u8 - 12, Compression::Snappy as u8);
        assert!(matches!(
            is_well_formed(&data, MAX_STORED_BYTES),
            Err(InvalidRecords::Record(_))
        ));
    }

    #[test]
    fn rebuilt_batch_omits_deleted_records() {
        let data = batch(&["x", "y", "z"]);
        let remaining = rebuild_without(&data, 8, &[8, 10], 100, MAX_STORED_BYTES).unwrap();
        let truncated = rebuild_without(&data, 8, &[], 100, MAX_STORED_BYTES).unwrap();
        assert!(truncated.len() > 100);
        assert_eq!(Batch::read(&truncated).unwrap().0.last_offset_delta(), 1);
        let (batch, _) = Batch::read(&remaining).unwrap();
        assert_eq!(
            (batch.base_offset(), batch.last_offset_delta(), batch.count()),
            (7, 2, 1)
        );
        assert_eq!(batch.max_timestamp_ms(), 1001);
        let mut records = Records::new(&batch, 100).unwrap();
        let Some(NextRecord::Record(record)) = records.next().unwrap() else {
            panic!("one is left")
        };
        assert_eq!((record.value, record.headers().count()), (Some(&b"y"[..]), 2));
    }
}
