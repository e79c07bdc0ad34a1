//! Scans a partition's records in chunks.

use std::ops::{ControlFlow, Range};

use mainstem_message::kafka;
use mainstem_streams::{Error, FetchedRecord, RecordContent, StreamRef, Streams};
use wire_kafka::{Batch, InvalidRecords, NextRecord};

use super::decode;

/// Bytes read per chunk. The scan yields between chunks.
const CHUNK_BYTES: u64 = 256 << 10;

/// The metadata of a record that has not been deleted.
pub(crate) struct ScannedRecord<'a> {
    pub(crate) seq: u64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) has_value: bool,
}

pub(crate) struct Scan<'a> {
    streams: &'a Streams,
    stream: &'a StreamRef,
    next_seq: u64,
    last_seq: u64,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(streams: &'a Streams, stream: &'a StreamRef, next_seq: u64, last_seq: u64) -> Self {
        Self {
            streams,
            stream,
            next_seq,
            last_seq,
        }
    }

    /// Visits the next chunk of records, skipping batches older than `since_ms`. Returns false at the end, or if `visit` breaks.
    pub(crate) async fn next(
        &mut self,
        since_ms: i64,
        mut visit: impl FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<bool, Error> {
        let found = self
            .streams
            .reads()
            .fetch(
                self.stream.account(),
                self.stream.name(),
                self.next_seq,
                CHUNK_BYTES,
            )
            .await?;
        let mut has_more = !found.is_empty();
        for stored in &found {
            visit_records(self.streams, stored, since_ms, |record| {
                let is_live =
                    record.seq >= self.next_seq && stored.deleted.binary_search(&record.seq).is_err();
                has_more =
                    has_more && record.seq <= self.last_seq && (!is_live || visit(record).is_continue());
                if has_more {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })
            .await?;
            self.next_seq = stored.last_seq + 1;
            if !has_more || self.next_seq > self.last_seq {
                return Ok(false);
            }
        }
        tokio::task::yield_now().await;
        Ok(has_more)
    }
}

async fn visit_records(
    streams: &Streams,
    stored: &FetchedRecord,
    since_ms: i64,
    mut visit: impl FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
) -> Result<(), Error> {
    let data = match &stored.content {
        RecordContent::Batch { data, .. } => data,
        RecordContent::Message { subject, headers, .. } => {
            let timestamp_ms = (stored.timestamp_ns / 1_000_000) as i64;
            // This is the only record, so there is nothing to break out of.
            let _ = visit(ScannedRecord {
                seq: stored.first_seq,
                timestamp_ms,
                key: Some(kafka::decode(headers).key.as_deref().unwrap_or(subject)),
                has_value: true,
            });
            return Ok(());
        }
    };
    if !Batch::read(data).is_ok_and(|(batch, _)| batch.max_timestamp_ms() >= since_ms) {
        return Ok(());
    }
    let BatchIndex { keys, records } = decode::decode_bounded(streams, data, BatchIndex::build)
        .await?
        .unwrap_or_default();
    for (number, timestamp_ms, key, has_value) in records {
        let seq = stored.first_seq + u64::from(number);
        let key = key.map(|key| &keys[key]);
        if visit(ScannedRecord {
            seq,
            timestamp_ms,
            key,
            has_value,
        })
        .is_break()
        {
            break;
        }
    }
    Ok(())
}

/// The readable records of a batch, without their values.
#[derive(Default)]
struct BatchIndex {
    keys: Vec<u8>,
    /// For each record: its index in the batch, its timestamp, the range of its key in `keys`, and whether it has a value.
    records: Vec<(u32, i64, Option<Range<usize>>, bool)>,
}

impl BatchIndex {
    fn build(data: &[u8], limit: usize) -> Result<Self, InvalidRecords> {
        let batch = Batch::read(data)?.0;
        let mut index = Self::default();
        let read = decode::read(data, limit, &mut |number, seen| {
            if let NextRecord::Record(record) = seen {
                let key = record
                    .key
                    .map(|key| index.keys.len()..index.keys.len() + key.len());
                index.keys.extend_from_slice(record.key.unwrap_or_default());
                index
                    .records
                    .push((number, batch.timestamp_ms(&record), key, record.value.is_some()));
            }
            ControlFlow::Continue(())
        });
        match read {
            Err(error @ InvalidRecords::TooLarge) if limit == decode::MAX_INLINE_BYTES => return Err(error),
            Err(error) => tracing::debug!("skipping records of a batch: {error}"),
            Ok(()) => {}
        }
        Ok(index)
    }
}
