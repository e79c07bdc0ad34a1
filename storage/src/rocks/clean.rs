//! The cleaner: frees dead segments, and mostly dead ones after copying their live data forward.
//!
//! A crash at any point loses nothing. Copies are flushed before the segment index points at them. The state is made durable
//! before data that an older state needs is dropped. Files are deleted only when no index row refers to them. The next pass
//! removes any unreferenced copies or files that a crash leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;

use super::copy::Copier;
use super::log::RocksLog;
use super::memory::MemoryCleaner;
use super::op::{Op, Relocation};
use super::pace::FlushPace;
use super::shrink::FileShrinker;
use crate::group::Group;
use crate::log::{CleanStats, Durability, StorageError};
use crate::segment_index::{COLD_FLAG, Run};

/// Fraction of dead bytes at which a segment is copied when the disk is full.
const FULL_DISK_GARBAGE_RATIO: f64 = 0.1;

/// Consecutive passes that may fail for lack of space before the store must be reopened. RocksDB takes a while to notice freed
/// space.
const MAX_FAILED_PASSES: u32 = 15;

/// State kept between cleaning passes.
pub struct Cleaner {
    next_cold: u64,
    memory: MemoryCleaner,
    /// The current flush pacing of the cold database.
    pace: FlushPace,
    /// Consecutive passes that failed for lack of space or file descriptors.
    failed_passes: u32,
    /// Files to be truncated incrementally once RocksDB has deleted them.
    shrinker: FileShrinker,
    /// The estimated live bytes of each cold segment when it was written. Until that falls, another copy would free nothing.
    live_when_copied: BTreeMap<u64, u64>,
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
            memory: MemoryCleaner::default(),
            pace: FlushPace::default(),
            failed_passes: 0,
            shrinker: FileShrinker::default(),
            live_when_copied: BTreeMap::new(),
        }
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
        if let Some(reason) = shared.read_only() {
            return Err(StorageError::ReadOnly(reason.to_string()));
        }
        for group in shared.groups.load_full().values() {
            if group.durability() == Durability::Memory {
                stats.bytes_freed += self.memory.clean(group);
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
            let moved = copy_live_data(&mut copier, selected, &mut stats);
            // Advance even after a failure, so that a partly written cold segment is never reused.
            self.next_cold = copier.next_unused();
            let moved = moved?;
            for (moved, live) in moved.iter().zip(estimates) {
                if let Some(to) = moved.to {
                    *self.live_when_copied.entry(to.segment).or_default() += live;
                }
            }
            checkpoint()?;
            relocate(log, moved)?;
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
        Ok(stats)
    }

    /// Selects the closed segments that are dead or worth copying, within one pass's copy budget.
    fn select_segments(&self, log: &RocksLog) -> BTreeMap<u64, Vec<RunUsage>> {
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
        let closed = segment_usage(log);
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
                if !is_worth_it || is_unchanged || live > budget || bytes > space {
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
    fn delete_files(&self, log: &RocksLog) -> Result<(), StorageError> {
        let shared = log.shared();
        let active = shared.active.load(Ordering::Acquire);
        let mut referenced = BTreeSet::new();
        for group in shared.groups.load_full().values() {
            referenced.extend(group.lock().runs.iter().map(|run| run.segment));
        }
        let is_dead = |segment| segment < active && !referenced.contains(&segment);
        shared.db.blobs.delete(is_dead)?;
        for (is_cold, segments) in [(false, 0..active), (true, COLD_FLAG..self.next_cold)] {
            let frames = shared.db.frames(is_cold)?;
            let referenced = referenced.range(segments.clone()).copied();
            let mut from = segments.start;
            for to in referenced.chain([segments.end]) {
                if to > from {
                    frames.delete_files(from..to)?;
                }
                from = to + 1;
            }
        }
        Ok(())
    }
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

/// Returns the runs of each closed segment, with their live sizes.
fn segment_usage(log: &RocksLog) -> BTreeMap<u64, Vec<RunUsage>> {
    let active = log.shared().active.load(Ordering::Acquire);
    let mut segments: BTreeMap<u64, Vec<RunUsage>> = BTreeMap::new();
    for group in log.shared().groups.load_full().values() {
        let (first, runs) = {
            let state = group.lock();
            (state.first, state.runs.iter().copied().collect::<Vec<_>>())
        };
        // Read the pins before checking liveness. A later pin is detected when the runs are relocated.
        let pin = group.pins.newest_number();
        let pinned = group.pins.end();
        for run in runs
            .into_iter()
            .filter(|run| run.is_cold() || run.segment < active)
        {
            let is_pinned = run.first < pinned;
            let live = if is_pinned {
                run.bytes
            } else {
                live_bytes(group, &run, first)
            };
            segments.entry(run.segment).or_default().push(RunUsage {
                group: group.clone(),
                run,
                live_bytes: live,
                is_pinned,
                pin,
            });
        }
    }
    segments
}

/// Estimates the live bytes of a run. `first` is the group's first unpurged index.
fn live_bytes(group: &Group, run: &Run, first: u64) -> u64 {
    // An unopened group has no liveness information, so keep everything.
    if group.opened_durability().is_none() || first <= run.first {
        return run.bytes;
    }
    let purged_end = first.min(run.last + 1);
    let entry_count = u128::from(run.last - run.first + 1);
    let unpurged = u128::from(run.bytes) * u128::from(run.last + 1 - purged_end) / entry_count;
    let unpurged = u64::try_from(unpurged).unwrap_or(run.bytes);
    let min_unpurged = u64::from(purged_end <= run.last);
    let purged = group
        .liveness()
        .map_or(0, |liveness| liveness.live_bytes(run.first..purged_end));
    // Saturate, because `u64::MAX` stands for unknown liveness.
    purged.saturating_add(unpurged.max(min_unpurged)).min(run.bytes)
}

/// Copies the live data of the selected segments and flushes it.
fn copy_live_data(
    copier: &mut Copier<'_>,
    selected: BTreeMap<u64, Vec<RunUsage>>,
    stats: &mut CleanStats,
) -> Result<Vec<Relocation>, StorageError> {
    let mut moved = Vec::new();
    for (segment, usages) in selected {
        let before: u64 = usages.iter().map(|usage| usage.run.bytes).sum();
        let copied = if is_dead(&usages) {
            drop_all(&usages)
        } else {
            copier.copy(segment, &usages)?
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

/// Has the writer point the segment index at the copies, and waits until that is durable.
fn relocate(log: &RocksLog, moved: Vec<Relocation>) -> Result<(), StorageError> {
    let (done, finished) = mpsc::sync_channel(1);
    log.send(Op::Relocate {
        moved,
        done: Box::new(move |result| {
            // The receiver is waiting below, so this cannot fail.
            let _ = done.send(result);
        }),
    });
    finished
        .recv()
        .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use bytes::Bytes;

    use super::*;
    use crate::group::RecoveredGroup;
    use crate::log::{GroupId, Liveness};

    /// Reports the live size as unknown.
    struct UnknownLiveness;

    impl Liveness for UnknownLiveness {
        fn live_bytes(&self, _: Range<u64>) -> u64 {
            u64::MAX
        }

        fn strip(&self, _: u64, entry: &Bytes) -> Option<Bytes> {
            Some(entry.clone())
        }
    }

    #[test]
    fn run_with_unknown_liveness_is_entirely_live() {
        let group = Group::new(GroupId(1), RecoveredGroup::default());
        group.open(Durability::Synced);
        group.set_liveness(Arc::new(UnknownLiveness));
        // A sparse run, as in a cold segment: the share of its one unpurged entry rounds down to zero bytes.
        let run = Run {
            first: 0,
            last: 9_999,
            segment: COLD_FLAG,
            bytes: 1000,
        };
        for first in [1, 5_000, 9_999, 10_000] {
            assert_eq!(live_bytes(&group, &run, first), run.bytes, "{first}");
        }
    }
}
