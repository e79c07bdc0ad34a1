//! Rolls back unsynced file data and directory changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::journal::{FileOp, Record};
use super::unwritten;
use crate::random::Random;

/// Sector size in bytes. A sector is written atomically.
const SECTOR_BYTES: u64 = 512;

/// Extent of data loss in a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All unsynced changes are lost.
    Everything,
    /// Each file keeps none, all or a random subset of its unsynced sectors. A random suffix of the unsynced directory changes
    /// is lost.
    Some,
}

/// Counts of the changes that were rolled back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossStats {
    /// Number of files that lost data. `bytes` is their total loss.
    pub files: u64,
    pub bytes: u64,
    /// Creations, renames and removals rolled back because their directory was not synced.
    pub directory_changes: u64,
}

/// Rolls back the unsynced operations in `records`. The directory `links` holds a hard link to each file, named by inode.
pub fn undo(links: &Path, records: &[Record], loss: Loss, random: &mut Random) -> Result<LossStats> {
    let synced = SyncedRecords::from_records(records);
    let mut lost = LossStats::default();
    let open = |inode: u64| {
        let link = links.join(format!("f.{inode}"));
        let file = OpenOptions::new().read(true).write(true).open(&link);
        file.with_context(|| format!("no link to file {inode}"))
    };
    let mut bytes = BTreeMap::new();
    for (inode, ops) in unsynced_data(records, &synced) {
        bytes.insert(inode, undo_data(&open(inode)?, &ops, loss, random)?);
    }
    for inode in unwritten::files(records) {
        *bytes.entry(inode).or_default() += unwritten::undo(&open(inode)?, inode, records)?;
    }
    lost.files = bytes.values().filter(|bytes| **bytes > 0).count() as u64;
    lost.bytes = bytes.values().sum();
    let names = unsynced_directory_changes(records, &synced);
    let kept = match loss {
        Loss::Everything => 0,
        // File systems journal directory changes in order, so the surviving ones form a prefix.
        Loss::Some => random.within(0..names.len() as u64 + 1) as usize,
    };
    for op in names[kept..].iter().rev() {
        undo_directory_change(links, op)?;
        lost.directory_changes += 1;
    }
    Ok(lost)
}

/// Number of the last durable record for each file and directory.
struct SyncedRecords<'a> {
    files: HashMap<u64, u64>,
    dirs: HashMap<&'a Path, u64>,
}

impl<'a> SyncedRecords<'a> {
    fn from_records(records: &'a [Record]) -> SyncedRecords<'a> {
        let mut synced = SyncedRecords {
            files: HashMap::new(),
            dirs: HashMap::new(),
        };
        for record in records {
            let (last, upto) = match &record.op {
                FileOp::SyncFile {
                    inode,
                    last_synced_record: upto,
                } => (synced.files.entry(*inode).or_default(), *upto),
                // The size becomes durable, as on ext4. `unwritten` rolls back the data.
                FileOp::FailedSync { inode } => (synced.files.entry(*inode).or_default(), record.number),
                FileOp::SyncDir {
                    path,
                    last_synced_record: upto,
                } => (synced.dirs.entry(path).or_default(), *upto),
                _ => continue,
            };
            *last = upto.max(*last);
        }
        synced
    }

    fn is_data_durable(&self, inode: u64, number: u64) -> bool {
        self.files.get(&inode).is_some_and(|upto| number <= *upto)
    }

    fn is_directory_change_durable(&self, path: &Path, number: u64) -> bool {
        let dir = path.parent().unwrap_or(path);
        self.dirs.get(dir).is_some_and(|upto| number <= *upto)
    }
}

fn unsynced_data<'a>(records: &'a [Record], synced: &SyncedRecords) -> BTreeMap<u64, Vec<&'a FileOp>> {
    let mut files: BTreeMap<u64, Vec<&FileOp>> = BTreeMap::new();
    for record in records {
        if let FileOp::Write { inode, .. } | FileOp::Truncate { inode, .. } = &record.op
            && !synced.is_data_durable(*inode, record.number)
        {
            files.entry(*inode).or_default().push(&record.op);
        }
    }
    files
}

fn unsynced_directory_changes<'a>(records: &'a [Record], synced: &SyncedRecords) -> Vec<&'a FileOp> {
    let is_unsynced = |record: &&Record| match &record.op {
        FileOp::Create { path } | FileOp::Unlink { path, .. } | FileOp::CreateDir { path } => {
            !synced.is_directory_change_durable(path, record.number)
        }
        FileOp::Rename { to, .. } => !synced.is_directory_change_durable(to, record.number),
        _ => false,
    };
    records
        .iter()
        .filter(is_unsynced)
        .map(|record| &record.op)
        .collect()
}

/// Rolls back one file's unsynced data, and returns the number of bytes lost (in whole sectors).
fn undo_data(file: &File, ops: &[&FileOp], loss: Loss, random: &mut Random) -> Result<u64> {
    let written_size = file.metadata()?.len();
    let sectors = dirty_sectors(ops, written_size);
    let keep: BTreeSet<u64> = match loss {
        Loss::Everything => BTreeSet::new(),
        Loss::Some => {
            let percent = [0, 100, random.within(1..100)][random.within(0..3) as usize];
            sectors
                .iter()
                .copied()
                .filter(|_| random.chance(percent))
                .collect()
        }
    };
    let new = keep
        .iter()
        .map(|sector| read_sector(file, *sector))
        .collect::<Result<Vec<_>>>()?;
    for op in ops.iter().rev() {
        restore(file, op)?;
    }
    for (sector, bytes) in keep.iter().zip(&new) {
        file.write_all_at(bytes, sector * SECTOR_BYTES)?;
    }
    if loss == Loss::Some && random.chance(50) {
        // The new size can reach the disk before the data, in which case the missing data reads as zeros.
        file.set_len(written_size)?;
    }
    Ok((sectors.len() - keep.len()) as u64 * SECTOR_BYTES)
}

/// Returns the sectors modified since the file was last synced.
fn dirty_sectors(ops: &[&FileOp], written_size: u64) -> BTreeSet<u64> {
    let mut sectors = BTreeSet::new();
    for op in ops {
        let from = match op {
            FileOp::Write { offset, old_size, .. } => *(offset.min(old_size)),
            FileOp::Truncate { size, old_size, .. } => *(size.min(old_size)),
            _ => continue,
        };
        let to = match op {
            FileOp::Write {
                offset,
                old_bytes: old,
                ..
            } => offset + old.len() as u64,
            FileOp::Truncate { removed, .. } => from + removed.len() as u64,
            _ => continue,
        };
        sectors.extend(from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES).max(from / SECTOR_BYTES));
        if matches!(op, FileOp::Write { offset, old_size, old_bytes: old, .. } if offset + old.len() as u64 >= *old_size)
        {
            // The write extended the file, so everything from there to the end is new.
            sectors.extend(from / SECTOR_BYTES..written_size.div_ceil(SECTOR_BYTES));
        }
    }
    sectors.retain(|sector| sector * SECTOR_BYTES < written_size);
    sectors
}

fn read_sector(file: &File, sector: u64) -> Result<Vec<u8>> {
    let mut bytes = vec![0; SECTOR_BYTES as usize];
    let mut got = 0;
    while got < bytes.len() {
        match file.read_at(&mut bytes[got..], sector * SECTOR_BYTES + got as u64)? {
            0 => break,
            count => got += count,
        }
    }
    bytes.truncate(got);
    Ok(bytes)
}

fn restore(file: &File, op: &FileOp) -> Result<()> {
    match op {
        FileOp::Write {
            offset,
            old_size,
            old_bytes: old,
            ..
        } => {
            file.write_all_at(old, *offset)?;
            file.set_len(*old_size)?;
        }
        FileOp::Truncate {
            size,
            old_size,
            removed,
            ..
        } => {
            file.set_len(*old_size)?;
            file.write_all_at(removed, *size.min(old_size))?;
        }
        _ => {}
    }
    Ok(())
}

fn undo_directory_change(links: &Path, op: &FileOp) -> Result<()> {
    let link = |inode: u64| -> PathBuf { links.join(format!("f.{inode}")) };
    // A missing path was either removed by a surviving operation, or never created because the process was killed first.
    match op {
        FileOp::Create { path } => ignore_missing(fs::remove_file(path)),
        FileOp::CreateDir { path } => ignore_missing(fs::remove_dir_all(path)),
        FileOp::Unlink { inode, path } => {
            if !path.exists() {
                fs::hard_link(link(*inode), path)?;
            }
            Ok(())
        }
        FileOp::Rename { from, to, replaced } => {
            if from.exists() || !to.exists() {
                return Ok(());
            }
            fs::rename(to, from)?;
            match replaced {
                Some(inode) => Ok(fs::hard_link(link(*inode), to)?),
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

fn ignore_missing(result: std::io::Result<()>) -> Result<()> {
    match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
