//! Classifies RocksDB errors by their messages.

use std::path::{Path, PathBuf};

use rocksdb::Error;

use crate::log::StorageError;

/// The cause of a failed write.
#[derive(Clone, Debug)]
pub enum Failure {
    /// The disk is full. RocksDB resumes by itself once there is space.
    NoSpace(String),
    /// A disk quota is exhausted. This is transient too, but RocksDB treats it as permanent until it is reopened.
    NoQuota(String),
    /// There are no file descriptors left. RocksDB also treats this as permanent until it is reopened.
    NoFiles(String),
    /// Data that the write had to read is corrupt.
    Damage(StorageError),
    /// The write failed in a way that leaves the on-disk state unknown.
    Broken(String),
}

const NO_QUOTA: &str = "Disk quota exceeded";

/// OS error messages that indicate unreadable media or file system corruption.
const UNREADABLE: [&str; 5] = [
    "Input/output error",
    "No data available",
    "Bad message",
    "Structure needs cleaning",
    "Remote I/O error",
];

/// Phrases in RocksDB's messages that identify a read. Any other operation may have been a partial write.
const READING: [&str; 7] = [
    "While pread",
    "While reading",
    "While open a file for random read:",
    "While opening a file for sequentially reading",
    "While opening file for sequentially read",
    "while stat a file",
    "io_uring read failed",
];

impl Failure {
    /// Classifies a write error of the database in `dir`.
    pub fn of(folder: &Path, error: &Error) -> Failure {
        Failure::parse(folder, error.as_ref())
    }

    fn parse(folder: &Path, what: &str) -> Failure {
        match parse(folder, what) {
            StorageError::Full { .. } if what.contains(NO_QUOTA) => Failure::NoQuota(what.into()),
            StorageError::Full { .. } => Failure::NoSpace(what.into()),
            StorageError::NoFiles(what) => Failure::NoFiles(what),
            damage @ StorageError::Damaged { .. } => Failure::Damage(damage),
            _ => Failure::Broken(what.into()),
        }
    }
}

impl From<StorageError> for Failure {
    /// Classifies errors from reads that a write depends on, and from files outside RocksDB.
    fn from(error: StorageError) -> Failure {
        match error {
            StorageError::Full { .. } => Failure::NoSpace(error.to_string()),
            StorageError::NoFiles(what) => Failure::NoFiles(what),
            StorageError::Damaged { .. } => Failure::Damage(error),
            error => Failure::Broken(error.to_string()),
        }
    }
}

/// Converts an error of the database in `dir`.
pub fn storage_error(folder: &Path, error: &Error) -> StorageError {
    parse(folder, error.as_ref())
}

fn parse(folder: &Path, what: &str) -> StorageError {
    if is_no_space(what) {
        return StorageError::Full {
            free_bytes: 0,
            mark_bytes: 1,
        };
    }
    if is_no_file(what) {
        return StorageError::NoFiles(what.into());
    }
    if what.starts_with("Result incomplete:") {
        return StorageError::OnDisk;
    }
    let is_of = |kinds: &[&str]| kinds.iter().any(|kind| what.starts_with(kind));
    let is_missing = what.contains("No such file") || what.contains("does not exist");
    let is_damage = is_of(&["Corruption:", "Invalid argument: Column family not found"])
        || (is_missing && is_of(&["IO error:", "Invalid argument:", "NotFound:"]))
        || (is_unreadable(what) && is_of(&["IO error:"]));
    match is_damage {
        true => damaged(folder, what.into()),
        false => StorageError::Io(what.into()),
    }
}

/// Whether the message reports a full disk or an exhausted quota.
fn is_no_space(what: &str) -> bool {
    ["No space left", "NoSpace", NO_QUOTA]
        .iter()
        .any(|text| what.contains(text))
}

/// Whether the message reports that the process or system is out of file descriptors.
fn is_no_file(what: &str) -> bool {
    what.contains("Too many open files")
}

/// Whether the message reports a media error during a read.
fn is_unreadable(what: &str) -> bool {
    let has = |texts: &[&str]| texts.iter().any(|text| what.contains(text));
    has(&READING) && has(&UNREADABLE)
}

/// Whether the message reports a stale file handle, as on NFS.
pub fn is_stale(what: &str) -> bool {
    what.contains("Stale file handle")
}

fn damaged(folder: &Path, what: String) -> StorageError {
    if what.contains("create_if_missing is false") {
        let what = "the file is missing".to_owned();
        return StorageError::Damaged {
            file: folder.join("CURRENT"),
            offset: 0,
            what,
        };
    }
    let file = what
        .split([' ', ',', ';', '\'', '"'])
        .find_map(|word| file(folder, word));
    let offset = what
        .split_once(" offset ")
        .and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    StorageError::Damaged {
        file: file.unwrap_or_else(|| folder.into()),
        offset: offset.unwrap_or(0),
        what,
    }
}

/// Returns the path of the RocksDB file named by this word of an error message, if any.
fn file(folder: &Path, word: &str) -> Option<PathBuf> {
    let word = word.trim_end_matches([':', '.', ')']).trim_start_matches('(');
    let name = Path::new(word).file_name()?.to_str()?;
    let is_file = name.ends_with(".sst")
        || name.ends_with(".log")
        || name.starts_with("MANIFEST-")
        || name.starts_with("OPTIONS-")
        || name == "CURRENT";
    is_file.then(|| folder.join(name))
}

/// Aborts the process, because the on-disk state is unknown and nothing more may be acknowledged.
pub fn abort(what: &str) -> ! {
    tracing::error!("disk failure, on-disk state is unknown: {what}");
    eprintln!("mainstem: disk failure, on-disk state is unknown: {what}");
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(what: &str) -> (PathBuf, u64) {
        match damaged(Path::new("/data/log"), what.into()) {
            StorageError::Damaged { file, offset, .. } => (file, offset),
            other => panic!("{other}"),
        }
    }

    #[test]
    fn file_and_offset_are_found() {
        let block = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in /data/log/000009.sst offset 4096 size 77";
        assert_eq!(parse(block), ("/data/log/000009.sst".into(), 4096));
        let missing = "Corruption: Can't access /000012.sst: IO error: No such file or directory: While stat a file for size: /x/000012.sst: No such";
        assert_eq!(parse(missing), ("/data/log/000012.sst".into(), 0));
        assert_eq!(parse("Corruption: nobody knows"), ("/data/log".into(), 0));
    }
    #[test]
    fn what_passes_is_told_from_what_does_not() {
        let kind = |what: &str| match Failure::parse(Path::new("/data/log"), what) {
            Failure::NoSpace(_) => "space",
            Failure::NoQuota(_) => "quota",
            Failure::NoFiles(_) => "files",
            Failure::Damage(_) => "damage",
            Failure::Broken(_) => "broken",
        };
        for (what, expected) in [
            (
                "IO error: No space left on device: While appending to file: /data/log/000009.log: No space left on device",
                "space",
            ),
            (
                "IO error: While appending to file: /data/log/000009.log: Disk quota exceeded",
                "quota",
            ),
            (
                "IO error: While open a file for appending: /data/log/000009.sst: Too many open files",
                "files",
            ),
            (
                "IO error: While open a file for random read: /data/log/000009.sst: Too many open files in system",
                "files",
            ),
            (
                "IO error: While pread offset 0 len 4096: /data/log/000009.sst: Input/output error",
                "damage",
            ),
            (
                "IO error: While open a file for random read: /data/log/000009.sst: Structure needs cleaning",
                "damage",
            ),
            (
                "IO error: While open a file for random read: /data/log/000009.sst: Permission denied",
                "broken",
            ),
            (
                "IO error: While appending to file: /data/log/000009.log: Input/output error",
                "broken",
            ),
            (
                "IO error: While pwrite to file at offset 0: /data/log/000009.log: Input/output error",
                "broken",
            ),
            (
                "IO error: While fdatasync: /data/log/000009.log: Input/output error",
                "broken",
            ),
            ("IO error: While fsync: a directory: Input/output error", "broken"),
            (
                "IO error: While open file for random read/write: /data/log/000009.log: Input/output error",
                "broken",
            ),
        ] {
            assert_eq!(kind(what), expected, "{what}");
        }
    }
}
