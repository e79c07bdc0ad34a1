//! The [`StateStore`] trait: key-value rows derived from the log.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::log::StorageError;

/// Batch size of a [`RowReplacement`].
const REPLACEMENT_BATCH_BYTES: usize = 1 << 20;

/// Writes that take effect atomically.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub ops: Vec<Op>,
    pub bytes: usize,
}

/// One write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    /// Deletes the keys from the first (inclusive) to the second (exclusive).
    DeleteRange(Vec<u8>, Vec<u8>),
}

impl Batch {
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        let key = key.into();
        let value = value.into();
        self.bytes += key.len() + value.len();
        self.ops.push(Op::Put(key, value));
    }

    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        let key = key.into();
        self.bytes += key.len();
        self.ops.push(Op::Delete(key));
    }

    pub fn delete_range(&mut self, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) {
        self.ops.push(Op::DeleteRange(from.into(), to.into()));
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// A cursor over rows in key order. Seek only to keys inside the range that it was created for.
pub trait Rows {
    /// The key and value at the cursor, or `None` outside the range.
    fn current(&self) -> Option<(&[u8], &[u8])>;
    /// Moves to the first row at or after `key`.
    fn seek(&mut self, key: &[u8]) -> Result<(), StorageError>;
    /// Moves to the last row at or before `key`.
    fn seek_back(&mut self, key: &[u8]) -> Result<(), StorageError>;
    fn next(&mut self) -> Result<(), StorageError>;
    fn prev(&mut self) -> Result<(), StorageError>;
}

/// A node's key-value state. It has no write-ahead log: writes are durable after [`flush`](StateStore::flush), and a crash
/// restores the state after some earlier complete batch. The owner then replays the log from the applied index recorded in the
/// rows.
///
/// A batch must reflect only durable entries (`LogStore::durable`), because the store may flush at any time.
pub trait StateStore: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;
    fn write(&self, batch: Batch) -> Result<(), StorageError>;
    /// Returns a cursor over a snapshot of a key range. Keep the range tight: an iterator steps over every deleted row between
    /// its position and the next live row in the range.
    fn rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_>;
    /// Like [`get`](StateStore::get), but fails with [`StorageError::NotCached`] instead of reading the disk. Recently read rows
    /// are usually cached. The default suits stores that are entirely in memory.
    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get(key)
    }
    /// Like [`rows`](StateStore::rows), but any move that needs the disk fails with [`StorageError::NotCached`].
    fn cached_rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        self.rows(keys)
    }
    /// Returns a read-only snapshot of all rows. Their space is not reclaimed until it is dropped.
    fn snapshot(self: Arc<Self>) -> Result<Arc<dyn StateStore>, StorageError> {
        Err(StorageError::Io("this store does not support snapshots".into()))
    }

    /// Makes all earlier writes durable. Blocks.
    fn flush(&self) -> Result<(), StorageError>;

    /// Stores a large temporary value under a key that no row uses. It is durable after the next flush. By default it is a row; a
    /// store on disk uses a file, whose space is free as soon as it is removed.
    fn stage(&self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        batch.put(key, value);
        self.write(batch)
    }
    fn staged(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get(key)
    }
    fn unstage(&self, key: &[u8]) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        batch.delete(key);
        self.write(batch)
    }
    fn unstage_all(&self, keys: Range<&[u8]>) -> Result<(), StorageError> {
        delete_existing(self, keys)
    }
}

/// Deletes a key range, without leaving a range tombstone if it is empty.
pub(crate) fn delete_existing(
    state: &(impl StateStore + ?Sized),
    keys: Range<&[u8]>,
) -> Result<(), StorageError> {
    let mut rows = state.rows(keys.clone());
    rows.seek(keys.start)?;
    if rows.current().is_none() {
        return Ok(());
    }
    let mut batch = Batch::default();
    batch.delete_range(keys.start, keys.end);
    state.write(batch)
}

/// Passes a snapshot of the rows in a key range to `visit`, in chunks of about `chunk_bytes`, until it returns `false`. Blocks,
/// and releases the snapshot on return.
pub fn scan(
    state: &dyn StateStore,
    range: Range<Vec<u8>>,
    chunk_bytes: usize,
    visit: &mut dyn FnMut(Vec<(Bytes, Bytes)>) -> bool,
) -> Result<(), StorageError> {
    let mut rows = state.rows(&range.start..&range.end);
    let mut chunk = Vec::new();
    let mut bytes = 0;
    rows.seek(&range.start)?;
    while let Some((key, value)) = rows.current() {
        bytes += key.len() + value.len();
        chunk.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if bytes >= chunk_bytes {
            bytes = 0;
            if !visit(std::mem::take(&mut chunk)) {
                return Ok(());
            }
        }
        rows.next()?;
    }
    if !chunk.is_empty() {
        visit(chunk);
    }
    Ok(())
}

/// Replaces all rows of a key range, in batches of bounded size. This is not atomic: until it is
/// [finished](RowReplacement::finish), a crash can leave old or partial new rows. The caller must first set a durable marker
/// such as [`crate::Note::Installing`], remove it afterwards, and start over if it finds the marker at startup.
pub struct RowReplacement<'a> {
    state: &'a dyn StateStore,
    batch: Batch,
}

impl<'a> RowReplacement<'a> {
    /// Deletes the existing rows in the range.
    pub fn begin(
        state: &'a dyn StateStore,
        range: Range<Vec<u8>>,
    ) -> Result<RowReplacement<'a>, StorageError> {
        let mut batch = Batch::default();
        batch.delete_range(range.start, range.end);
        state.write(batch)?;
        Ok(RowReplacement {
            state,
            batch: Batch::default(),
        })
    }

    /// Adds a row.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<(), StorageError> {
        self.batch.put(key, value);
        if self.batch.bytes >= REPLACEMENT_BATCH_BYTES {
            self.state.write(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }

    /// Adds the final row, which records the applied index, and makes everything durable.
    pub fn finish(mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<(), StorageError> {
        self.batch.put(key, value);
        self.state.write(self.batch)?;
        self.state.flush()
    }
}
