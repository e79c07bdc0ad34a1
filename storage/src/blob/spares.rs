//! Spare files: dead blobs and zero-filled files that later segments overwrite.
//!
//! An fsync after an overwrite needs no journal commit, so it is several times faster than one after an append. Spares are kept
//! only while segments are being filled, in proportion to that rate.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::policy::ActiveSegment;
use super::remove_file;
use crate::log::StorageError;

const EXTENSION: &str = "spare";
/// The pool holds as many spares as segments were closed within this time, which spans several cleaning passes.
const DEMAND_PERIOD_NS: u64 = 10_000_000_000;
/// Maximum total size of the spares.
const MAX_POOL_BYTES: u64 = 1 << 30;

/// A spare that is open for overwriting.
pub struct Spare {
    pub file: File,
    pub path: PathBuf,
    pub size: u64,
}

/// The pool of spare files.
pub struct Spares {
    dir: PathBuf,
    is_enabled: AtomicBool,
    next_number: AtomicU64,
    prepared_bytes: AtomicU64,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    /// The last one is used first, because it is most likely in the page cache.
    files: Vec<PathBuf>,
    /// The times at which segments were closed within the demand period.
    closed_ns: VecDeque<u64>,
    /// The size below which a file is too short for a segment.
    min_file_bytes: u64,
    /// Whether spares are forbidden, because of an erasure or a lack of disk space.
    is_suspended: bool,
}

impl Pool {
    fn capacity(&self) -> usize {
        if self.is_suspended {
            0
        } else {
            self.closed_ns.len()
        }
    }

    fn expire_demand(&mut self, now_ns: u64) {
        self.closed_ns
            .retain(|closed_ns| now_ns.saturating_sub(*closed_ns) < DEMAND_PERIOD_NS);
    }
}

impl Spares {
    pub fn new(dir: PathBuf) -> Spares {
        Spares {
            dir,
            is_enabled: AtomicBool::new(false),
            next_number: AtomicU64::new(0),
            prepared_bytes: AtomicU64::new(0),
            pool: Mutex::default(),
        }
    }

    /// Deletes the spares of an earlier process. Their contents are never needed.
    pub fn remove_leftovers(dir: &Path) {
        let paths = fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| file.path());
        for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION)) {
            if let Err(error) = remove_file(&path) {
                tracing::warn!("cannot delete a spare blob file: {error}");
            }
        }
    }

    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub fn prepared_bytes(&self) -> u64 {
        self.prepared_bytes.load(Ordering::Relaxed)
    }

    /// Writes to a file that holds no data, and counts the bytes.
    pub(super) fn write_zeros(&self, file: &File, zeros: &[u8], offset: u64) -> io::Result<()> {
        self.prepared_bytes
            .fetch_add(zeros.len() as u64, Ordering::Relaxed);
        file.write_all_at(zeros, offset)
    }

    /// Records the demand for one more file.
    pub(super) fn on_segment_closed(&self, now_ns: u64, segment: ActiveSegment) {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        let mut pool = self.pool.lock();
        pool.min_file_bytes = segment.limit - segment.slack();
        pool.expire_demand(now_ns);
        if pool.closed_ns.len() as u64 * segment.limit >= MAX_POOL_BYTES {
            pool.closed_ns.pop_front();
        }
        pool.closed_ns.push_back(now_ns);
    }

    /// Adjusts the pool's capacity to the recent demand, or to zero unless `may_keep`.
    pub fn update_capacity(&self, now_ns: u64, may_keep: bool) {
        let mut pool = self.pool.lock();
        pool.expire_demand(now_ns);
        pool.is_suspended = !may_keep;
    }

    /// Deletes the spares beyond the capacity, and passes each to `before_deletion` first.
    pub fn delete_surplus(&self, mut before_deletion: impl FnMut(&Path)) -> Result<(), StorageError> {
        loop {
            let path = {
                let mut pool = self.pool.lock();
                if pool.files.len() <= pool.capacity() {
                    return Ok(());
                }
                pool.files.remove(0)
            };
            before_deletion(&path);
            remove_file(&path).inspect_err(|_| self.add(path.clone()))?;
        }
    }

    /// Whether there are spares, or soon may be. The cleaner must keep running, so that it deletes them once demand ends.
    pub fn is_in_use(&self) -> bool {
        let pool = self.pool.lock();
        !pool.files.is_empty() || !pool.closed_ns.is_empty()
    }

    /// Returns the time that a segment takes to fill, if the pool is empty although that is short enough for a new spare to be
    /// used before it expires.
    pub(super) fn shortage(&self) -> Option<Duration> {
        let pool = self.pool.lock();
        if !pool.files.is_empty() || pool.capacity() < 2 {
            return None;
        }
        let mut newest_first = pool.closed_ns.iter().rev();
        let fill_ns = newest_first.next()?.saturating_sub(*newest_first.next()?);
        Some(Duration::from_nanos(fill_ns))
    }

    /// Returns an unused name for a spare.
    pub(super) fn new_path(&self) -> PathBuf {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.dir.join(format!("{number}.{EXTENSION}"))
    }

    pub(super) fn add(&self, path: PathBuf) {
        self.pool.lock().files.push(path);
    }

    /// Turns a dead blob into a spare. Returns false if it should be deleted instead.
    pub(super) fn recycle(&self, blob: &Path) -> bool {
        let min_file_bytes = {
            let pool = self.pool.lock();
            if pool.files.len() >= pool.capacity() {
                return false;
            }
            pool.min_file_bytes
        };
        let is_suitable =
            fs::symlink_metadata(blob).is_ok_and(|file| file.is_file() && file.len() >= min_file_bytes);
        let path = self.new_path();
        let is_recycled = is_suitable && fs::rename(blob, &path).is_ok();
        if is_recycled {
            self.add(path);
        }
        is_recycled
    }

    /// Takes a spare. One with another hard link, such as a backup's, is deleted instead of overwritten.
    pub(super) fn take(&self) -> Option<Spare> {
        let path = self.pool.lock().files.pop()?;
        let opened = File::options().write(true).open(&path);
        match opened.and_then(|file| Ok((file.metadata()?, file))) {
            Ok((metadata, file)) if metadata.nlink() == 1 => Some(Spare {
                file,
                path,
                size: metadata.len(),
            }),
            _ => {
                self.discard(path);
                None
            }
        }
    }

    /// Deletes a file that was taken from the pool. If that fails, it returns to the pool, so that an erasure still finds it.
    pub(super) fn discard(&self, path: PathBuf) {
        if let Err(error) = remove_file(&path) {
            tracing::warn!("cannot delete a spare blob file: {error}");
            self.pool.lock().files.insert(0, path);
        }
    }
}
