//! Stages the chunks of incoming snapshots, one file each: `[value][CRC32C u32]`, named by the key in hexadecimal.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::data_dir::{damaged_error, io_error};
use crate::log::StorageError;

/// The directory `staging`. It is created when it is first needed.
pub struct Staging(pub PathBuf);

impl Staging {
    /// Returns the file of a key. Paths sort like their keys.
    fn path(&self, key: &[u8]) -> PathBuf {
        self.0
            .join(key.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    }

    /// Writes a value durably.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let path = self.path(key);
        let write = || {
            if !self.0.exists() {
                fs::create_dir_all(&self.0)?;
                // A directory that stayed would pass for durable at the next attempt.
                File::open(self.0.parent().unwrap_or(&self.0))
                    .and_then(|parent| parent.sync_all())
                    .inspect_err(|_| drop(fs::remove_dir(&self.0)))?;
            }
            let mut file = File::create(&path)?;
            file.write_all(value)?;
            file.write_all(&crc_fast::crc32_iscsi(value).to_le_bytes())?;
            file.sync_all()?;
            File::open(&self.0)?.sync_all()
        };
        write().map_err(|error| io_error(&path, &error))
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Self::read(self.path(key))
    }

    pub fn verify(&self, keys: Range<&[u8]>) -> Result<(), StorageError> {
        self.for_each_file(keys, |path| Self::read(path).map(drop))
    }

    fn read(path: PathBuf) -> Result<Option<Bytes>, StorageError> {
        let Some(file) = ignore_not_found(&path, fs::read(&path))?.map(Bytes::from) else {
            return Ok(None);
        };
        match file.split_last_chunk() {
            Some((value, checksum)) if *checksum == crc_fast::crc32_iscsi(value).to_le_bytes() => {
                Ok(Some(file.slice_ref(value)))
            }
            _ => Err(damaged_error(&path, "checksum mismatch".into())),
        }
    }

    pub fn remove(&self, key: &[u8]) -> Result<(), StorageError> {
        let path = self.path(key);
        ignore_not_found(&path, fs::remove_file(&path)).map(drop)
    }

    pub fn remove_all(&self, keys: Range<&[u8]>) -> Result<(), StorageError> {
        self.for_each_file(keys, |path| {
            ignore_not_found(&path, fs::remove_file(&path)).map(drop)
        })
    }

    fn for_each_file(
        &self,
        keys: Range<&[u8]>,
        visit: impl Fn(PathBuf) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let paths = self.path(keys.start)..self.path(keys.end);
        for entry in ignore_not_found(&self.0, fs::read_dir(&self.0))?
            .into_iter()
            .flatten()
        {
            let path = entry.map_err(|error| io_error(&self.0, &error))?.path();
            if paths.contains(&path) {
                visit(path)?;
            }
        }
        Ok(())
    }
}

fn ignore_not_found<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, StorageError> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|error| io_error(path, &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_and_removed_by_range() {
        let directory = tempfile::tempdir().unwrap();
        let staging = Staging(directory.path().join("staging"));
        for key in [[1, 255], [2, 0], [2, 200], [3, 0]] {
            staging.put(&key, &key).unwrap();
        }
        staging.remove_all(&[2]..&[3]).unwrap();
        assert_eq!(fs::read_dir(&staging.0).unwrap().count(), 2);
        assert_eq!(staging.get(&[2, 0]).unwrap(), None);
        assert_eq!(staging.get(&[3, 0]).unwrap().unwrap(), [3, 0][..]);
        fs::write(staging.path(&[3, 0]), "damaged").unwrap();
        assert!(matches!(staging.get(&[3, 0]), Err(StorageError::Damaged { .. })));
    }
}
