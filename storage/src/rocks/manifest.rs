//! A look at a database's manifest before RocksDB opens it.
//!
//! RocksDB 11 never ends reading a manifest in which the kind of a record was damaged into one of recycled files: it comes back
//! to the same record for ever (`ReadPhysicalRecord` in db/log_reader.cc). No manifest has such records.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use crate::log::StorageError;

/// Records do not cross blocks.
const BLOCK: usize = 32 << 10;
/// Checksum, length and kind.
const HEADER: usize = 4 + 2 + 1;
/// Where the checksum ends, and what it covers begins.
const KIND: usize = 6;

/// Finds records that RocksDB would not get past. All other damage is left to RocksDB, and so is what can not be read.
pub fn check(folder: &Path) -> Result<(), StorageError> {
    let Ok(current) = std::fs::read_to_string(folder.join("CURRENT")) else {
        return Ok(());
    };
    let path = folder.join(current.trim_end());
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

/// Where a record says that it is of a recycled file. After one that is damaged otherwise, RocksDB leaves the block as well.
fn find_recycled(block: &[u8]) -> Option<usize> {
    let mut at = 0;
    while let Some(&[c0, c1, c2, c3, low, high, kind]) = block.get(at..at + HEADER) {
        if is_recycled(kind) {
            return Some(at);
        }
        let end = at + HEADER + usize::from(u16::from_le_bytes([low, high]));
        let covered = block.get(at + KIND..end)?;
        if unmask(u32::from_le_bytes([c0, c1, c2, c3])) != crc32c::crc32c(covered) {
            return None;
        }
        at = end;
    }
    None
}

/// As db/log_format.h numbers them.
fn is_recycled(kind: u8) -> bool {
    matches!(kind, 5..=8 | 11 | 131)
}

/// RocksDB stores checksums turned, as data may hold checksums itself.
fn unmask(stored: u32) -> u32 {
    stored.wrapping_sub(0xa282_ead8).rotate_left(15)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use rocksdb::{DB, Options};

    use super::*;

    /// A database, and its manifest.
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

    /// Where its records begin.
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
