//! Finds the next messages that match filters, without reading those that do not.
//!
//! For a single subject, its postings give the answer. For other filters, the next few hundred matches are computed at once, by
//! whichever is cheaper: merging the postings of the matching subjects, or scanning every message. Sparse matches among many
//! subjects come from a selection.

use std::collections::{BinaryHeap, VecDeque};
use std::ops::{ControlFlow, Range};

use foldhash::HashMap;
use mainstem_storage::StorageError;

use super::Position;
use super::context::Context;
use super::postings;
use super::selections::Rule;
use super::stream::StreamState;
use crate::command::StreamId;
use crate::matching::Filters;

/// Number of matches computed at once. Like the other limits, small in tests.
const MATCHES_PER_REFILL: usize = if cfg!(test) { 8 } else { 512 };

/// Maximum cached filter sets across all streams, for sequential readers. `MAX_CACHED_ONE_OFF_FILTERS` is the limit for one-off
/// lookups.
const MAX_CACHED_FILTERS: usize = if cfg!(test) { 2 } else { 1024 };
const MAX_CACHED_ONE_OFF_FILTERS: usize = if cfg!(test) { 1 } else { 64 };

/// Within this distance of the stream's end, or of the start of a one-off lookup, messages are always scanned individually.
const LINEAR_SCAN_DISTANCE: u64 = if cfg!(test) { 4 } else { 256 };

/// Maximum sequences covered by one scan.
const MAX_SCAN_SEQS: u64 = if cfg!(test) { 16 } else { 65_536 };

/// Cost of reading a subject's row, in units of scanned messages.
const SUBJECT_COST: u64 = 8;

/// Subjects that the search for the last match visits for every [`LINEAR_SCAN_DISTANCE`] messages. Old messages cost more.
const SUBJECTS_PER_ROUND: usize = if cfg!(test) { 2 } else { 8192 };

/// Number of refills before the cheaper strategy is chosen again.
const REFILLS_PER_PLAN: u32 = 64;

/// Precomputed matches of one filter set.
#[derive(Debug, Default)]
struct MatchBuffer {
    seqs: VecDeque<u64>,
    /// Start of the range for which `seqs` has all matches.
    from: u64,
    /// Inclusive end of that range.
    through: u64,
    plan: RefillPlan,
    refills_left: u32,
}

#[derive(Clone, Copy, Debug, Default)]
enum RefillPlan {
    #[default]
    Merge,
    Scan,
    /// There are too many subjects to choose. Scans a few messages at a time, for as long as they contain a match.
    Probe,
    /// A selection showed that matches are dense. If it is evicted, scanning messages across a gap is cheaper than finding it
    /// again.
    Dense,
}

/// Precomputed matches, by stream and filter set.
#[derive(Debug, Default)]
struct MatchCache {
    by_stream: HashMap<StreamId, HashMap<Filters, MatchBuffer>>,
    len: usize,
}

impl MatchCache {
    fn remove_stream(&mut self, stream: StreamId) {
        let removed = self.by_stream.remove(&stream);
        self.len -= removed.map_or(0, |removed| removed.len());
    }

    fn contains(&self, stream: StreamId, filters: &Filters) -> bool {
        let buffers = self.by_stream.get(&stream);
        buffers.is_some_and(|buffers| buffers.contains_key(filters))
    }

    fn get_or_insert(&mut self, stream: StreamId, filters: &Filters, max: usize) -> &mut MatchBuffer {
        if !self.contains(stream, filters) {
            if self.len >= max {
                self.evict_one();
            }
            self.len += 1;
            let buffers = self.by_stream.entry(stream).or_default();
            buffers.insert(filters.clone(), MatchBuffer::default());
        }
        let buffers = self.by_stream.entry(stream).or_default();
        buffers.entry(filters.clone()).or_default()
    }

    /// Evicts an arbitrary filter set.
    fn evict_one(&mut self) {
        let Some((&stream, buffers)) = self.by_stream.iter_mut().next() else {
            return;
        };
        if let Some(filters) = buffers.keys().next().cloned() {
            buffers.remove(&filters);
            self.len -= 1;
        }
        if buffers.is_empty() {
            self.by_stream.remove(&stream);
        }
    }
}

/// Finds matching messages and caches the results.
#[derive(Debug, Default)]
pub(crate) struct Matcher {
    sequential: MatchCache,
    /// Separate cache for one-off lookups, so that they do not evict the entries of sequential readers.
    one_off: MatchCache,
}

impl Matcher {
    /// Drops the cached matches of a deleted stream.
    pub(crate) fn remove_stream(&mut self, stream: StreamId) {
        self.sequential.remove_stream(stream);
        self.one_off.remove_stream(stream);
    }

    /// Like [`next`](Self::next), for a caller that will not continue from the result.
    pub(crate) fn next_once(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        if filters.is_all() || filters.literal().is_some() || self.sequential.contains(stream.id, filters) {
            return self.next(cx, stream, filters, from);
        }
        let from = from.max(stream.first_seq);
        if !self.one_off.contains(stream.id, filters) {
            let mut found = VecDeque::new();
            let mut scanned_to = 0;
            let end = stream.last_seq.min(from.saturating_add(LINEAR_SCAN_DISTANCE));
            stream.scan_matches(cx, filters, (from, end), 1, &mut found, &mut scanned_to)?;
            if !found.is_empty() || end == stream.last_seq {
                return Ok(found.pop_front());
            }
        }
        self.one_off
            .get_or_insert(stream.id, filters, MAX_CACHED_ONE_OFF_FILTERS)
            .next(cx, stream, filters, from)
    }

    /// The first matching message at or after `from`.
    pub(crate) fn next(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        if filters.is_all() {
            return stream.next_live(&cx.rows, from);
        }
        if let Some(subject) = filters.literal() {
            return stream.next_of_subject(cx, subject, from);
        }
        self.sequential
            .get_or_insert(stream.id, filters, MAX_CACHED_FILTERS)
            .next(cx, stream, filters, from.max(stream.first_seq))
    }
}

impl StreamState {
    pub(super) fn next_of_subject(
        &mut self,
        cx: &Context,
        subject: &[u8],
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        if self.sole_subject.as_deref() == Some(subject) {
            return self.next_live(&cx.rows, from);
        }
        self.subjects.next(&cx.rows, self.id, subject, from)
    }

    /// The last matching message. Checks the newest messages first, since it is usually among them.
    pub(super) fn last_match(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
    ) -> Result<Option<Position>, StorageError> {
        if !filters.are_literal() {
            let recent = self.last_recent_match(cx, filters)?;
            if recent.is_some() || self.first_recent_seq() == self.first_seq {
                return Ok(recent);
            }
        }
        if cx.rows.read_mode.defers_scans() {
            if let Some(seqs) = self.subjects.selections.get(filters, Rule::All) {
                let last = seqs.last();
                return last.map_or(Ok(None), |seq| self.position(&cx.rows, seq));
            }
            self.defer_long_scan(&cx.rows, filters, Rule::All)?;
        } else if self.may_scan_many(filters) {
            return self.last_earlier_match(cx, filters);
        }
        let mut last: Option<Position> = None;
        self.subjects.scan(&cx.rows, self.id, filters, |_, row| {
            if last.is_none_or(|last| row.last.seq > last.seq) {
                last = Some(row.last);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(last.map(|last| self.runs.corrected(last)))
    }

    /// The last match before the newest few messages. Visits the subjects and, backwards, the messages in turns, until either
    /// search ends. Both have the same result, so it does not matter which one does on a replica. The work has no bound, so
    /// this is only for entries that are not stepped.
    fn last_earlier_match(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
    ) -> Result<Option<Position>, StorageError> {
        let mut last: Option<Position> = None;
        let mut from: Option<Vec<u8>> = None;
        let mut end = Some(self.first_recent_seq());
        loop {
            let page = (from.as_deref(), SUBJECTS_PER_ROUND);
            let next = self
                .subjects
                .scan_page(&cx.rows, self.id, filters, page, |_, row| {
                    last = last.max(Some(row.last));
                    Ok(())
                })?;
            if next.is_none() {
                return Ok(last.map(|last| self.runs.corrected(last)));
            }
            // The first page has only the cached subjects. Most scans end with the second, and need no message.
            if from.is_some()
                && let Some(before) = end
            {
                let start = before.saturating_sub(LINEAR_SCAN_DISTANCE).max(self.first_seq);
                match self.last_match_in(cx, filters, start..before) {
                    Ok(None) if start > self.first_seq => end = Some(start),
                    Ok(found) => return Ok(found),
                    // This replica's log may lack an entry that the subjects make unnecessary.
                    Err(_) => end = None,
                }
            }
            from = next;
        }
    }

    pub(super) fn first_recent_seq(&self) -> u64 {
        self.first_seq
            .max((self.last_seq + 1).saturating_sub(LINEAR_SCAN_DISTANCE))
    }

    /// The last matching message, if it is among the newest few.
    pub(super) fn last_recent_match(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
    ) -> Result<Option<Position>, StorageError> {
        self.last_match_in(cx, filters, self.first_recent_seq()..self.last_seq + 1)
    }

    fn last_match_in(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
        seqs: Range<u64>,
    ) -> Result<Option<Position>, StorageError> {
        for seq in seqs.rev() {
            let Some(position) = self.position(&cx.rows, seq)? else {
                continue;
            };
            if filters.matches(&self.subject_at(cx, &position)?) {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }

    /// Scans the messages in `from..=end` for up to `limit` matches. `scanned_to` tracks the progress, even if an error ends the
    /// scan.
    fn scan_matches(
        &mut self,
        cx: &mut Context,
        filters: &Filters,
        (from, end): (u64, u64),
        limit: usize,
        found: &mut VecDeque<u64>,
        scanned_to: &mut u64,
    ) -> Result<(), StorageError> {
        let mut seq = from;
        while let Some(live) = self.first_live_in(&cx.rows, seq, end)? {
            seq = live + 1;
            let Some(position) = self.runs.position(&cx.rows, self.id, live)? else {
                return Err(cx.missing_from_index(self.id, live));
            };
            if filters.matches(&self.subject_at(cx, &position)?) {
                found.push_back(live);
            }
            *scanned_to = live;
            if found.len() >= limit {
                return Ok(());
            }
        }
        *scanned_to = end;
        Ok(())
    }
}

impl MatchBuffer {
    fn next(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        if from < self.from || from > self.through + 1 {
            self.seqs.clear();
            self.through = from.saturating_sub(1);
        }
        // Update this first, so that a retry after an error or cache miss resumes instead of restarting.
        self.from = from;
        while self.seqs.front().is_some_and(|seq| *seq < from) {
            self.seqs.pop_front();
        }
        loop {
            while let Some(seq) = self.seqs.front().copied() {
                // The message may have been removed since it was cached.
                if stream.is_live(&cx.rows, seq)? {
                    return Ok(Some(seq));
                }
                self.seqs.pop_front();
            }
            let next = from.max(self.through + 1);
            if next > stream.last_seq {
                return Ok(None);
            }
            self.refill(cx, stream, filters, next)?;
        }
    }

    fn refill(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<(), StorageError> {
        if let Some(selected) = stream.subjects.selections.get(filters, Rule::All) {
            self.seqs
                .extend(selected.iter_from(from).take(MATCHES_PER_REFILL));
            self.through = self.seqs.back().copied().unwrap_or(stream.last_seq);
            let scanning = (MATCHES_PER_REFILL as u64).saturating_mul(stream.msgs) / selected.len().max(1);
            let is_dense = scanning <= MAX_SCAN_SEQS.min(stream.num_subjects.saturating_mul(SUBJECT_COST));
            self.plan = RefillPlan::Dense;
            self.refills_left = if is_dense { REFILLS_PER_PLAN } else { 0 };
            return Ok(());
        }
        if stream.last_seq - from < LINEAR_SCAN_DISTANCE {
            return self.scan(cx, stream, filters, from);
        }
        if self.refills_left == 0 {
            self.plan = if cx.rows.read_mode.defers_scans() && stream.is_long_scan(&cx.rows, filters)? {
                RefillPlan::Probe
            } else {
                choose_plan(cx, stream, filters)?
            };
            self.refills_left = REFILLS_PER_PLAN;
        }
        self.refills_left -= 1;
        match self.plan {
            RefillPlan::Merge => self.merge(cx, stream, filters, from),
            RefillPlan::Scan => self.scan(cx, stream, filters, from),
            RefillPlan::Probe => self.probe(cx, stream, filters, from),
            RefillPlan::Dense => {
                self.scan(cx, stream, filters, from)?;
                if self.seqs.is_empty() {
                    self.refills_left = 0;
                }
                Ok(())
            }
        }
    }

    /// Refills from the next few messages. If none matches, the next refill uses a selection or another plan.
    fn probe(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<(), StorageError> {
        let start = stream.next_live(&cx.rows, from)?.unwrap_or(stream.last_seq);
        let end = stream.last_seq.min(start + LINEAR_SCAN_DISTANCE);
        stream.scan_matches(
            cx,
            filters,
            (start, end),
            MATCHES_PER_REFILL,
            &mut self.seqs,
            &mut self.through,
        )?;
        if self.seqs.is_empty() && end < stream.last_seq {
            stream.defer_long_scan(&cx.rows, filters, Rule::All)?;
            self.plan = choose_plan(cx, stream, filters)?;
        }
        Ok(())
    }

    /// Refills by scanning every message.
    fn scan(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<(), StorageError> {
        let end = stream.last_seq.min(from + MAX_SCAN_SEQS);
        stream.scan_matches(
            cx,
            filters,
            (from, end),
            MATCHES_PER_REFILL,
            &mut self.seqs,
            &mut self.through,
        )
    }

    /// Refills by merging the postings of all matching subjects.
    fn merge(
        &mut self,
        cx: &mut Context,
        stream: &mut StreamState,
        filters: &Filters,
        from: u64,
    ) -> Result<(), StorageError> {
        stream.defer_long_scan(&cx.rows, filters, Rule::All)?;
        let mut nearest = BinaryHeap::new();
        stream
            .subjects
            .scan(&cx.rows, stream.id, filters, |subject, row| {
                let prefix = postings::block_prefix(&cx.rows, stream.id, subject);
                postings::scan_postings(&cx.rows, &prefix, row, from, |seq| {
                    let is_full = nearest.len() >= MATCHES_PER_REFILL;
                    if is_full && nearest.peek().is_some_and(|farthest| seq > *farthest) {
                        return ControlFlow::Break(());
                    }
                    nearest.push(seq);
                    if is_full {
                        nearest.pop();
                    }
                    ControlFlow::Continue(())
                })?;
                Ok(ControlFlow::Continue(()))
            })?;
        self.through = if nearest.len() < MATCHES_PER_REFILL {
            stream.last_seq
        } else {
            nearest.peek().copied().unwrap_or(stream.last_seq)
        };
        self.seqs.extend(nearest.into_sorted_vec());
        Ok(())
    }
}

/// Chooses the cheaper way to find the next [`MATCHES_PER_REFILL`] matches.
fn choose_plan(cx: &Context, stream: &StreamState, filters: &Filters) -> Result<RefillPlan, StorageError> {
    let mut subjects = 0_u64;
    let mut matching = 0_u64;
    let prefers_scan = |subjects: u64, matching: u64| {
        let scanning = (MATCHES_PER_REFILL as u64).saturating_mul(stream.msgs) / matching.max(1);
        scanning <= subjects.saturating_mul(SUBJECT_COST)
    };
    stream.subjects.scan(&cx.rows, stream.id, filters, |_, row| {
        subjects += 1;
        matching += row.count;
        // Further subjects would only make merging more expensive, and scanning cheaper.
        Ok(if prefers_scan(subjects, matching) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    Ok(if prefers_scan(subjects, matching) {
        RefillPlan::Scan
    } else {
        RefillPlan::Merge
    })
}
