//! Waiting with a write until the disk takes it: what is dropped here could not be made good.

use std::thread;
use std::time::Duration;

use super::error::{Failure, abort};
use crate::log::StorageError;
use crate::space::Space;

/// Between two tries.
const PAUSE: Duration = Duration::from_millis(100);

/// Tries between two looks at whether the disk would take it, and RocksDB does not.
const TRIES_A_LOOK: u32 = 5;

/// RocksDB goes on by itself after a full disk, mostly. After so many tries it will not.
const RECOVERS: u32 = 150;

/// A write that is tried again until it succeeds.
pub struct Wait<'a> {
    space: &'a Space,
    tries: u32,
    /// Looks at which the disk had room, and RocksDB refused all the same.
    refused: u32,
}

impl<'a> Wait<'a> {
    pub fn new(space: &'a Space) -> Wait<'a> {
        Wait {
            space,
            tries: 0,
            refused: 0,
        }
    }

    /// Waits a moment after a failure that passes. Any other ends the process, since what is on disk is unknown then.
    ///
    /// # Errors
    /// It is not to be tried again: what it stands on is damaged, or the store is being closed.
    pub fn after(&mut self, failure: Failure) -> Result<(), StorageError> {
        let is_room = !matches!(failure, Failure::NoFiles(_));
        let (what, is_held) = match failure {
            Failure::NoSpace(what) => (what, self.tries >= RECOVERS),
            Failure::NoQuota(what) | Failure::NoFiles(what) => (what, true),
            Failure::Damage(error) => return Err(error),
            Failure::Broken(what) => abort(&what),
        };
        if self.tries == 0 {
            // Whoever reads the line finds it so.
            self.space.begin_waiting();
            tracing::error!("rejecting new writes; pending writes are blocked: {what}");
        }
        if is_room {
            self.space.give_ballast();
        }
        self.tries += 1;
        if self.space.is_given_up() {
            return Err(StorageError::Io(format!(
                "the store closed before the write could complete: {what}"
            )));
        }
        if is_held && self.tries.is_multiple_of(TRIES_A_LOOK) && self.space.has_room_to_open() {
            self.refused += 1;
            if self.refused > 1 {
                self.space.hold(&what);
            }
        }
        thread::park_timeout(PAUSE);
        Ok(())
    }
}

/// Reads, also where no file is left to open for a while.
pub fn patiently<T>(
    space: &Space,
    mut read: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let mut wait = Wait::new(space);
    loop {
        match read() {
            Err(StorageError::NoFiles(what)) => wait.after(Failure::NoFiles(what))?,
            read => return read,
        }
    }
}

/// Files that a flush, and what follows it, has open at once.
const FLUSH_FILES: usize = 16;

impl Wait<'_> {
    /// Waits until there are enough files left for a flush: RocksDB would take nothing any more after one that failed.
    ///
    /// # Errors
    /// The store is being closed.
    pub fn for_files(mut self) -> Result<(), StorageError> {
        while let Err(what) = self.space.are_files_left(FLUSH_FILES) {
            self.after(Failure::NoFiles(what.to_string()))?;
        }
        Ok(())
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        if self.tries > 0 {
            self.space.end_waiting();
            if !self.space.is_given_up() {
                tracing::info!("writes are no longer blocked");
            }
        }
    }
}
