//! Checks a database's manifest before RocksDB opens it.
//!
//! RocksDB 11 loops forever on a manifest record whose type was corrupted into a recyclable one (`ReadPhysicalRecord` in
//! db/log_reader.cc). A valid manifest has no such records.
//!
//! RocksDB also mistakes a truncated manifest, or a corrupt record length, for a torn last write, and deletes the tables that
//! the remainder listed. The watermark therefore records each manifest's length ([`ManifestMark`]).

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::log::StorageError;

/// Records do not cross blocks.
const BLOCK_BYTES: usize = 32 << 10;
/// Size of a record header: checksum, length and type.
const HEADER_BYTES: usize = 4 + 2 + 1;
/// Offset of the type byte, where the checksummed part of a record begins.
const TYPE_OFFSET: usize = 6;

/// A manifest's file number, and the length of its complete records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ManifestMark {
    pub number: u64,
    pub bytes: u64,
}

impl ManifestMark {
    /// Syncs the manifest in `dir` and returns its current mark. Returns `None` if it has not grown beyond this mark, or cannot
    /// be synced right now.
    ///
    /// The new records are first written again in place: if RocksDB's own fsync of them has failed, another would skip them.
    pub fn sync_and_advance(self, dir: &Path) -> Option<ManifestMark> {
        let (path, number) = current_manifest(dir)?;
        let durable = if number == self.number { self.bytes } else { 0 };
        if path.metadata().ok()?.len() == durable {
            return None;
        }
        let mut file = File::options().read(true).write(true).open(path).ok()?;
        let mut bytes = file
            .seek(SeekFrom::Start(durable - durable % BLOCK_BYTES as u64))
            .ok()?;
        let mut block = Vec::new();
        loop {
            read_block(&mut file, &mut block).ok()?;
            let valid = valid_bytes(&block);
            let new = block.get(durable.saturating_sub(bytes) as usize..valid)?;
            file.write_all_at(new, bytes.max(durable)).ok()?;
            bytes += valid as u64;
            if valid < BLOCK_BYTES {
                break;
            }
        }
        (bytes > durable && file.sync_data().is_ok()).then_some(ManifestMark { number, bytes })
    }

    /// Checks that the records up to this mark are still intact.
    pub fn check(self, dir: &Path) -> Result<(), StorageError> {
        let Some((file, _)) = current_manifest(dir).filter(|(_, number)| *number == self.number) else {
            return Ok(());
        };
        // Leave an unreadable manifest for RocksDB to report.
        let Ok(manifest) = std::fs::read(&file) else {
            return Ok(());
        };
        let mut offset = 0;
        for valid in manifest.chunks(BLOCK_BYTES).map(valid_bytes) {
            offset += valid as u64;
            if valid < BLOCK_BYTES {
                break;
            }
        }
        if offset >= self.bytes {
            return Ok(());
        }
        let detail = format!(
            "its valid records end here, but {} bytes were durable",
            self.bytes
        );
        Err(StorageError::Damaged { file, offset, detail })
    }
}

/// Returns the path and file number of the current manifest.
fn current_manifest(dir: &Path) -> Option<(PathBuf, u64)> {
    let current = std::fs::read_to_string(dir.join("CURRENT")).ok()?;
    let name = current.trim_end();
    Some((dir.join(name), name.strip_prefix("MANIFEST-")?.parse().ok()?))
}

/// Fails on a record that would make RocksDB loop forever. All other corruption and read errors are left to RocksDB.
pub fn check(dir: &Path) -> Result<(), StorageError> {
    let Some((path, _)) = current_manifest(dir) else {
        return Ok(());
    };
    let Ok(mut file) = File::open(&path) else {
        return Ok(());
    };
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut offset = 0;
    while let Ok(1..) = read_block(&mut file, &mut block) {
        if let Some(at) = find_recycled(&block) {
            return Err(StorageError::Damaged {
                file: path,
                offset: offset + at as u64,
                detail: "unknown manifest record type".into(),
            });
        }
        offset += block.len() as u64;
    }
    Ok(())
}

fn read_block(file: &mut File, block: &mut Vec<u8>) -> io::Result<usize> {
    block.clear();
    file.take(BLOCK_BYTES as u64).read_to_end(block)
}

/// Returns the offset of the block's first invalid record, if its type is recyclable. RocksDB skips the rest of a block after
/// any other corruption.
fn find_recycled(block: &[u8]) -> Option<usize> {
    let at = valid_bytes(block);
    is_recycled(*block.get(at + TYPE_OFFSET)?).then_some(at)
}

/// The length of the intact records at the start of a block, including the padding of a complete block.
fn valid_bytes(block: &[u8]) -> usize {
    let mut at = 0;
    while let Some(&[c0, c1, c2, c3, low, high, _]) = block.get(at..at + HEADER_BYTES) {
        let end = at + HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
        if block.get(at + TYPE_OFFSET..end).map(crc_fast::crc32_iscsi)
            != Some(unmask(u32::from_le_bytes([c0, c1, c2, c3])))
        {
            return at;
        }
        at = end;
    }
    if block.len() == BLOCK_BYTES {
        BLOCK_BYTES
    } else {
        at
    }
}

/// The recyclable record types of db/log_format.h.
fn is_recycled(kind: u8) -> bool {
    matches!(kind, 5..=8 | 11 | 131)
}

/// Undoes RocksDB's checksum masking, which it applies because data may itself contain checksums.
fn unmask(stored: u32) -> u32 {
    stored.wrapping_sub(0xa282_ead8).rotate_left(15)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rocksdb::{DB, Options};

    use super::*;

    /// Creates a database, and returns its directory and manifest path.
    fn database() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        let db = DB::open(&options, dir.path()).unwrap();
        for key in 0..3 {
            db.put([key], "value").unwrap();
            db.flush().unwrap();
        }
        drop(db);
        let current = fs::read_to_string(dir.path().join("CURRENT")).unwrap();
        let manifest = dir.path().join(current.trim_end());
        (dir, manifest)
    }

    /// Returns the offset of each record.
    fn record_offsets(manifest: &[u8]) -> Vec<usize> {
        let mut starts = Vec::new();
        let mut at = 0;
        while at < manifest.len() {
            starts.push(at);
            at += HEADER_BYTES + usize::from(u16::from_le_bytes([manifest[at + 4], manifest[at + 5]]));
        }
        starts
    }

    #[test]
    fn intact_manifest_passes() {
        let (dir, manifest) = database();
        assert!(record_offsets(&fs::read(manifest).unwrap()).len() > 3);
        check(dir.path()).unwrap();
        check(&dir.path().join("none")).unwrap();
    }

    #[test]
    fn damage_before_the_mark_fails_but_a_torn_write_after_it_passes() {
        let (dir, manifest) = database();
        let intact = fs::read(&manifest).unwrap();
        let mark = ManifestMark::default().sync_and_advance(dir.path()).unwrap();
        let passes = |bytes: &[u8]| {
            fs::write(&manifest, bytes).unwrap();
            mark.check(dir.path()).is_ok()
        };
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 0x10;
            assert!(!passes(&flipped) && !passes(&intact[..at]), "{at}");
        }
        assert!(passes(&intact) && passes(&[&intact, &intact[..10]].concat()));
        assert_eq!(mark.sync_and_advance(dir.path()), None);
    }

    #[test]
    fn record_that_would_hang_rocksdb_is_detected() {
        let (dir, manifest) = database();
        let intact = fs::read(&manifest).unwrap();
        for start in record_offsets(&intact) {
            let mut corrupted = intact.clone();
            corrupted[start + TYPE_OFFSET] ^= 1 << 2;
            fs::write(&manifest, corrupted).unwrap();
            match check(dir.path()) {
                Err(StorageError::Damaged { file, offset, .. }) => {
                    assert_eq!((file, offset), (manifest.clone(), start as u64));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn records_after_other_damage_in_a_block_are_ignored() {
        let (dir, manifest) = database();
        let mut corrupted = fs::read(&manifest).unwrap();
        let starts = record_offsets(&corrupted);
        corrupted[starts[1]] ^= 1;
        corrupted[starts[2] + TYPE_OFFSET] ^= 1 << 2;
        fs::write(&manifest, corrupted).unwrap();
        check(dir.path()).unwrap();
        assert!(DB::open_default(dir.path()).is_err(), "RocksDB says it");
    }
}
