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
use super::op::{Moved, Op};
use super::pace::Pace;
use super::shrink::Held;
use crate::directory::{COLD, Run};
use crate::group::Group;
use crate::log::{Cleaned, Kept, StorageError};

/// Fraction of dead bytes at which a segment is copied when the disk is full.
const FULL_GARBAGE: f64 = 0.1;

/// Consecutive passes that may fail for lack of space before the store must be reopened. RocksDB takes a while to notice freed
/// space.
const MAX_REFUSED: u32 = 15;

/// State kept between cleaning passes.
pub struct Cleaner {
    next_cold: u64,
    memory: MemoryCleaner,
    /// The current flush pacing of the cold database.
    pace: Pace,
    /// Consecutive passes that failed for lack of space or file descriptors.
    refused: u32,
    /// Files to be truncated incrementally once RocksDB has deleted them.
    held: Held,
    /// The estimated live bytes of each cold segment when it was written. Until that falls, another copy would free nothing.
    copied: BTreeMap<u64, u64>,
}

/// A group's run in a segment, with its estimated live bytes.
pub struct Piece {
    pub group: Arc<Group>,
    pub run: Run,
    pub live: u64,
    /// The run is pinned, so it is kept entirely, regardless of liveness.
    pub is_pinned: bool,
    /// The group's newest pin number before liveness was checked.
    pub pin: u64,
}

impl Cleaner {
    pub fn new(next_cold: u64) -> Cleaner {
        Cleaner {
            next_cold,
            memory: MemoryCleaner::default(),
            pace: Pace::default(),
            refused: 0,
            held: Held::default(),
            copied: BTreeMap::new(),
        }
    }

    pub fn clean(
        &mut self,
        log: &RocksLog,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<Cleaned, StorageError> {
        let cleaned = self.free(log, checkpoint);
        match &cleaned {
            Err(error @ (StorageError::Full { .. } | StorageError::NoFiles(_))) => {
                self.refused += 1;
                let space = &log.shared().space;
                if self.refused > MAX_REFUSED && space.has_room_to_open() {
                    space.hold(&error.to_string());
                }
            }
            _ => self.refused = 0,
        }
        cleaned
    }

    fn free(
        &mut self,
        log: &RocksLog,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<Cleaned, StorageError> {
        let shared = log.shared();
        let mut cleaned = Cleaned::default();
        if let Some(reason) = shared.read_only() {
            return Err(StorageError::ReadOnly(reason.to_string()));
        }
        for group in shared.groups.load_full().values() {
            if group.kept() == Kept::Memory {
                cleaned.bytes_freed += self.memory.clean(group);
            }
        }
        let found = self.find(log);
        // A full disk needs the space now, so skip incremental truncation.
        let is_full = shared.space.is_full().is_some();
        if is_full {
            self.held = Held::default();
        }
        if !found.is_empty() {
            let freed = found.keys().copied().collect();
            let estimates: Vec<u64> = found.values().flatten().map(|piece| piece.live).collect();
            self.copied.retain(|segment, _| !found.contains_key(segment));
            let pace = shared.pace.load();
            if std::mem::replace(&mut self.pace, pace) != pace {
                shared.db.set_pace(true, pace);
            }
            let mut copier = Copier::new(shared, self.next_cold);
            let moved = copy(&mut copier, found, &mut cleaned);
            // Advance even after a failure, so that a partly written cold segment is never reused.
            self.next_cold = copier.next();
            let moved = moved?;
            for (moved, live) in moved.iter().zip(estimates) {
                if let Some(to) = moved.to {
                    *self.copied.entry(to.segment).or_default() += live;
                }
            }
            checkpoint()?;
            relocate(log, moved)?;
            shared
                .metrics
                .segments_freed
                .fetch_add(cleaned.segments_freed, Ordering::Relaxed);
            shared
                .metrics
                .cold_bytes
                .fetch_add(cleaned.bytes_copied, Ordering::Relaxed);
            if !is_full {
                self.held.open(shared.db.frames(false)?.paths(&freed)?);
                self.held.open(shared.db.frames(true)?.paths(&freed)?);
            }
        }
        self.delete_files(log)?;
        self.held.shrink();
        Ok(cleaned)
    }

    /// Selects the closed segments that are dead or worth copying, within one pass's copy budget.
    fn find(&self, log: &RocksLog) -> BTreeMap<u64, Vec<Piece>> {
        let shared = log.shared();
        let options = &shared.options;
        let is_full = shared.space.is_full().is_some();
        // On a full disk every freed byte counts, but there is little space for copies.
        let garbage = if is_full { FULL_GARBAGE } else { options.garbage };
        let mut budget = match is_full {
            true => options.clean_bytes.min(options.segment_bytes),
            false => options.clean_bytes,
        };
        // Live bytes are an estimate, so there must be space to copy a segment whole.
        let mut space = shared.space.free_bytes() / 2;
        let mut found = BTreeMap::new();
        let closed = census(log);
        shared.closed.store(closed.len() as u64, Ordering::Relaxed);
        for (segment, pieces) in closed {
            let bytes: u64 = pieces.iter().map(|piece| piece.run.bytes).sum();
            let live: u64 = pieces.iter().map(|piece| piece.live).sum();
            let dead = bytes.saturating_sub(live);
            let is_worth_it = dead as f64 >= bytes as f64 * garbage && dead > 0;
            let is_unchanged = self.copied.get(&segment).is_some_and(|then| live >= *then);
            if live > 0 {
                if !is_worth_it || is_unchanged || live > budget || bytes > space {
                    continue;
                }
                space -= bytes;
            }
            budget -= live.min(budget);
            found.insert(segment, pieces);
        }
        // Copying may fail on a full disk, so free the entirely dead segments first.
        if is_full && found.values().any(|pieces| is_dead(pieces)) {
            found.retain(|_, pieces| is_dead(pieces));
        }
        found
    }

    /// Deletes the files of segments that no run refers to. Files still in level 0 are left for a later pass.
    fn delete_files(&self, log: &RocksLog) -> Result<(), StorageError> {
        let shared = log.shared();
        let active = shared.active.load(Ordering::Acquire);
        let mut named = BTreeSet::new();
        for group in shared.groups.load_full().values() {
            named.extend(group.lock().runs.iter().map(|run| run.segment));
        }
        for (is_cold, segments) in [(false, 0..active), (true, COLD..self.next_cold)] {
            let frames = shared.db.frames(is_cold)?;
            let named = named.range(segments.clone()).copied();
            let mut from = segments.start;
            for to in named.chain([segments.end]) {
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
pub fn segments(log: &RocksLog) -> (u64, u64) {
    let active = log.shared().active.load(Ordering::Acquire);
    let (mut segments, mut bytes) = (BTreeSet::new(), 0);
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
fn census(log: &RocksLog) -> BTreeMap<u64, Vec<Piece>> {
    let active = log.shared().active.load(Ordering::Acquire);
    let mut segments: BTreeMap<u64, Vec<Piece>> = BTreeMap::new();
    for group in log.shared().groups.load_full().values() {
        let (first, runs) = {
            let state = group.lock();
            (state.first, state.runs.iter().copied().collect::<Vec<_>>())
        };
        // Read the pins before checking liveness. A later pin is detected when the runs are relocated.
        let (pin, pinned) = (group.pins.newest(), group.pins.end());
        for run in runs
            .into_iter()
            .filter(|run| run.is_cold() || run.segment < active)
        {
            let is_pinned = run.first < pinned;
            let live = if is_pinned {
                run.bytes
            } else {
                live(group, &run, first)
            };
            segments.entry(run.segment).or_default().push(Piece {
                group: group.clone(),
                run,
                live,
                is_pinned,
                pin,
            });
        }
    }
    segments
}

/// Estimates the live bytes of a run. `first` is the group's first unpurged index.
fn live(group: &Group, run: &Run, first: u64) -> u64 {
    // An unopened group has no liveness information, so keep everything.
    if group.opened().is_none() || first <= run.first {
        return run.bytes;
    }
    let purged_end = first.min(run.last + 1);
    let whole = u128::from(run.last - run.first + 1);
    let unpurged = u128::from(run.bytes) * u128::from(run.last + 1 - purged_end) / whole;
    let unpurged = u64::try_from(unpurged).unwrap_or(run.bytes);
    let is_any = u64::from(purged_end <= run.last);
    let purged = group
        .liveness()
        .map_or(0, |liveness| liveness.live_bytes(run.first..purged_end));
    // Saturate, because `u64::MAX` stands for unknown liveness.
    purged.saturating_add(unpurged.max(is_any)).min(run.bytes)
}

/// Copies the live data of the selected segments and flushes it.
fn copy(
    copier: &mut Copier<'_>,
    found: BTreeMap<u64, Vec<Piece>>,
    cleaned: &mut Cleaned,
) -> Result<Vec<Moved>, StorageError> {
    let mut moved = Vec::new();
    for (segment, pieces) in found {
        let before: u64 = pieces.iter().map(|piece| piece.run.bytes).sum();
        let copied = if is_dead(&pieces) {
            drop_all(&pieces)
        } else {
            copier.copy(segment, &pieces)?
        };
        let after: u64 = copied
            .iter()
            .filter_map(|moved| moved.to)
            .map(|run| run.bytes)
            .sum();
        cleaned.segments_freed += 1;
        cleaned.bytes_copied += after;
        cleaned.bytes_freed += before.saturating_sub(after);
        moved.extend(copied);
    }
    copier.finish()?;
    Ok(moved)
}

fn drop_all(pieces: &[Piece]) -> Vec<Moved> {
    let dropped = |piece: &Piece| Moved {
        group: piece.group.clone(),
        pin: piece.pin,
        from: piece.run,
        to: None,
    };
    pieces.iter().map(dropped).collect()
}

/// Whether a segment has no live data.
fn is_dead(pieces: &[Piece]) -> bool {
    pieces.iter().all(|piece| piece.live == 0)
}

/// Has the writer point the segment index at the copies, and waits until that is durable.
fn relocate(log: &RocksLog, moved: Vec<Moved>) -> Result<(), StorageError> {
    let (done, finished) = mpsc::sync_channel(1);
    log.send(Op::Move {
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
    use crate::group::Found;
    use crate::log::{GroupId, Liveness};

    /// Reports the live size as unknown.
    struct Unknown;

    impl Liveness for Unknown {
        fn live_bytes(&self, _: Range<u64>) -> u64 {
            u64::MAX
        }

        fn strip(&self, _: u64, entry: &Bytes) -> Option<Bytes> {
            Some(entry.clone())
        }
    }

    #[test]
    fn a_run_of_which_nobody_knows_what_is_needed_is_needed() {
        let group = Group::new(GroupId(1), Found::default());
        group.open(Kept::Synced);
        group.set_liveness(Arc::new(Unknown));
        // A sparse run, as in a cold segment: the share of its one unpurged entry rounds down to zero bytes.
        let run = Run {
            first: 0,
            last: 9_999,
            segment: COLD,
            bytes: 1000,
        };
        for first in [1, 5_000, 9_999, 10_000] {
            assert_eq!(live(&group, &run, first), run.bytes, "{first}");
        }
    }
}
