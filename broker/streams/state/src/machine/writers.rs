//! Idempotent and transactional producers (writers): each record is stored once and in order, and transactions are visible
//! atomically.
//!
//! A transaction's messages get their sequences immediately, and readers stop before the first of them. An abort removes these
//! messages, so readers need no knowledge of transactions. The end of a transaction consumes one sequence without a message.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::MAX_SEQ;
use super::context::Context;
use super::publish::LogSlot;
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Marker, MarkerKind, Outcome, ProducerSequence, StreamId, Write, Writer};
use crate::error::{Error, WriterRefusal};
use crate::keys::transaction_state::{OpenTransaction, TimestampPeriod, TransactionState};
use crate::keys::writer::{self, RecentRecord, WriterRow};
use crate::keys::{Kind, stream_prefix};

/// Recent records per writer whose retries are detected. This is also the most that it may have in flight.
const MAX_RECENT_RECORDS: usize = 5;
/// Idle time after which a writer's row may be deleted.
const WRITER_IDLE_TIMEOUT_NS: u64 = 7 * 24 * 3600 * 1_000_000_000;
/// Number of writers checked for idleness when a new one appears.
const WRITERS_PER_SWEEP: usize = 4;
/// Maximum open transactions per stream. `MAX_RANGES_PER_TRANSACTION` limits the separate sequence ranges of each.
const MAX_OPEN_TRANSACTIONS: usize = 10_000;
const MAX_RANGES_PER_TRANSACTION: usize = 65_536;

const SEQUENCE_MASK: u32 = u32::MAX >> 1;
const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };

/// A writer's state, for administration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterInfo {
    pub writer: Writer,
    /// Producer sequence of its last message.
    pub last_producer_seq: Option<u32>,
    /// Time of its last activity, in nanoseconds since the Unix epoch.
    pub last_active_ns: u64,
    /// Number and first sequence of its open transaction.
    pub open_transaction: Option<(u64, Option<u64>)>,
}

fn refused(reason: WriterRefusal) -> Outcome {
    Outcome::Refused(Error::Writer(reason))
}

impl WriterRow {
    fn next_producer_seq(&self) -> u32 {
        self.recent_records
            .last()
            .map_or(0, |last| last.first.wrapping_add(last.count) & SEQUENCE_MASK)
    }

    fn bump_epoch(&mut self, epoch: u16) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.recent_records.clear();
        }
    }
}

impl StreamState {
    pub(super) fn write(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        write: &Write<'_>,
    ) -> Result<Outcome, StorageError> {
        let mut publish = write.publish;

        let count = publish.record.messages();
        let mut known = None;
        if let Some(numbering) = &write.numbering {
            let id = std::mem::take(&mut publish.conditions.msg_id);
            known = self.writer(&cx.rows, numbering.writer.id)?;
            if known.is_none()
                && let Some(seq) = self.msg_ids.get(
                    (&cx.rows, &self.runs),
                    self.id,
                    id,
                    self.duplicate_window_ns(),
                    slot.timestamp_ns,
                )?
            {
                return Ok(Outcome::Duplicate { seq });
            }
            if let Some(outcome) =
                self.check_producer_sequence(known.as_mut(), numbering, count, write.leader_epoch.is_some())
            {
                return Ok(outcome);
            }
        }
        let outcome = self.publish(cx, slot, &publish)?;
        let (Outcome::Stored { seq: last_seq } | Outcome::RollingUp { seq: last_seq }) = outcome else {
            return Ok(outcome);
        };
        let first_seq = last_seq + 1 - u64::from(count);
        let txn_state = self.txn_state_mut(cx);
        txn_state.record_epoch(write.leader_epoch.unwrap_or(0), first_seq);
        txn_state.record_producer_time(TimestampPeriod {
            first_seq,
            max_produced_ms: write.produced_ms,
            max_ahead_ms: write
                .produced_ms
                .saturating_sub((slot.timestamp_ns / 1_000_000) as i64),
        });
        let Some(ProducerSequence { writer, first, .. }) = write.numbering else {
            return Ok(outcome);
        };
        if let Some(open) = txn_state.open.get_mut(&writer.id) {
            match open.ranges.back_mut() {
                Some((_, last)) if *last + 1 == first_seq => *last = last_seq,
                _ => open.ranges.push_back((first_seq, last_seq)),
            }
        }
        self.update_writer(cx, (writer, known), slot.timestamp_ns, |row| {
            row.recent_records
                .drain(..row.recent_records.len().saturating_sub(MAX_RECENT_RECORDS - 1));
            row.recent_records.push(RecentRecord {
                first,
                count,
                last_seq,
            });
        })?;
        Ok(outcome)
    }

    /// Checks a record's epoch, producer sequence and transaction. Returns its outcome if it must not be stored. An unknown
    /// writer may have expired, so it can start at any sequence.
    fn check_producer_sequence(
        &self,
        known: Option<&mut WriterRow>,
        numbering: &ProducerSequence,
        count: u32,
        is_format_5: bool,
    ) -> Option<Outcome> {
        let Some(row) = known else {
            return numbering
                .is_transactional
                .then(|| refused(WriterRefusal::NoTransaction));
        };
        if numbering.writer.epoch < row.epoch {
            return Some(refused(WriterRefusal::Fenced));
        }
        let is_same_epoch = numbering.writer.epoch == row.epoch;
        row.bump_epoch(numbering.writer.epoch);
        if let Some(same) = row
            .recent_records
            .iter()
            .find(|record| (record.first, record.count) == (numbering.first, count))
        {
            return Some(Outcome::Duplicate { seq: same.last_seq });
        }
        match (
            self.open_transaction(numbering.writer.id),
            numbering.is_transactional,
        ) {
            (Some(open), true) if open.ranges.len() >= MAX_RANGES_PER_TRANSACTION => {
                return Some(refused(WriterRefusal::TooMuch));
            }
            (Some(open), true) if is_same_epoch && !open.is_aborted => {
                // Accept any producer sequence: the writer's earlier transactions may have gone to a deleted stream of the same
                // name.
                if is_format_5 && open.number > 1 && row.last_ended_txn == 0 && row.recent_records.is_empty()
                {
                    return None;
                }
            }
            (None, false) => {}
            _ => return Some(refused(WriterRefusal::NoTransaction)),
        }
        (numbering.first != row.next_producer_seq()).then(|| refused(WriterRefusal::OutOfOrder))
    }

    /// Applies a transaction marker. An abort may take several commands.
    pub(super) fn apply_marker(
        &mut self,
        cx: &mut Context,
        marker: &Marker,
        now_ns: u64,
    ) -> Result<Outcome, StorageError> {
        let Marker { writer, number, kind } = *marker;
        let known = self.writer(&cx.rows, writer.id)?;
        let (epoch, ended) = known
            .as_ref()
            .map_or((0, 0), |row| (row.epoch, row.last_ended_txn));
        let is_other_transaction = self
            .open_transaction(writer.id)
            .is_some_and(|open| open.number != number);
        let is_late = number <= ended || is_other_transaction;
        if kind == MarkerKind::Begin {
            if is_late || writer.epoch < epoch {
                return Ok(refused(WriterRefusal::Fenced));
            }
            let open = &mut self.txn_state_mut(cx).open;
            if open.len() >= MAX_OPEN_TRANSACTIONS && !open.contains_key(&writer.id) {
                return Ok(refused(WriterRefusal::TooMuch));
            }
            open.entry(writer.id).or_default().number = number;
            self.update_writer(cx, (writer, known), now_ns, |_| ())?;
            return Ok(NOTHING_REMOVED);
        }
        if is_late {
            return Ok(NOTHING_REMOVED);
        }
        let mut outcome = NOTHING_REMOVED;
        if let Some(mut open) = self.txn_state_mut(cx).open.remove(&writer.id) {
            open.is_aborted |= kind == MarkerKind::Abort;
            if open.is_aborted {
                for &(first, last) in &open.ranges {
                    self.trim_outbox(cx, first, last)?;
                }
                outcome = self.remove_keeping_start(cx, &mut open.ranges)?.outcome();
            }
            if let Outcome::Partial { .. } = outcome {
                self.txn_state_mut(cx).open.insert(writer.id, open);
                return Ok(outcome);
            }
            if self.last_seq < MAX_SEQ {
                self.leave_gap(cx)?;
            }
            // Wake consumers, since the stable sequence may have advanced.
            self.record_change(cx, |change| change.stored = true);
        }
        self.update_writer(cx, (writer, known), now_ns, |row| row.last_ended_txn = number)?;
        Ok(outcome)
    }

    fn open_transaction(&self, writer: u64) -> Option<&OpenTransaction> {
        self.txn_state.as_ref()?.open.get(&writer)
    }

    fn writer(&self, rows: &Rows, writer: u64) -> Result<Option<WriterRow>, StorageError> {
        let value = rows.get(&writer::key(rows.group(), self.id, writer))?;
        value.map(|value| decode(rows, &value)).transpose()
    }

    /// Updates a writer's row. For a new writer, also deletes idle ones among the next few IDs. IDs are random, so all are
    /// checked eventually.
    fn update_writer(
        &self,
        cx: &mut Context,
        (writer, known): (Writer, Option<WriterRow>),
        now_ns: u64,
        change: impl FnOnce(&mut WriterRow),
    ) -> Result<(), StorageError> {
        let group = cx.rows.group();
        if known.is_none() {
            for (id, row) in read_writers(&cx.rows, self.id, writer.id, WRITERS_PER_SWEEP)? {
                if now_ns.saturating_sub(row.last_active_ns) > WRITER_IDLE_TIMEOUT_NS
                    && self.open_transaction(id).is_none()
                {
                    cx.rows.delete(writer::key(group, self.id, id));
                }
            }
        }
        let mut row = known.unwrap_or_default();
        row.bump_epoch(writer.epoch);
        row.last_active_ns = now_ns;
        change(&mut row);
        cx.rows.put(writer::key(group, self.id, writer.id), row.encode());
        Ok(())
    }

    /// Stores a moved writer's row, or the transaction state if `writer` is `None`.
    pub(super) fn receive_writer_state(
        &mut self,
        cx: &mut Context,
        writer: Option<u64>,
        row: &[u8],
    ) -> Outcome {
        let result = match writer {
            Some(writer) => WriterRow::decode(row).map(|_| {
                let key = writer::key(cx.rows.group(), self.id, writer);
                cx.rows.put(key, row.to_vec());
            }),
            None => TransactionState::decode(row).map(|txn_state| *self.txn_state_mut(cx) = txn_state),
        };
        result.map_or(Outcome::Refused(Error::BadRequest), |()| NOTHING_REMOVED)
    }
}

fn decode(rows: &Rows, value: &[u8]) -> Result<WriterRow, StorageError> {
    WriterRow::decode(value).map_err(|error| rows.damaged("producer record", error))
}

/// Reads up to `max` writers in ID order, starting at `from`.
pub(super) fn read_writers(
    rows: &Rows,
    stream: StreamId,
    from: u64,
    max: usize,
) -> Result<Vec<(u64, WriterRow)>, StorageError> {
    let mut found = Vec::new();
    let all = stream_prefix(rows.group(), Kind::Writer, stream);
    rows.scan_prefix_from(&writer::key(rows.group(), stream, from), &all, |key, value| {
        found.push((writer::writer_of(key), decode(rows, value)?));
        Ok(if found.len() < max {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        })
    })?;
    Ok(found)
}

impl View {
    /// Lists up to `max` of a stream's writers, starting at ID `from`.
    pub fn writers(&self, id: StreamId, from: u64, max: usize) -> Result<Vec<WriterInfo>, StorageError> {
        let Some(stream) = self.stream(id) else {
            return Ok(Vec::new());
        };
        let info = |(id, row): (u64, WriterRow)| WriterInfo {
            writer: Writer { id, epoch: row.epoch },
            last_producer_seq: row
                .recent_records
                .last()
                .map(|_| row.next_producer_seq().wrapping_sub(1) & SEQUENCE_MASK),
            last_active_ns: row.last_active_ns,
            open_transaction: stream
                .open_transaction(id)
                .map(|open| (open.number, open.ranges.front().map(|(first, _)| *first))),
        };
        Ok(read_writers(&self.cx.rows, id, from, max)?
            .into_iter()
            .map(info)
            .collect())
    }

    /// Whether any of the first `max` writers has ended a transaction in this stream.
    pub fn has_transactions(&self, id: StreamId, max: usize) -> Result<bool, StorageError> {
        Ok(read_writers(&self.cx.rows, id, 0, max)?
            .iter()
            .any(|(_, row)| row.last_ended_txn > 0))
    }

    /// Whether the writer has an open transaction in this stream and epoch.
    pub fn is_in_transaction(&self, id: StreamId, writer: Writer) -> Result<bool, StorageError> {
        let Some(stream) = self
            .stream(id)
            .filter(|stream| stream.open_transaction(writer.id).is_some())
        else {
            return Ok(false);
        };
        Ok(stream
            .writer(&self.cx.rows, writer.id)?
            .is_some_and(|row| row.epoch == writer.epoch))
    }
}
