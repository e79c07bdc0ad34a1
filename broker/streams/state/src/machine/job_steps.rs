//! Runs one bounded step of each kind of [job](super::jobs), a removal that is spread over several log entries.
//!
//! Every step function returns whether its job is done. Where a step ends depends only on the stream's contents and the budget,
//! never on what a replica has cached.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::concerned::Scope;
use super::context::Context;
use super::jobs::Budget;
use super::postings;
use super::remove::{MAX_MESSAGES_PER_COMMAND, limit_or_unlimited};
use super::stream::StreamState;
use crate::config::Retention;
use crate::keys::deleted::SEQS_PER_ROW;
use crate::keys::job::{Job, Purge};
use crate::matching::{Filters, literal_prefix};

impl StreamState {
    pub(super) fn step(
        &mut self,
        cx: &mut Context,
        job: &mut Job,
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        match job {
            Job::Limits => self.trim_start(cx, budget, |stream| !stream.is_within_limits()),
            Job::SubjectLimits { from } => match limit_or_unlimited(self.config.max_msgs_per_subject) {
                u64::MAX => Ok(true),
                max => self.trim_subjects(cx, b">", from, budget, |count, _| count > max),
            },
            Job::Purge(purge) | Job::Rollup(purge) => self.step_purge(cx, purge, budget),
            // Deleting the last consumer removes all messages at once. So a stream that has this job but no consumers was
            // restored without them, and keeps its messages.
            Job::Unwanted { .. }
                if self.config.retention != Retention::Interest || self.consumers.is_empty() =>
            {
                Ok(true)
            }
            Job::Unwanted { from, to } => self.visit_range(cx, from, *to, budget, Self::remove_if_unwanted),
            Job::Released {
                from, to, filters, ..
            } => {
                let filters = Filters::new(filters.iter());
                self.visit_range(cx, from, *to, budget, |stream, cx, seq| {
                    stream.remove_if_released(cx, seq, &filters)
                })
            }
        }
    }

    /// Removes the first message while `is_excess` holds.
    pub(super) fn trim_start(
        &mut self,
        cx: &mut Context,
        budget: &mut Budget,
        is_excess: impl Fn(&Self) -> bool,
    ) -> Result<bool, StorageError> {
        while self.msgs > 0 && is_excess(self) {
            if !budget.spend() {
                return Ok(false);
            }
            self.remove_first(cx, None)?;
        }
        Ok(true)
    }

    /// Visits the messages in `from..=to`, and advances `from` past them.
    fn visit_range(
        &mut self,
        cx: &mut Context,
        from: &mut u64,
        to: u64,
        budget: &mut Budget,
        visit: impl Fn(&mut Self, &mut Context, u64) -> Result<bool, StorageError>,
    ) -> Result<bool, StorageError> {
        while let Some(seq) = self.first_live_in(&cx.rows, *from, to)? {
            if !budget.spend() {
                return Ok(false);
            }
            self.load_deletions_near(&cx.rows, seq)?;
            visit(self, cx, seq)?;
            *from = seq + 1;
        }
        Ok(true)
    }

    /// Removes a subject's first message while `is_excess` holds for the subject's message count and first sequence.
    pub(super) fn trim_subject(
        &mut self,
        cx: &mut Context,
        subject: &[u8],
        budget: &mut Budget,
        is_excess: impl Fn(u64, u64) -> bool,
    ) -> Result<bool, StorageError> {
        while let Some(summary) = self.subjects.summary(&cx.rows, self.id, subject)?
            && is_excess(summary.count, summary.first_seq)
        {
            if !budget.spend() {
                return Ok(false);
            }
            if summary.count > limit_or_unlimited(self.config.max_msgs_per_subject) {
                self.note_replacement(cx, summary.first_seq);
            }
            self.remove_of_subject(cx, summary.first_seq, subject)?;
        }
        Ok(true)
    }

    /// Trims the subjects that match `filter`, in order. `from` is the subject to continue at, and empty at first.
    fn trim_subjects(
        &mut self,
        cx: &mut Context,
        filter: &[u8],
        from: &mut Box<[u8]>,
        budget: &mut Budget,
        is_excess: impl Fn(u64, u64) -> bool,
    ) -> Result<bool, StorageError> {
        let filters = Filters::new([filter]);
        if let Some(subject) = filters.literal() {
            return self.trim_subject(cx, subject, budget, is_excess);
        }
        // Finish the current subject before listing the following ones, because a large subject takes many steps.
        if !from.is_empty() && filters.matches(from) && !self.trim_subject(cx, from, budget, &is_excess)? {
            return Ok(false);
        }
        // List one more subject than the budget allows. Each costs at least one visit, so the budget runs out before a full page.
        let max = (budget.0 as usize).saturating_add(1);
        let page = self
            .subjects
            .page_in_order(&cx.rows, self.id, &candidates(filter), from, max)?;
        for listed in page {
            *from = listed.subject;
            let is_done = if filters.matches(from) && is_excess(listed.count, listed.first_seq) {
                self.trim_subject(cx, from, budget, &is_excess)?
            } else {
                budget.spend()
            };
            if !is_done {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn step_purge(
        &mut self,
        cx: &mut Context,
        purge: &mut Purge,
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        self.record_message_change(cx, Scope::Stream, |change| change.purged = true);
        let filters = Filters::new([&purge.filter]);
        if filters.is_all() {
            return self.purge_start(cx, purge, budget);
        }
        // To keep the newest matches, count the matches if there are few subjects. Otherwise walk backwards past the messages
        // to keep, and purge everything that matches below them.
        if purge.keep > 0 {
            if filters.are_literal() || self.has_few_candidates(cx, &purge.filter)? {
                return self.purge_oldest(cx, &filters, purge, budget);
            }
            if !self.pass_kept(cx, &filters, purge, budget)? {
                return Ok(false);
            }
        }
        let below_seq = purge.below_seq;
        self.trim_subjects(cx, &purge.filter, &mut purge.from, budget, |_, first| {
            first < below_seq
        })
    }

    /// Runs one step of an unfiltered purge, which removes messages from the start of the stream.
    fn purge_start(
        &mut self,
        cx: &mut Context,
        purge: &Purge,
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        if purge.keep > 0 {
            let kept = self
                .count_from(&cx.rows, purge.below_seq)?
                .saturating_add(purge.keep);
            return self.trim_start(cx, budget, |stream| stream.msgs > kept);
        }
        let is_done = self.trim_start(cx, budget, |stream| stream.first_seq < purge.below_seq)?;
        self.advance_start(purge.below_seq.min(self.first_seq));
        Ok(is_done)
    }

    /// Whether so few subjects have the filter's literal prefix that every purge step can visit them all.
    fn has_few_candidates(&self, cx: &Context, filter: &[u8]) -> Result<bool, StorageError> {
        let max = MAX_MESSAGES_PER_COMMAND as usize;
        let page = self
            .subjects
            .page_in_order(&cx.rows, self.id, &candidates(filter), &[], max + 1)?;
        Ok(page.len() <= max)
    }

    /// Purges all but the newest `keep` matching messages, by counting the messages of all matching subjects.
    fn purge_oldest(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
        purge: &Purge,
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        let mut matching = 0;
        self.subjects.scan(&cx.rows, self.id, filters, |subject, row| {
            let prefix = postings::block_prefix(&cx.rows, self.id, subject);
            matching += row.count - postings::count_postings(&cx.rows, &prefix, row, purge.below_seq)?;
            Ok(ControlFlow::Continue(()))
        })?;
        let excess = matching.saturating_sub(purge.keep);
        let count = excess.min(budget.0);
        if count == 0 {
            return Ok(excess == 0);
        }
        for (seq, subject) in self.oldest_matching(cx, filters, purge.below_seq, count as usize)? {
            self.remove_of_subject(cx, seq, &subject)?;
        }
        budget.0 -= count;
        Ok(count == excess)
    }

    /// Lowers a purge's `below_seq` past the newest `keep` matching messages. All matches below the new bound can then be
    /// removed.
    fn pass_kept(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
        purge: &mut Purge,
        budget: &mut Budget,
    ) -> Result<bool, StorageError> {
        while purge.keep > 0 && purge.below_seq > self.first_seq {
            if !budget.spend() {
                return Ok(false);
            }
            purge.below_seq -= 1;
            if let Some(position) = self.position(&cx.rows, purge.below_seq)? {
                purge.keep -= u64::from(filters.matches(&self.subject_at(cx, &position)?));
                continue;
            }
            // Skip the rest of this deletion bitmap if all its remaining sequences are deleted.
            let block_start = purge.below_seq - purge.below_seq % SEQS_PER_ROW;
            if self
                .deleted
                .count(&cx.rows, self.id, block_start, purge.below_seq)?
                > purge.below_seq - block_start
            {
                purge.below_seq = block_start;
            }
        }
        Ok(true)
    }
}

/// The subjects that a search for a wildcard filter has to visit: those with its literal prefix.
fn candidates(filter: &[u8]) -> Filters {
    Filters::new([[literal_prefix(filter), b">"].concat()])
}
