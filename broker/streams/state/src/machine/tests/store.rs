//! In-memory log and state stores for tests.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use mainstem_storage::state::Op;
use mainstem_storage::{
    Batch, Bounds, CleanStats, Completion, Durability, Entry, GroupId, Liveness, LogStore, Note, Rows,
    StateStore, StorageError,
};
use parking_lot::Mutex;

/// Trailer that Raft appends to an entry's data: node, term, kind (1: proposed), version.
const RAFT_ENTRY_TRAILER: [u8; 18] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1];

/// Injects cache misses into cache-only reads.
#[derive(Default)]
pub(super) struct MissInjector {
    reads: AtomicU32,
    left: AtomicU32,
}

impl MissInjector {
    /// Allows up to `count` of the following reads to miss, at pseudo-random intervals.
    pub(super) fn allow(&self, count: u32) {
        self.left.store(count, Ordering::Relaxed);
    }

    fn read(&self) -> Result<(), StorageError> {
        // A deterministic pseudo-random sequence with a long period.
        let read = self
            .reads
            .fetch_add(1, Ordering::Relaxed)
            .wrapping_mul(0x9E37_79B9);
        let left = self.left.load(Ordering::Relaxed);
        if left == 0 || !(read >> 16).is_multiple_of(4) {
            return Ok(());
        }
        self.allow(left - 1);
        Err(StorageError::NotCached)
    }
}

#[derive(Default)]
pub(super) struct Log(
    Mutex<BTreeMap<u64, Bytes>>,
    pub(super) MissInjector,
    /// Whether all entries are damaged.
    pub(super) AtomicBool,
);

impl Log {
    pub(super) fn push(&self, index: u64, data: &Bytes) {
        self.set(index, [data, &RAFT_ENTRY_TRAILER[..]].concat().into());
    }

    pub(super) fn set(&self, index: u64, stored: Bytes) {
        self.0.lock().insert(index, stored);
    }

    pub(super) fn remove(&self, index: u64) {
        self.0.lock().remove(&index);
    }
}

impl LogStore for Log {
    fn open_group(&self, _: GroupId, _: Durability) -> Result<(), StorageError> {
        Ok(())
    }

    fn is_full(&self) -> Option<StorageError> {
        None
    }

    fn append(&self, _: GroupId, entries: Vec<Entry>, done: Completion) {
        for entry in entries {
            self.set(entry.index, entry.data);
        }
        done(Ok(()));
    }

    fn truncate(&self, _: GroupId, _: u64, done: Completion) {
        done(Ok(()));
    }

    fn purge(&self, _: GroupId, _: u64, _: Bytes, done: Completion) {
        done(Ok(()));
    }

    fn set_note(&self, _: GroupId, _: Note, _: Bytes, done: Completion) {
        done(Ok(()));
    }

    fn note(&self, _: GroupId, _: Note) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }

    fn bounds(&self, _: GroupId) -> Bounds {
        Bounds { first: 1, next: 1 }
    }

    fn durable(&self, _: GroupId) -> u64 {
        u64::MAX
    }

    fn sync(&self, _: GroupId, done: Completion) {
        done(Ok(()));
    }

    fn read(&self, _: GroupId, _: Range<u64>, _: usize) -> Result<Vec<Entry>, StorageError> {
        Ok(Vec::new())
    }

    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        if self.2.load(Ordering::Relaxed) {
            return Err(StorageError::Damaged {
                file: "log".into(),
                offset: index,
                detail: String::new(),
            });
        }
        let missing = StorageError::Missing {
            group: group.0,
            index,
        };
        self.0.lock().get(&index).cloned().ok_or(missing)
    }

    fn get_cached(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        self.1.read()?;
        self.get(group, index)
    }

    fn set_liveness(&self, _: GroupId, _: Arc<dyn Liveness>) {}

    fn clean(&self, _: &mut dyn FnMut() -> Result<(), StorageError>) -> Result<CleanStats, StorageError> {
        Ok(CleanStats::default())
    }
}

#[derive(Default)]
pub(super) struct State(
    Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    pub(super) MissInjector,
    AtomicU32,
);

impl State {
    /// The number of point lookups since the last call.
    pub(super) fn take_lookups(&self) -> u32 {
        self.2.swap(0, Ordering::Relaxed)
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl StateStore for State {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.2.fetch_add(1, Ordering::Relaxed);
        Ok(self.0.lock().get(key).map(|value| Bytes::copy_from_slice(value)))
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        let mut rows = self.0.lock();
        for op in batch.ops {
            match op {
                Op::Put(key, value) => drop(rows.insert(key, value)),
                Op::Delete(key) => drop(rows.remove(&key)),
                Op::DeleteRange(from, to) => rows.retain(|key, _| *key < from || *key >= to),
            }
        }
        Ok(())
    }

    fn rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        let rows = self
            .0
            .lock()
            .range(keys.start.to_vec()..keys.end.to_vec())
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        Box::new(Snapshot {
            rows,
            at: 0,
            misses: None,
        })
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.read()?;
        self.get(key)
    }

    fn cached_rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        let rows = self
            .0
            .lock()
            .range(keys.start.to_vec()..keys.end.to_vec())
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        Box::new(Snapshot {
            rows,
            at: 0,
            misses: Some(&self.1),
        })
    }

    fn snapshot(self: Arc<Self>) -> Result<Arc<dyn StateStore>, StorageError> {
        let rows = self.0.lock().clone();
        Ok(Arc::new(Self(
            Mutex::new(rows),
            MissInjector::default(),
            AtomicU32::new(0),
        )))
    }

    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }
}

struct Snapshot<'a> {
    rows: Vec<(Vec<u8>, Vec<u8>)>,
    at: usize,
    /// Set for cache-only iterators.
    misses: Option<&'a MissInjector>,
}

impl Snapshot<'_> {
    fn inject_miss(&mut self) -> Result<(), StorageError> {
        let missed = self.misses.map_or(Ok(()), MissInjector::read);
        missed.inspect_err(|_| self.at = usize::MAX)
    }
}

impl Rows for Snapshot<'_> {
    fn current(&self) -> Option<(&[u8], &[u8])> {
        self.rows.get(self.at).map(|(key, value)| (&key[..], &value[..]))
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), StorageError> {
        self.inject_miss()?;
        self.at = self.rows.partition_point(|(other, _)| other.as_slice() < key);
        Ok(())
    }

    fn seek_back(&mut self, key: &[u8]) -> Result<(), StorageError> {
        self.inject_miss()?;
        let end = self.rows.partition_point(|(other, _)| other.as_slice() <= key);
        self.at = end.checked_sub(1).unwrap_or(usize::MAX);
        Ok(())
    }

    fn next(&mut self) -> Result<(), StorageError> {
        self.inject_miss()?;
        self.at = self.at.saturating_add(1);
        Ok(())
    }

    fn prev(&mut self) -> Result<(), StorageError> {
        self.inject_miss()?;
        self.at = self.at.checked_sub(1).unwrap_or(usize::MAX);
        Ok(())
    }
}
