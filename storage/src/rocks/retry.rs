//! Retries writes until the disk accepts them, because dropping one would be unrecoverable.

use std::thread;
use std::time::Duration;

use super::error::{WriteFailure, abort};
use crate::log::StorageError;
use crate::space::SpaceMonitor;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Attempts between probes for whether the disk has space although RocksDB still refuses writes.
const ATTEMPTS_PER_PROBE: u32 = 5;

/// RocksDB usually recovers from a full disk by itself. After this many attempts it is assumed to be stuck.
const MAX_RECOVERY_ATTEMPTS: u32 = 150;

/// The retry state of one blocked operation.
pub struct WriteRetry<'a> {
    space: &'a SpaceMonitor,
    attempts: u32,
    /// Probes that found space on the disk while RocksDB still refused the write.
    refused_with_space: u32,
}

impl<'a> WriteRetry<'a> {
    pub fn new(space: &'a SpaceMonitor) -> WriteRetry<'a> {
        WriteRetry {
            space,
            attempts: 0,
            refused_with_space: 0,
        }
    }

    /// Sleeps briefly after a transient failure. A fatal one aborts the process, because the on-disk state is unknown.
    ///
    /// # Errors
    /// The operation must not be retried: data that it needs is corrupt, or the store is closing.
    pub fn back_off(&mut self, failure: WriteFailure) -> Result<(), StorageError> {
        let needs_space = !matches!(failure, WriteFailure::TooManyOpenFiles(_));
        let (message, may_need_reopen) = match failure {
            WriteFailure::NoSpace(message) => (message, self.attempts >= MAX_RECOVERY_ATTEMPTS),
            WriteFailure::NoQuota(message) | WriteFailure::TooManyOpenFiles(message) => (message, true),
            WriteFailure::Damage(error) => return Err(error),
            WriteFailure::Fatal(message) => abort(&message),
        };
        if self.attempts == 0 {
            // Mark the store as full before logging that it is.
            self.space.begin_blocked_write();
            tracing::error!("rejecting new writes; pending writes are blocked: {message}");
        }
        if needs_space {
            self.space.release_ballast();
        }
        self.attempts += 1;
        if self.space.is_closing() {
            return Err(StorageError::Io(format!(
                "the store closed before the write could complete: {message}"
            )));
        }
        if may_need_reopen
            && self.attempts.is_multiple_of(ATTEMPTS_PER_PROBE)
            && self.space.has_space_to_open()
        {
            self.refused_with_space += 1;
            if self.refused_with_space > 1 {
                self.space.request_reopen(&message);
            }
        }
        thread::park_timeout(RETRY_DELAY);
        Ok(())
    }
}

/// Runs a read, retrying while file descriptors are exhausted.
pub fn retry_read<T>(
    space: &SpaceMonitor,
    mut read: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let mut retry = WriteRetry::new(space);
    loop {
        match read() {
            Err(StorageError::TooManyOpenFiles(message)) => {
                retry.back_off(WriteFailure::TooManyOpenFiles(message))?
            }
            read => return read,
        }
    }
}

/// Descriptors that a flush and the following compaction need at once.
const FLUSH_DESCRIPTORS: usize = 16;

impl WriteRetry<'_> {
    /// Waits until a flush has enough descriptors and inodes, because RocksDB refuses all writes after a failed flush.
    ///
    /// # Errors
    /// The store is closing.
    pub fn wait_for_descriptors(mut self) -> Result<(), StorageError> {
        while let Err(message) = self.space.check_files_available(FLUSH_DESCRIPTORS) {
            self.back_off(WriteFailure::TooManyOpenFiles(message.to_string()))?;
        }
        Ok(())
    }
}

impl Drop for WriteRetry<'_> {
    fn drop(&mut self) {
        if self.attempts > 0 {
            self.space.end_blocked_write();
            if !self.space.is_closing() {
                tracing::info!("writes are no longer blocked");
            }
        }
    }
}
