//! Jobs: removals that are too large for one log entry, and continue in later ones.
//!
//! An operation takes the first step of its job itself, and stores a row if work remains. The group's leader then proposes
//! `AdvanceJobs` until no rows are left. The rows are part of the stream, so a job survives whatever the stream survives. Only a
//! [stepped](mainstem_record::EntryReader::is_stepped) entry starts jobs; any other does all its work at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, ControlFlow};

use mainstem_storage::StorageError;

use super::context::Context;
use super::move_out::OutgoingMove;
use super::remove::MAX_MESSAGES_PER_COMMAND;
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Command, MoveStep, Outcome, StreamId};
use crate::error::Error;
use crate::keys::job::{Job, rollup_key};
use crate::keys::{self, Kind, kind_prefix, reclaim, stream_prefix};

/// Maximum messages and subjects that all job steps of one log entry visit together.
const WORK_PER_ENTRY: u64 = MAX_MESSAGES_PER_COMMAND;
/// The messages or subjects that a removal step may visit even after the log entry's budget is spent, so that a small operation
/// does not wait behind a large one.
const MIN_WORK_PER_STEP: u64 = if cfg!(test) { 1 } else { 32 };
/// Old messages that an entry's publishes may evict, one for each new message, in addition to [`WORK_PER_ENTRY`]. Only records
/// of very many messages reach this limit.
pub(super) const REPLACEMENTS_PER_ENTRY: u64 = 16 * WORK_PER_ENTRY;

/// Maximum purges per group whose message counts are kept for their replies. Beyond the limit, the oldest count is dropped.
const MAX_PURGE_COUNTS: usize = 64;

/// Messages above which an operation on a whole stream delays the rest of its group noticeably.
const LARGE_STREAM_MESSAGES: u64 = 20_000;

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };

/// The number of messages and subjects that a job step may still visit.
pub(super) struct Budget(pub(super) u64);

impl Budget {
    /// Deducts one visit from the budget. Returns `false` if the budget was already spent.
    pub(super) fn spend(&mut self) -> bool {
        let has_some = self.0 > 0;
        self.0 = self.0.saturating_sub(1);
        has_some
    }
}

/// A Raft group's index of unfinished removals (jobs), and the work budget of the log entry being applied.
#[derive(Default)]
pub(super) struct Jobs {
    /// Whether the log entry being applied may leave part of a large removal to later entries.
    pub(super) is_stepped: bool,
    /// The number of messages and subjects that the current entry's job steps have visited.
    pub(super) work: u64,
    /// The part of [`REPLACEMENTS_PER_ENTRY`] that the entry has used.
    replacements: u64,
    streams: BTreeSet<StreamId>,
    /// The streams with [unreleased log space](super::reclaim), each with the end of its newest such range.
    pub(super) reclaims: BTreeMap<StreamId, u64>,
    /// The message counts of recent purges, newest first. Not replicated.
    purge_counts: VecDeque<PurgeCount>,
}

/// The number of messages that purges with one filter removed after their first step.
struct PurgeCount {
    stream: StreamId,
    filter: Box<[u8]>,
    removed: u64,
}

impl Jobs {
    pub(super) fn load(rows: &Rows) -> Result<Self, StorageError> {
        let mut jobs = Self::default();
        rows.scan_prefix(&kind_prefix(rows.group(), Kind::Job), |key, _| {
            jobs.streams.extend(keys::stream_in(key));
            Ok(ControlFlow::Continue(()))
        })?;
        rows.scan_prefix(&kind_prefix(rows.group(), Kind::Reclaim), |key, _| {
            let stream = keys::stream_in(key);
            jobs.reclaims
                .extend(stream.map(|stream| (stream, reclaim::end_of(key))));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(jobs)
    }

    pub(super) fn begin_entry(&mut self, is_stepped: bool) {
        self.is_stepped = is_stepped;
        self.work = 0;
        self.replacements = 0;
    }

    /// Returns how many old messages a record of `count` messages may evict without charging the log entry's work budget.
    pub(super) fn take_replacements(&mut self, count: u32) -> u64 {
        let mut count = u64::from(count);
        if self.is_stepped {
            count = count.min(REPLACEMENTS_PER_ENTRY.saturating_sub(self.replacements).max(1));
            self.replacements += count;
        }
        count
    }

    /// The number of messages and subjects that the current entry's next job step may visit.
    pub(super) fn allowance(&self) -> u64 {
        WORK_PER_ENTRY.saturating_sub(self.work).max(MIN_WORK_PER_STEP)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.reclaims.is_empty()
    }

    #[inline]
    pub(super) fn has(&self, stream: StreamId) -> bool {
        self.streams.contains(&stream)
    }

    /// Removes a stream from the job index, after its job rows were deleted.
    pub(super) fn forget(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    fn take_purge_count(&mut self, stream: StreamId, filter: &[u8]) -> u64 {
        let counts = &mut self.purge_counts;
        let at = counts
            .iter()
            .position(|count| count.stream == stream && *count.filter == *filter);
        at.and_then(|at| counts.remove(at))
            .map_or(0, |count| count.removed)
    }

    fn add_purge_count(&mut self, stream: StreamId, filter: &[u8], removed: u64) {
        let removed = self.take_purge_count(stream, filter) + removed;
        self.purge_counts.truncate(MAX_PURGE_COUNTS - 1);
        self.purge_counts.push_front(PurgeCount {
            stream,
            filter: filter.into(),
            removed,
        });
    }
}

impl StreamState {
    /// Runs a removal: in steps if the log entry allows that, or else all at once. Returns the number of messages removed so far.
    pub(super) fn run_job(&mut self, cx: &mut Context, mut job: Job) -> Result<u64, StorageError> {
        if cx.jobs.is_stepped {
            return self.start_jobs(cx, [job]);
        }
        let before = self.msgs;
        let is_done = self.step(cx, &mut job, &mut Budget(u64::MAX))?;
        debug_assert!(is_done, "a job with an unlimited budget must finish");
        Ok(before - self.msgs)
    }

    /// Runs jobs in order as far as the entry's budget allows, and stores the rest. Returns the number of messages removed.
    pub(super) fn start_jobs(
        &mut self,
        cx: &mut Context,
        jobs: impl IntoIterator<Item = Job>,
    ) -> Result<u64, StorageError> {
        let before = self.msgs;
        let mut is_done = true;
        for mut job in jobs {
            is_done = is_done && self.take_step(cx, &mut job)?;
            if !is_done {
                self.put_job(cx, job)?;
            }
        }
        Ok(before - self.msgs)
    }

    /// Runs one step of a job and charges it to the entry's budget. Returns whether the job is done.
    fn take_step(&mut self, cx: &mut Context, job: &mut Job) -> Result<bool, StorageError> {
        let allowance = cx.jobs.allowance();
        let mut budget = Budget(allowance);
        let is_done = self.step(cx, job, &mut budget)?;
        debug_assert!(
            is_done || budget.0 == 0,
            "a job may pause only when its budget is spent"
        );
        cx.jobs.work += allowance - budget.0;
        Ok(is_done)
    }

    /// Removes the stream's first message while `is_excess` holds, to make room for a record of `count` messages. Returns
    /// whether the budget ran out, in which case a job removes the rest.
    pub(super) fn evict(
        &mut self,
        cx: &mut Context,
        count: u32,
        is_excess: impl Fn(&Self) -> bool,
    ) -> Result<bool, StorageError> {
        debug_assert!(
            cx.jobs.is_stepped,
            "only a stepped entry may leave evictions to a job"
        );
        let allowance = cx.jobs.allowance();
        let mut budget = Budget(allowance + cx.jobs.take_replacements(count));
        let is_done = self.trim_start(cx, &mut budget, is_excess)?;
        cx.jobs.work += allowance.saturating_sub(budget.0);
        if !is_done {
            self.put_job(cx, Job::Limits)?;
        }
        Ok(!is_done)
    }

    /// The sequence below which an unfinished rollup removes the subject's messages; 0 if there is none.
    pub(super) fn rolled_up_below(&self, cx: &Context, subject: &[u8]) -> Result<u64, StorageError> {
        if cx.jobs.has(self.id)
            && let Some(value) = cx.rows.get(&rollup_key(cx.rows.group(), self.id, subject))?
            && let Job::Rollup(purge) = decode(&cx.rows, &value)?
        {
            return Ok(purge.below_seq);
        }
        Ok(0)
    }

    pub(super) fn put_job(&self, cx: &mut Context, mut job: Job) -> Result<(), StorageError> {
        let key = job.key(cx.rows.group(), self.id);
        // Merge the range with that of the stored job, which this row replaces.
        if let Job::Unwanted { from, to } = &mut job
            && let Some(value) = cx.rows.get(&key)?
            && let Job::Unwanted {
                from: other_from,
                to: other_to,
            } = decode(&cx.rows, &value)?
        {
            *from = other_from.min(*from);
            *to = other_to.max(*to);
        }
        cx.rows.put(key, job.encode());
        cx.jobs.streams.insert(self.id);
        Ok(())
    }

    /// Takes steps of the stream's jobs, in order, until the entry's budget is spent.
    fn advance_jobs(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        let prefix = stream_prefix(cx.rows.group(), Kind::Job, self.id);
        let mut next = cx.rows.first_at_or_after(&prefix, &prefix)?;
        while let Some((key, value)) = next {
            let mut job = decode(&cx.rows, &value)?;
            // Take the job out of the store. If this step does not finish it, it is stored again with its progress.
            cx.rows.delete(key.clone());
            let before = self.msgs;
            let is_done = self.take_step(cx, &mut job)?;
            if matches!(job, Job::Purge(_) | Job::Rollup(_)) {
                self.skip_removed(cx)?;
            }
            if let Job::Purge(purge) = &job {
                cx.jobs
                    .add_purge_count(self.id, &purge.filter, before - self.msgs);
            }
            if !is_done {
                return self.put_job(cx, job);
            }
            // Charge a minimum for each finished job, so that many empty jobs cannot make one log entry slow.
            cx.jobs.work += MIN_WORK_PER_STEP;
            next = cx.rows.first_at_or_after(&key, &prefix)?;
            if next.is_some() && cx.jobs.work >= WORK_PER_ENTRY {
                return Ok(());
            }
        }
        cx.jobs.forget(self.id);
        Ok(())
    }

    /// Stores an unfinished removal that arrives with a moved or restored stream.
    pub(super) fn receive_job(&self, cx: &mut Context, row: &[u8]) -> Result<Outcome, StorageError> {
        match Job::decode(row) {
            Ok(job) => self.put_job(cx, job).map(|()| NOTHING_REMOVED),
            Err(_) => Ok(Outcome::Refused(Error::BadRequest)),
        }
    }

    /// Whether the stream has so many messages that operations on all of them should be spread over several log entries.
    pub fn is_large(&self) -> bool {
        self.msgs > LARGE_STREAM_MESSAGES
    }
}

impl View {
    pub(super) fn advance_jobs(&mut self, id: StreamId) -> Result<Outcome, StorageError> {
        if self.cx.jobs.reclaims.contains_key(&id) {
            return self.cx.reclaim_step(id).map(|()| NOTHING_REMOVED);
        }
        self.with_resident(id, |stream, cx| {
            let before = stream.msgs;
            stream.advance_jobs(cx)?;
            Ok(Outcome::Done {
                removed: before - stream.msgs,
            })
        })
    }

    pub(super) fn check_jobs(&mut self, id: StreamId) -> Outcome {
        match self.resident(id) {
            Ok((_, cx)) if cx.jobs.has(id) => Outcome::Partial { removed: 0 },
            Ok(_) => NOTHING_REMOVED,
            Err(refused) => refused,
        }
    }

    /// Whether the stream has an unfinished removal, such as a large purge.
    pub fn has_jobs(&self, id: StreamId) -> bool {
        self.cx.jobs.has(id)
    }

    /// The next stream after `last` that needs an [`AdvanceJobs`](Command::AdvanceJobs), wrapping around.
    pub fn next_to_advance(&self, last: StreamId) -> Option<StreamId> {
        let jobs = &self.cx.jobs;
        let is_resident = |id: &&StreamId| self.stream(**id).is_some_and(StreamState::is_resident);
        let first_from = |from: Bound<StreamId>| {
            let range = (from, Bound::Unbounded);
            let with_job = jobs.streams.range(range).find(is_resident);
            let with_reclaim = jobs.reclaims.range(range).next().map(|(id, _)| id);
            with_job.into_iter().chain(with_reclaim).min().copied()
        };
        first_from(Bound::Excluded(last)).or_else(|| first_from(Bound::Unbounded))
    }

    /// Takes the number of messages that purges with this filter have removed after their first step, as far as
    /// this replica has applied them since it was opened.
    pub fn take_purge_count(&mut self, id: StreamId, filter: &str) -> u64 {
        let filter = if filter.is_empty() { ">" } else { filter };
        self.cx.jobs.take_purge_count(id, filter.as_bytes())
    }
}

impl OutgoingMove {
    /// Builds the commands that transfer the stream's unfinished removals to its new group.
    pub(super) fn jobs(&self, view: &View) -> Result<Vec<Command>, StorageError> {
        let rows = &view.cx.rows;
        let mut commands = Vec::new();
        rows.scan_prefix(
            &stream_prefix(rows.group(), Kind::Job, self.stream),
            |_, value| {
                commands.push(self.step(MoveStep::Job {
                    row: Box::from(&value[..]),
                }));
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(commands)
    }
}

fn decode(rows: &Rows, value: &[u8]) -> Result<Job, StorageError> {
    Job::decode(value).map_err(|error| rows.damaged("unfinished removal", error))
}
