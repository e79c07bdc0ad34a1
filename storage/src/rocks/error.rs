//! Classifies RocksDB errors by their messages.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use rocksdb::Error;

use crate::log::StorageError;

/// The cause of a failed write.
#[derive(Clone, Debug)]
pub enum WriteFailure {
    /// The disk is full. RocksDB resumes by itself once there is space.
    NoSpace(String),
    /// A disk quota is exhausted. This is transient too, but RocksDB treats it as permanent until it is reopened.
    NoQuota(String),
    /// There are no file descriptors left. RocksDB also treats this as permanent until it is reopened.
    TooManyOpenFiles(String),
    /// Data that the write had to read is corrupt.
    Damage(StorageError),
    /// The write failed in a way that leaves the on-disk state unknown.
    Fatal(String),
}

const NO_QUOTA_MESSAGE: &str = "Disk quota exceeded";

/// OS error messages that indicate unreadable media or file system corruption.
const MEDIA_ERROR_MESSAGES: [&str; 5] = [
    "Input/output error",
    "No data available",
    "Bad message",
    "Structure needs cleaning",
    "Remote I/O error",
];

/// Phrases in RocksDB's messages that identify a read. Any other operation may have been a partial write.
const READ_CONTEXTS: [&str; 7] = [
    "While pread",
    "While reading",
    "While open a file for random read:",
    "While opening a file for sequentially reading",
    "While opening file for sequentially read",
    "while stat a file",
    "io_uring read failed",
];

impl WriteFailure {
    /// Classifies a write error of the database in `dir`.
    pub fn classify(dir: &Path, error: &Error) -> WriteFailure {
        WriteFailure::parse(dir, error.as_ref())
    }

    fn parse(dir: &Path, message: &str) -> WriteFailure {
        match parse(dir, message) {
            StorageError::Full { .. } if message.contains(NO_QUOTA_MESSAGE) => {
                WriteFailure::NoQuota(message.into())
            }
            StorageError::Full { .. } => WriteFailure::NoSpace(message.into()),
            StorageError::TooManyOpenFiles(message) => WriteFailure::TooManyOpenFiles(message),
            damage @ StorageError::Damaged { .. } => WriteFailure::Damage(damage),
            _ => WriteFailure::Fatal(message.into()),
        }
    }
}

impl From<StorageError> for WriteFailure {
    /// Classifies errors from reads that a write depends on, and from files outside RocksDB.
    fn from(error: StorageError) -> WriteFailure {
        match error {
            StorageError::Full { .. } => WriteFailure::NoSpace(error.to_string()),
            StorageError::TooManyOpenFiles(message) => WriteFailure::TooManyOpenFiles(message),
            StorageError::Damaged { .. } => WriteFailure::Damage(error),
            error => WriteFailure::Fatal(error.to_string()),
        }
    }
}

/// Converts an error of the database in `dir`.
pub fn storage_error(dir: &Path, error: &Error) -> StorageError {
    parse(dir, error.as_ref())
}

fn parse(dir: &Path, message: &str) -> StorageError {
    if is_no_space(message) {
        return StorageError::Full {
            free_bytes: 0,
            min_free_bytes: 1,
        };
    }
    if is_out_of_descriptors(message) {
        return StorageError::TooManyOpenFiles(message.into());
    }
    if message.starts_with("Result incomplete:") {
        return StorageError::NotCached;
    }
    let starts_with_any = |kinds: &[&str]| kinds.iter().any(|kind| message.starts_with(kind));
    let is_missing = message.contains("No such file") || message.contains("does not exist");
    let is_damage = starts_with_any(&["Corruption:", "Invalid argument: Column family not found"])
        || (is_missing && starts_with_any(&["IO error:", "Invalid argument:", "NotFound:"]))
        || (is_unreadable(message) && starts_with_any(&["IO error:"]));
    if is_damage {
        parse_damage(dir, message.into())
    } else {
        StorageError::Io(message.into())
    }
}

/// Whether the message reports a full disk or an exhausted quota.
fn is_no_space(message: &str) -> bool {
    ["No space left", "NoSpace", NO_QUOTA_MESSAGE]
        .iter()
        .any(|text| message.contains(text))
}

/// Whether the message reports that the process or system is out of file descriptors.
fn is_out_of_descriptors(message: &str) -> bool {
    message.contains("Too many open files")
}

/// Whether the message reports a media error during a read.
fn is_unreadable(message: &str) -> bool {
    let has = |texts: &[&str]| texts.iter().any(|text| message.contains(text));
    has(&READ_CONTEXTS) && has(&MEDIA_ERROR_MESSAGES)
}

/// Whether the message reports a stale file handle, as on NFS.
pub fn is_stale_file_handle(message: &str) -> bool {
    message.contains("Stale file handle")
}

fn parse_damage(dir: &Path, message: String) -> StorageError {
    if message.contains("create_if_missing is false") {
        let message = "the file is missing".to_owned();
        return StorageError::Damaged {
            file: dir.join("CURRENT"),
            offset: 0,
            detail: message,
        };
    }
    let file = message
        .split([' ', ',', ';', '\'', '"'])
        .find_map(|word| named_file(dir, word));
    let offset = message
        .split_once(" offset ")
        .and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    StorageError::Damaged {
        file: file.unwrap_or_else(|| dir.into()),
        offset: offset.unwrap_or(0),
        detail: message,
    }
}

/// Returns the path of the RocksDB file named by this word of an error message, if any.
fn named_file(dir: &Path, word: &str) -> Option<PathBuf> {
    let word = word.trim_end_matches([':', '.', ')']).trim_start_matches('(');
    let name = Path::new(word).file_name()?.to_str()?;
    let is_file = name.ends_with(".sst")
        || name.ends_with(".log")
        || name.starts_with("MANIFEST-")
        || name.starts_with("OPTIONS-")
        || name == "CURRENT";
    is_file.then(|| dir.join(name))
}

/// Aborts the process, because the on-disk state is unknown and nothing more may be acknowledged.
pub fn abort(message: &str) -> ! {
    tracing::error!("disk failure, on-disk state is unknown: {message}");
    // `eprintln!` would panic if standard error is on the failed disk, and the process would keep running.
    let _ = writeln!(
        std::io::stderr(),
        "mainstem: disk failure, on-disk state is unknown: {message}"
    );
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(message: &str) -> (PathBuf, u64) {
        match parse_damage(Path::new("/data/log"), message.into()) {
            StorageError::Damaged { file, offset, .. } => (file, offset),
            other => panic!("{other}"),
        }
    }

    #[test]
    fn a_disk_failure_aborts_even_if_standard_error_is_unwritable() {
        use std::os::unix::process::ExitStatusExt as _;
        const SIGABRT: i32 = 6;
        if std::env::var_os("ABORT_IN_CHILD").is_some() {
            super::abort("injected");
        }
        let child = std::process::Command::new("sh")
            .args([
                "-c",
                r#"ulimit -c 0; exec "$0" --nocapture a_disk_failure_aborts_even_if 2>/dev/full"#,
            ])
            .arg(std::env::current_exe().unwrap())
            .env("ABORT_IN_CHILD", "1")
            .output()
            .unwrap();
        assert_eq!(child.status.signal(), Some(SIGABRT));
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
    fn transient_failures_are_distinguished_from_fatal_ones() {
        let kind = |message: &str| match WriteFailure::parse(Path::new("/data/log"), message) {
            WriteFailure::NoSpace(_) => "space",
            WriteFailure::NoQuota(_) => "quota",
            WriteFailure::TooManyOpenFiles(_) => "files",
            WriteFailure::Damage(_) => "damage",
            WriteFailure::Fatal(_) => "broken",
        };
        for (message, expected) in [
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
            assert_eq!(kind(message), expected, "{message}");
        }
    }
}
