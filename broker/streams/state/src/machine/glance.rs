//! Reads of the state that never wait for the disk while holding its lock.
//!
//! Holding the lock blocks apply and all other readers. A query that may touch old messages therefore reports its first cache
//! miss; a reader thread loads that data, and the query is repeated.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use mainstem_storage::StorageError;

use super::{GroupMachine, View};
use crate::keys;

/// Number of misses on already fetched data after which a query reads the disk under the lock.
const MAX_AGAIN: u32 = 16;

/// Maximum fetched items that are tracked to detect repeated misses.
const REMEMBERED: usize = 1024;

/// Base size of the read-ahead, which doubles with each miss up to the limits below.
const FIRST_BYTES: usize = 8 << 10;
const MOST_BYTES: usize = 64 << 20;
const MOST_ENTRY_BYTES: usize = 256 << 10;

/// Data that a cache-only query needed but did not find in memory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missed {
    Entry(u64),
    Row(Vec<u8>),
    /// A forward scan: start key and end bound.
    Rows(Vec<u8>, Vec<u8>),
    /// A backward scan: start key and lower bound.
    RowsBefore(Vec<u8>, Vec<u8>),
}

/// Whether reads are restricted to the cache, and the first miss if so.
#[derive(Debug, Default)]
pub(super) struct Patience {
    is_short: Cell<bool>,
    missed: RefCell<Option<Missed>>,
}

impl Patience {
    pub(super) fn is_short(&self) -> bool {
        self.is_short.get()
    }

    pub(super) fn set(&self, is_short: bool) {
        self.is_short.set(is_short);
        self.missed.take();
    }

    /// Records the miss if `error` says that the data is only on disk.
    pub(super) fn note(&self, error: &StorageError, missed: impl FnOnce() -> Missed) {
        if matches!(error, StorageError::OnDisk) {
            self.missed.borrow_mut().get_or_insert_with(missed);
        }
    }
}

/// The cache misses of a query over its retries.
#[derive(Debug, Default)]
pub struct Misses {
    fetched: BTreeSet<Missed>,
    times: u32,
    /// Number of misses on data that had already been fetched.
    again: u32,
}

impl Misses {
    /// Records a miss. Returns the bytes to read ahead, or `None` if fetching makes no progress.
    pub fn note(&mut self, missed: &Missed) -> Option<usize> {
        if self.fetched.len() >= REMEMBERED {
            self.fetched.clear();
        }
        self.again += u32::from(!self.fetched.insert(missed.clone()));
        let ahead_bytes = match (missed, self.times) {
            (_, 0) => 0,
            (_, times) => (FIRST_BYTES << times.min(16)).min(MOST_BYTES),
        };
        self.times += 1;
        (self.again < MAX_AGAIN).then_some(ahead_bytes)
    }
}

impl GroupMachine {
    /// Like [`with`](GroupMachine::with), but never reads from disk. If a miss is returned, the result is invalid:
    /// [fetch](GroupMachine::fetch) the data and repeat the query.
    pub fn glance<R>(&self, look: impl FnOnce(&mut View) -> R) -> (R, Option<Missed>) {
        let mut view = self.lock();
        view.cx.rows.patience.set(true);
        let found = look(&mut view);
        let missed = view.cx.rows.patience.missed.take();
        view.cx.rows.patience.set(false);
        (found, missed)
    }

    /// Runs `query`, fetching its cache misses without the lock held and retrying. Blocking.
    pub fn look<R>(
        &self,
        mut look: impl FnMut(&mut View) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        let mut misses = Misses::default();
        loop {
            let (found, missed) = self.glance(&mut look);
            let Some(missed) = missed else { return found };
            match misses.note(&missed) {
                Some(ahead_bytes) => self.fetch(&missed, ahead_bytes)?,
                None => return self.with(look),
            }
        }
    }

    /// Loads the missed data and about `ahead_bytes` beyond it into the cache. Blocking.
    pub fn fetch(&self, missed: &Missed, ahead_bytes: usize) -> Result<(), StorageError> {
        match missed {
            Missed::Entry(index) => self.fetch_entries(*index, ahead_bytes.min(MOST_ENTRY_BYTES)),
            Missed::Row(key) => self.store.get(key).map(drop),
            Missed::Rows(key, end) => self.fetch_rows(key, key..end, ahead_bytes, false),
            Missed::RowsBefore(key, start) => {
                self.fetch_rows(key, start..&keys::after(key), ahead_bytes, true)
            }
        }
    }

    fn fetch_rows(
        &self,
        key: &[u8],
        bounds: Range<&[u8]>,
        ahead_bytes: usize,
        is_back: bool,
    ) -> Result<(), StorageError> {
        let mut rows = self.store.rows(bounds);
        match is_back {
            true => rows.seek_back(key)?,
            false => rows.seek(key)?,
        }
        let mut bytes = 0;
        while let Some((key, value)) = rows.current().filter(|_| bytes < ahead_bytes) {
            bytes += key.len() + value.len();
            match is_back {
                true => rows.prev()?,
                false => rows.next()?,
            }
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
                Err(error) => return Err(error),
            }
            if bytes >= ahead_bytes {
                break;
            }
        }
        Ok(())
    }
}
