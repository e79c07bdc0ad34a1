//! Idempotent and transactional producers (writers): each record is stored once and in order, and transactions are visible
//! atomically.
//!
//! A transaction's messages get their sequences immediately, and readers stop before the first of them. An abort removes these
//! messages, so readers need no knowledge of transactions. The end of a transaction consumes one sequence without a message.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::MAX_SEQ;
use super::context::Context;
use super::publish::Place;
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Marker, MarkerKind, Numbering, Outcome, StreamId, Write, Writer};
use crate::error::{Error, WriterRefusal};
use crate::keys::ledger::{Ledger, Open, Period};
use crate::keys::writer::{self, WriterRow, Written};
use crate::keys::{Kind, of_stream};

/// Recent records per writer whose retries are detected. This is also the most that it may have in flight.
const REMEMBERED: usize = 5;
/// Idle time after which a writer's row may be deleted.
const SILENCE_NS: u64 = 7 * 24 * 3600 * 1_000_000_000;
/// Number of writers checked for idleness when a new one appears.
const SWEPT: usize = 4;
/// Maximum open transactions per stream. The next constant limits the separate sequence ranges of one transaction.
const MAX_OPEN: usize = 10_000;
const MAX_RANGES: usize = 65_536;

const NUMBERS: u32 = u32::MAX >> 1;
const DONE: Outcome = Outcome::Done { removed: 0 };

/// A writer's state, for administration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterInfo {
    pub writer: Writer,
    /// Producer sequence of its last message.
    pub last_number: Option<u32>,
    /// Time of its last activity, in nanoseconds since the Unix epoch.
    pub heard_ns: u64,
    /// Number and first sequence of its open transaction.
    pub open: Option<(u64, Option<u64>)>,
}

fn refused(why: WriterRefusal) -> Outcome {
    Outcome::Refused(Error::Writer(why))
}

impl WriterRow {
    fn next_number(&self) -> u32 {
        self.written
            .last()
            .map_or(0, |last| last.first.wrapping_add(last.count) & NUMBERS)
    }

    fn enter(&mut self, epoch: u16) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.written.clear();
        }
    }
}

impl StreamState {
    pub(super) fn write(
        &mut self,
        cx: &mut Context,
        place: Place,
        write: &Write<'_>,
    ) -> Result<Outcome, StorageError> {
        let mut publish = write.publish;

        let count = publish.record.messages();
        let mut known = None;
        if let Some(numbering) = &write.numbering {
            let id = std::mem::take(&mut publish.conditions.msg_id);
            known = self.writer(&cx.rows, numbering.writer.id)?;
            if known.is_none()
                && let Some(seq) =
                    self.msg_ids
                        .get(&cx.rows, self.id, id, self.window_ns(), place.timestamp_ns)?
            {
                return Ok(Outcome::Duplicate { seq });
            }
            if let Some(outcome) =
                self.check_turn(known.as_mut(), numbering, count, write.leader_epoch.is_some())
            {
                return Ok(outcome);
            }
        }
        let outcome = self.publish(cx, place, &publish)?;
        let Outcome::Stored { seq: last_seq } = outcome else {
            return Ok(outcome);
        };
        let first_seq = last_seq + 1 - u64::from(count);
        let ledger = self.ledger_mut(cx);
        ledger.note_epoch(write.leader_epoch.unwrap_or(0), first_seq);
        ledger.note_made(Period {
            first_seq,
            made_ms: write.made_ms,
            ahead_ms: write
                .made_ms
                .saturating_sub((place.timestamp_ns / 1_000_000) as i64),
        });
        let Some(Numbering { writer, first, .. }) = write.numbering else {
            return Ok(outcome);
        };
        if let Some(open) = ledger.open.get_mut(&writer.id) {
            match open.ranges.back_mut() {
                Some((_, last)) if *last + 1 == first_seq => *last = last_seq,
                _ => open.ranges.push_back((first_seq, last_seq)),
            }
        }
        self.remember(cx, (writer, known), place.timestamp_ns, |row| {
            row.written
                .drain(..row.written.len().saturating_sub(REMEMBERED - 1));
            row.written.push(Written {
                first,
                count,
                last_seq,
            });
        })?;
        Ok(outcome)
    }

    /// Checks a record's epoch, producer sequence and transaction. Returns its outcome if it must not be stored. An unknown
    /// writer may have expired, so it can start at any sequence.
    fn check_turn(
        &self,
        known: Option<&mut WriterRow>,
        of: &Numbering,
        count: u32,
        is_format_5: bool,
    ) -> Option<Outcome> {
        let Some(row) = known else {
            return of.is_transactional.then(|| refused(WriterRefusal::NoTransaction));
        };
        if of.writer.epoch < row.epoch {
            return Some(refused(WriterRefusal::Fenced));
        }
        let is_same_epoch = of.writer.epoch == row.epoch;
        row.enter(of.writer.epoch);
        if let Some(same) = row
            .written
            .iter()
            .find(|it| (it.first, it.count) == (of.first, count))
        {
            return Some(Outcome::Duplicate { seq: same.last_seq });
        }
        match (self.open_of(of.writer.id), of.is_transactional) {
            (Some(open), true) if open.ranges.len() >= MAX_RANGES => {
                return Some(refused(WriterRefusal::TooMuch));
            }
            (Some(open), true) if is_same_epoch && !open.is_aborted => {
                // The writer's earlier transactions may have gone to a deleted stream of the same name.
                if is_format_5 && open.number > 1 && row.ended == 0 && row.written.is_empty() {
                    return None;
                }
            }
            (None, false) => {}
            _ => return Some(refused(WriterRefusal::NoTransaction)),
        }
        (of.first != row.next_number()).then(|| refused(WriterRefusal::OutOfOrder))
    }

    /// Applies a transaction marker. An abort may take several commands.
    pub(super) fn mark(
        &mut self,
        cx: &mut Context,
        marker: &Marker,
        now_ns: u64,
    ) -> Result<Outcome, StorageError> {
        let Marker { writer, number, kind } = *marker;
        let known = self.writer(&cx.rows, writer.id)?;
        let (epoch, ended) = known.as_ref().map_or((0, 0), |row| (row.epoch, row.ended));
        let is_other = self.open_of(writer.id).is_some_and(|open| open.number != number);
        let is_late = number <= ended || is_other;
        if kind == MarkerKind::Begin {
            if is_late || writer.epoch < epoch {
                return Ok(refused(WriterRefusal::Fenced));
            }
            let open = &mut self.ledger_mut(cx).open;
            if open.len() >= MAX_OPEN && !open.contains_key(&writer.id) {
                return Ok(refused(WriterRefusal::TooMuch));
            }
            open.entry(writer.id).or_default().number = number;
            self.remember(cx, (writer, known), now_ns, |_| ())?;
            return Ok(DONE);
        }
        if is_late {
            return Ok(DONE);
        }
        let mut outcome = DONE;
        if let Some(mut open) = self.ledger_mut(cx).open.remove(&writer.id) {
            open.is_aborted |= kind == MarkerKind::Abort;
            if open.is_aborted {
                for &(first, last) in &open.ranges {
                    self.trim_outbox(cx, first, last)?;
                }
                outcome = self.remove_unmissed(cx, &mut open.ranges)?.outcome();
            }
            if let Outcome::Partly { .. } = outcome {
                self.ledger_mut(cx).open.insert(writer.id, open);
                return Ok(outcome);
            }
            if self.last_seq < MAX_SEQ {
                self.leave_gap(cx)?;
            }
            // Wake consumers, since the stable sequence may have advanced.
            self.note_change(cx, |change| change.stored = true);
        }
        self.remember(cx, (writer, known), now_ns, |row| row.ended = number)?;
        Ok(outcome)
    }

    fn open_of(&self, writer: u64) -> Option<&Open> {
        self.ledger.as_ref()?.open.get(&writer)
    }

    fn writer(&self, rows: &Rows, writer: u64) -> Result<Option<WriterRow>, StorageError> {
        let value = rows.get(&writer::key(rows.group(), self.id, writer))?;
        value.map(|value| decode(rows, &value)).transpose()
    }

    /// Updates a writer's row. For a new writer, also deletes idle ones among the next few IDs. IDs are random, so all are
    /// checked eventually.
    fn remember(
        &self,
        cx: &mut Context,
        (writer, known): (Writer, Option<WriterRow>),
        now_ns: u64,
        change: impl FnOnce(&mut WriterRow),
    ) -> Result<(), StorageError> {
        let group = cx.rows.group();
        if known.is_none() {
            for (id, row) in rows_from(&cx.rows, self.id, writer.id, SWEPT)? {
                if now_ns.saturating_sub(row.heard_ns) > SILENCE_NS && self.open_of(id).is_none() {
                    cx.rows.delete(writer::key(group, self.id, id));
                }
            }
        }
        let mut row = known.unwrap_or_default();
        row.enter(writer.epoch);
        row.heard_ns = now_ns;
        change(&mut row);
        cx.rows.put(writer::key(group, self.id, writer.id), row.encode());
        Ok(())
    }

    /// Stores a moved writer's row, or the transaction state if `writer` is `None`.
    pub(super) fn take_row(&mut self, cx: &mut Context, writer: Option<u64>, row: &[u8]) -> Outcome {
        let taken = match writer {
            Some(writer) => WriterRow::decode(row).map(|_| {
                let key = writer::key(cx.rows.group(), self.id, writer);
                cx.rows.put(key, row.to_vec());
            }),
            None => Ledger::decode(row).map(|ledger| *self.ledger_mut(cx) = ledger),
        };
        taken.map_or(Outcome::Refused(Error::BadRequest), |()| DONE)
    }
}

fn decode(rows: &Rows, value: &[u8]) -> Result<WriterRow, StorageError> {
    WriterRow::decode(value).map_err(|error| rows.damaged("producer record", error))
}

/// Reads up to `max` writers in ID order, starting at `from`.
pub(super) fn rows_from(
    rows: &Rows,
    stream: StreamId,
    from: u64,
    most: usize,
) -> Result<Vec<(u64, WriterRow)>, StorageError> {
    let mut found = Vec::new();
    let all = of_stream(rows.group(), Kind::Writer, stream);
    rows.scan_prefix_from(&writer::key(rows.group(), stream, from), &all, |key, value| {
        found.push((writer::writer_of(key), decode(rows, value)?));
        Ok(match found.len() < most {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        })
    })?;
    Ok(found)
}

impl View {
    /// Lists up to `max` of a stream's writers, starting at ID `from`.
    pub fn writers(&self, id: StreamId, from: u64, most: usize) -> Result<Vec<WriterInfo>, StorageError> {
        let Some(stream) = self.stream(id) else {
            return Ok(Vec::new());
        };
        let info = |(id, row): (u64, WriterRow)| WriterInfo {
            writer: Writer { id, epoch: row.epoch },
            last_number: row
                .written
                .last()
                .map(|_| row.next_number().wrapping_sub(1) & NUMBERS),
            heard_ns: row.heard_ns,
            open: stream
                .open_of(id)
                .map(|open| (open.number, open.ranges.front().map(|(first, _)| *first))),
        };
        Ok(rows_from(&self.cx.rows, id, from, most)?
            .into_iter()
            .map(info)
            .collect())
    }

    /// Whether any of the first `max` writers has ended a transaction in this stream.
    pub fn has_transactions(&self, id: StreamId, most: usize) -> Result<bool, StorageError> {
        Ok(rows_from(&self.cx.rows, id, 0, most)?
            .iter()
            .any(|(_, row)| row.ended > 0))
    }

    /// Whether the writer has an open transaction in this stream and epoch.
    pub fn is_in_transaction(&self, id: StreamId, writer: Writer) -> Result<bool, StorageError> {
        let Some(stream) = self
            .stream(id)
            .filter(|stream| stream.open_of(writer.id).is_some())
        else {
            return Ok(false);
        };
        Ok(stream
            .writer(&self.cx.rows, writer.id)?
            .is_some_and(|row| row.epoch == writer.epoch))
    }
}
