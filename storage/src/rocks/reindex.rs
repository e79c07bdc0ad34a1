//! Recovers the pointers into the active segment's blob, which are written without an fsync.
//!
//! RocksDB's rows are the authority up to the blob's *indexed length*. A truncation or a reset raises it, so that the frames
//! which they remove stay removed. Every complete record behind it is part of the log.

use rocksdb::WriteBatch;

use super::db::{self, LogDb};
use super::frame_rows::Unindexed;
use super::meta::blob_length_key;
use super::recover::Recovered;
use crate::frame::{key, parse_key};
use crate::log::StorageError;

/// Finds the frames of the active segment's blob that RocksDB has no row for.
pub fn find_unindexed(db: &LogDb, recovered: &Recovered) -> Result<Unindexed, StorageError> {
    let segment = recovered.active;
    let indexed = recovered.blob_lengths.get(&segment).copied().unwrap_or(0);
    let hot = db.family(db::HOT_FAMILY)?;
    let mut unindexed = Unindexed::new();
    for header in db.blobs.scan(segment, indexed)? {
        // The WAL has lost a synced write, which may have been a truncation. The log must stay a prefix of what it was.
        if header.sequence > db.raw().latest_sequence_number() {
            break;
        }
        let mut missing = Vec::new();
        for frame in header.frames {
            let key = key(segment, frame.group, frame.first);
            let row = db
                .raw()
                .get_pinned_cf(hot, key)
                .map_err(|error| db.error(&error))?;
            if row.is_some() {
                continue;
            }
            match db.blobs.frame(segment, frame) {
                Ok(_) => missing.push((key, frame.pointer.encode())),
                // A torn write. If it had been acknowledged, the watermark reveals the loss.
                Err(StorageError::Damaged { .. }) => return Ok(unindexed),
                Err(error) => return Err(error),
            }
        }
        unindexed.extend(missing);
    }
    Ok(unindexed)
}

/// Durably stores the unindexed pointers, and raises the indexed length to the blob's end. This must be the first write after
/// opening: any other raises the sequence number, and a repeated scan would then accept more records.
pub fn store_unindexed(db: &LogDb, recovered: &Recovered) -> Result<(), StorageError> {
    let mut batch = WriteBatch::default();
    if let Some((segment, ..)) = recovered.unindexed.keys().next().and_then(|key| parse_key(key)) {
        db.blobs.sync(segment)?;
    }
    for (key, pointer) in &recovered.unindexed {
        batch.put_cf(db.family(db::HOT_FAMILY)?, key, pointer);
    }
    if db.blobs.contains(recovered.active) {
        let length = db.blobs.size(recovered.active)?.to_le_bytes();
        batch.put_cf(
            db.family(db::META_FAMILY)?,
            blob_length_key(recovered.active),
            length,
        );
    }
    if batch.is_empty() {
        return Ok(());
    }
    db.write_synced(batch).map_err(|error| db.error(&error))
}
