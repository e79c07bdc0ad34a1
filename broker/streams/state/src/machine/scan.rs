//! Wildcard reads that visit many subjects without holding the state lock.
//!
//! Under the lock, such a read only takes a snapshot of the store and copies the unwritten changes, whose size a checkpoint
//! bounds. Its result is that of this moment, whatever is applied or checkpointed while it runs.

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

/// A read of more stored subjects than this is deferred. Small in tests.
const MAX_LOCKED_SUBJECTS: usize = if cfg!(test) { 1 } else { 2048 };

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

    /// Returns the result. Blocking, if it is deferred.
    pub fn finish(self) -> Result<R, StorageError> {
        match self {
            Self::Done(found) => Ok(found),
            Self::Deferred(work) => work(),
        }
    }
}

impl View {
    /// [`count_from`](View::count_from) as a scan.
    pub fn scan_count(
        &mut self,
        id: StreamId,
        filters: &Filters,
        from: u64,
    ) -> Result<Scan<u64>, StorageError> {
        if let Some(count) = self.count_if_cheap(id, filters, from)? {
            return Ok(Scan::Done(count));
        }
        let Some((rows, subjects)) = self.snapshot_if_large(id, filters, filters)? else {
            return self.count_from(id, filters, from).map(Scan::Done);
        };
        let filters = filters.clone();
        Ok(Scan::defer(move || {
            let mut count = 0_u64;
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

    /// The sequence of [`last_stable`](View::last_stable) as a scan.
    pub fn scan_last_seq(
        &mut self,
        id: StreamId,
        filters: &Filters,
    ) -> Result<Scan<Option<u64>>, StorageError> {
        let stable = self.stable_seq(id);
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

    /// Finds out whether `filters` match all subjects, if that would spare a long scan in counting their messages from `from`.
    /// Follow a result of `true` with [`confirm_coverage`](View::confirm_coverage).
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

    /// Records what [`scan_coverage`](View::scan_coverage) found, unless a subject that does not match was added meanwhile.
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
        let Some(stream) = self.stream(id).filter(|stream| stream.may_scan_many(filters)) else {
            return Ok(None);
        };
        let rows = &self.cx.rows;
        let page = (Some(&b""[..]), MAX_LOCKED_SUBJECTS);
        let rest = stream
            .subjects
            .scan_page(rows, id, filters, page, |_, _| Ok(()))?;
        if rest.is_none() {
            return Ok(None);
        }
        let prefixes = [Kind::Subject, Kind::Posting].map(|kind| stream_prefix(rows.group(), kind, id));
        let snapshot = rows.snapshot(&prefixes);
        Ok(snapshot.map(|snapshot| (snapshot, stream.subjects.copy_changed(wanted))))
    }
}

impl StreamState {
    fn may_scan_many(&self, filters: &Filters) -> bool {
        self.num_subjects > MAX_LOCKED_SUBJECTS as u64 && !filters.are_literal()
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
