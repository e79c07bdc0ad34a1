//! What the threads of a log share, and what has to be done at intervals.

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

/// How far the watermark is behind, at most, while the disk keeps up.
const WATERMARK_EVERY: Duration = Duration::from_millis(50);
/// How often the free space is looked at.
const SPACE_EVERY: Duration = Duration::from_millis(500);

/// Opening it again ends what clients are at: not more often, where the disk seems to have room and has none.
const OPEN_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// What the threads of a log share.
pub struct Shared {
    pub db: LogDb,
    pub options: Options,
    pub metrics: Metrics,
    pub cache: FrameCache,
    pub space: Space,
    pub groups: ArcSwap<BTreeMap<GroupId, Arc<Group>>>,
    /// The segment that is written to.
    pub active: AtomicU64,
    /// How many were closed at the last cleaning.
    pub closed: AtomicU64,
    /// Of the segment that was closed last.
    pub pace: AtomicCell<Pace>,
    folder: Folder,
    watermark: Watermark,
    /// While loss is being accepted, the watermark keeps these marks, so that an interrupted repair finds the same loss again.
    pub unreported: ArcSwapOption<Marks>,
    is_watermark_old: AtomicBool,
    /// The thread that writes it.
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

    /// Damage that is found while running makes the store read-only: it can not prove that it is whole. Files that a network
    /// file system does not know any more are whole, and have to be opened again.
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

    /// A write to the log was synced. Only the writer calls this, so no other write is under way.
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

    /// Something became durable.
    pub fn watermark_changed(&self) {
        if !self.is_watermark_old.swap(true, Ordering::AcqRel)
            && let Some(keeper) = self.keeper.get()
        {
            keeper.unpark();
        }
    }

    /// Says that a group's log is about to end earlier. Durable when it returns.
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
            // The one before still holds: it says less than there is.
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

/// Waits, for a store that was opened for reading only because the disk was full, until it can be opened as it should.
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

/// Does what has to be done at intervals, until it is stopped.
pub fn keep(shared: &Shared, stop: &AtomicBool) {
    // Nobody else sets it.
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
        // Not more often than it may be behind, and not at all while nothing changes.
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
