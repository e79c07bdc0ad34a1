//! The outbox of a stream with `republish`: a copy of each matching record, kept until the leader has published it.
//!
//! The stream itself cannot serve as the queue, because limits, rollups and acknowledgements may remove a message at once.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use mainstem_record::{Batch, Native, Record};
use mainstem_storage::StorageError;

use super::MAX_SEQ;
use super::context::Context;
use super::move_out::OutgoingMove;
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Command, Cycle, MoveStep, Outcome, SourceSeq, StreamId};
use crate::error::Error;
use crate::keys::outbox::{OutboxRow, OutboxTotals, key, seq_of};
use crate::keys::{Kind, stream_prefix};

/// Outbox size above which the stream refuses messages that it would republish.
const MAX_OUTBOX_BYTES: u64 = 32 << 20;

/// Outbox size limit for copies that [pass](Cycle::Passing) through a cycle of republishing streams. It must fit all messages
/// that entered those streams below [`MAX_OUTBOX_BYTES`], with the headers that republishing adds.
const MAX_CYCLE_BYTES: u64 = 8 * MAX_OUTBOX_BYTES;

/// Memory overhead of a row beyond its value.
const ROW_OVERHEAD_BYTES: u64 = 64;

/// Maximum bytes of outbox rows that the leader reads at once.
const MAX_READ_BYTES: u64 = 512 << 10;

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };

fn accounted_bytes(row: &[u8]) -> u64 {
    row.len() as u64 + ROW_OVERHEAD_BYTES
}

fn read_totals(rows: &Rows, id: StreamId) -> Result<OutboxTotals, StorageError> {
    let Some(row) = rows.get(&key(rows.group(), id, 0))? else {
        return Ok(OutboxTotals::default());
    };
    OutboxTotals::decode(&row).map_err(|error| rows.damaged("republish outbox", error))
}

/// The rows in a range of sequences, up to and including the one that reaches `max_bytes`.
fn read_rows(
    rows: &Rows,
    id: StreamId,
    seqs: RangeInclusive<u64>,
    max_bytes: u64,
) -> Result<Vec<(u64, Bytes)>, StorageError> {
    let from = key(
        rows.group(),
        id,
        (read_totals(rows, id)?.floor + 1).max(*seqs.start()),
    );
    let mut found = Vec::new();
    let mut bytes = 0;
    rows.scan(
        &from,
        &key(rows.group(), id, seqs.end().saturating_add(1)),
        |key, row| {
            found.push((seq_of(key), row.clone()));
            bytes += accounted_bytes(row);
            Ok(if bytes < max_bytes {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        },
    )?;
    Ok(found)
}

impl StreamState {
    /// Refuses a message while the outbox is full, as backpressure from a full or unavailable destination. Subjects that are not
    /// republished are exempt, or two streams that republish into each other would deadlock.
    #[inline]
    pub(super) fn check_outbox(
        &self,
        cx: &Context,
        subject: &[u8],
        cycle: Cycle,
    ) -> Result<Option<Error>, StorageError> {
        let Some(republish) = &self.config.republish else {
            return Ok(None);
        };
        let (max_bytes, refusal) = match cycle {
            Cycle::None => (MAX_OUTBOX_BYTES, Error::TooManyRequests),
            Cycle::Passing => (MAX_CYCLE_BYTES, Error::TooManyRequests),
            Cycle::Returning => (MAX_OUTBOX_BYTES, Error::IN_CYCLE),
        };
        let is_full = read_totals(&cx.rows, self.id)?.bytes >= max_bytes
            && republish.transform.apply_seeded(subject, || 0).is_some();
        Ok(is_full.then_some(refusal))
    }

    /// Copies a matching record to the outbox. Must be called just before the record is stored at `seq`, and before its rollup.
    #[inline]
    pub(super) fn enqueue_republish(
        &mut self,
        cx: &mut Context,
        seq: u64,
        timestamp_ns: u64,
        record: &Record<'_>,
    ) -> Result<(), StorageError> {
        let Some(republish) = self.config.active_republish() else {
            return Ok(());
        };
        let (Record::Native(Native { subject, .. }) | Record::Batch(Batch { subject, .. })) = *record else {
            return Ok(());
        };
        let Some(destination) = republish.transform.apply_seeded(subject, || seq ^ timestamp_ns) else {
            return Ok(());
        };
        let previous = self.subjects.summary(&cx.rows, self.id, subject)?;
        let row = OutboxRow {
            timestamp_ns,
            previous_seq: previous.map_or(0, |summary| summary.last.seq),
            headers_only: republish.headers_only,
            destination: &destination,
            record: *record,
        };
        self.put_outbox(
            cx,
            seq + u64::from(record.messages().saturating_sub(1)),
            row.encode(),
        )
    }

    /// Adds an outbox row from a move or an archive.
    pub(super) fn receive_outbox_row(
        &self,
        cx: &mut Context,
        seq: u64,
        row: &[u8],
    ) -> Result<Outcome, StorageError> {
        if !OutboxRow::decode(row)
            .is_ok_and(|row| (u64::from(row.record.messages().max(1))..=MAX_SEQ).contains(&seq))
        {
            return Ok(Outcome::Refused(Error::BadRequest));
        }
        if cx.rows.get(&key(cx.rows.group(), self.id, seq))?.is_none() {
            self.put_outbox(cx, seq, row.to_vec())?;
        }
        Ok(NOTHING_REMOVED)
    }

    fn put_outbox(&self, cx: &mut Context, seq: u64, row: Vec<u8>) -> Result<(), StorageError> {
        let OutboxTotals { floor, bytes } = read_totals(&cx.rows, self.id)?;
        let totals = OutboxTotals {
            floor: floor.min(seq - 1),
            bytes: bytes + accounted_bytes(&row),
        };
        cx.rows.put(key(cx.rows.group(), self.id, seq), row);
        cx.rows.put(key(cx.rows.group(), self.id, 0), totals.encode());
        Ok(())
    }

    /// Removes records that were republished, or whose transaction was aborted.
    pub(super) fn trim_outbox(
        &self,
        cx: &mut Context,
        first: u64,
        last: u64,
    ) -> Result<Outcome, StorageError> {
        if self.config.republish.is_none() {
            return Ok(NOTHING_REMOVED);
        }
        let mut totals = read_totals(&cx.rows, self.id)?;
        let last = last.min(self.last_seq);
        for (seq, row) in read_rows(&cx.rows, self.id, first..=last, u64::MAX)? {
            totals.bytes = totals.bytes.saturating_sub(accounted_bytes(&row));
            cx.rows.delete(key(cx.rows.group(), self.id, seq));
        }
        if first <= totals.floor {
            totals.floor = totals.floor.max(last);
        }
        if totals.floor == self.last_seq {
            // The outbox is empty, so reset its byte count, which a repair that lost rows may have left too high.
            totals.bytes = 0;
        }
        cx.rows.put(key(cx.rows.group(), self.id, 0), totals.encode());
        Ok(NOTHING_REMOVED)
    }

    /// Whether the outbox has the message with this sequence and timestamp.
    pub(super) fn is_in_outbox(&self, rows: &Rows, message: SourceSeq) -> Result<bool, StorageError> {
        if self.config.republish.is_none() || message.seq > self.last_seq {
            return Ok(false);
        }
        let found = read_rows(rows, self.id, message.seq..=self.last_seq, 0)?;
        Ok(found.first().is_some_and(|(last_seq, value)| {
            OutboxRow::decode(value).is_ok_and(|row| {
                let corrected_ns = self.runs.removable_timestamp_ns(*last_seq, row.timestamp_ns);
                last_seq - message.seq < u64::from(row.record.messages().max(1))
                    && [row.timestamp_ns, corrected_ns].contains(&message.stored_ns)
            })
        }))
    }

    pub(super) fn clear_outbox(&self, cx: &mut Context) {
        cx.rows
            .delete_prefix(&stream_prefix(cx.rows.group(), Kind::Outbox, self.id));
    }
}

impl View {
    /// The next rows after `seq`, up to the first open transaction.
    pub fn outbox(&self, id: StreamId, seq: u64) -> Result<Vec<(u64, Bytes)>, StorageError> {
        self.corrected_outbox(id, seq + 1..=self.stable_seq(id), MAX_READ_BYTES)
    }

    /// Like [`read_rows`], with the timestamps that a rewind has set back. One that was set forward stays, because a destination
    /// would take a resent copy with a later time for a new message.
    fn corrected_outbox(
        &self,
        id: StreamId,
        seqs: RangeInclusive<u64>,
        max_bytes: u64,
    ) -> Result<Vec<(u64, Bytes)>, StorageError> {
        let mut found = read_rows(&self.cx.rows, id, seqs, max_bytes)?;
        let Some(stream) = self
            .stream(id)
            .filter(|stream| !stream.runs.corrections.is_empty())
        else {
            return Ok(found);
        };
        for (seq, value) in &mut found {
            let Ok(row) = OutboxRow::decode(value) else {
                continue;
            };
            let timestamp_ns = stream.runs.removable_timestamp_ns(*seq, row.timestamp_ns);
            if timestamp_ns < row.timestamp_ns {
                let corrected = OutboxRow { timestamp_ns, ..row }.encode();
                *value = corrected.into();
            }
        }
        Ok(found)
    }
}

impl OutgoingMove {
    pub(super) fn outbox(&self, view: &View) -> Result<Vec<Command>, StorageError> {
        let rows = view.corrected_outbox(self.stream, 1..=MAX_SEQ, u64::MAX)?;
        Ok(rows
            .into_iter()
            .map(|(seq, row)| {
                self.step(MoveStep::Outbox {
                    seq,
                    row: row[..].into(),
                })
            })
            .collect())
    }
}
