//! Reads large frames without copying them out of RocksDB's block cache.

use bytes::Bytes;
use rocksdb::{Cache, ColumnFamily, DB, DBPinnableSlice};

/// Minimum size of a value to pin. Such a value almost fills its block, so pinning it keeps little else in memory.
const MIN_PINNED_BYTES: usize = 16 << 10;

/// A value, and the cache that holds it. The fields are dropped in this order.
struct Pinned {
    value: DBPinnableSlice<'static>,
    _cache: Cache,
}

impl AsRef<[u8]> for Pinned {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// Returns the value of a key if it is large. `cache` must be the family's block cache, of `cache_bytes`.
pub fn get_large(
    db: &DB,
    family: &ColumnFamily,
    cache: &Cache,
    cache_bytes: usize,
    key: &[u8],
) -> Result<Option<Bytes>, rocksdb::Error> {
    let Some(value) = db
        .get_pinned_cf(family, key)?
        .filter(|value| value.len() >= MIN_PINNED_BYTES)
    else {
        return Ok(None);
    };
    // A third of the cache is left for index blocks.
    if cache.get_pinned_usage() > cache_bytes / 3 * 2 {
        return Ok(Some(Bytes::copy_from_slice(&value)));
    }
    // SAFETY: the slice owns either a copy of the value or a reference to a block of `cache`, which `Pinned` keeps alive. It does
    // not point into the database, which maps no files. Borrowing that would keep it open for as long as a client holds a message.
    let value = unsafe { std::mem::transmute::<DBPinnableSlice<'_>, DBPinnableSlice<'static>>(value) };
    Ok(Some(Bytes::from_owner(Pinned {
        value,
        _cache: cache.clone(),
    })))
}
