//! Retries writes until the disk accepts them, because dropping one would be unrecoverable.

use std::thread;
use std::time::Duration;

use super::error::{Failure, abort};
use crate::log::StorageError;
use crate::space::Space;

const PAUSE: Duration = Duration::from_millis(100);

/// Attempts between probes for whether the disk has space although RocksDB still refuses writes.
const TRIES_A_LOOK: u32 = 5;

/// RocksDB usually recovers from a full disk by itself. After this many attempts it is assumed to be stuck.
const RECOVERS: u32 = 150;

/// The retry state of one blocked operation.
pub struct Wait<'a> {
    space: &'a Space,
    tries: u32,
    /// Probes that found space on the disk while RocksDB still refused the write.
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

    /// Sleeps briefly after a transient failure. A fatal one aborts the process, because the on-disk state is unknown.
    ///
    /// # Errors
    /// The operation must not be retried: data that it needs is corrupt, or the store is closing.
    pub fn after(&mut self, failure: Failure) -> Result<(), StorageError> {
        let is_room = !matches!(failure, Failure::NoFiles(_));
        let (what, is_held) = match failure {
            Failure::NoSpace(what) => (what, self.tries >= RECOVERS),
            Failure::NoQuota(what) | Failure::NoFiles(what) => (what, true),
            Failure::Damage(error) => return Err(error),
            Failure::Broken(what) => abort(&what),
        };
        if self.tries == 0 {
            // Mark the store as full before logging that it is.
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

/// Runs a read, retrying while file descriptors are exhausted.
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

/// Descriptors that a flush and the following compaction need at once.
const FLUSH_FILES: usize = 16;

impl Wait<'_> {
    /// Waits until a flush has enough descriptors and inodes, because RocksDB refuses all writes after a failed flush.
    ///
    /// # Errors
    /// The store is closing.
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
