//! Applies publishes: checks their conditions and limits, and indexes their messages.

use bytes::Bytes;
use mainstem_core::telemetry::TraceContext;
use mainstem_record::Record;
use mainstem_storage::StorageError;

use super::concerned::Scope;
use super::context::Context;
use super::jobs::Budget;
use super::losses::Loss;
use super::remove::limit_or_unlimited;
use super::stream::StreamState;
use super::subjects::PushResult;
use super::{MAX_SEQ, Padding, Position};
use crate::command::{Conditions, Outcome, Publish, Rollup};
use crate::config::{Discard, Retention, Storage};
use crate::error::{Error, StoreRefusal};
use crate::keys::job::{Job, Purge};
use crate::keys::msg_id::MsgIdRow;
use crate::keys::run::Run;
use crate::matching::{Filters, is_literal};

/// Maximum size of a header block.
const MAX_HEADER_BYTES: usize = u16::MAX as usize;

/// Estimated checkpoint size of a new run.
const RUN_CHECKPOINT_BYTES: usize = 12;
/// Estimated checkpoint size of a stream's state row.
const STATE_CHECKPOINT_BYTES: usize = 128;

/// The log position and timestamp of the command being applied.
#[derive(Clone, Copy)]
pub(super) struct LogSlot {
    pub(super) index: u64,
    pub(super) ordinal: u32,
    pub(super) timestamp_ns: u64,
}

/// The result of storing a record.
pub(super) struct Stored {
    /// The sequence of the record's last message.
    pub(super) seq: u64,
    /// Whether a job still has to evict messages to make room for the record.
    is_evicting: bool,
}

/// The parts of a record that apply needs.
pub(super) struct RecordInfo<'a> {
    pub(super) subject: &'a [u8],
    pub(super) headers: &'a [u8],
    pub(super) properties: &'a [u8],
    body_len: usize,
    /// Number of sequences that the record takes.
    pub(super) count: u32,
    is_batch: bool,
}

impl<'a> RecordInfo<'a> {
    pub(super) fn from_record(record: &Record<'a>) -> Option<Self> {
        match record {
            Record::Native(native) => Some(Self {
                subject: native.subject,
                headers: native.headers,
                properties: native.properties,
                body_len: native.payload.len(),
                count: 1,
                is_batch: false,
            }),
            Record::Batch(batch) => Some(Self {
                subject: batch.subject,
                headers: &[],
                properties: &[],
                body_len: batch.original_bytes(),
                count: batch.messages.max(1),
                is_batch: true,
            }),
            Record::Reference(_) => None,
        }
    }

    /// The record's total accounted size, computed as in nats-server.
    pub(super) fn size(&self, storage: Storage) -> u64 {
        let bytes = (self.subject.len() + self.headers.len() + self.body_len) as u64;
        match storage {
            Storage::Memory => bytes + 16,
            Storage::File if self.headers.is_empty() => bytes + 30,
            Storage::File => bytes + 34,
        }
    }
}

impl StreamState {
    /// The bytes accounted for the next message.
    pub(super) fn size_of(&self, message: &RecordInfo<'_>) -> u64 {
        let padding = Padding::from_config(&self.config).bytes(self.last_seq + 1) * u64::from(message.count);
        message
            .size(self.config.storage)
            .max(message.body_len as u64 + padding)
    }

    /// Stores a message, if all conditions hold.
    pub(super) fn publish(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        publish: &Publish<'_>,
    ) -> Result<Outcome, StorageError> {
        let Some(message) = RecordInfo::from_record(&publish.record) else {
            return Ok(Outcome::Refused(Error::BadRequest));
        };
        let conditions = &publish.conditions;
        if let Some(link) = conditions.link {
            return self.publish_linked(cx, slot, *publish, link);
        }
        if let Some(outcome) = self.admit(cx, slot, publish, &message)? {
            return Ok(outcome);
        }
        if self.config.discard == Discard::New
            && self.has_interest_in(message.subject)
            && let Some(refusal) = self.check_capacity(cx, slot, &message, conditions)?
        {
            return Ok(Outcome::Refused(Error::StoreFailed(refusal)));
        }
        self.commit(cx, slot, publish, &message)
    }

    /// Checks everything except capacity. Returns the outcome if the message must not be stored. Leaves the stream unchanged.
    #[inline]
    pub(super) fn admit(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        publish: &Publish<'_>,
        message: &RecordInfo<'_>,
    ) -> Result<Option<Outcome>, StorageError> {
        let conditions = &publish.conditions;
        if self.config.sealed {
            return Ok(Some(Outcome::Refused(Error::StreamSealed)));
        }
        if let Some(error) = self.check_writable() {
            return Ok(Some(Outcome::Refused(error)));
        }
        if !conditions.is_none()
            && let Some(outcome) = self.check_conditions(cx, slot, message, conditions)?
        {
            return Ok(Some(outcome));
        }
        if let Some(error) =
            self.check_size(message)
                .or(self.check_outbox(cx, message.subject, conditions.cycle)?)
        {
            return Ok(Some(Outcome::Refused(error)));
        }
        if let Some(subject) = self.cancelled_schedule_subject(message)
            && let Some(error) = self.check_cancellation(cx, subject)?
        {
            return Ok(Some(Outcome::Refused(error)));
        }
        if self.last_seq > MAX_SEQ - u64::from(message.count) {
            return Ok(Some(Outcome::Refused(Error::StoreFailed(StoreRefusal::MaxMsgs))));
        }
        if self.config.allow_msg_counter {
            return Ok(self
                .check_basis(cx, slot, message.subject, conditions)?
                .map(Outcome::Refused));
        }
        Ok(None)
    }

    pub(super) fn has_interest_in(&self, subject: &[u8]) -> bool {
        self.config.retention != Retention::Interest || self.interest.any_match(subject, |_| true)
    }

    /// Stores an admitted message. It never refuses, because an atomic batch may already be partly stored.
    #[inline]
    pub(super) fn commit(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        publish: &Publish<'_>,
        message: &RecordInfo<'_>,
    ) -> Result<Outcome, StorageError> {
        let conditions = &publish.conditions;
        if let Some(subject) = self.cancelled_schedule_subject(message) {
            self.purge_schedule(cx, subject)?;
        }
        if !self.has_interest_in(message.subject) {
            return self.skip_unwanted(cx, slot, message, conditions);
        }
        self.enqueue_republish(cx, self.last_seq + 1, slot.timestamp_ns, &publish.record)?;
        let is_only = || self.sole_subject.as_deref() == Some(message.subject);
        if conditions.rollup == Rollup::All || (conditions.rollup == Rollup::Subject && is_only()) {
            // Remove all older messages in one step first: removing them individually after the store would stall the group.
            self.remove_all(cx, self.last_seq)?;
        }
        let Stored { seq, is_evicting } = self.store(cx, slot, message)?;
        self.record_msg_id(cx, slot, conditions, seq);
        let outcome = self.roll_up_for(cx, conditions, message.subject, seq, u64::from(message.count))?;
        // Waiting for the evictions also keeps publishers from outrunning them. Only `Stored` can report a counter's total.
        if is_evicting && !self.config.allow_msg_counter {
            return Ok(Outcome::RollingUp { seq });
        }
        Ok(outcome)
    }

    /// Applies the rollup of the publish that ends at `seq`, if it has one, and returns the publish's outcome.
    #[inline]
    fn roll_up_for(
        &mut self,
        cx: &mut Context,
        conditions: &Conditions<'_>,
        subject: &[u8],
        seq: u64,
        keep: u64,
    ) -> Result<Outcome, StorageError> {
        self.roll_up(cx, conditions, subject, keep)?;
        if conditions.rollup == Rollup::Subject
            && cx.jobs.has(self.id)
            && let Some(summary) = self.subjects.summary(&cx.rows, self.id, subject)?
            && summary.count > keep
        {
            return Ok(Outcome::RollingUp { seq });
        }
        Ok(Outcome::Stored { seq })
    }

    /// Checks a publish's conditions, in the same order as nats-server.
    fn check_conditions(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        message: &RecordInfo<'_>,
        conditions: &Conditions<'_>,
    ) -> Result<Option<Outcome>, StorageError> {
        let refused = |error| Ok(Some(Outcome::Refused(error)));
        if conditions
            .expected_stream
            .is_some_and(|name| name != self.config.name.as_bytes())
        {
            return refused(Error::StreamMismatch);
        }
        match conditions.expected_last_subject_seq {
            // In a counter stream, this field instead identifies the message from which the total was computed.
            _ if self.config.allow_msg_counter => {}
            Some(expected) => {
                let subject = conditions.expected_subject.unwrap_or(message.subject);
                let Some(last) = self.last_matching_seq(cx, subject)? else {
                    return refused(Error::UNDECIDED);
                };
                if last == 0 && self.may_have_remote(subject) {
                    return refused(Error::SUBJECT_IS_REMOTE);
                }
                if last != expected {
                    return refused(Error::WrongLastSequence { last });
                }
            }
            None if conditions.expected_subject.is_some() => {
                return refused(Error::ExpectedSubjectSeqMissing);
            }
            None => {}
        }
        if conditions
            .expected_last_seq
            .is_some_and(|seq| seq != self.last_seq)
        {
            return refused(Error::WrongLastSequence { last: self.last_seq });
        }
        if !conditions.msg_id.is_empty() {
            let window_ns = self.duplicate_window_ns();
            let seen = self.msg_ids.get(
                (&cx.rows, &self.runs),
                self.id,
                conditions.msg_id,
                window_ns,
                slot.timestamp_ns,
            )?;
            if let Some(seq) = seen {
                return Ok(Some(Outcome::Duplicate { seq }));
            }
        }
        if conditions
            .expected_last_msg_id
            .is_some_and(|id| !id.is_empty() && *id != *self.last_msg_id)
        {
            return refused(Error::WrongLastMsgId {
                last: String::from_utf8_lossy(&self.last_msg_id).into(),
            });
        }
        let may_roll_up = self.config.allow_rollup && !self.config.deny_purge;
        if conditions.rollup != Rollup::None && !may_roll_up {
            return refused(Error::RollupFailed("rollup not permitted".into()));
        }
        Ok(None)
    }

    /// The last sequence that matches a subject or filter; 0 if there is none. `None` if this entry cannot find it.
    fn last_matching_seq(&mut self, cx: &mut Context, subject: &[u8]) -> Result<Option<u64>, StorageError> {
        if is_literal(subject) {
            let summary = self.subjects.summary(&cx.rows, self.id, subject)?;
            return Ok(Some(summary.map_or(0, |summary| summary.last.seq)));
        }
        self.last_wildcard_seq(cx, subject)
    }

    pub(super) fn duplicate_window_ns(&self) -> u64 {
        self.config.duplicate_window_ns.try_into().unwrap_or(0)
    }

    pub(super) fn check_size(&self, message: &RecordInfo<'_>) -> Option<Error> {
        let max = limit_or_unlimited(self.config.max_msg_size.into());
        if (message.headers.len() + message.body_len) as u64 > max {
            return Some(Error::MessageTooLarge);
        }
        (message.headers.len() > MAX_HEADER_BYTES
            && message.properties != mainstem_record::Native::LONG_HEADERS)
            .then_some(Error::HeaderTooLarge)
    }

    /// Checks whether a message fits within the limits of a `Discard::New` stream.
    pub(super) fn check_capacity(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        message: &RecordInfo<'_>,
        conditions: &Conditions<'_>,
    ) -> Result<Option<StoreRefusal>, StorageError> {
        let max_per_subject = limit_or_unlimited(self.config.max_msgs_per_subject);
        let summary = match max_per_subject {
            u64::MAX => None,
            _ => self.subjects.summary(&cx.rows, self.id, message.subject)?,
        };
        // A subject at its limit drops its oldest message for the new one.
        let replaced = summary.filter(|summary| summary.count >= max_per_subject);
        if replaced.is_some() && self.config.discard_new_per_subject && conditions.rollup == Rollup::None {
            return Ok(Some(StoreRefusal::MaxMsgsPerSubject));
        }
        if self.msgs >= limit_or_unlimited(self.config.max_msgs) && replaced.is_none() {
            return Ok(Some(StoreRefusal::MaxMsgs));
        }
        let size = self.size_of(message);
        if self.bytes + size > limit_or_unlimited(self.config.max_bytes) {
            let freed = match replaced {
                Some(summary) if summary.first_seq == summary.last.seq => u64::from(summary.last.size),
                Some(summary) => self
                    .position(&cx.rows, summary.first_seq)?
                    .map_or(0, |position| position.size.into()),
                None => 0,
            };
            if freed < size {
                return Ok(Some(StoreRefusal::MaxBytes));
            }
        }
        self.check_ready(&cx.rows, size, slot.timestamp_ns)
    }

    /// Appends a message and enforces the stream's limits.
    pub(super) fn store(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        message: &RecordInfo<'_>,
    ) -> Result<Stored, StorageError> {
        let was_within = self.is_within_limits();
        let msgs_before = self.msgs;
        let bytes_before = self.bytes;
        let pushed = self.append(cx, slot, message)?;
        let mut is_evicting = false;
        // Enforce the subject's limit first, since its removals may also satisfy the stream's limits.
        let max = limit_or_unlimited(self.config.max_msgs_per_subject);
        if pushed.count > max {
            // Fast path: usually the subject's only previous message is replaced, and its position is already known.
            let mut count = pushed.count;
            if let Some(replaced) = pushed.replaced {
                self.note_replacement(cx, replaced.seq);
                self.remove_known(cx, &replaced, message.subject)?;
                count -= 1;
            }
            if count > max {
                is_evicting = self.evict_from_subject(cx, message, max)?;
            }
        }
        let seq = self.last_seq;
        if self.is_within_limits() {
            return Ok(Stored { seq, is_evicting });
        }
        // If a job is already removing an earlier excess, evict only enough to keep the stream from growing, so that the job
        // ends.
        let is_behind = !was_within && cx.jobs.has(self.id);
        let is_excess = |stream: &Self| {
            !stream.is_within_limits()
                && (!is_behind || stream.msgs > msgs_before || stream.bytes > bytes_before)
        };
        if cx.jobs.is_stepped {
            is_evicting |= self.evict(cx, message.count, is_excess)?;
        } else if is_behind {
            self.trim_start(cx, &mut Budget(u64::MAX), is_excess)?;
        } else {
            // Remove the excess that this message caused completely. An excess that existed before is removed in bounded steps.
            while !self.enforce_limits(cx)?.is_complete && was_within {}
        }
        Ok(Stored { seq, is_evicting })
    }

    /// Enforces `max_msgs_per_subject` after a message was appended. Returns whether evictions were left to a job.
    fn evict_from_subject(
        &mut self,
        cx: &mut Context,
        message: &RecordInfo<'_>,
        max: u64,
    ) -> Result<bool, StorageError> {
        let replacements = cx.jobs.take_replacements(message.count);
        let is_capped = replacements < u64::from(message.count);
        if !is_capped && !cx.jobs.has(self.id) {
            return self.enforce_subject_limit(cx, message.subject).map(|()| false);
        }
        // Any excess that this message did not cause already has a job.
        let budget = &mut Budget(replacements);
        if self.trim_subject(cx, message.subject, budget, |count, _| count > max)? || !is_capped {
            return Ok(false);
        }
        self.put_job(cx, Job::SubjectLimits { from: Box::default() })?;
        Ok(true)
    }

    /// Appends a message to the stream's indexes.
    pub(super) fn append(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        message: &RecordInfo<'_>,
    ) -> Result<PushResult, StorageError> {
        let count = u64::from(message.count);
        let size = u32::try_from(self.size_of(message) / count).unwrap_or(u32::MAX);
        let first = self.last_seq + 1;
        let seq = self.last_seq + count;
        let position = Position {
            seq,
            index: slot.index,
            ordinal: slot.ordinal,
            part: message.count - 1,
            size,
            timestamp_ns: slot.timestamp_ns,
        };
        // Index the message by subject, and then by sequence.
        let pushed = self
            .subjects
            .push(&mut cx.rows, self.id, message.subject, position, count - 1)?;
        self.num_subjects += u64::from(pushed.is_new);
        if pushed.is_new {
            self.on_new_subject(message.subject);
            let is_sole = self.num_subjects == 1;
            self.sole_subject = is_sole.then(|| Bytes::copy_from_slice(message.subject));
        }
        self.push_run(
            cx,
            Run {
                first_seq: first,
                len: message.count,
                index: slot.index,
                ordinal: slot.ordinal,
                is_batch: message.is_batch,
                size,
                timestamp_ns: slot.timestamp_ns,
            },
        )?;
        // Account for the message in the checkpoint size, the log's live bytes and the stream's totals.
        cx.changed_bytes += pushed.changed_bytes
            + RUN_CHECKPOINT_BYTES
            + if self.state_changed {
                0
            } else {
                STATE_CHECKPOINT_BYTES
            };
        cx.live.add(slot.index, u64::from(size) * count);
        self.state_changed = true;
        self.msgs += count;
        self.counts.stored += count;
        self.bytes += u64::from(size) * count;
        self.record_message_change(cx, Scope::Subject(message.subject), |change| change.stored = true);
        self.last_seq = seq;
        self.last_ns = slot.timestamp_ns;
        if self.config.has_message_deadlines() {
            self.index_appended(cx, &position, message)?;
        }
        Ok(pushed)
    }

    fn push_run(&mut self, cx: &mut Context, run: Run) -> Result<(), StorageError> {
        // Before a full tail is written as a block, drop the runs whose messages have all been removed.
        if self.runs.is_tail_full() && self.num_deleted() > 0 {
            for run in &self.runs.tail {
                let first = run.first_seq.max(self.first_seq);
                self.deleted
                    .load_range(&cx.rows, self.id, first, run.last_seq())?;
            }
            let deleted = &self.deleted;
            let id = self.id;
            let first_seq = self.first_seq;
            self.runs.retain_tail(|run| {
                let first = run.first_seq.max(first_seq);
                let removed = deleted.count(&cx.rows, id, first, run.last_seq())?;
                Ok(removed < (run.last_seq() + 1).saturating_sub(first))
            })?;
        }
        self.runs.push(&mut cx.rows, self.id, run);
        Ok(())
    }

    /// Consumes the sequences of a message that no consumer of an interest stream wants, without storing it.
    fn skip_unwanted(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        message: &RecordInfo<'_>,
        conditions: &Conditions<'_>,
    ) -> Result<Outcome, StorageError> {
        for _ in 0..message.count {
            self.leave_gap(cx)?;
        }
        self.last_ns = slot.timestamp_ns;
        cx.changed_bytes += if self.state_changed {
            0
        } else {
            STATE_CHECKPOINT_BYTES
        };
        self.state_changed = true;
        let seq = self.last_seq;
        self.record_msg_id(cx, slot, conditions, seq);
        if cx.traces_losses() && TraceContext::sampled(message.headers).is_some() {
            let position = Position {
                seq,
                index: slot.index,
                ordinal: slot.ordinal,
                ..Position::default()
            };
            let loss = Loss {
                stream: self.id,
                position,
                reason: "no_interest",
                consumer: None,
            };
            loss.add_to(&mut cx.losses);
        }
        self.roll_up_for(cx, conditions, message.subject, seq, 0)
    }

    pub(super) fn record_msg_id(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        conditions: &Conditions<'_>,
        seq: u64,
    ) {
        // Usually both IDs are empty. Avoid comparing them then: a zero-length `memcmp` at a dangling pointer causes a
        // suppressed CPU fault, which takes 150 ns.
        if conditions.msg_id.is_empty() {
            if !self.last_msg_id.is_empty() {
                self.last_msg_id = Box::default();
            }
            return;
        }
        self.last_msg_id = conditions.msg_id.into();
        let window_ns = self.duplicate_window_ns();
        if window_ns == 0 {
            return;
        }
        let seen = MsgIdRow {
            seq,
            timestamp_ns: slot.timestamp_ns,
        };
        self.msg_ids
            .insert(&mut cx.rows, self.id, conditions.msg_id, seen, window_ns);
    }

    pub(super) fn roll_up(
        &mut self,
        cx: &mut Context,
        conditions: &Conditions<'_>,
        subject: &[u8],
        keep: u64,
    ) -> Result<(), StorageError> {
        let filters = match conditions.rollup {
            Rollup::None => return Ok(()),
            Rollup::Subject => Filters::new([subject]),
            Rollup::All => Filters::all(),
        };
        if cx.jobs.is_stepped && conditions.rollup == Rollup::Subject {
            let below_seq = self.last_seq + 1 - keep;
            if self.config.allow_msg_schedules {
                // A replaced schedule must not fire while it waits for its removal.
                self.stop_schedule(cx, subject, below_seq)?;
            }
            let rollup = Job::Rollup(Purge {
                filter: subject.into(),
                below_seq,
                keep: 0,
                from: Box::default(),
            });
            // Unfinished evictions come first, as they would in a single entry.
            self.start_jobs(cx, [Job::Limits, rollup])?;
        } else {
            while !self.purge(cx, &filters, 0, keep)?.is_complete {}
        }
        self.skip_removed(cx)
    }
}
