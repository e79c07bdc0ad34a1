//! A stream's subject index: the sequences of each subject.

use std::ops::ControlFlow;

use mainstem_storage::{Batch, StorageError};

use super::Position;
use super::postings::{
    block_key, block_prefix, decode_block, last_posting, next_in, next_posting, remove_posting,
};
use super::rows::Rows;
use super::selections::Selections;
use super::subject_map::{SubjectMap, SubjectRange};
use crate::command::StreamId;
use crate::keys::posting::{self, Posting};
use crate::keys::subject::{self, SubjectRow};
use crate::keys::{self, Kind, stream_prefix};
use crate::matching::Filters;

/// A subject's message count, first sequence and last position.
#[derive(Clone, Copy)]
pub(crate) struct SubjectSummary {
    pub(crate) count: u64,
    pub(crate) first_seq: u64,
    pub(crate) last: Position,
}

/// A subject in a page of the subject index. Sorts by subject.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListedSubject {
    pub(crate) subject: Box<[u8]>,
    pub(crate) count: u64,
    pub(crate) first_seq: u64,
}

/// A cached subject row.
#[derive(Debug)]
struct CachedSubject {
    row: SubjectRow,
    /// Whether the row needs a checkpoint.
    changed: bool,
    /// Whether all of the subject's messages were removed.
    is_deleted: bool,
    /// Whether the subject was created since the last checkpoint.
    is_new: bool,
    /// The subject's oldest posting block and its key. Boxed, since few subjects need it.
    oldest: Option<Box<(Vec<u8>, Vec<Posting>)>>,
}

impl CachedSubject {
    fn new(row: SubjectRow, changed: bool) -> Self {
        Self {
            row,
            changed,
            is_deleted: false,
            is_new: false,
            oldest: None,
        }
    }

    /// Advances `first` after the first message was removed. Postings below it are ignored, and dropped with their block.
    fn advance_first(&mut self, rows: &mut Rows, prefix: &[u8]) -> Result<(), StorageError> {
        let from = self.row.first + 1;
        // Seek directly to the oldest block, which has the first message. Earlier blocks are deleted, and scanning there would
        // only walk over tombstones.
        let mut dropped: Option<Vec<u8>> = None;
        while self.row.blocks > 0 {
            if self.oldest.is_none() {
                let found = match dropped.take() {
                    Some(key) => rows.first_at_or_after(&keys::prefix_end(&key), prefix)?,
                    None => rows.last_at_or_before(&block_key(prefix, self.row.first), prefix)?,
                };
                self.oldest = match found {
                    Some((key, value)) => Some(Box::new((key, decode_block(rows, &value)?))),
                    None => None,
                };
            }
            let Some(oldest) = self.oldest.take() else {
                self.row.blocks = 0;
                break;
            };
            if let Some(next) = next_in(&oldest.1, from) {
                self.row.first = next;
                self.oldest = Some(oldest);
                return Ok(());
            }
            let (key, _) = *oldest;
            rows.delete(key.clone());
            dropped = Some(key);
            self.row.blocks -= 1;
        }
        let row = &mut self.row;
        row.first = next_in(&row.tail, from).unwrap_or(row.last.seq);
        let dead = row.tail.partition_point(|posting| posting.end() <= row.first);
        row.tail.drain(..dead);
        if let Some(oldest) = row.tail.first_mut().filter(|oldest| oldest.first < row.first) {
            oldest.len = oldest.end() - row.first;
            oldest.first = row.first;
        }
        Ok(())
    }
}

/// A stream's subject index, with a cache of dirty and recently used rows.
#[derive(Debug, Default)]
pub(crate) struct Subjects {
    cache: SubjectMap<CachedSubject>,
    pub(super) selections: Selections,
}

/// Estimated checkpoint size of a subject's row.
const ROW_CHECKPOINT_BYTES: usize = 64;

impl Subjects {
    pub(crate) fn cached_count(&self) -> usize {
        self.cache.len()
    }

    /// Copies the matching subjects that differ from their stored rows.
    pub(super) fn copy_changed(&self, filters: &Filters) -> Self {
        let mut copy = Self::default();
        for (subject, cached) in self.cache.matching(filters).filter(|(_, cached)| cached.changed) {
            let cached = CachedSubject {
                is_deleted: cached.is_deleted,
                ..CachedSubject::new(cached.row.clone(), true)
            };
            copy.cache.insert(subject.into(), cached);
        }
        copy
    }

    /// Whether every subject starts with `prefix`. Reads no stored subject that does.
    pub(super) fn all_start_with(
        &self,
        rows: &Rows,
        stream: StreamId,
        prefix: &[u8],
    ) -> Result<bool, StorageError> {
        let mut cached = self.cache.iter();
        if cached.any(|(subject, cached)| !cached.is_deleted && !subject.starts_with(prefix)) {
            return Ok(false);
        }
        let start = stream_prefix(rows.group(), Kind::Subject, stream);
        let end = keys::prefix_end(&start);
        let inside = subject::key(rows.group(), stream, prefix);
        let after = keys::prefix_end(&inside);
        for (from, to) in [(start, inside), (after, end)] {
            let mut exists = false;
            rows.scan(&from, &to, |key, _| {
                // Any cached subject outside the prefix is deleted.
                exists = !self.cache.contains_key(subject::subject_of(key));
                Ok(if exists {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                })
            })?;
            if exists {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Evicts all clean subjects.
    pub(crate) fn evict_clean(&mut self) {
        self.cache.retain(|cached| cached.changed);
    }

    pub(crate) fn clear(&mut self, rows: &mut Rows, stream: StreamId) {
        self.cache.clear();
        self.selections = Selections::default();
        rows.delete_prefix(&stream_prefix(rows.group(), Kind::Subject, stream));
        rows.delete_prefix(&stream_prefix(rows.group(), Kind::Posting, stream));
    }

    /// Adds the dirty subjects to a checkpoint batch.
    pub(crate) fn save(&self, batch: &mut Batch, group: u32, stream: StreamId) {
        let mut changed: Vec<_> = self.cache.iter().filter(|(_, cached)| cached.changed).collect();
        // The store writes faster in key order.
        changed.sort_unstable_by_key(|(subject, _)| *subject);
        for (subject, cached) in changed {
            let key = subject::key(group, stream, subject);
            if cached.is_deleted {
                batch.delete(key)
            } else {
                batch.put(key, cached.row.encode())
            }
        }
    }

    /// Marks all subjects as clean after a checkpoint. Evicts new and deleted ones: many are never used again, and the others
    /// cost only one read.
    pub(crate) fn mark_clean(&mut self) {
        self.selections.evict();
        self.cache.retain(|cached| {
            cached.changed = false;
            !cached.is_new && !cached.is_deleted
        });
    }

    /// Touches the cached data that [`push`](Subjects::push) needs, for CPU prefetching.
    pub(super) fn touch(&self, subject: &[u8]) -> Option<u64> {
        let row = &self.cache.get(subject)?.row;
        Some(row.tail.last()?.len ^ row.count)
    }

    /// The subject's current row, from the cache or the store.
    pub(crate) fn get(
        &self,
        rows: &Rows,
        stream: StreamId,
        subject: &[u8],
    ) -> Result<Option<SubjectRow>, StorageError> {
        match self.cache.get(subject) {
            Some(cached) if cached.is_deleted => Ok(None),
            Some(cached) => Ok(Some(cached.row.clone())),
            None => load(rows, stream, subject),
        }
    }

    /// The subject's message count, first sequence and last position, without copying its postings.
    pub(crate) fn summary(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        subject: &[u8],
    ) -> Result<Option<SubjectSummary>, StorageError> {
        Ok(self
            .load_cached(rows, stream, subject)?
            .filter(|cached| !cached.is_deleted)
            .map(|cached| SubjectSummary {
                count: cached.row.count,
                first_seq: cached.row.first,
                last: cached.row.last,
            }))
    }

    /// The first message of the subject at or after `from`.
    pub(crate) fn next(
        &self,
        rows: &Rows,
        stream: StreamId,
        subject: &[u8],
        from: u64,
    ) -> Result<Option<u64>, StorageError> {
        let loaded;
        let row = match self.cache.get(subject) {
            Some(cached) if cached.is_deleted => return Ok(None),
            Some(cached) => &cached.row,
            None => match load(rows, stream, subject)? {
                Some(row) => {
                    loaded = row;
                    &loaded
                }
                None => return Ok(None),
            },
        };
        next_posting(rows, &block_prefix(rows, stream, subject), row, from)
    }

    fn load_cached(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        subject: &[u8],
    ) -> Result<Option<&mut CachedSubject>, StorageError> {
        if !self.cache.contains_key(subject) {
            let Some(row) = load(rows, stream, subject)? else {
                return Ok(None);
            };
            self.cache.insert(subject.into(), CachedSubject::new(row, false));
        }
        Ok(self.cache.get_mut(subject))
    }

    /// Adds the sequences `last.seq - more..=last.seq` to a subject.
    pub(crate) fn push(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        subject: &[u8],
        last: Position,
        more: u64,
    ) -> Result<PushResult, StorageError> {
        let added = Posting {
            first: last.seq - more,
            len: more + 1,
        };
        self.selections.on_stored(subject, &(added.first..=last.seq));
        let Some(cached) = self
            .load_cached(rows, stream, subject)?
            .filter(|cached| !cached.is_deleted)
        else {
            let row = SubjectRow {
                count: added.len,
                first: added.first,
                last,
                blocks: 0,
                tail: vec![added],
            };
            let cached = CachedSubject {
                is_new: self.cache.get(subject).is_none_or(|previous| previous.is_new),
                ..CachedSubject::new(row, true)
            };
            self.cache.insert(subject.into(), cached);
            return Ok(PushResult {
                count: added.len,
                is_new: true,
                replaced: None,
                changed_bytes: ROW_CHECKPOINT_BYTES + subject.len(),
            });
        };
        let row = &mut cached.row;
        let mut changed_bytes = if cached.changed {
            0
        } else {
            ROW_CHECKPOINT_BYTES + subject.len()
        };
        cached.changed = true;
        let replaced = (row.count == 1).then_some(row.last);
        row.count += added.len;
        row.last = last;
        match row.tail.last_mut() {
            Some(newest) if newest.end() == added.first => newest.len += added.len,
            _ => {
                if row.tail.len() >= posting::RUNS_PER_BLOCK {
                    let key = posting::key(rows.group(), stream, subject, row.tail[0].first);
                    rows.put(key, posting::encode(&row.tail));
                    row.tail.clear();
                    row.blocks += 1;
                }
                row.tail.push(added);
                changed_bytes += 4;
            }
        }
        Ok(PushResult {
            count: row.count,
            is_new: false,
            replaced,
            changed_bytes,
        })
    }

    /// Removes a message from a subject.
    pub(crate) fn remove(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        subject: &[u8],
        seq: u64,
    ) -> Result<RemoveResult, StorageError> {
        self.selections.on_removed(subject, seq);
        let Some(cached) = self
            .load_cached(rows, stream, subject)?
            .filter(|cached| !cached.is_deleted)
        else {
            return Ok(RemoveResult::default());
        };
        let changed_bytes = if cached.changed {
            0
        } else {
            ROW_CHECKPOINT_BYTES + subject.len()
        };
        cached.changed = true;
        let row = &mut cached.row;
        row.count -= 1;
        let key = posting::subject_prefix(rows.group(), stream, subject);
        if row.count == 0 {
            cached.is_deleted = true;
            if row.blocks > 0 {
                rows.delete_prefix(&key);
            }
            return Ok(RemoveResult {
                is_empty: true,
                new_last: None,
                changed_bytes,
            });
        }
        if seq == row.first {
            cached.advance_first(rows, &key)?;
        } else {
            cached.oldest = None;
            remove_posting(rows, &key, row, seq)?;
        }
        let row = &cached.row;
        let new_last = if seq == row.last.seq {
            last_posting(rows, &key, row)?
        } else {
            None
        };
        Ok(RemoveResult {
            is_empty: false,
            new_last,
            changed_bytes,
        })
    }

    /// Sets the position of the subject's last message.
    pub(crate) fn set_last(&mut self, subject: &[u8], last: Position) {
        if let Some(cached) = self.cache.get_mut(subject) {
            cached.row.last = last;
        }
    }

    /// Visits all subjects that match the filters, in unspecified order.
    pub(crate) fn scan(
        &self,
        rows: &Rows,
        stream: StreamId,
        filters: &Filters,
        mut visit: impl FnMut(&[u8], &SubjectRow) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        if filters.are_literal() {
            let mut all: Vec<&[u8]> = filters.iter().collect();
            all.sort_unstable();
            all.dedup();
            for subject in all {
                if let Some(row) = self.get(rows, stream, subject)?
                    && visit(subject, &row)?.is_break()
                {
                    break;
                }
            }
            return Ok(());
        }
        for (subject, cached) in self.cache.matching(filters) {
            if !cached.is_deleted && visit(subject, &cached.row)?.is_break() {
                return Ok(());
            }
        }
        for (start, end) in key_ranges(rows, stream, filters) {
            let mut ended = false;
            rows.scan(&start, &end, |key, value| {
                let subject = subject::subject_of(key);
                if !filters.matches(subject) || self.cache.contains_key(subject) {
                    return Ok(ControlFlow::Continue(()));
                }
                let row = decode(rows, value)?;
                let flow = visit(subject, &row)?;
                ended = flow.is_break();
                Ok(flow)
            })?;
            if ended {
                break;
            }
        }
        Ok(())
    }

    /// One step of an incremental scan, during which subjects may change. The first step (`from` is `None`) visits the cached
    /// subjects; each later one reads up to `max_rows` stored rows starting at `from`. A subject may be visited twice, but none
    /// that exists throughout is missed. Returns the next `from`, or `None` at the end.
    pub(crate) fn scan_page(
        &self,
        rows: &Rows,
        stream: StreamId,
        filters: &Filters,
        (from, max_rows): (Option<&[u8]>, usize),
        mut visit: impl FnMut(&[u8], &SubjectRow) -> Result<(), StorageError>,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let Some(from) = from else {
            for (subject, cached) in self.cache.matching(filters) {
                if !cached.is_deleted {
                    visit(subject, &cached.row)?;
                }
            }
            return Ok(Some(Vec::new()));
        };
        let mut scanned = 0;
        let mut next = None;
        for (start, end) in key_ranges(rows, stream, filters) {
            let first = subject::key(rows.group(), stream, from).max(start);
            rows.scan(&first, &end, |key, value| {
                let subject = subject::subject_of(key);
                if scanned == max_rows {
                    next = Some(subject.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                scanned += 1;
                match self.cache.get(subject) {
                    _ if !filters.matches(subject) => {}
                    Some(cached) if cached.is_deleted => {}
                    Some(cached) => visit(subject, &cached.row)?,
                    None => visit(subject, &decode(rows, value)?)?,
                }
                Ok(ControlFlow::Continue(()))
            })?;
            if next.is_some() {
                break;
            }
        }
        Ok(next)
    }

    /// The first `max` matching subjects at or after `from`, in sorted order regardless of the cache.
    pub(crate) fn page_in_order(
        &self,
        rows: &Rows,
        stream: StreamId,
        filters: &Filters,
        from: &[u8],
        max: usize,
    ) -> Result<Vec<ListedSubject>, StorageError> {
        let summary = |subject: &[u8], row: &SubjectRow| ListedSubject {
            subject: subject.into(),
            count: row.count,
            first_seq: row.first,
        };
        let mut cached: Vec<_> = self
            .cache
            .matching(filters)
            .filter(|(subject, cached)| !cached.is_deleted && *subject >= from)
            .collect();
        if cached.len() > max {
            cached.select_nth_unstable_by_key(max, |(subject, _)| *subject);
            cached.truncate(max);
        }
        let mut page: Vec<_> = cached
            .into_iter()
            .map(|(subject, cached)| summary(subject, &cached.row))
            .collect();
        let mut stored = 0;
        for (start, end) in key_ranges(rows, stream, filters) {
            let first = subject::key(rows.group(), stream, from).max(start);
            rows.scan(&first, &end, |key, value| {
                if stored == max {
                    return Ok(ControlFlow::Break(()));
                }
                let subject = subject::subject_of(key);
                match self.cache.get(subject) {
                    _ if !filters.matches(subject) => {}
                    Some(cached) => stored += usize::from(!cached.is_deleted),
                    None => {
                        stored += 1;
                        page.push(summary(subject, &decode(rows, value)?));
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        page.sort_unstable();
        page.truncate(max);
        Ok(page)
    }

    /// Visits the matching subjects in sorted order regardless of the cache, so that a scan that stops early is the same on
    /// every replica.
    pub(crate) fn scan_in_order(
        &self,
        rows: &Rows,
        stream: StreamId,
        filters: &Filters,
        mut visit: impl FnMut(&[u8], &SubjectRow) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        if filters.are_literal() {
            return self.scan(rows, stream, filters, visit);
        }
        let mut cached: Vec<(&[u8], &CachedSubject)> = self
            .cache
            .matching(filters)
            .filter(|(_, cached)| !cached.is_deleted)
            .collect();
        cached.sort_unstable_by_key(|(subject, _)| *subject);
        let mut cached = cached.into_iter().peekable();
        for (start, end) in key_ranges(rows, stream, filters) {
            let mut ended = false;
            rows.scan(&start, &end, |key, value| {
                let subject = subject::subject_of(key);
                let mut flow = ControlFlow::Continue(());
                while flow.is_continue()
                    && let Some((before, cached)) = cached.next_if(|(next, _)| *next < subject)
                {
                    flow = visit(before, &cached.row)?;
                }
                if flow.is_continue() && filters.matches(subject) && !self.cache.contains_key(subject) {
                    flow = visit(subject, &decode(rows, value)?)?;
                }
                ended = flow.is_break();
                Ok(flow)
            })?;
            if ended {
                return Ok(());
            }
        }
        for (subject, cached) in cached {
            if visit(subject, &cached.row)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// The sorted, disjoint ranges of keys that contain the matching subjects.
fn key_ranges(rows: &Rows, stream: StreamId, filters: &Filters) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    SubjectRange::covering(filters).into_iter().map(move |range| {
        let start = subject::key(rows.group(), stream, range.prefix);
        let end = if range.is_exact {
            keys::key_after(&start)
        } else {
            keys::prefix_end(&start)
        };
        (start, end)
    })
}

/// The result of adding a message to a subject.
pub(crate) struct PushResult {
    /// The subject's new message count.
    pub(crate) count: u64,
    /// Whether the subject had no messages before.
    pub(crate) is_new: bool,
    /// The subject's previous message, if it was the only one.
    pub(crate) replaced: Option<Position>,
    pub(crate) changed_bytes: usize,
}

/// The result of removing a message from a subject.
#[derive(Default)]
pub(crate) struct RemoveResult {
    /// Whether the subject has no messages left.
    pub(crate) is_empty: bool,
    /// The subject's new last sequence, if it changed.
    pub(crate) new_last: Option<u64>,
    pub(crate) changed_bytes: usize,
}

fn load(rows: &Rows, stream: StreamId, subject: &[u8]) -> Result<Option<SubjectRow>, StorageError> {
    let key = subject::key(rows.group(), stream, subject);
    rows.get(&key)?.map(|value| decode(rows, &value)).transpose()
}

fn decode(rows: &Rows, value: &[u8]) -> Result<SubjectRow, StorageError> {
    SubjectRow::decode(value).map_err(|error| rows.damaged("subject record", error))
}
