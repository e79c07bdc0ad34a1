//! Checks a database's manifest before RocksDB opens it.
//!
//! RocksDB 11 loops forever on a manifest record whose type was corrupted into a recyclable one (`ReadPhysicalRecord` in
//! db/log_reader.cc). A valid manifest has no such records.
//!
//! RocksDB also mistakes a truncated manifest, or a corrupt record length, for a torn last write, and deletes the tables that
//! the remainder listed. The watermark therefore records each manifest's length ([`ManifestMark`]).

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use crate::log::StorageError;

/// Records do not cross blocks.
const BLOCK: usize = 32 << 10;
/// Size of a record header: checksum, length and type.
const HEADER: usize = 4 + 2 + 1;
/// Offset of the type byte, where the checksummed part of a record begins.
const KIND: usize = 6;

/// A manifest's file number, and the length of its complete records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    pub number: u64,
    pub bytes: u64,
}

impl Mark {
    /// Syncs the manifest and returns its current mark. Returns `None` if it has not grown or cannot be read right now.
    pub fn advanced(self, folder: &Path) -> Option<Mark> {
        let (path, number) = current(folder)?;
        let mut file = File::open(path).ok()?;
        let bytes = file.metadata().ok()?.len();
        if self == (Mark { number, bytes }) {
            return None;
        }
        let start = file.seek(SeekFrom::Start(bytes - bytes % BLOCK as u64)).ok()?;
        let mut block = Vec::new();
        read_block(&mut file, &mut block).ok()?;
        file.sync_data().ok()?;
        Some(Mark {
            number,
            bytes: start + valid_bytes(&block) as u64,
        })
        .filter(|now| now.number != self.number || now.bytes > self.bytes)
    }

    /// Checks that the records up to this mark are still intact.
    pub fn check(self, folder: &Path) -> Result<(), StorageError> {
        let Some((file, _)) = current(folder).filter(|(_, number)| *number == self.number) else {
            return Ok(());
        };
        // Leave an unreadable manifest for RocksDB to report.
        let Ok(manifest) = std::fs::read(&file) else {
            return Ok(());
        };
        let mut offset = 0;
        for valid in manifest.chunks(BLOCK).map(valid_bytes) {
            offset += valid as u64;
            if valid < BLOCK {
                break;
            }
        }
        if offset >= self.bytes {
            return Ok(());
        }
        let what = format!(
            "its valid records end here, but {} bytes were durable",
            self.bytes
        );
        Err(StorageError::Damaged { file, offset, what })
    }
}

/// Returns the path and file number of the current manifest.
fn current(folder: &Path) -> Option<(PathBuf, u64)> {
    let current = std::fs::read_to_string(folder.join("CURRENT")).ok()?;
    let name = current.trim_end();
    Some((folder.join(name), name.strip_prefix("MANIFEST-")?.parse().ok()?))
}

/// Fails on a record that would make RocksDB loop forever. All other corruption and read errors are left to RocksDB.
pub fn check(folder: &Path) -> Result<(), StorageError> {
    let Some((path, _)) = current(folder) else {
        return Ok(());
    };
    let Ok(mut file) = File::open(&path) else {
        return Ok(());
    };
    let mut block = Vec::with_capacity(BLOCK);
    let mut offset = 0;
    while let Ok(1..) = read_block(&mut file, &mut block) {
        if let Some(at) = find_recycled(&block) {
            return Err(StorageError::Damaged {
                file: path,
                offset: offset + at as u64,
                what: "unknown manifest record type".into(),
            });
        }
        offset += block.len() as u64;
    }
    Ok(())
}

fn read_block(file: &mut File, block: &mut Vec<u8>) -> io::Result<usize> {
    block.clear();
    file.take(BLOCK as u64).read_to_end(block)
}

/// Returns the offset of the block's first invalid record, if its type is recyclable. RocksDB skips the rest of a block after
/// any other corruption.
fn find_recycled(block: &[u8]) -> Option<usize> {
    let at = valid_bytes(block);
    is_recycled(*block.get(at + KIND)?).then_some(at)
}

/// The length of the intact records at the start of a block, including the padding of a complete block.
fn valid_bytes(block: &[u8]) -> usize {
    let mut at = 0;
    while let Some(&[c0, c1, c2, c3, low, high, _]) = block.get(at..at + HEADER) {
        let end = at + HEADER + usize::from(u16::from_le_bytes([low, high]));
        if block.get(at + KIND..end).map(crc32c::crc32c) != Some(unmask(u32::from_le_bytes([c0, c1, c2, c3])))
        {
            return at;
        }
        at = end;
    }
    if block.len() == BLOCK { BLOCK } else { at }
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
        let folder = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        let db = DB::open(&options, folder.path()).unwrap();
        for key in 0..3 {
            db.put([key], "value").unwrap();
            db.flush().unwrap();
        }
        drop(db);
        let current = fs::read_to_string(folder.path().join("CURRENT")).unwrap();
        let manifest = folder.path().join(current.trim_end());
        (folder, manifest)
    }

    /// Returns the offset of each record.
    fn records(manifest: &[u8]) -> Vec<usize> {
        let mut starts = Vec::new();
        let mut at = 0;
        while at < manifest.len() {
            starts.push(at);
            at += HEADER + usize::from(u16::from_le_bytes([manifest[at + 4], manifest[at + 5]]));
        }
        starts
    }

    #[test]
    fn a_sound_manifest_passes() {
        let (folder, manifest) = database();
        assert!(records(&fs::read(manifest).unwrap()).len() > 3);
        check(folder.path()).unwrap();
        check(&folder.path().join("none")).unwrap();
    }

    #[test]
    fn damage_before_the_mark_is_found_and_a_torn_write_after_it_is_none() {
        let (folder, manifest) = database();
        let sound = fs::read(&manifest).unwrap();
        let mark = Mark::default().advanced(folder.path()).unwrap();
        let passes = |bytes: &[u8]| {
            fs::write(&manifest, bytes).unwrap();
            mark.check(folder.path()).is_ok()
        };
        for at in 0..sound.len() {
            let mut flipped = sound.clone();
            flipped[at] ^= 0x10;
            assert!(!passes(&flipped) && !passes(&sound[..at]), "{at}");
        }
        assert!(passes(&sound) && passes(&[&sound, &sound[..10]].concat()));
        assert_eq!(mark.advanced(folder.path()), None);
    }

    #[test]
    fn a_record_that_rocksdb_would_read_for_ever_is_found() {
        let (folder, manifest) = database();
        let sound = fs::read(&manifest).unwrap();
        for start in records(&sound) {
            let mut hurt = sound.clone();
            hurt[start + KIND] ^= 1 << 2;
            fs::write(&manifest, hurt).unwrap();
            match check(folder.path()) {
                Err(StorageError::Damaged { file, offset, .. }) => {
                    assert_eq!((file, offset), (manifest.clone(), start as u64));
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn what_follows_other_damage_in_a_block_is_not_looked_at() {
        let (folder, manifest) = database();
        let mut hurt = fs::read(&manifest).unwrap();
        let starts = records(&hurt);
        hurt[starts[1]] ^= 1;
        hurt[starts[2] + KIND] ^= 1 << 2;
        fs::write(&manifest, hurt).unwrap();
        check(folder.path()).unwrap();
        assert!(DB::open_default(folder.path()).is_err(), "RocksDB says it");
    }
}
