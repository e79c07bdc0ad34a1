//! Rows that are worked out from the log.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::log::StorageError;

/// Bytes of one write of a [`Replacement`].
const REPLACEMENT_BYTES: usize = 1 << 20;

/// Writes that take effect together.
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
    /// All keys from the first (inclusive) to the second (exclusive).
    DeleteRange(Vec<u8>, Vec<u8>),
}

impl Batch {
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        let (key, value) = (key.into(), value.into());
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

/// A position among the rows, in the order of their keys. Seek only to keys inside the range that it was made for.
pub trait Rows {
    /// The row at the position; `None`: at the end. The borrow ends with the next move.
    fn current(&self) -> Option<(&[u8], &[u8])>;
    /// To the first row at or after `key`.
    fn seek(&mut self, key: &[u8]) -> Result<(), StorageError>;
    /// To the last row at or before `key`.
    fn seek_back(&mut self, key: &[u8]) -> Result<(), StorageError>;
    fn next(&mut self) -> Result<(), StorageError>;
    fn prev(&mut self) -> Result<(), StorageError>;
}

/// The state of a node: rows by key. There is no write-ahead log: what was written is durable after
/// [`flush`](StateStore::flush), and a crash brings back a state as it was after some earlier batch, never half a batch.
/// Whoever writes replays the log from what the rows say was applied.
///
/// A batch must stand on durable entries only (`LogStore::durable`): the store may flush whenever it likes.
pub trait StateStore: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;
    fn write(&self, batch: Batch) -> Result<(), StorageError>;
    /// The rows in a key range as they are now; later writes do not change them. Keep the range tight: an iterator steps over
    /// every deleted row between its position and the next live row in the range.
    fn rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_>;
    /// As [`get`](StateStore::get) where that takes no look at the disk; else [`StorageError::OnDisk`]. What was read lately is
    /// mostly found. A store that has all in RAM need not tell them apart.
    fn get_held(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.get(key)
    }
    /// As [`rows`](StateStore::rows), with the same exception at each move.
    fn held_rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        self.rows(keys)
    }
    /// A read-only store with the rows as they are now. Their space is not reclaimed until it is dropped.
    fn snapshot(self: Arc<Self>) -> Result<Arc<dyn StateStore>, StorageError> {
        Err(StorageError::Io("this store does not support snapshots".into()))
    }

    /// Makes all that was written durable. Blocking.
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

/// Hands the rows of a range of keys to `take`, in pieces of about `piece_bytes`, all as they are now: writes that come
/// while it runs are not seen. Stops when `take` says `false`. Blocking, for as long as `take` does; what it holds on to
/// in the store goes when it returns.
pub fn scan(
    state: &dyn StateStore,
    range: Range<Vec<u8>>,
    piece_bytes: usize,
    take: &mut dyn FnMut(Vec<(Bytes, Bytes)>) -> bool,
) -> Result<(), StorageError> {
    let mut rows = state.rows(&range.start..&range.end);
    let (mut piece, mut bytes) = (Vec::new(), 0);
    rows.seek(&range.start)?;
    while let Some((key, value)) = rows.current() {
        bytes += key.len() + value.len();
        piece.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if bytes >= piece_bytes {
            bytes = 0;
            if !take(std::mem::take(&mut piece)) {
                return Ok(());
            }
        }
        rows.next()?;
    }
    if !piece.is_empty() {
        take(piece);
    }
    Ok(())
}

/// All rows of a range of keys, replaced by others, in writes of bounded size. Until it is
/// [finished](Replacement::finish), and after a crash before that, rows of both may be there: whoever does it makes a
/// durable mark before, such as [`crate::Note::Installing`], removes it afterwards, and begins again where it finds it.
pub struct Replacement<'a> {
    state: &'a dyn StateStore,
    batch: Batch,
}

impl<'a> Replacement<'a> {
    /// Removes the rows that are there.
    pub fn begin(state: &'a dyn StateStore, range: Range<Vec<u8>>) -> Result<Replacement<'a>, StorageError> {
        let mut batch = Batch::default();
        batch.delete_range(range.start, range.end);
        state.write(batch)?;
        Ok(Replacement {
            state,
            batch: Batch::default(),
        })
    }

    /// Adds a row.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<(), StorageError> {
        self.batch.put(key, value);
        if self.batch.bytes >= REPLACEMENT_BYTES {
            self.state.write(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }

    /// Adds the row that says what the others stand on, and makes all durable.
    pub fn finish(mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<(), StorageError> {
        self.batch.put(key, value);
        self.state.write(self.batch)?;
        self.state.flush()
    }
}
