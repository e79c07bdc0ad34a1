//! An iterator over the RocksDB rows that hold log frames or blob pointers.

use std::collections::BTreeMap;
use std::ops::Bound;

use rocksdb::DBRawIterator;

use crate::blob::POINTER_BYTES;
use crate::frame::KEY_BYTES;

type Key = [u8; KEY_BYTES];

/// The pointers that recovery found in a blob but not in RocksDB, by key.
pub type Unindexed = BTreeMap<Key, [u8; POINTER_BYTES]>;

/// A RocksDB iterator that also yields the recovered blob pointers, which a read-only store cannot write to RocksDB.
pub struct FrameRows<'a> {
    rows: DBRawIterator<'a>,
    unindexed: &'a Unindexed,
    /// The first recovered blob pointer at or after the iterator's position.
    pending: Option<(&'a Key, &'a [u8; POINTER_BYTES])>,
}

impl<'a> FrameRows<'a> {
    pub fn new(rows: DBRawIterator<'a>, unindexed: &'a Unindexed) -> FrameRows<'a> {
        FrameRows {
            rows,
            unindexed,
            pending: None,
        }
    }

    /// Moves to the first row at or after `key`.
    pub fn seek(&mut self, key: Key) {
        self.rows.seek(key);
        self.pending = self.unindexed.range(key..).next();
    }

    /// Moves to the last row at or before `key`.
    pub fn seek_for_prev(&mut self, key: Key) {
        self.rows.seek_for_prev(key);
        self.pending = self.unindexed.range(key..).next().filter(|_| self.rows.valid());
        if let Some((before, _)) = self.unindexed.range(..=key).next_back()
            && self.rows.key().is_none_or(|stored| stored < &before[..])
            && self.status().is_ok()
        {
            self.seek(*before);
        }
    }

    pub fn next(&mut self) {
        match self.current_unindexed() {
            Some((key, _)) => {
                let after = (Bound::Excluded(*key), Bound::Unbounded);
                self.pending = self.unindexed.range(after).next();
            }
            None => self.rows.next(),
        }
    }

    /// The iterator's current key and value; `None` at the end, and after an [error](Self::status).
    pub fn item(&self) -> Option<(&[u8], &[u8])> {
        match self.current_unindexed() {
            Some((key, pointer)) => Some((key, pointer)),
            None => self.rows.item(),
        }
    }

    pub fn key(&self) -> Option<&[u8]> {
        self.item().map(|(key, _)| key)
    }

    pub fn valid(&self) -> bool {
        self.item().is_some()
    }

    pub fn status(&self) -> Result<(), rocksdb::Error> {
        self.rows.status()
    }

    fn current_unindexed(&self) -> Option<(&'a Key, &'a [u8; POINTER_BYTES])> {
        let is_first = |key: &Key| self.rows.key().is_none_or(|stored| &key[..] < stored);
        self.pending
            .filter(|(key, _)| is_first(key) && self.status().is_ok())
    }
}
