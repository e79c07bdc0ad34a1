//! Looking at the state without waiting for the disk.
//!
//! While somebody looks, the state stands still, and whoever applies or looks next waits. So a look that may concern old
//! messages says what it missed; a thread for that fetches it, and the look is taken again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use mainstem_storage::StorageError;

use super::{GroupMachine, View};
use crate::keys;

/// How often a look may miss what it had before, until it waits for the disk after all.
const MAX_AGAIN: u32 = 16;

/// Things that were fetched and are remembered.
const REMEMBERED: usize = 1024;

/// What is fetched beyond what was missed: at first, and at most.
const FIRST_BYTES: usize = 8 << 10;
const MOST_BYTES: usize = 64 << 20;
const MOST_ENTRY_BYTES: usize = 256 << 10;

/// Something that a look missed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missed {
    Entry(u64),
    Row(Vec<u8>),
    /// Rows from a key on, up to a bound.
    Rows(Vec<u8>, Vec<u8>),
    /// Rows from a key back, down to a bound.
    RowsBefore(Vec<u8>, Vec<u8>),
}

/// Whether whoever looks waits for the disk, and else what was missed first.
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

    /// Notes what was asked for, if the answer is that it has to be read.
    pub(super) fn note(&self, error: &StorageError, missed: impl FnOnce() -> Missed) {
        if matches!(error, StorageError::OnDisk) {
            self.missed.borrow_mut().get_or_insert_with(missed);
        }
    }
}

/// What a look that is taken again and again has missed.
#[derive(Debug, Default)]
pub struct Misses {
    fetched: BTreeSet<Missed>,
    times: u32,
    /// How often it was something that had been fetched.
    again: u32,
}

impl Misses {
    /// Notes what was missed now. Returns how many bytes to fetch beyond it; `None`: fetching leads nowhere.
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
    /// Looks at the state, as [`with`](GroupMachine::with), but reads nothing from the disk meanwhile. Where something was missed,
    /// the result means nothing: it is to be [fetched](GroupMachine::fetch), and the look to be taken again.
    pub fn glance<R>(&self, look: impl FnOnce(&mut View) -> R) -> (R, Option<Missed>) {
        let mut view = self.lock();
        view.cx.rows.patience.set(true);
        let found = look(&mut view);
        let missed = view.cx.rows.patience.missed.take();
        view.cx.rows.patience.set(false);
        (found, missed)
    }

    /// Looks at the state with what it takes of the disk, but with the state free while that is read. Blocking.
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

    /// Reads what was missed, and about `ahead_bytes` beyond it, so that it is in RAM for a while. Blocking.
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
                // Nobody needs it any more, or the log ends here.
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
