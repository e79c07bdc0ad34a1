//! Tracks free space, and manages the ballast file that is released when it falls below the minimum.
//!
//! The ballast provides space for writes that were already accepted, which go to the WAL and again to a file when their segment
//! closes. New writes are refused until the ballast can be recreated. That also detects disk quotas, which free space statistics
//! do not show.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use crate::env::{Disk, DiskFree};
use crate::log::{FreeSpace, StorageError};

/// Minimum free inodes. Flushing and reopening the store create files.
const MIN_FREE_INODES: u64 = 48;

/// Staged snapshot chunks below this size, such as the header and the end marker, may use more of the reserved space than
/// others.
const SMALL_CHUNK_BYTES: u64 = 64 << 10;

/// Monitors the free space of a data directory.
pub struct SpaceMonitor {
    dir: PathBuf,
    ballast: PathBuf,
    disk: Arc<dyn Disk>,
    min_free_bytes: u64,
    ballast_bytes: u64,
    free_bytes: AtomicU64,
    is_full: AtomicBool,
    has_ballast: AtomicBool,
    check_lock: Mutex<()>,
    /// The number of writes blocked on the disk.
    blocked_writes: AtomicUsize,
    /// The store is closing, so blocked writes fail instead of waiting.
    is_closing: AtomicBool,
    /// The reason that the store must be reopened, if any.
    reopen_reason: OnceLock<String>,
    /// Called after the store has become read-only, or has requested to be reopened.
    pub failure_listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl SpaceMonitor {
    pub fn new(dir: &Path, disk: Arc<dyn Disk>, min_free_bytes: u64, ballast_bytes: u64) -> SpaceMonitor {
        let ballast = dir.join("ballast");
        let size = fs::metadata(&ballast).map_or(0, |meta| meta.len());
        SpaceMonitor {
            dir: dir.into(),
            ballast,
            disk,
            min_free_bytes,
            ballast_bytes,
            free_bytes: AtomicU64::new(u64::MAX),
            is_full: AtomicBool::new(false),
            has_ballast: AtomicBool::new(size > 0),
            check_lock: Mutex::default(),
            blocked_writes: AtomicUsize::new(0),
            is_closing: AtomicBool::new(false),
            reopen_reason: OnceLock::new(),
            failure_listener: OnceLock::new(),
        }
    }

    /// Returns an error if new writes should be refused.
    pub fn is_full(&self) -> Option<StorageError> {
        let is_full = self.is_full.load(Ordering::Relaxed) || self.blocked_writes.load(Ordering::Relaxed) > 0;
        is_full.then(|| StorageError::Full {
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            min_free_bytes: self.min_free_bytes,
        })
    }

    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    pub fn free_space(&self) -> FreeSpace {
        let free = self.free_bytes();
        match self.is_full() {
            None => FreeSpace {
                free_bytes: free.saturating_sub(self.min_free_bytes),
                spare_bytes: free,
            },
            Some(_) => FreeSpace {
                free_bytes: 0,
                spare_bytes: free.saturating_sub(self.ballast_bytes),
            },
        }
    }

    /// Checks that a snapshot chunk fits. It may use half of the reserve, because a snapshot can be what frees space.
    pub fn admit_staged(&self, bytes: u64) -> Result<(), StorageError> {
        self.check();
        let reserve = self.ballast_bytes / if bytes < SMALL_CHUNK_BYTES { 8 } else { 2 };
        let fits = self.free_bytes() >= bytes + reserve;
        self.is_full().filter(|_| !fits).map_or(Ok(()), Err)
    }

    /// Bytes that may be written before the next free space check.
    pub fn bytes_until_next_check(&self) -> u64 {
        self.free_space().free_bytes / 4
    }

    /// Releases the ballast if it has the wrong size or space is low, because opening the store may need the space.
    pub fn prepare_open(&self) {
        // A ballast of a different size was created for a different volume.
        let size = fs::metadata(&self.ballast).map_or(0, |meta| meta.len());
        if size != self.ballast_bytes || self.measure_free().is_some_and(|free| self.is_low(free)) {
            self.release_ballast();
        }
    }

    /// Measures free space, and releases or recreates the ballast. Called periodically and after large writes, since a fast
    /// writer can fill the disk between periodic checks.
    pub fn check(&self) {
        // A check that is already running suffices.
        let Some(_guard) = self.check_lock.try_lock() else {
            return;
        };
        let Some(free) = self.measure_free() else { return };
        let had_ballast = self.has_ballast.load(Ordering::Relaxed);
        if !had_ballast {
            self.restore_ballast(free);
        } else if self.is_low(free) {
            // Writes that were already accepted still need space.
            self.release_ballast();
        }
        let has_ballast = self.has_ballast.load(Ordering::Relaxed);
        let current = if has_ballast == had_ballast {
            free
        } else {
            self.measure_free().unwrap_or(free)
        };
        self.free_bytes.store(current.bytes, Ordering::Relaxed);
        self.set_full(!has_ballast, free);
    }

    fn measure_free(&self) -> Option<DiskFree> {
        let free = self.disk.free(&self.dir);
        free.inspect_err(|error| {
            tracing::warn!(
                "cannot determine the free space of {}: {error}",
                self.dir.display()
            );
        })
        .ok()
    }

    fn is_low(&self, free: DiskFree) -> bool {
        free.bytes < self.min_free_bytes || free.files < MIN_FREE_INODES
    }

    fn set_full(&self, is_full: bool, free: DiskFree) {
        let is_full = is_full && self.min_free_bytes > 0;
        if self.is_full.swap(is_full, Ordering::Relaxed) == is_full {
            return;
        }
        let DiskFree { bytes, files } = free;
        if is_full {
            let wanted = self.min_free_bytes;
            tracing::error!(
                "the disk is full: {bytes} bytes and {files} inodes free, {wanted} bytes \
                 (`streams.min_free`) and {MIN_FREE_INODES} inodes required; rejecting new writes"
            );
        } else {
            tracing::info!("disk space recovered: {bytes} bytes free");
        }
    }

    /// Truncates the ballast file, to free space for pending writes.
    pub fn release_ballast(&self) {
        if self.has_ballast.swap(false, Ordering::Relaxed)
            && let Err(error) = File::create(&self.ballast)
        {
            tracing::warn!("cannot release the ballast file: {error}");
        }
    }

    /// Recreates the ballast if that leaves somewhat more than the minimum free, which avoids flapping.
    fn restore_ballast(&self, free: DiskFree) {
        let wanted = self.min_free_bytes + self.min_free_bytes / 8 + self.ballast_bytes;
        if free.bytes < wanted
            || free.files < 2 * MIN_FREE_INODES
            || self.blocked_writes.load(Ordering::Relaxed) > 0
        {
            return;
        }
        match allocate(&self.ballast, self.ballast_bytes) {
            Ok(()) => self.has_ballast.store(true, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!("cannot create the ballast file: {error}");
                // Release any partial allocation. Nothing more can be done if that fails.
                let _ = File::create(&self.ballast);
            }
        }
    }

    /// Probes whether the disk can take the files and bytes that opening a store may write.
    pub fn has_space_to_open(&self) -> bool {
        let dir = self.dir.join("probe");
        let files = || -> io::Result<()> {
            fs::create_dir_all(&dir)?;
            let files = (0..MIN_FREE_INODES).map(|number| File::create(dir.join(number.to_string())));
            // Keep them all open at once, to test the descriptor limit too.
            files.collect::<io::Result<Vec<_>>>()?;
            allocate(&dir.join("0"), self.ballast_bytes / 4 * 3)
        };
        let has_space = files().is_ok();
        fs::remove_dir_all(&dir).is_ok() && has_space
    }

    /// Checks that `count` more files can be created and held open.
    pub fn check_files_available(&self, count: usize) -> io::Result<()> {
        if self.measure_free().is_some_and(|free| free.files < count as u64) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let opened = (0..count).map(|_| File::open(&self.dir));
        opened.collect::<io::Result<Vec<_>>>().map(drop)
    }

    /// Records that the store must be reopened to continue. The caller has checked that there is space for that.
    pub fn request_reopen(&self, reason: &str) {
        if self.reopen_reason.set(reason.to_owned()).is_ok() {
            tracing::warn!("the store must be reopened to recover from: {reason}");
            self.notify_failure();
        }
    }

    pub fn notify_failure(&self) {
        if let Some(listener) = self.failure_listener.get() {
            listener();
        }
    }

    pub fn reopen_reason(&self) -> Option<&str> {
        self.reopen_reason.get().map(String::as_str)
    }

    /// Makes all current and future blocked writes fail.
    pub fn fail_blocked_writes(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Registers a blocked write. New writes are refused while there is one.
    pub fn begin_blocked_write(&self) {
        self.blocked_writes.fetch_add(1, Ordering::Relaxed);
    }

    pub fn end_blocked_write(&self) {
        self.blocked_writes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Allocates a file of `bytes`, with `fallocate` if supported and otherwise by writing zeros.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    if bytes == 0 {
        return Ok(());
    }
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP) => {
            let zeros = vec![0; 1 << 20];
            let mut remaining = bytes;
            while remaining > 0 {
                let part = remaining.min(zeros.len() as u64);
                file.write_all(&zeros[..part as usize])?;
                remaining -= part;
            }
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FakeDisk(AtomicU64, AtomicU64);

    impl Disk for FakeDisk {
        fn free(&self, _: &Path) -> io::Result<DiskFree> {
            let [bytes, files] = [&self.0, &self.1].map(|free| free.load(Ordering::Relaxed));
            Ok(DiskFree { bytes, files })
        }

        fn size_bytes(&self, _: &Path) -> io::Result<u64> {
            Ok(0)
        }
    }

    struct Fixture {
        dir: tempfile::TempDir,
        disk: Arc<FakeDisk>,
        space: SpaceMonitor,
    }

    impl Fixture {
        fn new(min_free_bytes: u64, ballast_bytes: u64) -> Fixture {
            let dir = tempfile::tempdir().unwrap();
            let disk = Arc::new(FakeDisk(AtomicU64::new(0), AtomicU64::new(u64::MAX)));
            let space = SpaceMonitor::new(dir.path(), disk.clone(), min_free_bytes, ballast_bytes);
            Fixture { dir, disk, space }
        }

        /// Reports `free` bytes to the monitor, and returns whether the store counts as full.
        fn is_full_at(&self, free: u64) -> bool {
            self.disk.0.store(free, Ordering::Relaxed);
            self.space.check();
            self.space.is_full().is_some()
        }

        fn ballast_size(&self) -> u64 {
            fs::metadata(self.dir.path().join("ballast")).map_or(0, |meta| meta.len())
        }
    }

    #[test]
    fn store_stays_full_until_the_ballast_fits_with_a_margin() {
        let fixture = Fixture::new(8_000, 4_096);
        assert!(!fixture.is_full_at(100_000));
        assert_eq!(fixture.ballast_size(), 4_096);
        assert!(!fixture.is_full_at(8_000));
        assert!(fixture.is_full_at(7_999));
        // The released ballast does not count as space for new writes.
        assert_eq!(fixture.ballast_size(), 0);
        assert!(fixture.is_full_at(12_095));
        assert!(fixture.is_full_at(13_095));
        assert!(!fixture.is_full_at(13_096));
        assert_eq!(fixture.ballast_size(), 4_096);
    }

    #[test]
    fn disk_without_inodes_is_full() {
        let fixture = Fixture::new(8_000, 4_096);
        assert!(!fixture.is_full_at(100_000));
        fixture.disk.1.store(MIN_FREE_INODES - 1, Ordering::Relaxed);
        assert!(fixture.is_full_at(100_000));
        fixture.disk.1.store(2 * MIN_FREE_INODES, Ordering::Relaxed);
        assert!(!fixture.is_full_at(100_000));
    }

    #[test]
    fn a_ballast_of_another_size_is_replaced() {
        let fixture = Fixture::new(8_000, 4_096);
        assert!(!fixture.is_full_at(100_000));
        let space = SpaceMonitor::new(fixture.dir.path(), fixture.disk.clone(), 100, 1_024);
        space.prepare_open();
        space.check();
        assert_eq!(fixture.ballast_size(), 1_024);
    }

    #[test]
    fn blocked_write_makes_the_store_full() {
        let fixture = Fixture::new(8_000, 4_096);
        assert!(!fixture.is_full_at(100_000));
        fixture.space.begin_blocked_write();
        fixture.space.release_ballast();
        assert!(fixture.is_full_at(100_000));
        assert_eq!(fixture.ballast_size(), 0);
        fixture.space.end_blocked_write();
        assert!(!fixture.is_full_at(100_000));
        assert!(fixture.space.has_space_to_open());
    }
}
