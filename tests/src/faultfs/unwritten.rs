//! Rolls back the pages that a failed fsync marked clean. They reach the disk only if they are written to and synced again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::Result;

use super::journal::{FileOp, Record};

const PAGE_BYTES: u64 = 4096;

/// The bytes that a write overwrote within one file page, kept to roll the write back.
struct OldBytes {
    offset: u64,
    bytes: Vec<u8>,
}

/// The writes that never reached the disk, oldest first, by page number.
type Pages = BTreeMap<u64, Vec<OldBytes>>;

/// Returns the inodes of the files that had a failed fsync.
pub fn files(records: &[Record]) -> BTreeSet<u64> {
    let failed = |record: &Record| match record.op {
        FileOp::FailedSync { inode } => Some(inode),
        _ => None,
    };
    records.iter().filter_map(failed).collect()
}

/// Rolls back a file's unwritten pages, and returns the number of bytes lost. Appended data becomes zeros.
pub fn undo(file: &File, file_inode: u64, records: &[Record]) -> Result<u64> {
    let mut pages = Pages::new();
    let mut dirty = Vec::new();
    for record in records {
        match record.op {
            FileOp::Write { inode, .. } | FileOp::Truncate { inode, .. } if inode == file_inode => {
                dirty.push(record)
            }
            FileOp::FailedSync { inode } if inode == file_inode => {
                dirty
                    .drain(..)
                    .for_each(|record| write_back(&mut pages, &record.op, false));
            }
            FileOp::SyncFile {
                inode,
                last_synced_record,
            } if inode == file_inode => {
                let synced = dirty.extract_if(.., |record| record.number <= last_synced_record);
                synced.for_each(|record| write_back(&mut pages, &record.op, true));
            }
            _ => (),
        }
    }
    let size = file.metadata()?.len();
    let mut lost = 0;
    for old in pages.values().flatten().rev() {
        file.write_all_at(&old.bytes, old.offset)?;
        lost += old.bytes.len() as u64;
    }
    file.set_len(size)?;
    Ok(lost)
}

fn write_back(pages: &mut Pages, op: &FileOp, succeeds: bool) {
    match op {
        FileOp::Truncate { size, .. } => pages.retain(|page, _| page * PAGE_BYTES < *size),
        FileOp::Write {
            offset,
            length,
            old_bytes,
            ..
        } => {
            let end = offset + length;
            let mut old = old_bytes.iter().copied().chain(std::iter::repeat(0));
            for page in offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
                if succeeds {
                    pages.remove(&page);
                    continue;
                }
                let offset = (page * PAGE_BYTES).max(*offset);
                let count = end.min((page + 1) * PAGE_BYTES) - offset;
                let bytes = old.by_ref().take(count as usize).collect();
                pages.entry(page).or_default().push(OldBytes { offset, bytes });
            }
        }
        _ => (),
    }
}
