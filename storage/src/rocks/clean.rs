//! The cleaner: frees dead segments, and mostly dead ones after copying their live data forward.
//!
//! A crash at any point loses nothing. Copies are flushed before the segment index points at them. The state is made durable
//! before data that an older state needs is dropped. Files are deleted only when no index row refers to them. The next pass
//! removes any unreferenced copies or files that a crash leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::copy::Copier;
use super::db::MAX_MEMTABLES;
use super::log::RocksLog;
use super::op::{Op, Relocation};
use super::pace::FlushPace;
use super::rewrite::Rewrites;
use super::shared::Shared;
use super::shrink::FileShrinker;
use super::usage::UsageCache;
use crate::group::Group;
use crate::log::{CleanStats, Durability, Entry, GroupId, StorageError};
use crate::segment_index::{COLD_FLAG, Run};

/// Fraction of dead bytes at which a segment is copied when the disk is full.
const FULL_DISK_GARBAGE_RATIO: f64 = 0.1;

/// Consecutive passes that may fail for lack of space before the store must be reopened. RocksDB takes a while to notice freed
/// space.
const MAX_FAILED_PASSES: u32 = 15;
/// Passes that skip a segment after its copy met damage, so that it does not keep the others from being cleaned.
const SKIPPED_PASSES: u32 = 3;
/// A rewrite leaves small segments behind. The next one merges those below the maximum size divided by this.
const SMALL_SEGMENT_DIVISOR: u64 = 64;

/// State kept between cleaning passes.
pub struct Cleaner {
    next_cold: u64,
    /// The current flush pacing of the cold database.
    pace: FlushPace,
    /// Consecutive passes that failed for lack of space or file descriptors.
    failed_passes: u32,
    /// Files to be truncated incrementally once RocksDB has deleted them.
    shrinker: FileShrinker,
    /// The estimated live bytes of each cold segment when it was written. Until that falls, another copy would free nothing.
    live_when_copied: BTreeMap<u64, u64>,
    usage: UsageCache,
    pub rewrites: Rewrites,
    /// The number of passes for which each segment is still skipped.
    skipped: BTreeMap<u64, u32>,
    /// The active and the referenced segments when no dead file was left; `None` if there may be one.
    swept: Option<(u64, BTreeSet<u64>)>,
    /// Whether the last pass could not delete a spare blob file. Every pass tries again, but only the first failure is logged.
    has_undeletable_spare: bool,
    /// Whether the last pass failed, or may have left work for the next.
    pub has_work_left: bool,
}

/// A group's run in a segment, with its estimated live bytes.
pub struct RunUsage {
    pub group: Arc<Group>,
    pub run: Run,
    pub live_bytes: u64,
    /// The run is pinned, so it is kept entirely, regardless of liveness.
    pub is_pinned: bool,
    /// The group's newest pin number before liveness was checked. A newer pin at relocation time cancels the relocation.
    pub pin: u64,
}

impl Cleaner {
    pub fn new(next_cold: u64) -> Cleaner {
        Cleaner {
            next_cold,
            pace: FlushPace::default(),
            failed_passes: 0,
            shrinker: FileShrinker::default(),
            live_when_copied: BTreeMap::new(),
            usage: UsageCache::default(),
            rewrites: Rewrites::default(),
            skipped: BTreeMap::new(),
            swept: None,
            has_undeletable_spare: false,
            has_work_left: true,
        }
    }

    /// Durably writes entries to a new cold segment, and returns their run.
    pub fn write_cold(
        &mut self,
        shared: &Arc<Shared>,
        group: GroupId,
        entries: Vec<Entry>,
    ) -> Result<Option<Run>, StorageError> {
        let mut copier = Copier::new(shared, self.next_cold);
        let written = copier.write_entries(group, entries);
        self.next_cold = copier.next_unused();
        self.swept = None;
        written
    }

    pub fn clean(
        &mut self,
        log: &RocksLog,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        let stats = self.run_pass(log, checkpoint);
        match &stats {
            Err(error @ (StorageError::Full { .. } | StorageError::TooManyOpenFiles(_))) => {
                self.failed_passes += 1;
                let space = &log.shared().space;
                if self.failed_passes > MAX_FAILED_PASSES && space.has_space_to_open() {
                    space.request_reopen(&error.to_string());
                }
            }
            _ => self.failed_passes = 0,
        }
        stats
    }

    fn run_pass(
        &mut self,
        log: &RocksLog,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        let shared = log.shared();
        let mut stats = CleanStats::default();
        self.has_work_left = true;
        if let Some(reason) = shared.read_only() {
            return Err(StorageError::ReadOnly(reason.to_string()));
        }
        // Spares hold old data. An erasure must release them before it closes the active segment, or the next one could take one.
        self.release_spares(shared)?;
        // Only the erasure depends on this, and the next pass tries again.
        if let Err(error) = self.rewrites.clear_wal(log) {
            tracing::warn!("cannot erase the write-ahead log: {error}");
        }
        self.skipped.retain(|_, passes| {
            *passes -= 1;
            *passes > 0
        });
        let mut is_held_back = !self.skipped.is_empty() || shared.damage.counts().outstanding > 0;
        for group in shared.groups.load_full().values() {
            is_held_back |= group.pins.end() > 0;
            if group.durability() == Durability::Memory {
                stats.bytes_freed += group.memory_cleaner.lock().clean(group);
            }
        }
        let selected = self.select_segments(log);
        // A full disk needs the space now, so skip incremental truncation.
        let is_full = shared.space.is_full().is_some();
        if is_full {
            self.shrinker = FileShrinker::default();
        }
        if !selected.is_empty() {
            let freed: BTreeSet<u64> = selected.keys().copied().collect();
            let estimates: Vec<u64> = selected
                .values()
                .flatten()
                .map(|usage| usage.live_bytes)
                .collect();
            self.live_when_copied
                .retain(|segment, _| !selected.contains_key(segment));
            let pace = shared.pace.load();
            if std::mem::replace(&mut self.pace, pace) != pace {
                shared.db.set_pace(true, pace);
            }
            let mut copier = Copier::new(shared, self.next_cold);
            let moved = copy_live_data(&mut copier, selected, &mut stats, &mut self.skipped);
            if moved.as_ref().is_err_and(StorageError::is_damage) {
                // The partial copy gets a file of its own, which the next pass deletes.
                let _ = copier.finish();
            }
            let written = self.next_cold..copier.next_unused();
            self.swept = None;
            // Advance even after a failure, so that a partly written cold segment is never reused.
            self.next_cold = copier.next_unused();
            let moved = moved?;
            for (moved, live) in moved.iter().zip(estimates) {
                if let Some(to) = moved.to {
                    *self.live_when_copied.entry(to.segment).or_default() += live;
                }
            }
            checkpoint()?;
            log.call(|done| Op::Relocate { moved, done })?;
            // A pin has cancelled some of the relocations, so the sources and the copies both have unlisted frames.
            if !referenced_segments(shared).is_disjoint(&freed) {
                self.rewrites.add_stale(freed.iter().copied().chain(written));
            }
            shared
                .metrics
                .segments_freed
                .fetch_add(stats.segments_freed, Ordering::Relaxed);
            shared
                .metrics
                .cold_bytes
                .fetch_add(stats.bytes_copied, Ordering::Relaxed);
            if !is_full {
                let blobs = freed.iter().map(|segment| shared.db.blobs.path(*segment));
                self.shrinker.open(blobs);
                self.shrinker.open(shared.db.frames(false)?.paths(&freed)?);
                self.shrinker.open(shared.db.frames(true)?.paths(&freed)?);
            }
        }
        self.delete_files(log)?;
        self.shrinker.shrink();
        self.has_work_left = is_held_back
            || stats != CleanStats::default()
            || self.swept.is_none()
            || !self.shrinker.is_empty()
            || shared.db.blobs.spares.is_in_use()
            || shared.space.free_space().is_low();
        Ok(stats)
    }

    /// Sets the number of spare blob files to keep, and deletes the others.
    fn release_spares(&mut self, shared: &Shared) -> Result<(), StorageError> {
        let spares = &shared.db.blobs.spares;
        let may_keep = !self.rewrites.has_erasure() && !shared.space.free_space().is_low();
        spares.update_capacity(shared.options.env.clock.now_ns(), may_keep);
        let deleted = spares.delete_surplus(|path| self.shrinker.open([path.to_owned()]));
        let is_logged = std::mem::replace(&mut self.has_undeletable_spare, deleted.is_err());
        match deleted {
            // Only an erasure depends on the deletion. Other passes go on to free what they can.
            Err(error) if !self.rewrites.has_erasure() => {
                if !is_logged {
                    tracing::warn!("cannot delete a spare blob file: {error}");
                }
                Ok(())
            }
            deleted => deleted,
        }
    }

    /// Selects the closed segments that are dead or worth copying, within one pass's copy budget.
    fn select_segments(&mut self, log: &RocksLog) -> BTreeMap<u64, Vec<RunUsage>> {
        let shared = log.shared();
        let options = &shared.options;
        let is_full = shared.space.is_full().is_some();
        // On a full disk every freed byte counts, but there is little space for copies.
        let garbage_ratio = if is_full {
            FULL_DISK_GARBAGE_RATIO
        } else {
            options.garbage_ratio
        };
        let mut budget = if is_full {
            options.max_copy_bytes.min(options.segment_bytes)
        } else {
            options.max_copy_bytes
        };
        // Live bytes are an estimate, so there must be space to copy a segment whole.
        let mut space = shared.space.free_bytes() / 2;
        let mut selected = BTreeMap::new();
        let mut rewrite_budget = if is_full { 0 } else { options.segment_bytes };
        let closed = self.usage.segment_usage(shared);
        let is_copyable = |segment: u64, usages: &[RunUsage]| {
            !self.skipped.contains_key(&segment)
                && !shared.damage.affects(segment)
                && !usages.iter().any(|usage| self.rewrites.must_wait(usage))
        };
        let has_rewrite = closed
            .iter()
            .any(|(segment, usages)| self.rewrites.contains(*segment) && is_copyable(*segment, usages));
        shared
            .closed_segments
            .store(closed.len() as u64, Ordering::Relaxed);
        for (segment, usages) in closed {
            let bytes: u64 = usages.iter().map(|usage| usage.run.bytes).sum();
            let live: u64 = usages.iter().map(|usage| usage.live_bytes).sum();
            let dead = bytes.saturating_sub(live);
            let is_worth_it = dead as f64 >= bytes as f64 * garbage_ratio && dead > 0;
            let is_unchanged = self
                .live_when_copied
                .get(&segment)
                .is_some_and(|live_then| live >= *live_then);
            if live > 0 {
                if bytes > space || !is_copyable(segment, &usages) {
                    continue;
                }
                let is_merged = has_rewrite && bytes < options.segment_bytes / SMALL_SEGMENT_DIVISOR;
                if rewrite_budget > 0 && (is_merged || self.rewrites.contains(segment)) {
                    rewrite_budget = rewrite_budget.saturating_sub(bytes);
                } else if !is_worth_it || is_unchanged || live > budget {
                    continue;
                }
                space -= bytes;
            }
            budget -= live.min(budget);
            selected.insert(segment, usages);
        }
        // Copying may fail on a full disk, so free the entirely dead segments first.
        if is_full && selected.values().any(|usages| is_dead(usages)) {
            selected.retain(|_, usages| is_dead(usages));
        }
        selected
    }

    /// Deletes the files of segments that no run refers to. Files still in level 0 are left for a later pass.
    fn delete_files(&mut self, log: &RocksLog) -> Result<(), StorageError> {
        let shared = log.shared();
        let active = shared.active.load(Ordering::Acquire);
        let referenced = referenced_segments(shared);
        if self
            .swept
            .as_ref()
            .is_none_or(|(then, segments)| *then != active || *segments != referenced)
        {
            self.swept = None;
            if !self.sweep(shared, active, &referenced)? {
                self.swept = Some((active, referenced.clone()));
            }
        }
        let is_erasing = self.rewrites.has_erasure();
        let untrimmed = shared.db.blobs.trim_tails(is_erasing);
        if is_erasing {
            self.rewrites.add_stale(untrimmed);
        }
        self.rewrites.on_pass_ended(&referenced, self.swept.is_none());
        Ok(())
    }

    /// Deletes the files of the closed segments that are not `referenced`. Returns whether any is left.
    fn sweep(
        &mut self,
        shared: &Shared,
        active: u64,
        referenced: &BTreeSet<u64>,
    ) -> Result<bool, StorageError> {
        // A dead segment that is still being flushed has no file yet. Only the latest ones can be in that state.
        let mut latest = active.saturating_sub(MAX_MEMTABLES as u64)..active;
        let mut has_dead_files =
            shared.db.is_flushing() && latest.any(|segment| !referenced.contains(&segment));
        shared
            .db
            .blobs
            .delete(|segment| segment < active && !referenced.contains(&segment))?;
        for (is_cold, segments) in [(false, 0..active), (true, COLD_FLAG..self.next_cold)] {
            let frames = shared.db.frames(is_cold)?;
            let mut from = segments.start;
            for to in referenced.range(segments.clone()).copied().chain([segments.end]) {
                if to > from {
                    frames.delete_files(from..to)?;
                }
                from = to + 1;
            }
            let is_dead = |segment| segments.contains(&segment) && !referenced.contains(&segment);
            for in_file in frames.segments_by_file()? {
                if in_file.clone().all(is_dead) {
                    has_dead_files = true;
                } else if in_file.clone().any(is_dead) {
                    self.rewrites.add_stale(in_file);
                }
            }
        }
        Ok(has_dead_files)
    }
}

fn referenced_segments(shared: &Shared) -> BTreeSet<u64> {
    let mut referenced = BTreeSet::new();
    for group in shared.groups.load_full().values() {
        referenced.extend(group.lock().runs.iter().map(|run| run.segment));
    }
    referenced
}

/// Returns the number and total size of the closed segments, without consulting [`Liveness`](crate::Liveness).
pub fn closed_segment_stats(log: &RocksLog) -> (u64, u64) {
    let active = log.shared().active.load(Ordering::Acquire);
    let mut segments = BTreeSet::new();
    let mut bytes = 0;
    for group in log.shared().groups.load().values() {
        let state = group.lock();
        let closed = |run: &&Run| run.is_cold() || run.segment < active;
        for run in state.runs.iter().filter(closed) {
            segments.insert(run.segment);
            bytes += run.bytes;
        }
    }
    (segments.len() as u64, bytes)
}

/// Copies the live data of the selected segments and flushes it.
fn copy_live_data(
    copier: &mut Copier<'_>,
    selected: BTreeMap<u64, Vec<RunUsage>>,
    stats: &mut CleanStats,
    skipped: &mut BTreeMap<u64, u32>,
) -> Result<Vec<Relocation>, StorageError> {
    let mut moved = Vec::new();
    for (segment, usages) in selected {
        let before: u64 = usages.iter().map(|usage| usage.run.bytes).sum();
        let copied = if is_dead(&usages) {
            drop_all(&usages)
        } else {
            copier.copy(segment, &usages).inspect_err(|error| {
                if error.is_damage() {
                    skipped.insert(segment, SKIPPED_PASSES);
                }
            })?
        };
        let after: u64 = copied
            .iter()
            .filter_map(|moved| moved.to)
            .map(|run| run.bytes)
            .sum();
        stats.segments_freed += 1;
        stats.bytes_copied += after;
        stats.bytes_freed += before.saturating_sub(after);
        moved.extend(copied);
    }
    copier.finish()?;
    Ok(moved)
}

fn drop_all(usages: &[RunUsage]) -> Vec<Relocation> {
    let dropped = |usage: &RunUsage| Relocation {
        group: usage.group.clone(),
        pin: usage.pin,
        from: usage.run,
        to: None,
    };
    usages.iter().map(dropped).collect()
}

/// Whether a segment has no live data.
fn is_dead(usages: &[RunUsage]) -> bool {
    usages.iter().all(|usage| usage.live_bytes == 0)
}
