//! The in-memory state of one group's log: its bounds, its recent entries, and the location of the others.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::log::{Bounds, Durability, GroupId, Liveness, Note};
use crate::pins::Pins;
use crate::rocks::memory::MemoryCleaner;
use crate::segment_index::{Run, Runs};

/// What an entry of an in-memory group takes in addition to its messages: its header and trailer, its allocations, and its slot.
pub const MEMORY_ENTRY_OVERHEAD_BYTES: u64 = 192;
/// Entries sampled to estimate the size of a range in an in-memory group.
const SIZE_SAMPLES: u64 = 1024;
/// Maximum notes per group.
const MAX_NOTES: usize = 9;

/// One group's log.
pub struct Group {
    pub id: GroupId,
    durability: AtomicU8,
    /// Held from a state change until its operation is queued for the writer, so that both happen in the same order. The writer
    /// never takes it.
    pub submit_order: Mutex<()>,
    state: Mutex<State>,
    liveness: Mutex<Option<Arc<dyn Liveness>>>,
    pub pins: Pins,
    pub memory_cleaner: Mutex<MemoryCleaner>,
}

/// The mutable state of a group's log.
#[derive(Default)]
pub struct State {
    pub first: u64,
    pub next: u64,
    /// One past the last index on disk, including entries that a pending truncation will remove.
    pub written: u64,
    /// Start indexes of the truncations queued for the writer. A reset counts as a truncation at 0.
    pending_truncations: VecDeque<u64>,
    /// Resets queued for the writer. While there are any, `runs` describes the obsolete log.
    pending_resets: u32,
    /// The lowest index at which an entry may still be restored.
    pub next_restorable: u64,
    /// Incremented on each truncation, to invalidate cached frames that may contain removed entries.
    pub truncation_generation: u64,
    /// The segments that hold the entries on disk, by index range. Only the log writer changes this.
    pub runs: Runs,
    tail: VecDeque<Bytes>,
    /// All entries of an in-memory group.
    memory: BTreeMap<u64, Bytes>,
    /// Bytes appended to an in-memory group since it was last cleaned.
    pub uncleaned_bytes: u64,
    notes: [Option<Bytes>; MAX_NOTES],
}

/// The location of an entry.
#[derive(Debug)]
pub enum Location {
    InMemory(Bytes),
    /// In this run's segment, as of the given truncation generation.
    OnDisk(Run, u64),
    Absent,
}

/// A group's log as recovered from disk.
#[derive(Clone, Debug, Default)]
pub struct RecoveredGroup {
    pub first: u64,
    pub runs: Runs,
    pub notes: Vec<(u8, Bytes)>,
}

impl RecoveredGroup {
    /// The next index to append.
    pub fn next(&self) -> u64 {
        self.runs.next().unwrap_or(0).max(self.first)
    }
}

impl Group {
    /// Creates a group from its recovered state. It counts as [`Durability::Synced`] until it is opened.
    pub fn new(id: GroupId, recovered: RecoveredGroup) -> Group {
        let next = recovered.next();
        let below = recovered.runs.iter().filter(|run| run.first < recovered.first);
        let mut state = State {
            first: recovered.first,
            next_restorable: below.last().map_or(0, |run| run.last + 1),
            next,
            written: next,
            runs: recovered.runs,
            ..State::default()
        };
        for (note, value) in recovered.notes {
            if let Some(slot) = state.notes.get_mut(usize::from(note)) {
                *slot = Some(value);
            }
        }
        Group {
            id,
            durability: AtomicU8::new(0),
            submit_order: Mutex::default(),
            state: Mutex::new(state),
            liveness: Mutex::default(),
            pins: Pins::default(),
            memory_cleaner: Mutex::default(),
        }
    }

    /// The group's durability, or `None` if it has not been opened.
    pub fn opened_durability(&self) -> Option<Durability> {
        match self.durability.load(Ordering::Acquire) {
            0 => None,
            1 => Some(Durability::Synced),
            2 => Some(Durability::Async),
            _ => Some(Durability::Memory),
        }
    }

    pub fn durability(&self) -> Durability {
        self.opened_durability().unwrap_or(Durability::Synced)
    }

    pub fn open(&self, durability: Durability) {
        let number = match durability {
            Durability::Synced => 1,
            Durability::Async => 2,
            Durability::Memory => 3,
        };
        if durability == Durability::Memory {
            *self.lock() = State::default();
        }
        self.durability.store(number, Ordering::Release);
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn liveness(&self) -> Option<Arc<dyn Liveness>> {
        self.liveness.lock().clone()
    }

    pub fn set_liveness(&self, liveness: Arc<dyn Liveness>) {
        *self.liveness.lock() = Some(liveness);
    }

    pub fn bounds(&self) -> Bounds {
        let state = self.lock();
        Bounds {
            first: state.first,
            next: state.next,
        }
    }
}

impl State {
    /// Appends entries in memory and returns their first index.
    pub fn append(&mut self, entries: impl IntoIterator<Item = Bytes>, durability: Durability) -> u64 {
        let first = self.next;
        for data in entries {
            match durability {
                Durability::Memory => {
                    self.uncleaned_bytes += data.len() as u64 + MEMORY_ENTRY_OVERHEAD_BYTES;
                    self.memory.insert(self.next, data);
                }
                Durability::Synced | Durability::Async => self.tail.push_back(data),
            }
            self.next += 1;
        }
        if durability == Durability::Memory {
            self.written = self.next;
        }
        first
    }

    pub fn entries_in_memory(&self) -> u64 {
        self.memory.len() as u64
    }

    /// First index in the tail, the recent entries that are kept in memory.
    fn tail_first(&self) -> u64 {
        self.next - self.tail.len() as u64
    }

    /// One past the last index that is on disk and not subject to a pending truncation.
    pub fn durable(&self) -> u64 {
        self.pending_truncations
            .iter()
            .copied()
            .fold(self.written, u64::min)
    }

    /// Evicts the tail up to `last`. Stops at the durable index, because these indexes may have been truncated and reused.
    pub fn evict(&mut self, last: u64) {
        let end = self.durable().min(last.saturating_add(1));
        while self.tail_first() < end && self.tail.pop_front().is_some() {}
    }

    pub fn locate(&self, index: u64) -> Location {
        if index >= self.next {
            return Location::Absent;
        }
        if let Some(data) = self.memory.get(&index) {
            return Location::InMemory(data.clone());
        }
        if let Some(slot) = index.checked_sub(self.tail_first()) {
            return self
                .tail
                .get(slot as usize)
                .map_or(Location::Absent, |data| Location::InMemory(data.clone()));
        }
        match self.runs.find(index) {
            Some(run) if self.pending_resets == 0 => self.location_in_run(run),
            _ => Location::Absent,
        }
    }

    /// Returns the first index at or after `index` that may have an entry, and its location.
    pub fn locate_from(&self, index: u64) -> Option<(u64, Location)> {
        if let Some((index, data)) = self.memory.range(index..).next() {
            return Some((*index, Location::InMemory(data.clone())));
        }
        let tail = self.tail_first();
        match self.runs.at_or_after(index) {
            Some(run) if self.pending_resets == 0 && index < tail && run.first < tail => {
                Some((index.max(run.first), self.location_in_run(run)))
            }
            _ => {
                let index = index.max(tail);
                let data = self.tail.get((index - tail) as usize)?;
                Some((index, Location::InMemory(data.clone())))
            }
        }
    }

    /// Approximate size of the entries in a range.
    pub fn bytes(&self, range: Range<u64>) -> u64 {
        if self.memory.is_empty() {
            return self.runs.bytes(range);
        }
        let step = range
            .end
            .saturating_sub(range.start)
            .div_ceil(SIZE_SAMPLES)
            .max(1);
        let sampled = range.step_by(usize::try_from(step).unwrap_or(usize::MAX));
        let lengths = sampled
            .filter_map(|index| self.memory.get(&index))
            .map(|data| data.len() as u64);
        lengths.sum::<u64>() * step
    }

    fn location_in_run(&self, mut run: Run) -> Location {
        debug_assert_eq!(self.pending_resets, 0, "runs are obsolete during a reset");
        // From the start of the tail on, the run may hold truncated entries that the writer has not removed yet.
        run.last = run.last.min(self.tail_first() - 1);
        Location::OnDisk(run, self.truncation_generation)
    }

    /// Removes the entries from `from` on.
    pub fn truncate(&mut self, from: u64) {
        if from >= self.next {
            return;
        }
        let remaining = from.saturating_sub(self.tail_first()) as usize;
        self.tail.truncate(remaining);
        self.memory.split_off(&from);
        self.next = from;
        self.first = self.first.min(from);
    }

    /// Records a truncation queued for the writer.
    pub fn begin_truncation(&mut self, from: u64) {
        self.pending_truncations.push_back(from);
    }

    /// Drops all entries. The log continues at `next`.
    pub fn reset(&mut self, next: u64) {
        self.tail.clear();
        self.memory.clear();
        (self.first, self.next, self.next_restorable) = (next, next, 0);
    }

    /// Records a reset queued for the writer.
    pub fn begin_reset(&mut self) {
        self.pending_truncations.push_back(0);
        self.pending_resets += 1;
    }

    /// Completes the oldest pending reset, which is now on disk.
    pub fn end_reset(&mut self, next: u64) {
        self.pending_resets -= 1;
        self.written = next;
        self.end_truncation(Runs::default());
    }

    /// Inserts a restored entry of an in-memory group.
    pub fn restore_in_memory(&mut self, index: u64, data: Bytes) {
        self.memory.insert(index, data);
    }

    /// Completes the oldest pending truncation, which is now on disk. `runs` are the remaining runs.
    pub fn end_truncation(&mut self, runs: Runs) {
        self.pending_truncations.pop_front();
        self.truncation_generation += 1;
        self.runs = runs;
    }

    /// Advances the start of the log. If `first` is beyond the end, the log becomes empty and continues there, and the skipped
    /// indexes can be restored.
    pub fn purge(&mut self, first: u64) {
        if first > self.first {
            (self.first, self.next_restorable) = (first, first.min(self.next));
        }
        if self.first > self.next {
            self.tail.clear();
            self.next = self.first;
        }
    }

    pub fn note(&self, note: Note) -> Option<Bytes> {
        self.notes.get(note as usize).cloned().flatten()
    }

    /// Sets a note, or removes it if `value` is `None`.
    pub fn set_note(&mut self, note: Note, value: Option<Bytes>) {
        if let Some(slot) = self.notes.get_mut(note as usize) {
            *slot = value;
        }
    }

    /// Returns up to `limit` purged entries of an in-memory group, starting at `from`.
    pub fn purged_in_memory(&self, from: u64, limit: usize) -> Vec<(u64, Bytes)> {
        let purged = self.memory.range(from.min(self.first)..self.first).take(limit);
        purged.map(|(index, data)| (*index, data.clone())).collect()
    }

    pub fn replace_in_memory(&mut self, index: u64, data: Option<Bytes>) {
        match data {
            Some(data) => drop(self.memory.insert(index, data)),
            None => drop(self.memory.remove(&index)),
        }
    }

    /// Limits a range to the end of the log.
    pub fn clip(&self, range: Range<u64>) -> Range<u64> {
        range.start..range.end.min(self.next)
    }
}
