//! Scans a partition's records in chunks.

use std::ops::{ControlFlow, Range};

use mainstem_message::kafka;
use mainstem_streams::{Error, Fetched, Kept, StreamRef, Streams};
use wire_kafka::{Batch, InvalidRecords, Seen};

use super::decode;

/// Bytes read per chunk. The scan yields between chunks.
const PIECE_BYTES: u64 = 256 << 10;

/// The metadata of a record that has not been deleted.
pub(crate) struct Scanned<'a> {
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
        mut show: impl FnMut(Scanned<'_>) -> ControlFlow<()>,
    ) -> Result<bool, Error> {
        let found = self
            .streams
            .fetch(
                self.stream.account(),
                self.stream.name(),
                self.next_seq,
                PIECE_BYTES,
            )
            .await?;
        let mut goes_on = !found.is_empty();
        for stored in &found {
            each(self.streams, stored, since_ms, |record| {
                let is_there = record.seq >= self.next_seq && stored.gone.binary_search(&record.seq).is_err();
                goes_on = goes_on && record.seq <= self.last_seq && (!is_there || show(record).is_continue());
                if goes_on {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })
            .await?;
            self.next_seq = stored.last_seq + 1;
            if !goes_on || self.next_seq > self.last_seq {
                return Ok(false);
            }
        }
        tokio::task::yield_now().await;
        Ok(goes_on)
    }
}

async fn each(
    streams: &Streams,
    stored: &Fetched,
    since_ms: i64,
    mut show: impl FnMut(Scanned<'_>) -> ControlFlow<()>,
) -> Result<(), Error> {
    let data = match &stored.kept {
        Kept::Batch { data, .. } => data,
        Kept::Message { subject, headers, .. } => {
            let timestamp_ms = (stored.timestamp_ns / 1_000_000) as i64;
            // This is the only record, so there is nothing to break out of.
            let _ = show(Scanned {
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
    let Index { keys, records } = decode::bounded(streams, data, Index::of)
        .await?
        .unwrap_or_default();
    for (number, timestamp_ms, key, has_value) in records {
        let (seq, key) = (stored.first_seq + u64::from(number), key.map(|key| &keys[key]));
        if show(Scanned {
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
struct Index {
    keys: Vec<u8>,
    /// Number, timestamp, key, and whether it has a value.
    records: Vec<(u32, i64, Option<Range<usize>>, bool)>,
}

impl Index {
    fn of(data: &[u8], limit: usize) -> Result<Self, InvalidRecords> {
        let (batch, mut index) = (Batch::read(data)?.0, Self::default());
        let read = decode::read(data, limit, &mut |number, seen| {
            if let Seen::Record(record) = seen {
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
            Err(error @ InvalidRecords::TooLarge) if limit == decode::INLINE_BYTES => return Err(error),
            Err(error) => tracing::debug!("skipping records of a batch: {error}"),
            Ok(()) => {}
        }
        Ok(index)
    }
}
