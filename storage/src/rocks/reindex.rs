//! Recovers the pointers into the active segment's blob, which are written without an fsync.
//!
//! RocksDB's rows are authoritative up to the blob's *indexed length*. A truncation or a reset raises that length, so that the
//! removed frames stay removed. Every complete record beyond that length is part of the log.

use std::fs::{self, File};

use rocksdb::WriteBatch;

use super::db::{self, LogDb};
use super::meta::blob_length_key;
use super::recover::Recovered;
use crate::blob::{Adopted, Blobs, Header};
use crate::data_dir::{DataDir, evicted_error, io_error};
use crate::frame::{key, parse_key};
use crate::log::StorageError;
use crate::watermark::evict_page_cache;

/// Adds the frames of the active segment's blob that RocksDB has no row for.
pub fn find_unindexed(db: &LogDb, recovered: &mut Recovered) -> Result<(), StorageError> {
    let segment = recovered.active;
    let indexed = recovered.blob_lengths.get(&segment).copied().unwrap_or(0);
    let hot = db.family(db::HOT_FAMILY)?;
    let headers = db.blobs.scan(segment, indexed)?;
    recovered.blob_end = headers.last().map_or(indexed, Header::end);
    let mut headers = headers.into_iter().peekable();
    while let Some(header) = headers.next() {
        // Stop if the WAL has lost a synced write, which may have been a truncation: the log must stay a prefix of what it was.
        if header.sequence > recovered.sequence {
            break;
        }
        let mut missing = Vec::new();
        let mut intact = Vec::new();
        for &frame in &header.frames {
            let key = key(segment, frame.group, frame.first);
            let row = db
                .raw()
                .get_pinned_cf(hot, key)
                .map_err(|error| db.error(&error))?;
            if row.is_some() {
                continue;
            }
            match db.blobs.frame(segment, frame) {
                Ok(_) => intact.push(frame),
                // A record is written only once the previous one is durable, so this frame was damaged later. Reads report it.
                Err(StorageError::Damaged { .. }) if headers.peek().is_some() => (),
                // Treat a damaged last record as a torn write. If it was acknowledged, the durability watermark reveals the loss.
                Err(StorageError::Damaged { .. }) => {
                    recovered.blob_end = header.start();
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
            missing.push((key, frame.pointer.encode()));
        }
        if !missing.is_empty() {
            recovered.unindexed.extend(missing);
            recovered.adopted.push(Adopted { header, intact });
        }
    }
    Ok(())
}

/// Drops the WAL and a segment's blob from the page cache, so that recovery sees only what the disk has. It is for a store that
/// has no space to write the recovered commits again.
pub fn evict_log(dir: &DataDir, segment: u64) -> Result<(), StorageError> {
    let files = fs::read_dir(dir.log()).map_err(|error| io_error(&dir.log(), &error))?;
    let wals = files
        .flatten()
        .map(|file| file.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    for file in wals.chain([Blobs::open(dir)?.path(segment)]).flat_map(File::open) {
        // Only clean pages are evicted. An fsync cleans them even if it fails.
        let _ = file.sync_data();
        evict_page_cache(&file);
    }
    Ok(())
}

/// Durably stores the recovered blob pointers, and marks all its records as indexed. This must be the first write after opening:
/// any other write raises RocksDB's sequence number, and a repeated recovery would then accept more records.
pub fn store_unindexed(db: &LogDb, recovered: &mut Recovered) -> Result<(), StorageError> {
    // Opening RocksDB for writing replayed the WAL again, into SST files. Fail if that replay found less than recovery did.
    if db.raw().latest_sequence_number() < recovered.sequence {
        return Err(evicted_error(db.dir()));
    }
    if let Some((segment, ..)) = recovered.unindexed.keys().next().and_then(|key| parse_key(key)) {
        db.blobs.rewrite(segment, &recovered.adopted)?;
    }
    let mut batch = WriteBatch::default();
    for (key, pointer) in &recovered.unindexed {
        batch.put_cf(db.family(db::HOT_FAMILY)?, key, pointer);
    }
    if db.blobs.contains(recovered.active) {
        let length = db.blobs.size(recovered.active)?.min(recovered.blob_end);
        recovered.blob_lengths.insert(recovered.active, length);
        batch.put_cf(
            db.family(db::META_FAMILY)?,
            blob_length_key(recovered.active),
            length.to_le_bytes(),
        );
    }
    if batch.is_empty() {
        return Ok(());
    }
    db.write_synced(batch).map_err(|error| db.error(&error))
}
