//! State shared by the log's threads, and the periodic maintenance thread.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::atomic::AtomicCell;

use super::damage::DamageList;
use super::db::LogDb;
use super::error::{abort, is_stale_file_handle};
use super::log::LogParts;
use super::pace::FlushPace;
use crate::cache::FrameCache;
use crate::data_dir::{DataDir, DirLock};
use crate::group::Group;
use crate::log::{Durability, GroupId, StorageError};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::space::SpaceMonitor;
use crate::watermark::{Marks, Watermark};

/// Minimum interval between watermark writes, and so its lag while the disk keeps up.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between free space checks.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of checks without a write or a query of the free space, after which the store is idle.
const CHECKS_UNTIL_IDLE: u32 = 4;
/// Interval between the checks of an idle store. No event reports that another process fills the disk, or that a compaction has
/// extended a manifest.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum time before reopening the store. Reopening disconnects clients, so this limits the harm if the disk only appears to
/// have space.
const REOPEN_DELAY: Duration = Duration::from_secs(10);

/// State shared by the log's threads.
pub struct Shared {
    pub db: LogDb,
    pub options: Options,
    pub metrics: Metrics,
    pub cache: FrameCache,
    pub damage: DamageList,
    pub space: SpaceMonitor,
    pub groups: ArcSwap<BTreeMap<GroupId, Arc<Group>>>,
    /// The bytes of the appends that the writer has yet to complete.
    pub unwritten_bytes: AtomicU64,
    /// The segment that receives appends.
    pub active: AtomicU64,
    /// The number of closed segments at the last cleaning pass.
    pub closed_segments: AtomicU64,
    /// The flush pacing of the most recently closed segment.
    pub pace: AtomicCell<FlushPace>,
    dir: DataDir,
    watermark: Watermark,
    /// While a repair (`accept_loss`) is in progress, the watermark keeps these per-group durable indexes, so that an
    /// interrupted repair finds the same loss again.
    pub frozen_marks: ArcSwapOption<Marks>,
    is_watermark_dirty: AtomicBool,
    /// Free space checks since the last write or query.
    unused_checks: AtomicU32,
    /// The maintenance thread, which writes the watermark.
    maintenance_thread: OnceLock<Thread>,
    read_only: ArcSwap<Option<StorageError>>,
    _lock: Arc<DirLock>,
}

impl Shared {
    pub fn new(parts: LogParts) -> Shared {
        let LogParts {
            frozen_marks,
            dir,
            db,
            options,
            space,
            watermark,
            recovered,
            read_only,
            lock,
        } = parts;
        let groups = recovered.groups.into_iter();
        let groups = groups
            .map(|(id, recovered_group)| (id, Arc::new(Group::new(id, recovered_group))))
            .collect();
        Shared {
            db,
            metrics: Metrics::default(),
            cache: FrameCache::new(options.cache_bytes),
            damage: DamageList::open(dir.path().join("unreadable"), recovered.damaged),
            space,
            groups: ArcSwap::new(Arc::new(groups)),
            unwritten_bytes: AtomicU64::new(0),
            active: AtomicU64::new(recovered.active),
            closed_segments: AtomicU64::new(0),
            pace: AtomicCell::default(),
            dir,
            watermark,
            frozen_marks: ArcSwapOption::from_pointee(frozen_marks),
            is_watermark_dirty: AtomicBool::new(true),
            unused_checks: AtomicU32::new(0),
            maintenance_thread: OnceLock::new(),
            read_only: ArcSwap::new(Arc::new(read_only)),
            options,
            _lock: lock,
        }
    }

    pub fn set_read_only(&self, reason: StorageError) {
        self.read_only.store(Arc::new(Some(reason)));
        self.space.notify_failure();
    }

    /// Reacts to an error at run time. Corruption makes the store read-only, because it can no longer prove that it is intact. A
    /// stale handle on a network file system only requires reopening it.
    pub fn on_error(&self, error: &StorageError) {
        if let StorageError::Io(message) = error
            && is_stale_file_handle(message)
        {
            self.space.request_reopen(message);
        }
        if matches!(error, StorageError::Damaged { .. })
            && self.read_only().is_none()
            && !self.options.accept_loss
        {
            tracing::error!("the store is now read-only: {error}");
            self.set_read_only(error.clone());
        }
    }

    pub fn read_only(&self) -> Option<StorageError> {
        self.read_only.load().as_ref().clone()
    }

    /// Records the sequence number of a synced write. Only the writer calls this, so no other write is in progress.
    pub fn record_synced(&self) {
        self.watermark.databases().sequence = self.db.raw().latest_sequence_number();
    }

    /// RocksDB's sequence number of the last synced write that is recorded.
    pub fn synced_sequence(&self) -> u64 {
        self.watermark.databases().sequence
    }

    /// Records how far the manifests have grown. RocksDB appends to them in the background.
    pub fn record_manifests(&self) {
        let marks = self.watermark.databases().manifests;
        for (at, database) in self.dir.databases().iter().enumerate() {
            if let Some(mark) = marks[at].sync_and_advance(database) {
                self.watermark.databases().manifests[at] = mark;
                self.watermark_changed();
            }
        }
    }

    /// Marks the watermark as outdated and wakes the maintenance thread.
    pub fn watermark_changed(&self) {
        if !self.is_watermark_dirty.swap(true, Ordering::AcqRel)
            && let Some(maintenance_thread) = self.maintenance_thread.get()
        {
            maintenance_thread.unpark();
        }
    }

    /// Keeps the free space current; call it before reading that. Only the first call on an idle store accesses the disk.
    pub fn resume_space_checks(&self) {
        let unused_checks = self.unused_checks.load(Ordering::Acquire);
        if unused_checks >= CHECKS_UNTIL_IDLE {
            self.check_space();
        }
        if unused_checks > 0
            && self.unused_checks.swap(0, Ordering::AcqRel) >= CHECKS_UNTIL_IDLE
            && let Some(maintenance_thread) = self.maintenance_thread.get()
        {
            maintenance_thread.unpark();
        }
    }

    fn check_space(&self) {
        self.space.check();
        self.metrics
            .free_bytes
            .store(self.space.free_bytes(), Ordering::Relaxed);
    }

    /// Durably lowers the watermark before a group's log is truncated.
    pub fn lower_watermark(&self) -> Result<(), StorageError> {
        self.watermark.lower(|| self.marks())
    }

    pub fn write_watermark(&self) {
        if !self.is_watermark_dirty.swap(false, Ordering::AcqRel) {
            return;
        }
        match self.watermark.write(|| self.marks()) {
            Ok(bytes) => drop(
                self.metrics
                    .watermark_bytes
                    .fetch_add(bytes as u64, Ordering::Relaxed),
            ),
            // The previous watermark is still valid, since it only understates what is durable.
            Err(StorageError::Full { .. }) => self.is_watermark_dirty.store(true, Ordering::Release),
            Err(error) => abort(&error.to_string()),
        }
    }

    fn marks(&self) -> Marks {
        if let Some(marks) = self.frozen_marks.load().as_deref() {
            return marks.clone();
        }
        let groups = self.groups.load();
        let groups = groups
            .values()
            .filter(|group| group.durability() != Durability::Memory);
        groups.map(|group| (group.id, group.lock().written)).collect()
    }
}

/// Waits for free space and then requests a reopen. It runs for a store that was opened read-only because the disk was full.
pub fn wait_for_space(shared: &Shared, stop: &AtomicBool) {
    let clock = &shared.options.env.clock;
    let began = clock.now_ns();
    while !stop.load(Ordering::Acquire) && shared.space.reopen_reason().is_none() {
        thread::park_timeout(SPACE_CHECK_INTERVAL);
        shared.space.check();
        let is_early = Duration::from_nanos(clock.now_ns().saturating_sub(began)) < REOPEN_DELAY;
        if !is_early && shared.space.is_full().is_none() && shared.space.has_space_to_open() {
            shared
                .space
                .request_reopen("the disk was full when the store was opened");
        }
    }
}

/// Writes the watermark and checks free space periodically, until `stop` is set.
pub fn run_maintenance(shared: &Shared, stop: &AtomicBool) {
    // Only this thread sets the handle, so this cannot fail.
    let _ = shared.maintenance_thread.set(thread::current());
    let clock = &shared.options.env.clock;
    let since = |at: u64| Duration::from_nanos(clock.now_ns().saturating_sub(at));
    let mut checked_at = None;
    while !stop.load(Ordering::Acquire) {
        let began = clock.now_ns();
        let has_written = shared.is_watermark_dirty.load(Ordering::Acquire);
        shared.write_watermark();
        if checked_at.is_none_or(|at| since(at) >= SPACE_CHECK_INTERVAL) {
            checked_at = Some(began);
            shared.record_manifests();
            shared.check_space();
            shared.unused_checks.fetch_add(1, Ordering::AcqRel);
        }
        if has_written || shared.space.is_full().is_some() {
            shared.unused_checks.store(0, Ordering::Release);
        }
        // Wait at least `WATERMARK_INTERVAL`, and until the next space check if the watermark is unchanged.
        while !stop.load(Ordering::Acquire) {
            let is_dirty = shared.is_watermark_dirty.load(Ordering::Acquire);
            let until = if is_dirty {
                WATERMARK_INTERVAL
            } else if shared.unused_checks.load(Ordering::Acquire) < CHECKS_UNTIL_IDLE {
                SPACE_CHECK_INTERVAL
            } else {
                IDLE_CHECK_INTERVAL
            };
            let Some(remaining) = until
                .checked_sub(since(began))
                .filter(|remaining| !remaining.is_zero())
            else {
                break;
            };
            thread::park_timeout(remaining);
        }
    }
}
