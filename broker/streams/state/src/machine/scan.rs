//! Wildcard reads that visit many subjects without holding the state lock.
//!
//! Under the lock, such a read only takes a snapshot of the store and copies the unwritten changes, whose size a checkpoint
//! bounds. The result reflects the time of the snapshot, whatever is applied or checkpointed during the scan.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use mainstem_storage::StorageError;

use super::View;
use super::postings::{block_prefix, count_postings, last_posting_to};
use super::rows::Rows;
use super::stream::StreamState;
use super::subjects::Subjects;
use super::view::SubjectCount;
use crate::command::StreamId;
use crate::keys::{Kind, stream_prefix};
use crate::matching::{Filters, literal_prefix};

/// Maximum stored subjects that a read visits under the state lock. A larger read uses a snapshot. Small in tests.
const MAX_LOCKED_SUBJECTS: usize = if cfg!(test) { 1 } else { 2048 };

/// Messages that one call of [`View::add_subjects_from`] reads. Small in tests.
const MESSAGES_PER_STEP: usize = if cfg!(test) { 2 } else { 8192 };

pub type SubjectSet = BTreeSet<Box<[u8]>>;

type Work<R> = Box<dyn FnOnce() -> Result<R, StorageError> + Send>;

/// The result of a read, or the work that computes it from a snapshot.
pub enum Scan<R> {
    Done(R),
    Deferred(Work<R>),
}

impl<R: 'static> Scan<R> {
    fn defer(work: impl FnOnce() -> Result<R, StorageError> + Send + 'static) -> Self {
        Self::Deferred(Box::new(work))
    }

    /// Converts the result, as part of the deferred work if there is any.
    pub fn map<T: 'static>(self, convert: impl FnOnce(R) -> T + Send + 'static) -> Scan<T> {
        match self {
            Self::Done(found) => Scan::Done(convert(found)),
            Self::Deferred(work) => Scan::defer(move || work().map(convert)),
        }
    }

    /// Returns the scan's result. Blocks while a deferred scan runs.
    pub fn finish(self) -> Result<R, StorageError> {
        match self {
            Self::Done(found) => Ok(found),
            Self::Deferred(work) => work(),
        }
    }
}

impl View {
    /// Counts matching messages like [`count_from`](View::count_from), but defers the work if there are many subjects.
    pub fn scan_count(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<Scan<u64>, StorageError> {
        if let Some(count) = self.count_if_cheap(id, filters, from)? {
            return Ok(Scan::Done(count));
        }
        let remote = self.count_remote(id, filters, from)?;
        let Some((rows, subjects)) = self.snapshot_if_large(id, filters, filters)? else {
            return Ok(Scan::Done(remote + self.count_by_subject(id, filters, from)?));
        };
        let filters = filters.clone();
        Ok(Scan::defer(move || {
            let mut count = remote;
            subjects.scan(&rows, id, &filters, |subject, row| {
                count += count_postings(&rows, &block_prefix(&rows, id, subject), row, from)?;
                Ok(ControlFlow::Continue(()))
            })?;
            Ok(count)
        }))
    }

    /// The matching subjects with their message counts, sorted.
    pub fn scan_subjects(
        &mut self,
        id: StreamId,
        filters: &Filters,
    ) -> Result<Scan<Vec<SubjectCount>>, StorageError> {
        let Some((rows, subjects)) = self.snapshot_if_large(id, filters, filters)? else {
            let found = self.subjects(id, filters, usize::MAX)?;
            return Ok(Scan::Done(found.unwrap_or_default()));
        };
        let filters = filters.clone();
        Ok(Scan::defer(move || {
            let mut found: Vec<SubjectCount> = Vec::new();
            subjects.scan(&rows, id, &filters, |subject, row| {
                found.push((subject.into(), row.count));
                Ok(ControlFlow::Continue(()))
            })?;
            found.sort_unstable();
            Ok(found)
        }))
    }

    /// A deferred scan for the matching subjects that have a message at or below `up_to`. It stops once it has more than `limit`.
    /// `None` if visiting the subjects under the lock is quick.
    pub fn scan_subjects_up_to(
        &self,
        id: StreamId,
        filters: &Filters,
        up_to: u64,
        limit: usize,
    ) -> Result<Option<Scan<SubjectSet>>, StorageError> {
        let Some((rows, subjects)) = self.snapshot_if_large(id, filters, filters)? else {
            return Ok(None);
        };
        let filters = filters.clone();
        Ok(Some(Scan::defer(move || {
            let mut found = SubjectSet::new();
            subjects.scan(&rows, id, &filters, |subject, row| {
                if row.first <= up_to {
                    found.insert(subject.into());
                }
                Ok(if found.len() > limit {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            })?;
            Ok(found)
        })))
    }

    /// Adds the matching subjects of a bounded number of messages to `found`, and advances `from` past those messages. Returns
    /// whether the end of the stream was reached.
    pub fn add_subjects_from(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: &mut u64,
        found: &mut SubjectSet,
    ) -> Result<bool, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(true);
        };
        for _ in 0..MESSAGES_PER_STEP {
            let Some(seq) = stream.next_live(&cx.rows, *from)? else {
                return Ok(true);
            };
            let Some(position) = stream.runs.position(&cx.rows, id, seq)? else {
                return Err(cx.missing_from_index(id, seq));
            };
            let subject = stream.subject_at(cx, &position)?;
            if filters.matches(&subject) {
                found.insert(Box::from(&subject[..]));
            }
            *from = seq + 1;
        }
        Ok(false)
    }

    /// Whether a scan for `filters` visits so many subjects that it should be deferred.
    pub fn is_long_scan(&self, id: StreamId, filters: &Filters) -> Result<bool, StorageError> {
        self.stream(id)
            .map_or(Ok(false), |stream| stream.is_long_scan(&self.cx.rows, filters))
    }

    /// Finds the sequence of [`last_stable`](View::last_stable), and defers the work if there are many subjects.
    pub fn scan_last_seq(
        &mut self,
        id: StreamId,
        filters: &Filters,
    ) -> Result<Scan<Option<u64>>, StorageError> {
        // A snapshot of the subjects lacks those that only remote messages have.
        if self.stream(id).is_some_and(StreamState::has_remote) {
            return Ok(Scan::Done(
                self.last_stable(id, filters)?.map(|position| position.seq),
            ));
        }
        let stable = self.stable_seq(id);
        // A match among the newest messages makes the scan unnecessary.
        if let Some((stream, cx)) = self.stream_and_context(id)
            && stream.may_scan_many(filters)
            && let Some(last) = stream.last_recent_match(cx, filters)?
            && last.seq <= stable
        {
            return Ok(Scan::Done(Some(last.seq)));
        }
        let Some((rows, subjects)) = self.snapshot_if_large(id, filters, filters)? else {
            let last = self.last_stable(id, filters)?;
            return Ok(Scan::Done(last.map(|position| position.seq)));
        };
        let filters = filters.clone();
        Ok(Scan::defer(move || {
            let mut last: Option<u64> = None;
            subjects.scan(&rows, id, &filters, |subject, row| {
                if row.last.seq <= stable {
                    last = last.max(Some(row.last.seq));
                } else if row.first <= stable {
                    let prefix = block_prefix(&rows, id, subject);
                    last = last.max(last_posting_to(&rows, &prefix, row, stable)?);
                }
                Ok(ControlFlow::Continue(()))
            })?;
            Ok(last)
        }))
    }

    /// Checks whether `filters` match all of the stream's subjects, if knowing that would spare a long scan when counting
    /// messages from `from`. If the result is `true`, call [`confirm_coverage`](View::confirm_coverage).
    pub fn scan_coverage(
        &mut self,
        id: StreamId,
        filters: &Arc<Filters>,
        from: u64,
    ) -> Result<Scan<bool>, StorageError> {
        let is_large = self
            .stream(id)
            .is_some_and(|stream| stream.may_scan_many(filters));
        if !is_large || self.count_if_cheap(id, filters, from)?.is_some() {
            return Ok(Scan::Done(false));
        }
        let Some((rows, subjects)) = self.snapshot_if_large(id, filters, &Filters::all())? else {
            return Ok(Scan::Done(false));
        };
        // Register the filters, so that `confirm_coverage` can tell whether a non-matching subject was added during the scan.
        if let Some(stream) = self.streams.get_mut(&id) {
            stream
                .covering_candidates
                .retain(|other| other.strong_count() > 0);
            stream.covering_candidates.push(Arc::downgrade(filters));
        }
        let filters = Arc::clone(filters);
        Ok(Scan::defer(move || {
            let mut covers = true;
            subjects.scan(&rows, id, &Filters::all(), |subject, _| {
                covers = filters.matches(subject);
                Ok(if covers {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                })
            })?;
            Ok(covers)
        }))
    }

    /// Records that `filters` match all subjects of the stream, unless a non-matching subject was added since
    /// [`scan_coverage`](View::scan_coverage) began.
    pub fn confirm_coverage(&mut self, id: StreamId, filters: &Arc<Filters>) {
        let candidate = Arc::downgrade(filters);
        let is_same = |other: &Weak<Filters>| other.ptr_eq(&candidate);
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.covering_candidates.iter().any(is_same)
        {
            stream.record_covering(filters);
        }
    }

    /// Takes a snapshot of the subjects that match `wanted`, if a scan for `filters` would be long and the store has snapshots.
    fn snapshot_if_large(
        &self,
        id: StreamId,
        filters: &Filters,
        wanted: &Filters,
    ) -> Result<Option<(Rows, Subjects)>, StorageError> {
        match self.stream(id) {
            Some(stream) if stream.is_long_scan(&self.cx.rows, filters)? => {
                Ok(stream.snapshot(&self.cx.rows, wanted))
            }
            _ => Ok(None),
        }
    }
}

impl StreamState {
    /// Whether the stream has too many subjects to scan them all under the state lock.
    #[inline]
    pub fn has_many_subjects(&self) -> bool {
        self.num_subjects > MAX_LOCKED_SUBJECTS as u64
    }

    pub(super) fn may_scan_many(&self, filters: &Filters) -> bool {
        self.has_many_subjects() && !filters.are_literal()
    }

    pub(super) fn is_long_scan(&self, rows: &Rows, filters: &Filters) -> Result<bool, StorageError> {
        if !self.may_scan_many(filters) {
            return Ok(false);
        }
        let page = (Some(&b""[..]), MAX_LOCKED_SUBJECTS);
        let rest = self
            .subjects
            .scan_page(rows, self.id, filters, page, |_, _| Ok(()))?;
        Ok(rest.is_some())
    }

    /// A snapshot of the subjects that match `wanted`. `None` if the store has no snapshots.
    pub(super) fn snapshot(&self, rows: &Rows, wanted: &Filters) -> Option<(Rows, Subjects)> {
        let prefixes = [Kind::Subject, Kind::Posting].map(|kind| stream_prefix(rows.group(), kind, self.id));
        Some((rows.snapshot(&prefixes)?, self.subjects.copy_changed(wanted)))
    }

    /// Whether the first filter is a prefix followed by `>`, and all subjects have that prefix, as in a key-value bucket. Takes
    /// two seeks instead of a scan. Always false if a scan is short anyway.
    pub(super) fn is_covered_by_prefix(&self, rows: &Rows, filters: &Filters) -> Result<bool, StorageError> {
        let Some(filter) = filters.iter().next() else {
            return Ok(false);
        };
        let prefix = literal_prefix(filter);
        if !self.may_scan_many(filters) || &filter[prefix.len()..] != b">" {
            return Ok(false);
        }
        self.subjects.all_start_with(rows, self.id, prefix)
    }
}
