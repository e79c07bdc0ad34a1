//! Applies per-message TTLs, delete markers and schedules.

use std::ops::Range;

use mainstem_core::telemetry::reason;
use mainstem_record::{Record, headers};
use mainstem_storage::StorageError;

use super::context::{Context, record_at_position};
use super::publish::{LogSlot, RecordInfo};
use super::remove::MAX_MESSAGES_PER_COMMAND;
use super::stream::StreamState;
use super::subjects::SubjectSummary;
use super::{MAX_SEQ, Position, View};
use crate::command::{Conditions, Cycle, Outcome, Publish, Rollup, StreamId, Timed, TimedAction};
use crate::config::StreamConfig;
use crate::error::Error;
use crate::keys::deadline::{BLOCK_SEQS, Index};
use crate::timed::{self, NEVER, ScheduleDirective};

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };
/// Maximum message bytes that one command reads to index the deadlines of already stored messages.
const MAX_INDEX_READ_BYTES: u64 = 4 << 20;

impl StreamState {
    /// Indexes the deadlines of a message that was just appended.
    pub(super) fn index_appended(
        &mut self,
        cx: &mut Context,
        position: &Position,
        message: &RecordInfo<'_>,
    ) -> Result<(), StorageError> {
        let cursors = self.cursors();
        cursors.aging_ns = cursors.aging_ns.min(position.timestamp_ns);
        self.index_message(cx, position, message)?;
        // A publish to a schedule's subject stops the schedule.
        if self.config.allow_msg_schedules
            && headers::value(message.headers, timed::SCHEDULER_HEADER).is_none()
        {
            self.stop_schedule(cx, message.subject, position.seq)?;
        }
        Ok(())
    }

    /// Stops the subject's schedule, if it has one below `below_seq`. Storing a schedule rolls up its subject, so it is the first
    /// message that no rollup is removing.
    pub(super) fn stop_schedule(
        &mut self,
        cx: &mut Context,
        subject: &[u8],
        below_seq: u64,
    ) -> Result<(), StorageError> {
        let Some(SubjectSummary { first_seq: first, .. }) =
            self.subjects.summary(&cx.rows, self.id, subject)?
        else {
            return Ok(());
        };
        let from = self.rolled_up_below(cx, subject)?;
        let retained = if first < from {
            self.subjects.next(&cx.rows, self.id, subject, from)?
        } else {
            Some(first)
        };
        if let Some(seq) = retained.filter(|seq| *seq < below_seq)
            && self.firing_ns(&cx.rows, seq)? != 0
        {
            self.reschedule(&mut cx.rows, seq, NEVER)?;
        }
        Ok(())
    }

    fn index_message(
        &mut self,
        cx: &mut Context,
        position: &Position,
        message: &RecordInfo<'_>,
    ) -> Result<(), StorageError> {
        if let Some(due_ns) = self.config.expiry_ns(message.headers, position.timestamp_ns) {
            self.set_deadline(&mut cx.rows, Index::Expiry, position.seq, due_ns)?;
        }
        if let Some(directive) = ScheduleDirective::decode(message.properties)
            && self.config.allow_msg_schedules
            && self.firing_ns(&cx.rows, position.seq)? == 0
        {
            self.set_deadline(&mut cx.rows, Index::FirstFiring, position.seq, directive.due_ns)?;
        }
        Ok(())
    }

    /// Schedules the stored messages for indexing if TTLs or schedules were enabled.
    pub(super) fn reconfigure_deadlines(&mut self, cx: &mut Context, old: &StreamConfig) {
        let flags = |config: &StreamConfig| (config.allow_msg_ttl, config.allow_msg_schedules);
        if flags(old) != flags(&self.config) {
            self.set_unindexed_range(&mut cx.rows, self.first_seq, self.last_seq + 1);
        }
    }

    /// Applies the next firing times of schedules from a move or an archive.
    pub(super) fn receive_schedules(
        &mut self,
        cx: &mut Context,
        firings: &[(u64, u64)],
    ) -> Result<Outcome, StorageError> {
        for &(due_ns, seq) in firings.iter().take(BLOCK_SEQS as usize) {
            if self.is_live(&cx.rows, seq)? {
                self.reschedule(&mut cx.rows, seq, due_ns)?;
            }
        }
        Ok(NOTHING_REMOVED)
    }

    /// The subject of the schedule that a message cancels.
    #[inline]
    pub(super) fn cancelled_schedule_subject<'a>(&self, message: &RecordInfo<'a>) -> Option<&'a [u8]> {
        let cancels =
            self.config.allow_msg_schedules && ScheduleDirective::decode(message.properties)?.cancels;
        cancels.then(|| headers::value(message.headers, timed::SCHEDULER_HEADER))?
    }

    /// Refuses a cancellation whose subject holds no schedule, since it would purge ordinary messages.
    pub(super) fn check_cancellation(
        &mut self,
        cx: &Context,
        subject: &[u8],
    ) -> Result<Option<Error>, StorageError> {
        let Some(SubjectSummary { last, .. }) = self.subjects.summary(&cx.rows, self.id, subject)? else {
            return Ok(None);
        };
        let is_ordinary =
            self.firing_ns(&cx.rows, last.seq)? == 0 && last.seq >= self.rolled_up_below(cx, subject)?;
        Ok(is_ordinary.then(timed::invalid_scheduler))
    }

    pub(super) fn purge_schedule(&mut self, cx: &mut Context, subject: &[u8]) -> Result<(), StorageError> {
        self.roll_up(
            cx,
            &Conditions {
                rollup: Rollup::Subject,
                ..Conditions::default()
            },
            subject,
            0,
        )
    }

    pub(super) fn apply_timed(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        timed: &Timed<'_>,
    ) -> Result<Outcome, StorageError> {
        if self.config.sealed {
            return Ok(Outcome::Refused(Error::StreamSealed));
        }
        if let Some(message) = timed.record.as_ref().and_then(RecordInfo::from_record)
            && let Some(error) =
                self.check_writable()
                    .or(self.check_outbox(cx, message.subject, Cycle::None)?)
        {
            return Ok(Outcome::Refused(error));
        }
        let record = if let Some(record) = timed.record
            && self.last_seq < MAX_SEQ
        {
            RecordInfo::from_record(&record).map(|info| (record, info))
        } else {
            None
        };
        match (timed.action, self.position(&cx.rows, timed.seq)?) {
            (TimedAction::Index, _) => self.index_backlog(cx, timed.seq)?,
            // A repair may have left deadlines without a message.
            (_, None) => self.remove_deadlines(&mut cx.rows, timed.seq)?,
            (TimedAction::Expire, Some(position)) => self.expire_message(cx, slot, &position, record)?,
            (TimedAction::Fire { due_ns, .. }, _) if self.firing_ns(&cx.rows, timed.seq)? != due_ns => {}
            (
                TimedAction::Fire {
                    next_ns, rolls_up, ..
                },
                Some(position),
            ) => {
                self.reschedule(&mut cx.rows, timed.seq, next_ns)?;
                if next_ns == 0 {
                    let subject = self.subject_at(cx, &position)?;
                    self.purge_schedule(cx, &subject)?;
                }
                if let Some((record, message)) = record {
                    let rollup = if rolls_up { Rollup::Subject } else { Rollup::None };
                    let conditions = Conditions {
                        rollup,
                        ..Conditions::default()
                    };
                    return self.commit(cx, slot, &Publish { conditions, record }, &message);
                }
            }
        }
        Ok(NOTHING_REMOVED)
    }

    fn expire_message(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        position: &Position,
        marker: Option<(Record<'_>, RecordInfo<'_>)>,
    ) -> Result<(), StorageError> {
        let subject = self.subject_at(cx, position)?;
        let summary = self.subjects.summary(&cx.rows, self.id, &subject)?;
        let is_last = summary.is_some_and(|summary| summary.count == 1);
        self.note_loss(cx, position.seq, reason::EXPIRED);
        let Some((record, marker)) = marker else {
            return self.remove_known(cx, position, &subject);
        };
        if !is_last || !self.has_interest_in(&subject) {
            return self.remove_known(cx, position, &subject);
        }
        self.enqueue_republish(cx, self.last_seq + 1, slot.timestamp_ns, &record)?;
        // Remove the message first, so that storing the delete marker does not evict another message.
        self.remove_known(cx, position, &subject)?;
        let seq = self.store(cx, slot, &marker)?.seq;
        self.record_msg_id(cx, slot, &Conditions::default(), seq);
        Ok(())
    }

    fn index_backlog(&mut self, cx: &mut Context, from: u64) -> Result<(), StorageError> {
        let Some(step) = self.backlog_step(cx, from)? else {
            return Ok(());
        };
        for position in step.positions {
            let entry = cx.entry(position.index)?;
            let message = record_at_position(&entry, &position)
                .as_ref()
                .and_then(RecordInfo::from_record)
                .ok_or_else(|| cx.missing_record_error(&position))?;
            self.index_message(cx, &position, &message)?;
        }
        self.set_unindexed_range(&mut cx.rows, step.remaining.start, step.remaining.end);
        Ok(())
    }

    /// Selects the messages that one command indexes. `None` unless the unindexed ones start at `from`.
    fn backlog_step(&mut self, cx: &Context, mut from: u64) -> Result<Option<BacklogStep>, StorageError> {
        let Some(Range { end, .. }) = self.unindexed_range(&cx.rows)?.filter(|seqs| seqs.start == from)
        else {
            return Ok(None);
        };
        let end = end.min(self.last_seq + 1);
        let mut positions = Vec::new();
        let mut count = 0;
        let mut bytes = 0;
        while from < end && count < MAX_MESSAGES_PER_COMMAND && bytes < MAX_INDEX_READ_BYTES {
            let seq = self.next_live(&cx.rows, from)?.unwrap_or(end);
            if let Some(position) = self.position(&cx.rows, seq)? {
                positions.push(position);
                bytes += u64::from(position.size);
            }
            (from, count) = (seq + 1, count + 1);
        }
        Ok(Some(BacklogStep {
            positions,
            remaining: from..end,
        }))
    }
}

struct BacklogStep {
    positions: Vec<Position>,
    remaining: Range<u64>,
}

impl View {
    /// Returns the messages whose headers a [`TimedAction::Index`] reads. Nothing else in `apply` needs more than a subject.
    pub fn backlog_positions(&mut self, id: StreamId, from: u64) -> Result<Vec<Position>, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(Vec::new());
        };
        Ok(stream
            .backlog_step(cx, from)?
            .map(|step| step.positions)
            .unwrap_or_default())
    }

    /// Fails if a [`TimedAction::Index`] would meet a damaged entry. Changes nothing.
    pub(super) fn check_backlog(&mut self, id: StreamId, from: u64) -> Result<(), StorageError> {
        let positions = self.backlog_positions(id, from)?;
        positions
            .iter()
            .try_for_each(|position| self.cx.entry(position.index).map(drop))
    }
}
