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

use crate::env::{Disk, Free};
use crate::log::{Room, StorageError};

/// Minimum free inodes. Flushing and reopening the store create files.
const MIN_FILES: u64 = 48;

/// A snapshot's header and end marker are smaller than this, and may take more of the reserve.
const SMALL_PIECE_BYTES: u64 = 64 << 10;

/// Monitors the free space of a data directory.
pub struct Space {
    folder: PathBuf,
    ballast: PathBuf,
    disk: Arc<dyn Disk>,
    mark_bytes: u64,
    ballast_bytes: u64,
    free_bytes: AtomicU64,
    is_full: AtomicBool,
    is_ballast_there: AtomicBool,
    looking: Mutex<()>,
    /// The number of writes blocked on the disk.
    waiting: AtomicUsize,
    /// The store is closing, so blocked writes fail instead of waiting.
    is_given_up: AtomicBool,
    /// The reason that the store must be reopened, if any.
    held: OnceLock<String>,
}

impl Space {
    pub fn new(folder: &Path, disk: Arc<dyn Disk>, mark_bytes: u64, ballast_bytes: u64) -> Space {
        let ballast = folder.join("ballast");
        let size = fs::metadata(&ballast).map_or(0, |meta| meta.len());
        Space {
            folder: folder.into(),
            ballast,
            disk,
            mark_bytes,
            ballast_bytes,
            free_bytes: AtomicU64::new(u64::MAX),
            is_full: AtomicBool::new(false),
            is_ballast_there: AtomicBool::new(size > 0),
            looking: Mutex::default(),
            waiting: AtomicUsize::new(0),
            is_given_up: AtomicBool::new(false),
            held: OnceLock::new(),
        }
    }

    /// Returns an error if new writes should be refused.
    pub fn is_full(&self) -> Option<StorageError> {
        let is_full = self.is_full.load(Ordering::Relaxed) || self.waiting.load(Ordering::Relaxed) > 0;
        is_full.then(|| StorageError::Full {
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            mark_bytes: self.mark_bytes,
        })
    }

    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    pub fn room(&self) -> Room {
        let free = self.free_bytes();
        match self.is_full() {
            None => Room {
                free_bytes: free.saturating_sub(self.mark_bytes),
                spare_bytes: free,
            },
            Some(_) => Room {
                free_bytes: 0,
                spare_bytes: free.saturating_sub(self.ballast_bytes),
            },
        }
    }

    /// Checks that a snapshot chunk fits. It may use half of the reserve, because a snapshot can be what frees space.
    pub fn admit_staged(&self, bytes: u64) -> Result<(), StorageError> {
        self.look();
        let reserve = self.ballast_bytes / if bytes < SMALL_PIECE_BYTES { 8 } else { 2 };
        let fits = self.free_bytes() >= bytes + reserve;
        self.is_full().filter(|_| !fits).map_or(Ok(()), Err)
    }

    /// Bytes that may be written before the next free space check.
    pub fn until_next_look(&self) -> u64 {
        self.room().free_bytes / 4
    }

    /// Releases the ballast if it has the wrong size or space is low, because opening the store may need the space.
    pub fn make_room(&self) {
        // A ballast of a different size was created for a different volume.
        let size = fs::metadata(&self.ballast).map_or(0, |meta| meta.len());
        if size != self.ballast_bytes || self.free().is_some_and(|free| self.is_low(free)) {
            self.give_ballast();
        }
    }

    /// Measures free space, and releases or recreates the ballast. Called periodically and after large writes, since a fast
    /// writer can fill the disk between periodic checks.
    pub fn look(&self) {
        // A check that is already running suffices.
        let Some(_looking) = self.looking.try_lock() else {
            return;
        };
        let Some(free) = self.free() else { return };
        let had_ballast = self.is_ballast_there.load(Ordering::Relaxed);
        if !had_ballast {
            self.take_ballast(free);
        } else if self.is_low(free) {
            // Writes that were already accepted still need space.
            self.give_ballast();
        }
        let has_ballast = self.is_ballast_there.load(Ordering::Relaxed);
        let now = if has_ballast == had_ballast {
            free
        } else {
            self.free().unwrap_or(free)
        };
        self.free_bytes.store(now.bytes, Ordering::Relaxed);
        self.set_full(!has_ballast, free);
    }

    fn free(&self) -> Option<Free> {
        let free = self.disk.free(&self.folder);
        free.inspect_err(|error| {
            tracing::warn!(
                "cannot determine the free space of {}: {error}",
                self.folder.display()
            );
        })
        .ok()
    }

    fn is_low(&self, free: Free) -> bool {
        free.bytes < self.mark_bytes || free.files < MIN_FILES
    }

    fn set_full(&self, is_full: bool, free: Free) {
        let is_full = is_full && self.mark_bytes > 0;
        if self.is_full.swap(is_full, Ordering::Relaxed) == is_full {
            return;
        }
        let Free { bytes, files } = free;
        if is_full {
            let wanted = self.mark_bytes;
            tracing::error!(
                "the disk is full: {bytes} bytes and {files} inodes free, {wanted} bytes \
                 (`streams.min_free`) and {MIN_FILES} inodes required; rejecting new writes"
            );
        } else {
            tracing::info!("disk space recovered: {bytes} bytes free");
        }
    }

    /// Truncates the ballast file, to free space for pending writes.
    pub fn give_ballast(&self) {
        if self.is_ballast_there.swap(false, Ordering::Relaxed)
            && let Err(error) = File::create(&self.ballast)
        {
            tracing::warn!("cannot release the ballast file: {error}");
        }
    }

    /// Recreates the ballast if that leaves somewhat more than the minimum free, which avoids flapping.
    fn take_ballast(&self, free: Free) {
        let wanted = self.mark_bytes + self.mark_bytes / 8 + self.ballast_bytes;
        if free.bytes < wanted || free.files < 2 * MIN_FILES || self.waiting.load(Ordering::Relaxed) > 0 {
            return;
        }
        match take(&self.ballast, self.ballast_bytes) {
            Ok(()) => self.is_ballast_there.store(true, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!("cannot create the ballast file: {error}");
                // Release any partial allocation. Nothing more can be done if that fails.
                let _ = File::create(&self.ballast);
            }
        }
    }

    /// Probes whether the disk can take the files and bytes that opening a store may write.
    pub fn has_room_to_open(&self) -> bool {
        let folder = self.folder.join("probe");
        let files = || -> io::Result<()> {
            fs::create_dir_all(&folder)?;
            let files = (0..MIN_FILES).map(|number| File::create(folder.join(number.to_string())));
            // Keep them all open at once, to test the descriptor limit too.
            files.collect::<io::Result<Vec<_>>>()?;
            take(&folder.join("0"), self.ballast_bytes / 4 * 3)
        };
        let has_room = files().is_ok();
        fs::remove_dir_all(&folder).is_ok() && has_room
    }

    /// Checks that `count` more files can be created and held open.
    pub fn are_files_left(&self, count: usize) -> io::Result<()> {
        if self.free().is_some_and(|free| free.files < count as u64) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let opened = (0..count).map(|_| File::open(&self.folder));
        opened.collect::<io::Result<Vec<_>>>().map(drop)
    }

    /// Records that the store must be reopened to continue. The caller has checked that there is space for that.
    pub fn hold(&self, why: &str) {
        if self.held.set(why.to_owned()).is_ok() {
            tracing::warn!("the store must be reopened to recover from: {why}");
        }
    }

    pub fn held(&self) -> Option<&str> {
        self.held.get().map(String::as_str)
    }

    /// Makes all current and future blocked writes fail.
    pub fn give_up(&self) {
        self.is_given_up.store(true, Ordering::Relaxed);
    }

    pub fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::Relaxed)
    }

    /// Registers a blocked write. New writes are refused while there is one.
    pub fn begin_waiting(&self) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
    }

    pub fn end_waiting(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Allocates a file of `bytes`, with `fallocate` if supported and otherwise by writing zeros.
fn take(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    if bytes == 0 {
        return Ok(());
    }
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP) => {
            let zeros = vec![0; 1 << 20];
            let mut rest = bytes;
            while rest > 0 {
                let part = rest.min(zeros.len() as u64);
                file.write_all(&zeros[..part as usize])?;
                rest -= part;
            }
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Says(AtomicU64, AtomicU64);

    impl Disk for Says {
        fn free(&self, _: &Path) -> io::Result<Free> {
            let [bytes, files] = [&self.0, &self.1].map(|free| free.load(Ordering::Relaxed));
            Ok(Free { bytes, files })
        }

        fn size_bytes(&self, _: &Path) -> io::Result<u64> {
            Ok(0)
        }
    }

    struct Full {
        folder: tempfile::TempDir,
        disk: Arc<Says>,
        space: Space,
    }

    impl Full {
        fn new(mark_bytes: u64, ballast_bytes: u64) -> Full {
            let folder = tempfile::tempdir().unwrap();
            let disk = Arc::new(Says(AtomicU64::new(0), AtomicU64::new(u64::MAX)));
            let space = Space::new(folder.path(), disk.clone(), mark_bytes, ballast_bytes);
            Full { folder, disk, space }
        }

        /// Reports `free` bytes to the monitor, and returns whether the store counts as full.
        fn is_at(&self, free: u64) -> bool {
            self.disk.0.store(free, Ordering::Relaxed);
            self.space.look();
            self.space.is_full().is_some()
        }

        fn ballast(&self) -> u64 {
            fs::metadata(self.folder.path().join("ballast")).map_or(0, |meta| meta.len())
        }
    }

    #[test]
    fn the_mark_holds_until_there_is_some_more() {
        let full = Full::new(8_000, 4_096);
        assert!(!full.is_at(100_000));
        assert_eq!(full.ballast(), 4_096);
        assert!(!full.is_at(8_000));
        assert!(full.is_at(7_999));
        // The released ballast does not count as space for new writes.
        assert_eq!(full.ballast(), 0);
        assert!(full.is_at(12_095));
        assert!(full.is_at(13_095));
        assert!(!full.is_at(13_096));
        assert_eq!(full.ballast(), 4_096);
    }

    #[test]
    fn a_disk_without_files_is_full() {
        let full = Full::new(8_000, 4_096);
        assert!(!full.is_at(100_000));
        full.disk.1.store(MIN_FILES - 1, Ordering::Relaxed);
        assert!(full.is_at(100_000));
        full.disk.1.store(2 * MIN_FILES, Ordering::Relaxed);
        assert!(!full.is_at(100_000));
    }

    #[test]
    fn a_ballast_of_another_size_is_replaced() {
        let full = Full::new(8_000, 4_096);
        assert!(!full.is_at(100_000));
        let space = Space::new(full.folder.path(), full.disk.clone(), 100, 1_024);
        space.make_room();
        space.look();
        assert_eq!(full.ballast(), 1_024);
    }

    #[test]
    fn what_waits_keeps_others_from_coming() {
        let full = Full::new(8_000, 4_096);
        assert!(!full.is_at(100_000));
        full.space.begin_waiting();
        full.space.give_ballast();
        assert!(full.is_at(100_000));
        assert_eq!(full.ballast(), 0);
        full.space.end_waiting();
        assert!(!full.is_at(100_000));
        assert!(full.space.has_room_to_open());
    }
}
