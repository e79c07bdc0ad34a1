//! Checks a publish that expects the last sequence of a wildcard, with bounded work.
//!
//! In a stepped entry, apply tries the newest messages, a [hint](LastMatch), and the subjects with the wildcard's literal prefix.
//! If its budgets end first, the publish is [undecided](crate::error::Error::UNDECIDED) and has no effect. The leader then finds
//! the match without the state lock, and adds a hint when the publish is proposed again.
//!
//! A hint stays true, because messages up to its sequence can only be removed. Budgets count messages and existing subjects, never
//! what a replica has cached, so all replicas decide alike.

use std::ops::ControlFlow;

use foldhash::HashMap;
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

use super::context::Context;
use super::selections::Rule;
use super::stream::StreamState;
use super::view::View;
use crate::command::{LastMatch, StreamId};
use crate::matching::{Filters, literal_prefix};

/// Maximum subjects that all wildcard conditions of one log entry visit together. Like the other limits, small in tests.
pub(super) const SUBJECTS_PER_ENTRY: u64 = if cfg!(test) { 8 } else { 32_768 };
/// Subjects that a condition may visit even after the entry's budget is spent, so that a narrow wildcard is always decided.
pub(super) const MIN_SUBJECTS: u64 = if cfg!(test) { 2 } else { 256 };
/// Maximum records that one log entry's wildcard conditions visit among those stored since the leader's search. The limit exceeds
/// the number of records that can be in flight.
pub(super) const RECORDS_PER_ENTRY: u64 = if cfg!(test) { 8 } else { 65_536 };

/// Maximum size of a leader's cache of last matches. At the limit, the cache is cleared.
const MAX_FOUND_BYTES: usize = 1 << 20;
const FOUND_OVERHEAD_BYTES: usize = 96;

/// A group's searches for the last matches of wildcards.
#[derive(Default)]
pub(super) struct Searches {
    /// The wildcard search results that the leader attached to the log entry being applied.
    hints: Vec<LastMatch>,
    /// The number of subjects and records that the current entry's conditions have visited.
    pub(super) subjects: u64,
    pub(super) records: u64,
    /// Whether a condition of the current entry ran out of budget before it was decided.
    pub(super) has_undecided: bool,
    /// The last matches that this node has found, by stream and filter. They are cached apart from selections, because an
    /// atomic batch may need more selections than a stream keeps. Not replicated, so apply never reads them.
    found: HashMap<(StreamId, Box<[u8]>), LastMatch>,
    found_bytes: usize,
}

impl Searches {
    pub(super) fn begin_entry(&mut self, entry: &EntryReader<'_>) {
        let hint_at = |ordinal| LastMatch::from_command(entry.command(ordinal)?);
        self.hints = (0..entry.count()).rev().map_while(hint_at).collect();
        self.subjects = 0;
        self.records = 0;
        self.has_undecided = false;
    }

    /// Forgets the matches in a deleted stream, whose ID a restore can bring back.
    pub(super) fn remove_stream(&mut self, stream: StreamId) {
        self.found.retain(|(id, _), _| *id != stream);
    }

    fn remember(&mut self, found: LastMatch) {
        if self.found_bytes > MAX_FOUND_BYTES {
            self.found.clear();
            self.found_bytes = 0;
        }
        let bytes = 2 * found.filter.len() + FOUND_OVERHEAD_BYTES;
        let key = (found.stream, found.filter.clone());
        if self.found.insert(key, found).is_none() {
            self.found_bytes += bytes;
        }
    }
}

impl StreamState {
    /// The last sequence that matches a wildcard, or 0. `None` if the entry's budgets do not suffice to find it.
    pub(super) fn last_wildcard_seq(
        &mut self,
        cx: &mut Context,
        filter: &[u8],
    ) -> Result<Option<u64>, StorageError> {
        let filters = Filters::new([filter]);
        if !cx.jobs.is_stepped {
            let last = self.last_match(cx, &filters)?;
            return Ok(Some(last.map_or(0, |last| last.seq)));
        }
        // Try the cheapest search first: the newest messages, then the leader's hint, then the subject index.
        let recent = self.last_recent_match(cx, &filters)?;
        if recent.is_some() || self.first_recent_seq() == self.first_seq {
            return Ok(Some(recent.map_or(0, |last| last.seq)));
        }
        if let Some(seq) = self.last_seq_by_hint(cx, filter, &filters)? {
            return Ok(Some(seq));
        }
        let last = self.last_seq_by_subjects(cx, filter, &filters)?;
        cx.searches.has_undecided |= last.is_none();
        Ok(last)
    }

    /// Finds the last match by searching backwards to the sequence at which the hint was computed. `None` if there is no hint,
    /// or if the hint is too old to decide.
    fn last_seq_by_hint(
        &mut self,
        cx: &mut Context,
        filter: &[u8],
        filters: &Filters,
    ) -> Result<Option<u64>, StorageError> {
        let mut hints = cx.searches.hints.iter();
        let hint = hints.find(|hint| hint.stream == self.id && *hint.filter == *filter);
        let Some((as_of_seq, hinted_seq)) = hint.map(|hint| (hint.as_of_seq, hint.seq)) else {
            return Ok(None);
        };
        debug_assert!(
            cx.searches.records <= RECORDS_PER_ENTRY,
            "searches must stay within the entry's budget"
        );
        let mut seq = self.first_recent_seq();
        while seq > self.first_seq.max(as_of_seq.saturating_add(1)) {
            if cx.searches.records == RECORDS_PER_ENTRY {
                return Ok(None);
            }
            cx.searches.records += 1;
            seq -= 1;
            if let Some(position) = self.position(&cx.rows, seq)? {
                if filters.matches(&self.subject_at(cx, &position)?) {
                    return Ok(Some(seq));
                }
                // The messages of a record share its subject.
                seq -= u64::from(position.part);
            }
        }
        // No newer message matches, so the hinted message is the last match unless it has been removed.
        if hinted_seq < self.first_seq {
            return Ok(Some(0));
        }
        Ok(self.is_live(&cx.rows, hinted_seq)?.then_some(hinted_seq))
    }

    /// Finds a wildcard's last sequence by scanning the subjects with its literal prefix; `None` if they exceed the budget.
    fn last_seq_by_subjects(
        &self,
        cx: &mut Context,
        filter: &[u8],
        filters: &Filters,
    ) -> Result<Option<u64>, StorageError> {
        let allowance = SUBJECTS_PER_ENTRY
            .saturating_sub(cx.searches.subjects)
            .max(MIN_SUBJECTS);
        let candidates = Filters::new([[literal_prefix(filter), &b">"[..]].concat()]);
        let mut visited = 0;
        let mut last = 0;
        self.subjects
            .scan(&cx.rows, self.id, &candidates, |subject, row| {
                visited += 1;
                if row.last.seq > last && filters.matches(subject) {
                    last = row.last.seq;
                }
                Ok(if visited > allowance {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            })?;
        cx.searches.subjects += visited;
        Ok((visited <= allowance).then_some(last))
    }
}

impl View {
    /// Finds the last match of a wildcard and caches it for later [hints](View::last_match_hint). Reports a cache miss instead
    /// of running a long scan, if the read mode defers scans.
    pub fn prepare_last_match_hint(&mut self, id: StreamId, filter: &[u8]) -> Result<(), StorageError> {
        if let Some((stream, cx)) = self.stream_and_context(id)
            && stream.is_resident()
        {
            let last = stream.last_match(cx, &Filters::new([filter]))?;
            cx.searches.remember(LastMatch {
                stream: id,
                filter: filter.into(),
                as_of_seq: stream.last_seq,
                seq: last.map_or(0, |last| last.seq),
            });
        }
        Ok(())
    }

    /// The newest hint about a wildcard's last match that is available without a search.
    pub fn last_match_hint(&mut self, id: StreamId, filter: &[u8]) -> Option<LastMatch> {
        let (stream, cx) = self.stream_and_context(id)?;
        let mut hint = cx.searches.found.get(&(id, Box::from(filter)))?.clone();
        if stream.is_resident()
            && let Some(seqs) = stream.subjects.selections.get(&Filters::new([filter]), Rule::All)
        {
            hint.seq = seqs.last().unwrap_or(0);
            hint.as_of_seq = stream.last_seq;
        }
        Some(hint)
    }
}
