//! The data directory: its layout, format marker and lock.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::log::StorageError;

/// Contents of the `FORMAT` file.
const FORMAT: &str = "mainstem data, format 1\n";
/// Its contents once there may be blobs. Older builds would take the pointers for corruption, and a repair would discard them.
const FORMAT_WITH_BLOBS: &str = "mainstem data, format 6\n";
/// Its contents once there may be recycled blob files, whose records older builds would not recover.
const FORMAT_WITH_RECYCLED_BLOBS: &str = "mainstem data, format 7\n";

/// The path of a data directory.
#[derive(Clone, Debug)]
pub struct DataDir(PathBuf);

/// Excludes other processes from the data directory until dropped.
#[derive(Debug)]
pub struct DirLock(File);

impl Drop for DirLock {
    /// Unlocks explicitly. Closing is not enough, because a forked child shares the descriptor until it calls `exec`.
    fn drop(&mut self) {
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

/// Whether the directory holds a store, or the remains of one.
pub fn has_store(path: &Path) -> bool {
    path.join("FORMAT").exists() || DataDir(path.into()).has_data()
}

/// Keeps other processes from opening the store in `path`.
///
/// # Errors
/// Another process has it open, or the directory cannot be written.
pub fn lock_data_dir(path: &Path) -> Result<DirLock, StorageError> {
    DataDir(path.into()).lock()
}

/// Creates a data directory, and its missing parents, closed to other users. An existing one keeps its mode.
pub fn create_data_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

impl DataDir {
    /// Opens the directory, creating it if necessary.
    pub fn open(path: &Path) -> Result<DataDir, StorageError> {
        create_data_dir(path).map_err(|error| io_error(path, &error))?;
        Ok(DataDir(path.into()))
    }

    /// Opens a directory that must already hold a store.
    pub fn open_existing(path: &Path) -> Result<DataDir, StorageError> {
        let data_dir = DataDir(path.into());
        if data_dir.is_new()? {
            return Err(StorageError::Io(format!(
                "{} is not a Mainstem data directory",
                path.display()
            )));
        }
        Ok(data_dir)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn log(&self) -> PathBuf {
        self.0.join("log")
    }

    pub fn blobs(&self) -> PathBuf {
        self.0.join("blobs")
    }

    pub fn cold(&self) -> PathBuf {
        self.0.join("cold")
    }

    pub fn state(&self) -> PathBuf {
        self.0.join("state")
    }

    /// The RocksDB databases, in the order that the watermark uses.
    pub fn databases(&self) -> [PathBuf; 3] {
        [self.log(), self.cold(), self.state()]
    }

    pub fn watermark(&self) -> PathBuf {
        self.0.join("watermark")
    }

    /// Locks the directory for this process.
    pub fn lock(&self) -> Result<DirLock, StorageError> {
        let path = self.0.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path);
        let file = file.map_err(|error| io_error(&path, &error))?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(DirLock(file)),
            Err(Errno::WOULDBLOCK) => Err(StorageError::Locked(self.0.clone())),
            Err(error) => Err(io_error(&path, &error.into())),
        }
    }

    /// Whether the store has never been fully initialized. An unknown format, or data without a `FORMAT` file, is an error.
    pub fn is_new(&self) -> Result<bool, StorageError> {
        let path = self.0.join("FORMAT");
        match fs::read_to_string(&path) {
            Ok(format) if [FORMAT, FORMAT_WITH_BLOBS, FORMAT_WITH_RECYCLED_BLOBS].contains(&&*format) => {
                Ok(false)
            }
            Ok(format) => Err(damaged_error(&path, format!("unknown format: {format:?}"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if self.has_data() {
                    return Err(damaged_error(
                        &path,
                        "the file is missing, but the directory contains data".into(),
                    ));
                }
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(damaged_error(&path, "not valid UTF-8".into()))
            }
            Err(error) if is_unreadable(&error) => Err(damaged_error(&path, error.to_string())),
            Err(error) => Err(io_error(&path, &error)),
        }
    }

    /// Writes the `FORMAT` file, which marks initialization as complete, and syncs it and the directory.
    pub fn mark_initialized(&self) -> Result<(), StorageError> {
        let written = || -> io::Result<()> {
            // Parent directories may be new too. Any that cannot be opened must have existed before.
            let parents = self
                .0
                .ancestors()
                .skip(1)
                .filter(|parent| !parent.as_os_str().is_empty());
            for parent in parents.filter_map(|parent| File::open(parent).ok()) {
                parent.sync_all()?;
            }
            self.write_format(FORMAT)
        };
        written().map_err(|error| io_error(&self.0.join("FORMAT"), &error))
    }

    /// Makes the names in the directory durable. An earlier process may have renamed a file and failed to sync that.
    pub fn sync_names(&self) -> Result<(), StorageError> {
        let synced = File::open(&self.0).and_then(|dir| dir.sync_all());
        synced.map_err(|error| write_error(&self.0, &error))
    }

    /// Keeps builds that do not know blobs from opening the store, and syncs the directory.
    pub fn mark_blobs(&self) -> io::Result<()> {
        if fs::read_to_string(self.0.join("FORMAT"))? == FORMAT_WITH_RECYCLED_BLOBS {
            return self.mark_recycled_blobs();
        }
        self.write_format(FORMAT_WITH_BLOBS)
    }

    /// Keeps builds that do not know recycled blob files from opening the store, and syncs the directory.
    pub fn mark_recycled_blobs(&self) -> io::Result<()> {
        self.write_format(FORMAT_WITH_RECYCLED_BLOBS)
    }

    fn write_format(&self, format: &str) -> io::Result<()> {
        let new = self.0.join("FORMAT.new");
        let mut file = File::create(&new)?;
        file.write_all(format.as_bytes())?;
        file.sync_all()?;
        File::open(&self.0)?.sync_all()?;
        fs::rename(&new, self.0.join("FORMAT"))?;
        File::open(&self.0)?.sync_all()
    }

    /// Whether there are blobs or table files, which an interrupted first start never leaves.
    fn has_data(&self) -> bool {
        let files = self
            .databases()
            .into_iter()
            .filter_map(|database| fs::read_dir(database).ok());
        let mut names = files.flatten().flatten().map(|file| file.file_name());
        self.blobs().exists() || names.any(|name| name.to_string_lossy().ends_with(".sst"))
    }
}

/// Whether the error indicates unreadable media or file system corruption.
pub fn is_unreadable(error: &io::Error) -> bool {
    const ERRORS: [Errno; 5] = [
        Errno::IO,
        Errno::NODATA,
        Errno::BADMSG,
        Errno::UCLEAN,
        Errno::REMOTEIO,
    ];
    Errno::from_io_error(error).is_some_and(|error| ERRORS.contains(&error))
}

pub fn io_error(path: &Path, error: &io::Error) -> StorageError {
    StorageError::Io(format!("{}: {error}", path.display()))
}

/// Converts the error of a write or fsync.
pub fn write_error(path: &Path, error: &io::Error) -> StorageError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::Full {
            free_bytes: 0,
            min_free_bytes: 1,
        },
        _ => io_error(path, error),
    }
}

/// The error for a write that startup read from the page cache, and that was evicted before it could be made durable. The write
/// was never acknowledged, so the store is not damaged.
pub fn evicted_error(path: &Path) -> StorageError {
    StorageError::Io(format!(
        "{}: a write that never reached the disk disappeared during recovery; start again",
        path.display()
    ))
}

pub fn damaged_error(path: &Path, detail: String) -> StorageError {
    StorageError::Damaged {
        file: path.into(),
        offset: 0,
        detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive() {
        let data_dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(data_dir.path()).unwrap();
        let lock = data_dir.lock().unwrap();
        assert!(matches!(data_dir.lock(), Err(StorageError::Locked(_))));
        let _inherited = lock.0.try_clone().unwrap();
        drop(lock);
        data_dir.lock().unwrap();
    }

    #[test]
    fn unknown_or_missing_format_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert!(data_dir.is_new().unwrap());
        fs::create_dir(data_dir.log()).unwrap();
        File::create(data_dir.log().join("000007.sst")).unwrap();
        assert!(matches!(data_dir.is_new(), Err(StorageError::Damaged { .. })));
        data_dir.mark_initialized().unwrap();
        assert!(!data_dir.is_new().unwrap());
        fs::write(dir.path().join("FORMAT"), "mainstem data, format 2\n").unwrap();
        assert!(matches!(data_dir.is_new(), Err(StorageError::Damaged { .. })));
    }
}
