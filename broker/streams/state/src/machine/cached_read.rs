//! Reads of the state that never wait for the disk while holding its lock.
//!
//! Holding the lock blocks apply and all other readers. A query that may touch old messages therefore reports its first cache
//! miss; a reader thread loads that data, and the query is repeated.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use mainstem_core::limits::Limit;
use mainstem_storage::StorageError;

use super::{BlockRequest, GroupMachine, SelectionKey, View};
use crate::keys;

/// Number of misses on already fetched data after which a query reads the disk under the lock. It still scans no long range of
/// subjects there, and fails if it misses their selection as many times again.
pub(super) const MAX_REPEATED_MISSES: u32 = 16;

/// Maximum fetched items that are tracked to detect repeated misses.
const MAX_TRACKED_FETCHES: usize = 1024;

/// Base size of the read-ahead, which doubles with each miss up to the limits below.
const BASE_READ_AHEAD_BYTES: usize = 8 << 10;
const MAX_READ_AHEAD_BYTES: usize = 64 << 20;
const MAX_LOG_READ_AHEAD_BYTES: usize = 256 << 10;

/// Data that a cache-only query needed but did not find in memory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CacheMiss {
    Entry(u64),
    Row(Vec<u8>),
    /// A forward scan: start key and end bound.
    Rows(Vec<u8>, Vec<u8>),
    /// A backward scan: start key and lower bound.
    RowsBefore(Vec<u8>, Vec<u8>),
    /// The sequences that a wildcard selects among many subjects.
    Selection(SelectionKey),
    /// A block in tiered storage, which only an async task may download.
    Block(Box<BlockRequest>),
}

impl CacheMiss {
    /// Whether fetching it visits many subjects, which can take seconds.
    #[must_use]
    pub fn is_long_scan(&self) -> bool {
        matches!(self, Self::Selection(_))
    }
}

/// Whether reads are restricted to the cache, and the first miss if so.
#[derive(Debug, Default)]
pub(super) struct ReadMode {
    is_cache_only: Cell<bool>,
    /// Whether a long scan of subjects is a miss.
    defers_scans: Cell<bool>,
    missed: RefCell<Option<CacheMiss>>,
}

impl ReadMode {
    pub(super) fn is_cache_only(&self) -> bool {
        self.is_cache_only.get()
    }

    pub(super) fn defers_scans(&self) -> bool {
        self.defers_scans.get()
    }

    pub(super) fn set_cache_only(&self, is_cache_only: bool) {
        self.defers_scans.set(is_cache_only);
        self.is_cache_only.set(is_cache_only);
        self.missed.take();
    }

    /// Records the miss if `error` says that the data is only on disk.
    pub(super) fn record(&self, error: &StorageError, missed: impl FnOnce() -> CacheMiss) {
        if matches!(error, StorageError::NotCached) {
            self.missed.borrow_mut().get_or_insert_with(missed);
        }
    }
}

/// The cache misses of a query over its retries.
#[derive(Debug, Default)]
pub struct MissHistory {
    fetched: BTreeSet<CacheMiss>,
    count: u32,
    /// Number of misses on data that had already been fetched.
    repeats: u32,
}

impl MissHistory {
    /// Records a miss. Returns the bytes to read ahead, or `None` if fetching makes no progress.
    pub fn record(&mut self, missed: &CacheMiss) -> Option<usize> {
        // Reading under the lock cannot replace a download, however often that fails.
        if matches!(missed, CacheMiss::Block(_)) {
            return Some(0);
        }
        if self.fetched.len() >= MAX_TRACKED_FETCHES {
            self.fetched.clear();
        }
        self.repeats += u32::from(!self.fetched.insert(missed.clone()));
        let ahead_bytes = match (missed, self.count) {
            (_, 0) => 0,
            (_, count) => (BASE_READ_AHEAD_BYTES << count.min(16)).min(MAX_READ_AHEAD_BYTES),
        };
        self.count += 1;
        if self.repeats < 2 * MAX_REPEATED_MISSES {
            return Some(ahead_bytes);
        }
        Limit::PendingReads
            .report("refused a read, because other reads keep displacing the data that it needs");
        None
    }

    /// Whether the cache loses fetched data so soon that the query must read the disk under the lock.
    #[must_use]
    pub fn needs_disk(&self) -> bool {
        self.repeats >= MAX_REPEATED_MISSES
    }
}

impl GroupMachine {
    /// Like [`with`](GroupMachine::with), but never reads from disk. If a miss is returned, the result is invalid:
    /// [fetch](GroupMachine::fetch) the data and repeat the query.
    pub fn read_cached<R>(&self, query: impl FnOnce(&mut View) -> R) -> (R, Option<CacheMiss>) {
        self.read_with_misses(true, query)
    }

    /// Like [`read_cached`](GroupMachine::read_cached), but reads from disk. Only a long scan of subjects is a miss.
    pub fn read_without_long_scans<R>(&self, query: impl FnOnce(&mut View) -> R) -> (R, Option<CacheMiss>) {
        self.read_with_misses(false, query)
    }

    /// The first of these if `is_cache_only`, and otherwise the second.
    pub fn read_with_misses<R>(
        &self,
        is_cache_only: bool,
        query: impl FnOnce(&mut View) -> R,
    ) -> (R, Option<CacheMiss>) {
        let mut view = self.lock();
        view.cx.rows.read_mode.set_cache_only(is_cache_only);
        view.cx.rows.read_mode.defers_scans.set(true);
        let found = query(&mut view);
        let missed = view.cx.rows.read_mode.missed.take();
        view.cx.rows.read_mode.set_cache_only(false);
        (found, missed)
    }

    /// Runs `query`, fetching its cache misses without the lock held and retrying. Blocking. Fails with
    /// [`StorageError::NotCached`] if it needs a download.
    pub fn lookup<R>(
        &self,
        mut query: impl FnMut(&mut View) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        let mut misses = MissHistory::default();
        loop {
            let (found, missed) = self.read_with_misses(!misses.needs_disk(), &mut query);
            let Some(missed) = missed else { return found };
            match misses.record(&missed) {
                Some(ahead_bytes) => self.fetch(&missed, ahead_bytes)?,
                None => return Err(StorageError::NotCached),
            }
        }
    }

    /// Loads the missed data and about `ahead_bytes` beyond it into the cache. Blocking.
    pub fn fetch(&self, missed: &CacheMiss, ahead_bytes: usize) -> Result<(), StorageError> {
        match missed {
            CacheMiss::Entry(index) => self.fetch_entries(*index, ahead_bytes.min(MAX_LOG_READ_AHEAD_BYTES)),
            CacheMiss::Selection(key) => self.fetch_selection(key),
            CacheMiss::Block(_) => Err(StorageError::NotCached),
            CacheMiss::Row(key) => self.store.get(key).map(drop),
            CacheMiss::Rows(key, end) => self.fetch_rows(key, key..end, ahead_bytes, false),
            CacheMiss::RowsBefore(key, start) => {
                self.fetch_rows(key, start..&keys::key_after(key), ahead_bytes, true)
            }
        }
    }

    fn fetch_rows(
        &self,
        key: &[u8],
        bounds: Range<&[u8]>,
        ahead_bytes: usize,
        is_reverse: bool,
    ) -> Result<(), StorageError> {
        let mut rows = self.store.rows(bounds);
        if is_reverse {
            rows.seek_back(key)?;
        } else {
            rows.seek(key)?;
        }
        let mut bytes = 0;
        while let Some((key, value)) = rows.current()
            && bytes < ahead_bytes
        {
            bytes += key.len() + value.len();
            if is_reverse { rows.prev()? } else { rows.next()? }
        }
        Ok(())
    }

    fn fetch_entries(&self, index: u64, ahead_bytes: usize) -> Result<(), StorageError> {
        let mut bytes = 0;
        for next in index.. {
            match self.log.get(self.group, next) {
                Ok(entry) => bytes += entry.len(),
                // The entry was reclaimed, or the log ends here.
                Err(StorageError::Missing { .. }) => break,
                // The query may not need what is only read ahead.
                Err(_) if next > index => break,
                Err(error) => return Err(error),
            }
            if bytes >= ahead_bytes {
                break;
            }
        }
        Ok(())
    }
}
