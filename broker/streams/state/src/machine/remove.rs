//! Removes messages for limits, purges, acknowledgements and delete requests.

use std::collections::BinaryHeap;
use std::ops::ControlFlow;
use std::rc::Rc;

use bytes::Bytes;
use mainstem_core::telemetry::reason;
use mainstem_storage::StorageError;

use super::concerned::Scope;
use super::context::Context;
use super::damage::IndexedSubjects;
use super::live_bytes::LiveBytes;
use super::stream::StreamState;
use super::subjects::SubjectSummary;
use super::{Position, postings};
use crate::command::Outcome;
use crate::config::{Discard, Retention, SOFT_LIMIT_KEY, StreamConfig};
use crate::keys::job::{Job, Purge};
use crate::keys::run::Run;
use crate::matching::Filters;

/// Maximum messages that one command removes individually, since it blocks the group meanwhile.
pub(super) const MAX_MESSAGES_PER_COMMAND: u64 = if cfg!(test) { 3 } else { 2048 };
/// Bytes by which a stream may exceed a soft `max_bytes`: the default size of a Kafka log segment.
const SOFT_LIMIT_SLACK: u64 = 1 << 30;

/// A message's sequence and subject.
pub(super) type SeqAndSubject = (u64, Rc<[u8]>);

/// The result of one bounded removal step.
#[derive(Clone, Copy)]
pub(super) struct Removal {
    pub(super) removed: u64,
    /// Whether nothing remains to be removed.
    pub(super) is_complete: bool,
}

impl Removal {
    fn complete(removed: u64) -> Self {
        Self {
            removed,
            is_complete: true,
        }
    }

    pub(super) fn outcome(self) -> Outcome {
        let removed = self.removed;
        if self.is_complete {
            Outcome::Done { removed }
        } else {
            Outcome::Partial { removed }
        }
    }
}

impl StreamState {
    /// Removes one message. Returns `false` if it does not exist.
    pub(super) fn remove(&mut self, cx: &mut Context, seq: u64) -> Result<bool, StorageError> {
        let Some(position) = self.position(&cx.rows, seq)? else {
            return Ok(false);
        };
        let subject = self.subject_at(cx, &position)?;
        self.remove_known(cx, &position, &subject)?;
        Ok(true)
    }

    /// The subject of a message. Reads the log unless the stream has only one subject. If the entry is damaged, the subject index
    /// gives the same result, so that no replica has to wait or to skip the message.
    pub(super) fn subject_at(&self, cx: &mut Context, position: &Position) -> Result<Bytes, StorageError> {
        if let Some(subject) = self
            .sole_subject
            .clone()
            .or_else(|| cx.indexed_subjects.get(self.id, position.seq))
        {
            return Ok(subject);
        }
        match cx.subject_at(position) {
            Err(error @ (StorageError::Damaged { .. } | StorageError::Missing { .. })) => {
                cx.indexed_subjects = IndexedSubjects::scan(&cx.rows, self, position.seq)?;
                cx.indexed_subjects.get(self.id, position.seq).ok_or(error)
            }
            read => read,
        }
    }

    /// Removes an existing message whose position and subject are known.
    pub(super) fn remove_known(
        &mut self,
        cx: &mut Context,
        position: &Position,
        subject: &[u8],
    ) -> Result<(), StorageError> {
        let seq = position.seq;
        self.remove_deadlines(&mut cx.rows, seq)?;
        if seq == self.first_seq {
            self.advance_start(seq + 1);
        }
        let removed = self.subjects.remove(&mut cx.rows, self.id, subject, seq)?;
        cx.changed_bytes += removed.changed_bytes;
        self.state_changed = true;
        self.msgs -= 1;
        self.bytes = self.bytes.saturating_sub(u64::from(position.size));
        cx.live.remove(position.index, u64::from(position.size));
        self.record_message_change(cx, Scope::Subject(subject), |change| change.removed = true);
        if removed.is_empty {
            self.num_subjects = self.num_subjects.saturating_sub(1);
        }
        if self.msgs == 0 {
            return self.reset_to_empty(cx, self.last_seq);
        }
        if seq == self.first_seq {
            let next = self.next_live_after_first(cx)?;
            self.deleted.trim(&mut cx.rows, self.id, seq, next)?;
            self.first_seq = next;
            self.runs.trim(&mut cx.rows, self.id, seq, next)?;
        } else {
            self.deleted.recent.push(seq);
            self.record_message_change(cx, Scope::Subject(subject), |change| {
                change.interior_deletions += 1
            });
            self.mark_deleted(cx, seq)?;
        }
        if let Some(last) = removed.new_last
            && let Some(position) = self.runs.position(&cx.rows, self.id, last)?
        {
            self.subjects.set_last(subject, position);
        }
        Ok(())
    }

    /// Marks an interior message as deleted, and drops its block of runs if that has no live messages left.
    pub(super) fn mark_deleted(&mut self, cx: &mut Context, seq: u64) -> Result<(), StorageError> {
        let set = self.deleted.set(&cx.rows, self.id, seq)?;
        cx.changed_bytes += set.changed_bytes;
        if !set.is_word_full {
            return Ok(());
        }
        let deleted = &self.deleted;
        let id = self.id;
        let first_seq = self.first_seq;
        self.runs
            .drop_if_dead(&mut cx.rows, id, seq, |rows, first, last| {
                // Removals usually ascend, so the next live message tends to follow `seq` directly.
                let is_deleted = |from, to| {
                    deleted
                        .next_live_through(rows, id, from, to)
                        .map(|live| live > to)
                };
                Ok(is_deleted(seq, last)? && is_deleted(first.max(first_seq), seq)?)
            })
    }

    /// The next live sequence after the first message, which has just been removed.
    fn next_live_after_first(&mut self, cx: &Context) -> Result<u64, StorageError> {
        let seq = self.first_seq + 1;
        let span = self.last_seq + 1 - seq;
        if self.msgs < span {
            self.deleted.next_live(&cx.rows, self.id, seq)
        } else {
            Ok(seq)
        }
    }

    /// Resets the stream to empty, with `last_seq` as its last sequence.
    pub(super) fn reset_to_empty(&mut self, cx: &mut Context, last_seq: u64) -> Result<(), StorageError> {
        self.first_seq = last_seq + 1;
        self.last_seq = last_seq;
        self.msgs = 0;
        self.bytes = 0;
        self.num_subjects = 0;
        self.sole_subject = None;
        self.state_changed = true;
        self.subjects.clear(&mut cx.rows, self.id);
        self.clear_positions(cx)
    }

    /// Removes all messages, without looking up their subjects.
    pub(super) fn remove_all(&mut self, cx: &mut Context, last_seq: u64) -> Result<u64, StorageError> {
        let removed = self.msgs + self.remove_remote_below(cx, u64::MAX)?;
        self.clear_deadlines(&mut cx.rows);
        self.release_all(cx)?;
        self.reset_to_empty(cx, last_seq)?;
        self.advance_start(last_seq + 1);
        self.record_message_change(cx, Scope::Stream, |change| change.removed = true);
        Ok(removed)
    }

    /// Visits each run with the bytes of its live messages at or after `first_seq`, which must not be below the stream's.
    pub(super) fn for_each_run(
        &mut self,
        cx: &mut Context,
        first_seq: u64,
        mut visit: impl FnMut(&mut LiveBytes, &Run, u64),
    ) -> Result<(), StorageError> {
        if self.msgs == 0 {
            return Ok(());
        }
        let id = self.id;
        let has_no_gaps = self.num_deleted() == 0;
        let deleted = &mut self.deleted;
        let Context { rows, live, .. } = cx;
        self.runs.for_each(rows, id, first_seq, |run| {
            let from = run.first_seq.max(first_seq);
            let to = run.last_seq();
            let mut messages = to + 1 - from;
            if !has_no_gaps {
                deleted.load_range(rows, id, from, to)?;
                messages -= deleted.count(rows, id, from, to)?;
            }
            visit(live, run, messages * u64::from(run.size));
            Ok(())
        })
    }

    /// Removes the first local message, with any remote ones before it. It is traced as lost for the reason `loss`, or else if the
    /// stream exceeds its limits.
    pub(super) fn remove_first(
        &mut self,
        cx: &mut Context,
        loss: Option<&'static str>,
    ) -> Result<(), StorageError> {
        self.remove_remote_below(cx, u64::MAX)?;
        self.load_deletions_near(&cx.rows, self.first_seq)?;
        if let Some(reason) = loss {
            self.note_loss(cx, self.first_seq, reason);
        } else if cx.traces_losses() && !self.is_within_limits() {
            self.note_loss(cx, self.first_seq, reason::MAX_LENGTH);
        }
        if self.remove(cx, self.first_seq)? {
            Ok(())
        } else {
            Err(cx.missing_from_index(self.id, self.first_seq))
        }
    }

    /// The size above which old messages are removed immediately.
    pub(super) fn byte_limit(&self) -> u64 {
        let config = &self.config;
        let is_soft = config.max_bytes > 0
            && config.discard == Discard::Old
            && config.metadata.contains_key(SOFT_LIMIT_KEY);
        limit_or_unlimited(config.max_bytes) + if is_soft { SOFT_LIMIT_SLACK } else { 0 }
    }

    /// Whether `Discard::Old` requires no removal.
    pub(super) fn is_within_limits(&self) -> bool {
        let max_msgs = limit_or_unlimited(self.config.max_msgs);
        let max_bytes = self.byte_limit();
        self.config.discard != Discard::Old || (self.msgs <= max_msgs && self.bytes <= max_bytes)
    }

    /// Removes the oldest messages while the stream exceeds its limits, up to the per-command limit.
    pub(super) fn enforce_limits(&mut self, cx: &mut Context) -> Result<Removal, StorageError> {
        self.remove_while(cx, MAX_MESSAGES_PER_COMMAND, None, |stream, _| {
            Ok(!stream.is_within_limits())
        })
    }

    /// Removes what the stream's new configuration no longer retains. Unless the entry is stepped, the stream must already be
    /// [within its limits](Self::is_within_limits).
    pub(super) fn enforce_update(
        &mut self,
        cx: &mut Context,
        old: &StreamConfig,
    ) -> Result<(), StorageError> {
        let is_narrower = limit_or_unlimited(self.config.max_msgs_per_subject)
            < limit_or_unlimited(old.max_msgs_per_subject);
        let becomes_interest =
            old.retention == Retention::Limits && self.config.retention == Retention::Interest;
        if !cx.jobs.is_stepped {
            if is_narrower {
                self.enforce_subject_limits(cx)?;
            }
        } else if !(becomes_interest && self.consumers.is_empty()) {
            let jobs = [
                Some(Job::Limits),
                is_narrower.then(|| Job::SubjectLimits { from: Box::default() }),
                becomes_interest.then(|| self.unwanted_job(self.first_seq, self.last_seq)),
            ];
            return self.start_jobs(cx, jobs.into_iter().flatten()).map(drop);
        }
        if becomes_interest {
            self.remove_unwanted(cx, self.first_seq)?;
        }
        Ok(())
    }

    /// Removes the first message while `should_remove` holds, at most `max` times. `loss` is as in [`Self::remove_first`].
    fn remove_while(
        &mut self,
        cx: &mut Context,
        max: u64,
        loss: Option<&'static str>,
        mut should_remove: impl FnMut(&mut Self, &Context) -> Result<bool, StorageError>,
    ) -> Result<Removal, StorageError> {
        let mut removed = 0;
        while self.msgs > 0 && should_remove(self, cx)? {
            if removed == max {
                return Ok(Removal {
                    removed,
                    is_complete: false,
                });
            }
            self.remove_first(cx, loss)?;
            removed += 1;
        }
        Ok(Removal::complete(removed))
    }

    /// Enforces `max_msgs_per_subject` for one subject.
    pub(super) fn enforce_subject_limit(
        &mut self,
        cx: &mut Context,
        subject: &[u8],
    ) -> Result<(), StorageError> {
        let max = limit_or_unlimited(self.config.max_msgs_per_subject);
        while let Some(SubjectSummary {
            count,
            first_seq: first,
            last,
        }) = self.subjects.summary(&cx.rows, self.id, subject)?
        {
            if count <= max {
                break;
            }
            self.note_replacement(cx, first);
            if first == last.seq {
                self.remove_known(cx, &last, subject)?;
            } else {
                self.remove_of_subject(cx, first, subject)?;
            }
        }
        Ok(())
    }

    /// Removes a message whose subject is known.
    pub(super) fn remove_of_subject(
        &mut self,
        cx: &mut Context,
        seq: u64,
        subject: &[u8],
    ) -> Result<(), StorageError> {
        match self.position(&cx.rows, seq)? {
            Some(position) => self.remove_known(cx, &position, subject),
            None => Err(cx.missing_from_index(self.id, seq)),
        }
    }

    /// Enforces `max_msgs_per_subject` for all subjects.
    pub(super) fn enforce_subject_limits(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        let max = limit_or_unlimited(self.config.max_msgs_per_subject);
        let mut over = Vec::new();
        self.subjects
            .scan(&cx.rows, self.id, &Filters::all(), |subject, row| {
                if row.count > max {
                    over.push(subject.to_vec());
                }
                Ok(ControlFlow::Continue(()))
            })?;
        over.sort();
        for subject in over {
            self.enforce_subject_limit(cx, &subject)?;
        }
        Ok(())
    }

    /// Removes messages older than `before_ns`, up to the per-command limit.
    pub(super) fn expire(&mut self, cx: &mut Context, before_ns: u64) -> Result<Removal, StorageError> {
        self.expire_remote(cx, before_ns)?;
        // Many streams can expire at once, so they share the entry's budget.
        let max = if cx.jobs.is_stepped {
            cx.jobs.allowance()
        } else {
            MAX_MESSAGES_PER_COMMAND
        };
        let removal = self.remove_while(cx, max, Some(reason::EXPIRED), |stream, cx| {
            match stream.position(&cx.rows, stream.first_seq)? {
                Some(position) => Ok(position.timestamp_ns < before_ns),
                None => Err(cx.missing_from_index(stream.id, stream.first_seq)),
            }
        })?;
        cx.jobs.work += removal.removed;
        self.has_more_expired = !removal.is_complete;
        Ok(removal)
    }

    /// Removes matching messages below `below_seq` (0: all), except the newest `keep`. `filters` has at most one. A purge of the whole stream completes at
    /// once. Any other continues as a job if the entry is stepped, and otherwise stops at the per-command limit.
    pub(super) fn purge(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
        below_seq: u64,
        keep: u64,
    ) -> Result<Removal, StorageError> {
        self.record_message_change(cx, Scope::Stream, |change| change.purged = true);
        if below_seq == 1 {
            return Ok(Removal::complete(0));
        }
        let is_whole = filters.is_all() && (below_seq > self.last_seq || (below_seq == 0 && keep == 0));
        if cx.jobs.is_stepped && !is_whole && (below_seq == 0 || keep == 0) {
            let end = self.last_seq + 1;
            let purge = Purge {
                filter: filters.iter().next().unwrap_or(b">").into(),
                below_seq: if below_seq == 0 { end } else { below_seq.min(end) },
                keep,
                from: Box::default(),
            };
            return self.start_jobs(cx, [Job::Purge(purge)]).map(Removal::complete);
        }
        if !filters.is_all() {
            let end = if below_seq == 0 { u64::MAX } else { below_seq };
            return self.purge_subjects(cx, filters, end, keep);
        }
        if below_seq > self.last_seq {
            return self.remove_all(cx, below_seq - 1).map(Removal::complete);
        }
        if below_seq > 0 {
            let removal = self.remove_while(cx, MAX_MESSAGES_PER_COMMAND, None, |stream, _| {
                Ok(stream.first_seq < below_seq)
            })?;
            self.advance_start(below_seq.min(self.first_seq));
            return Ok(removal);
        }
        match keep {
            0 => self.remove_all(cx, self.last_seq).map(Removal::complete),
            _ => self.remove_while(cx, MAX_MESSAGES_PER_COMMAND, None, |stream, _| {
                Ok(stream.msgs > keep)
            }),
        }
    }

    fn purge_subjects(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
        end: u64,
        keep: u64,
    ) -> Result<Removal, StorageError> {
        let step = match keep {
            // Clients can see the state between two steps of a purge, so the selection must be the same on every replica and on
            // replay.
            0 => self.select_matching(cx, filters, end)?,
            _ => {
                let mut matching = 0;
                self.subjects.scan(&cx.rows, self.id, filters, |_, row| {
                    matching += row.count;
                    Ok(ControlFlow::Continue(()))
                })?;
                let wanted = matching.saturating_sub(keep).min(MAX_MESSAGES_PER_COMMAND + 1);
                self.oldest_matching(cx, filters, end, wanted as usize)?
            }
        };
        let removed = step.len().min(MAX_MESSAGES_PER_COMMAND as usize);
        for (seq, subject) in &step[..removed] {
            self.remove_of_subject(cx, *seq, subject)?;
        }
        Ok(Removal {
            removed: removed as u64,
            is_complete: step.len() == removed,
        })
    }

    /// Selects matching messages below `end` in subject order: up to one more than the per-command limit.
    fn select_matching(
        &self,
        cx: &Context,
        filters: &Filters,
        end: u64,
    ) -> Result<Vec<SeqAndSubject>, StorageError> {
        let mut found = Vec::new();
        self.subjects
            .scan_in_order(&cx.rows, self.id, filters, |subject, row| {
                let subject: Rc<[u8]> = subject.into();
                let prefix = postings::block_prefix(&cx.rows, self.id, &subject);
                postings::scan_postings(&cx.rows, &prefix, row, 0, |seq| {
                    if seq >= end || found.len() as u64 > MAX_MESSAGES_PER_COMMAND {
                        return ControlFlow::Break(());
                    }
                    found.push((seq, Rc::clone(&subject)));
                    ControlFlow::Continue(())
                })?;
                Ok(if found.len() as u64 > MAX_MESSAGES_PER_COMMAND {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            })?;
        found.sort_unstable();
        Ok(found)
    }

    /// The oldest `limit` matching messages below `end`, in order.
    pub(super) fn oldest_matching(
        &self,
        cx: &Context,
        filters: &Filters,
        end: u64,
        limit: usize,
    ) -> Result<Vec<SeqAndSubject>, StorageError> {
        let mut oldest = BinaryHeap::new();
        self.subjects.scan(&cx.rows, self.id, filters, |subject, row| {
            let subject: Rc<[u8]> = subject.into();
            let prefix = postings::block_prefix(&cx.rows, self.id, &subject);
            postings::scan_postings(&cx.rows, &prefix, row, 0, |seq| {
                let is_full = oldest.len() >= limit;
                if seq >= end || (is_full && oldest.peek().is_some_and(|(largest, _)| seq > *largest)) {
                    return ControlFlow::Break(());
                }
                oldest.push((seq, Rc::clone(&subject)));
                if is_full {
                    oldest.pop();
                }
                ControlFlow::Continue(())
            })?;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(oldest.into_sorted_vec())
    }
}

/// Converts a configured limit, mapping -1 and 0 to unlimited.
pub(super) fn limit_or_unlimited(value: i64) -> u64 {
    u64::try_from(value)
        .ok()
        .filter(|limit| *limit > 0)
        .unwrap_or(u64::MAX)
}
