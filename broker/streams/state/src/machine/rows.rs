//! A write-back buffer over a group's rows. Changes stay in memory until a checkpoint, and reads see them.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_storage::{Batch, StateStore, StorageError};

use super::cached_read::{CacheMiss, ReadMode};
use crate::keys::{self, InvalidRow};

/// Estimated overhead per changed row.
const ROW_OVERHEAD_BYTES: usize = 16;

/// A row's key and value.
pub(crate) type Row = (Vec<u8>, Bytes);

/// A group's rows: the store, overlaid with unwritten changes.
pub(crate) struct Rows {
    group: u32,
    store: Arc<dyn StateStore>,
    /// Unwritten changes; `None` is a deletion.
    changed: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// Unwritten range deletions, from start key to end key. They do not overlap.
    deleted_ranges: BTreeMap<Vec<u8>, Vec<u8>>,
    changed_bytes: usize,
    pub(super) read_mode: ReadMode,
}

impl Rows {
    pub(crate) fn new(group: u32, store: Arc<dyn StateStore>) -> Self {
        Self {
            group,
            store,
            changed: BTreeMap::new(),
            deleted_ranges: BTreeMap::new(),
            changed_bytes: 0,
            read_mode: ReadMode::default(),
        }
    }

    /// A copy of the rows under `prefixes` that later changes do not affect. `None` if the store has no snapshots.
    pub(super) fn snapshot(&self, prefixes: &[Vec<u8>]) -> Option<Self> {
        let mut copy = Self::new(self.group, Arc::clone(&self.store).snapshot().ok()?);
        copy.deleted_ranges.clone_from(&self.deleted_ranges);
        for prefix in prefixes {
            let end = keys::prefix_end(prefix);
            let range = (
                Bound::Included(prefix.as_slice()),
                Bound::Excluded(end.as_slice()),
            );
            for (key, value) in self.changed.range::<[u8], _>(range) {
                copy.changed.insert(key.clone(), value.clone());
            }
        }
        Some(copy)
    }

    pub(crate) fn group(&self) -> u32 {
        self.group
    }

    /// Estimated bytes that [`checkpoint`](Rows::checkpoint) would write.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// The error for a row that cannot be decoded.
    pub(crate) fn damaged(&self, what: &str, error: InvalidRow) -> StorageError {
        StorageError::Damaged {
            file: PathBuf::from(format!("the state of group {}", self.group)),
            offset: 0,
            detail: format!("{what}: {error}"),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if let Some(value) = self.changed.get(key) {
            return Ok(value.clone());
        }
        if self.is_range_deleted(key) {
            return Ok(None);
        }
        if self.read_mode.is_cache_only() {
            let found = self.store.get_cached(key);
            found.inspect_err(|error| self.read_mode.record(error, || CacheMiss::Row(key.to_vec())))
        } else {
            self.store.get(key)
        }
    }

    /// Iterates over the stored rows, ignoring unwritten changes.
    fn stored_rows(&self, keys: Range<&[u8]>) -> Box<dyn mainstem_storage::Rows + '_> {
        if self.read_mode.is_cache_only() {
            self.store.cached_rows(keys)
        } else {
            self.store.rows(keys)
        }
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changed_bytes += key.len() + value.len() + ROW_OVERHEAD_BYTES;
        if let Some(Some(old)) = self.changed.insert(key, Some(value.into())) {
            self.changed_bytes -= old.len() + ROW_OVERHEAD_BYTES;
        }
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.changed_bytes += key.len() + ROW_OVERHEAD_BYTES;
        self.changed.insert(key, None);
    }

    /// Deletes all rows whose keys begin with `prefix`.
    pub(crate) fn delete_prefix(&mut self, prefix: &[u8]) {
        let end = keys::prefix_end(prefix);
        let range = (Bound::Included(prefix), Bound::Excluded(end.as_slice()));
        let keys: Vec<_> = self
            .changed
            .range::<[u8], _>(range)
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            self.changed.remove(&key);
        }
        if self.is_range_deleted(prefix) {
            return;
        }
        // Prefix ranges are either disjoint or nested.
        let range = (Bound::Included(prefix), Bound::Excluded(end.as_slice()));
        let inside: Vec<_> = self
            .deleted_ranges
            .range::<[u8], _>(range)
            .map(|(from, _)| from.clone())
            .collect();
        for from in inside {
            self.deleted_ranges.remove(&from);
        }
        self.changed_bytes += 2 * prefix.len() + ROW_OVERHEAD_BYTES;
        self.deleted_ranges.insert(prefix.to_vec(), end);
    }

    /// The first row at or after `key` whose key begins with `prefix`.
    pub(crate) fn first_at_or_after(&self, key: &[u8], prefix: &[u8]) -> Result<Option<Row>, StorageError> {
        let mut first = None;
        self.scan(key, &keys::prefix_end(prefix), |key, value| {
            first = Some((key.to_vec(), value.clone()));
            Ok(ControlFlow::Break(()))
        })?;
        Ok(first)
    }

    /// The last row at or before `key` whose key begins with `prefix`.
    pub(crate) fn last_at_or_before(&self, key: &[u8], prefix: &[u8]) -> Result<Option<Row>, StorageError> {
        let found = self.seek_last(key, prefix);
        found.inspect_err(|error| {
            self.read_mode
                .record(error, || CacheMiss::RowsBefore(key.to_vec(), prefix.to_vec()))
        })
    }

    fn seek_last(&self, key: &[u8], prefix: &[u8]) -> Result<Option<Row>, StorageError> {
        let range = (Bound::Included(prefix), Bound::Included(key));
        let buffered = self
            .changed
            .range::<[u8], _>(range)
            .rev()
            .find_map(|(key, value)| value.as_ref().map(|value| (key.clone(), value.clone())));
        let mut rows = self.stored_rows(prefix..&keys::key_after(key));
        rows.seek_back(key)?;
        while let Some((stored_key, value)) = rows.current() {
            if !stored_key.starts_with(prefix) {
                break;
            }
            if buffered
                .as_ref()
                .is_some_and(|(buffered, _)| buffered.as_slice() >= stored_key)
            {
                break;
            }
            if let Some((from, _)) = self.deleted_range(stored_key) {
                let from = from.max(prefix).to_vec();
                rows.seek_back(&from)?;
                if rows.current().is_some_and(|(key, _)| key == from) {
                    rows.prev()?;
                }
            } else if self.changed.contains_key(stored_key) {
                rows.prev()?;
            } else {
                return Ok(Some((stored_key.to_vec(), Bytes::copy_from_slice(value))));
            }
        }
        Ok(buffered)
    }

    /// Visits the rows in `from..to`, in key order.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: impl FnMut(&[u8], &Bytes) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        let result = self.walk(from, to, visit);
        result.inspect_err(|error| {
            self.read_mode
                .record(error, || CacheMiss::Rows(from.to_vec(), to.to_vec()))
        })
    }

    fn walk(
        &self,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&[u8], &Bytes) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let mut buffered = self
            .changed
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
            .peekable();
        let mut rows = self.stored_rows(from..to);
        rows.seek(from)?;
        loop {
            let stored = rows.current();
            let flow = match (buffered.peek(), stored) {
                (None, None) => return Ok(()),
                (Some((buffered_key, _)), stored)
                    if stored.is_none_or(|(key, _)| buffered_key.as_slice() <= key) =>
                {
                    if stored.is_some_and(|(key, _)| buffered_key.as_slice() == key) {
                        rows.next()?;
                    }
                    match buffered.next() {
                        Some((key, Some(value))) => visit(key, value)?,
                        _ => ControlFlow::Continue(()),
                    }
                }
                (_, Some((key, value))) => {
                    // A purge can leave millions of stored rows in a deleted range until the next checkpoint.
                    if let Some((_, end)) = self.deleted_range(key) {
                        rows.seek(end.min(to))?;
                        continue;
                    }
                    let flow = visit(key, &Bytes::copy_from_slice(value))?;
                    rows.next()?;
                    flow
                }
                (Some(_), None) => ControlFlow::Continue(()),
            };
            if flow.is_break() {
                return Ok(());
            }
        }
    }

    /// Visits all rows whose keys begin with `prefix`.
    pub(crate) fn scan_prefix(
        &self,
        prefix: &[u8],
        visit: impl FnMut(&[u8], &Bytes) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        self.scan(prefix, &keys::prefix_end(prefix), visit)
    }

    /// Like [`scan_prefix`](Rows::scan_prefix), starting at `from`.
    pub(crate) fn scan_prefix_from(
        &self,
        from: &[u8],
        prefix: &[u8],
        visit: impl FnMut(&[u8], &Bytes) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        self.scan(from, &keys::prefix_end(prefix), visit)
    }

    /// Adds all changes to a checkpoint batch. They stay buffered until [`written`](Rows::written).
    pub(crate) fn checkpoint(&self, batch: &mut Batch) {
        for (from, to) in &self.deleted_ranges {
            batch.delete_range(from.clone(), to.clone());
        }
        for (key, value) in &self.changed {
            match value {
                Some(value) => batch.put(key.clone(), value.to_vec()),
                None => batch.delete(key.clone()),
            }
        }
    }

    /// Clears the buffer after the checkpoint was written.
    pub(crate) fn written(&mut self) {
        self.changed.clear();
        self.deleted_ranges.clear();
        self.changed_bytes = 0;
    }

    fn is_range_deleted(&self, key: &[u8]) -> bool {
        self.deleted_range(key).is_some()
    }

    /// The start and end of the unwritten range deletion that covers `key`.
    fn deleted_range(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let range = (Bound::Unbounded, Bound::Included(key));
        let (from, to) = self.deleted_ranges.range::<[u8], _>(range).next_back()?;
        (key < to.as_slice()).then_some((from.as_slice(), to.as_slice()))
    }
}
