//! Looking at the records of a partition, a piece at a time.

use std::ops::ControlFlow;

use mainstem_streams::{Error, Fetched, Kept, StreamRef, Streams};
use wire_kafka::{Batch, Seen};

use crate::messages;

/// What is read at once. Between two pieces others have their turn.
const PIECE_BYTES: u64 = 256 << 10;

/// A record that is there.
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

    /// Shows the next records, but for those of batches that are older than `since_ms`. False: that was all, or enough.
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
            each(stored, since_ms, &mut |record| {
                let is_there = record.seq >= self.next_seq && stored.gone.binary_search(&record.seq).is_err();
                goes_on = goes_on && record.seq <= self.last_seq && (!is_there || show(record).is_continue());
                if goes_on {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
            self.next_seq = stored.last_seq + 1;
            if !goes_on || self.next_seq > self.last_seq {
                return Ok(false);
            }
        }
        tokio::task::yield_now().await;
        Ok(goes_on)
    }
}

fn each(stored: &Fetched, since_ms: i64, show: &mut dyn FnMut(Scanned<'_>) -> ControlFlow<()>) {
    let data = match &stored.kept {
        Kept::Batch { data, .. } => data,
        Kept::Message { subject, .. } => {
            let timestamp_ms = (stored.timestamp_ns / 1_000_000) as i64;
            // It is the only one.
            let _ = show(Scanned {
                seq: stored.first_seq,
                timestamp_ms,
                key: Some(subject),
                has_value: true,
            });
            return;
        }
    };
    let Some((batch, _)) = Batch::read(data)
        .ok()
        .filter(|(batch, _)| batch.max_timestamp_ms() >= since_ms)
    else {
        return;
    };
    let read = messages::read(data, &mut |number, seen| match seen {
        Seen::TooLarge => ControlFlow::Continue(()),
        Seen::Record(record) => show(Scanned {
            seq: stored.first_seq + u64::from(number),
            timestamp_ms: batch.timestamp_ms(&record),
            key: record.key,
            has_value: record.value.is_some(),
        }),
    });
    if let Err(error) = read {
        tracing::debug!("skipping records of a batch: {error}");
    }
}
