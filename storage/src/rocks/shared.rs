//! State shared by the log's threads, and the periodic maintenance thread.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::atomic::AtomicCell;

use super::db::LogDb;
use super::error::{abort, is_stale};
use super::log::Parts;
use super::pace::Pace;
use crate::cache::FrameCache;
use crate::folder::{Folder, Lock};
use crate::group::Group;
use crate::log::{GroupId, Kept, StorageError};
use crate::metrics::Metrics;
use crate::options::Options;
use crate::space::Space;
use crate::watermark::{Marks, Watermark};

/// Minimum interval between watermark writes, and so its lag while the disk keeps up.
const WATERMARK_EVERY: Duration = Duration::from_millis(50);
/// Interval between free space checks.
const SPACE_EVERY: Duration = Duration::from_millis(500);

/// Minimum time before reopening the store. Reopening disconnects clients, so this limits the harm if the disk only appears to
/// have space.
const OPEN_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// State shared by the log's threads.
pub struct Shared {
    pub db: LogDb,
    pub options: Options,
    pub metrics: Metrics,
    pub cache: FrameCache,
    pub space: Space,
    pub groups: ArcSwap<BTreeMap<GroupId, Arc<Group>>>,
    /// The segment that receives appends.
    pub active: AtomicU64,
    /// The number of closed segments at the last cleaning pass.
    pub closed: AtomicU64,
    /// The flush pacing of the most recently closed segment.
    pub pace: AtomicCell<Pace>,
    folder: Folder,
    watermark: Watermark,
    /// While loss is being accepted, the watermark keeps these marks, so that an interrupted repair finds the same loss again.
    pub unreported: ArcSwapOption<Marks>,
    is_watermark_old: AtomicBool,
    /// The maintenance thread, which writes the watermark.
    keeper: OnceLock<Thread>,
    read_only: ArcSwap<Option<StorageError>>,
    _lock: Arc<Lock>,
}

impl Shared {
    pub fn new(parts: Parts) -> Shared {
        let Parts {
            unreported,
            folder,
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
            .map(|(id, found)| (id, Arc::new(Group::new(id, found))))
            .collect();
        Shared {
            db,
            metrics: Metrics::default(),
            cache: FrameCache::new(options.cache_bytes),
            space,
            groups: ArcSwap::new(Arc::new(groups)),
            active: AtomicU64::new(recovered.active),
            closed: AtomicU64::new(0),
            pace: AtomicCell::default(),
            folder,
            watermark,
            unreported: ArcSwapOption::from_pointee(unreported),
            is_watermark_old: AtomicBool::new(true),
            keeper: OnceLock::new(),
            read_only: ArcSwap::new(Arc::new(read_only)),
            options,
            _lock: lock,
        }
    }

    pub fn set_read_only(&self, reason: StorageError) {
        self.read_only.store(Arc::new(Some(reason)));
    }

    /// Reacts to an error at run time. Corruption makes the store read-only, because it can no longer prove that it is intact. A
    /// stale handle on a network file system only requires reopening it.
    pub fn found(&self, error: &StorageError) {
        if let StorageError::Io(what) = error
            && is_stale(what)
        {
            self.space.hold(what);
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
    pub fn note_synced(&self) {
        self.watermark.databases().sequence = self.db.raw().latest_sequence_number();
    }

    /// Records how far the manifests have grown. RocksDB appends to them in the background.
    pub fn note_manifests(&self) {
        let marks = self.watermark.databases().manifests;
        for (at, database) in self.folder.databases().iter().enumerate() {
            if let Some(mark) = marks[at].advanced(database) {
                self.watermark.databases().manifests[at] = mark;
                self.watermark_changed();
            }
        }
    }

    /// Marks the watermark as outdated and wakes the maintenance thread.
    pub fn watermark_changed(&self) {
        if !self.is_watermark_old.swap(true, Ordering::AcqRel)
            && let Some(keeper) = self.keeper.get()
        {
            keeper.unpark();
        }
    }

    /// Durably lowers the watermark before a group's log is truncated.
    pub fn lower_watermark(&self) -> Result<(), StorageError> {
        self.watermark.lower(|| self.marks())
    }

    pub fn write_watermark(&self) {
        if !self.is_watermark_old.swap(false, Ordering::AcqRel) {
            return;
        }
        match self.watermark.write(|| self.marks()) {
            Ok(bytes) => drop(
                self.metrics
                    .watermark_bytes
                    .fetch_add(bytes as u64, Ordering::Relaxed),
            ),
            // The previous watermark is still valid, since it only understates what is durable.
            Err(StorageError::Full { .. }) => self.is_watermark_old.store(true, Ordering::Release),
            Err(error) => abort(&error.to_string()),
        }
    }

    fn marks(&self) -> Marks {
        if let Some(marks) = self.unreported.load().as_deref() {
            return marks.clone();
        }
        let groups = self.groups.load();
        let groups = groups.values().filter(|group| group.kept() != Kept::Memory);
        groups.map(|group| (group.id, group.lock().written)).collect()
    }
}

/// Waits for free space and then requests a reopen. It runs for a store that was opened read-only because the disk was full.
pub fn wait_for_room(shared: &Shared, stop: &AtomicBool) {
    let clock = &shared.options.env.clock;
    let began = clock.now_ns();
    while !stop.load(Ordering::Acquire) && shared.space.held().is_none() {
        thread::park_timeout(SPACE_EVERY);
        shared.space.look();
        let is_early = Duration::from_nanos(clock.now_ns().saturating_sub(began)) < OPEN_AGAIN_AFTER;
        if !is_early && shared.space.is_full().is_none() && shared.space.has_room_to_open() {
            shared.space.hold("the disk was full when the store was opened");
        }
    }
}

/// Writes the watermark and checks free space periodically, until `stop` is set.
pub fn keep(shared: &Shared, stop: &AtomicBool) {
    // Only this thread sets it.
    let _ = shared.keeper.set(thread::current());
    let clock = &shared.options.env.clock;
    let since = |at: u64| Duration::from_nanos(clock.now_ns().saturating_sub(at));
    let mut looked = None;
    while !stop.load(Ordering::Acquire) {
        let began = clock.now_ns();
        shared.write_watermark();
        if looked.is_none_or(|at| since(at) >= SPACE_EVERY) {
            looked = Some(began);
            shared.note_manifests();
            shared.space.look();
            shared
                .metrics
                .free_bytes
                .store(shared.space.free_bytes(), Ordering::Relaxed);
        }
        // Wait at least `WATERMARK_INTERVAL`, and until the next space check if the watermark is unchanged.
        while !stop.load(Ordering::Acquire) {
            let is_old = shared.is_watermark_old.load(Ordering::Acquire);
            let until = if is_old { WATERMARK_EVERY } else { SPACE_EVERY };
            let Some(rest) = until.checked_sub(since(began)).filter(|rest| !rest.is_zero()) else {
                break;
            };
            thread::park_timeout(rest);
        }
    }
}
