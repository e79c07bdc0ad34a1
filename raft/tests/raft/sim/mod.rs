//! A simulated log and state store that can crash after any step.
#![allow(dead_code)] // each test module uses only some of these helpers

pub mod list_machine;
pub mod net;
mod rows;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::{self, Sender};
use mainstem_storage::log::{CleanStats, Completion};
use mainstem_storage::state::Op as RowOp;
use mainstem_storage::{
    Batch, Bounds, Durability, Entry, GroupId, LiveEntries, LogStore, Note, Pin, Pins, StorageError,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

#[derive(Clone)]
enum Op {
    Append(GroupId, Vec<Entry>),
    Truncate(GroupId, u64),
    Purge(GroupId, u64, Bytes),
    Note(GroupId, Note, Bytes),
    RemoveNote(GroupId, Note),
    Reset(GroupId, u64, Bytes),
    Restore(GroupId, Vec<Entry>),
}

#[derive(Default)]
struct Log {
    durability: Option<Durability>,
    first: u64,
    entries: BTreeMap<u64, Bytes>,
    notes: BTreeMap<Note, Bytes>,
    next: u64,
    durable: u64,
}

/// The simulated disk's contents, pending writes and injected faults.
#[derive(Default)]
struct DiskState {
    logs: BTreeMap<GroupId, Log>,
    rows: BTreeMap<Vec<u8>, Bytes>,
    /// Unsynced log operations and row batches. A crash keeps a prefix of each list.
    ops: Vec<Op>,
    batches: Vec<Batch>,
    durable_ops: Vec<Op>,
    durable_batches: Vec<Batch>,
    steps: u64,
    crash_at: Option<u64>,
    crash_after_note: Option<Note>,
    crashed: bool,
    /// Callbacks of operations pending on a crashed disk. They are held until [`Disk::crash`] drops them.
    parked: Option<Vec<Completion>>,
    full_error: Option<StorageError>,
    damaged_index: Option<u64>,
    pins: BTreeMap<GroupId, Pins>,
    /// Indexes of the entries restored from snapshots.
    restored: Vec<u64>,
    /// Duration of an fsync, on tokio's clock.
    fsync_latency: Duration,
    /// No fsync completes while this is set.
    is_hung: watch::Sender<bool>,
}

/// The number of operations to make durable, and the callback to run afterwards.
type SyncRequest = (usize, Completion);

/// The background worker that makes operations durable.
#[derive(Clone)]
enum Writer {
    /// Syncs immediately.
    Thread(Sender<SyncRequest>),
    /// Syncs after a delay on tokio's clock.
    Task(mpsc::Sender<SyncRequest>),
}

/// A node's storage, in memory.
#[derive(Clone)]
pub struct Disk {
    state: Arc<Mutex<DiskState>>,
    writer: Writer,
}

/// The writes that survived a crash.
#[derive(Clone, Default)]
pub struct CrashImage {
    ops: Vec<Op>,
    batches: Vec<Batch>,
}

impl DiskState {
    fn from_image(image: CrashImage) -> Arc<Mutex<DiskState>> {
        let mut state = DiskState::default();
        image.ops.iter().for_each(|op| state.apply(op));
        image.batches.iter().for_each(|batch| state.write(batch));
        for log in state.logs.values_mut() {
            log.durable = log.next;
        }
        state.durable_ops = image.ops;
        state.durable_batches = image.batches;
        state.parked = Some(Vec::new());
        Arc::new(Mutex::new(state))
    }

    /// Counts one disk step. Returns `false` if the disk has crashed.
    fn step(&mut self) -> bool {
        self.steps += 1;
        if self.crash_at.is_some_and(|at| self.steps >= at) {
            self.crashed = true;
        }
        !self.crashed
    }

    fn apply(&mut self, op: &Op) {
        match op {
            Op::Append(group, entries) => {
                let log = self.logs.entry(*group).or_default();
                for entry in entries {
                    assert_eq!(entry.index, log.next, "appended out of order");
                    log.entries.insert(entry.index, entry.data.clone());
                    log.next = entry.index + 1;
                }
            }
            Op::Truncate(group, from) => {
                let log = self.logs.entry(*group).or_default();
                log.entries.split_off(from);
                log.next = (*from).max(log.first);
                log.durable = log.durable.min(log.next);
            }
            Op::Purge(group, first, note) => {
                let log = self.logs.entry(*group).or_default();
                log.first = log.first.max(*first);
                log.next = log.next.max(*first);
                log.durable = log.durable.max(*first);
                log.notes.insert(Note::Purged, note.clone());
            }
            Op::RemoveNote(group, note) => {
                self.logs.entry(*group).or_default().notes.remove(note);
            }
            Op::Reset(group, next, note) => {
                let log = self.logs.entry(*group).or_default();
                log.entries.clear();
                (log.first, log.next, log.durable) = (*next, *next, *next);
                log.notes.insert(Note::Purged, note.clone());
            }
            Op::Restore(group, entries) => {
                let log = self.logs.entry(*group).or_default();
                for entry in entries {
                    assert!(entry.index < log.first, "restored into the log itself");
                    log.entries.insert(entry.index, entry.data.clone());
                }
            }
            Op::Note(group, note, value) => {
                self.logs
                    .entry(*group)
                    .or_default()
                    .notes
                    .insert(*note, value.clone());
            }
        }
    }

    fn write(&mut self, batch: &Batch) {
        for op in &batch.ops {
            match op {
                RowOp::Put(key, value) => drop(self.rows.insert(key.clone(), Bytes::from(value.clone()))),
                RowOp::Delete(key) => drop(self.rows.remove(key)),
                RowOp::DeleteRange(from, to) => self.rows.retain(|key, _| key < from || key >= to),
            }
        }
    }
}

impl Disk {
    pub fn new() -> Disk {
        Disk::from(CrashImage::default())
    }

    /// Creates a disk from a crash image.
    pub fn from(image: CrashImage) -> Disk {
        let state = DiskState::from_image(image);
        // A bounded channel initializes all its slots, which takes longer than most disks live.
        let (writer, queue) = channel::unbounded();
        let writing = state.clone();
        thread::spawn(move || {
            while let Ok(waiting) = queue.recv() {
                write(&writing, waiting);
            }
        });
        let writer = Writer::Thread(writer);
        Disk { state, writer }
    }

    /// Creates a disk that syncs pending operations in batches, each taking `fsync_latency` on tokio's clock.
    pub fn with_fsync_latency(image: CrashImage, fsync_latency: Duration) -> Disk {
        let state = DiskState::from_image(image);
        state.lock().fsync_latency = fsync_latency;
        let (writer, mut queue) = mpsc::channel(1 << 16);
        let writing = state.clone();
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while queue.recv_many(&mut waiting, 1 << 16).await > 0 {
                let fsync_latency = writing.lock().fsync_latency;
                tokio::time::sleep(fsync_latency).await;
                let mut is_hung = writing.lock().is_hung.subscribe();
                is_hung.wait_for(|is_hung| !is_hung).await.unwrap();
                waiting.drain(..).for_each(|waiting| write(&writing, waiting));
            }
        });
        let writer = Writer::Task(writer);
        Disk { state, writer }
    }

    /// Sets the duration of later fsyncs.
    pub fn set_fsync_latency(&self, fsync_latency: Duration) {
        self.state().fsync_latency = fsync_latency;
    }

    /// Holds all fsyncs of a disk with a latency, or releases them.
    pub fn set_hung(&self, is_hung: bool) {
        self.state().is_hung.send_replace(is_hung);
    }

    fn write(&self, waiting: SyncRequest) {
        match &self.writer {
            Writer::Thread(writer) => writer.send(waiting).unwrap(),
            Writer::Task(writer) => writer
                .try_send(waiting)
                .unwrap_or_else(|_| panic!("too much waits")),
        }
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock()
    }

    /// Crashes the disk after this many further steps. Nothing takes effect or completes afterwards.
    pub fn crash_after(&self, steps: u64) {
        let mut state = self.state();
        state.crash_at = Some(state.steps + steps);
    }

    /// Crashes the disk as soon as this note is durable.
    pub fn crash_after_note(&self, note: Note) {
        self.state().crash_after_note = Some(note);
    }

    pub fn has_crashed(&self) -> bool {
        self.state().crashed
    }

    pub fn steps(&self) -> u64 {
        self.state().steps
    }

    /// Crashes the disk if it is still running. `keep` gives the percentages of unsynced log operations and row batches that
    /// survive.
    pub fn crash(&self, keep: (usize, usize)) -> CrashImage {
        let mut state = self.state();
        state.crashed = true;
        // Drop the pending callbacks, so that the dead node's blocked threads exit.
        let parked = std::mem::take(&mut state.parked);
        let mut ops = state.durable_ops.clone();
        let surviving = state.ops.len() * keep.0.min(100) / 100;
        ops.extend(state.ops[..surviving].iter().cloned());
        let mut batches = state.durable_batches.clone();
        let surviving = state.batches.len() * keep.1.min(100) / 100;
        batches.extend(state.batches[..surviving].iter().cloned());
        drop(state);
        drop(parked);
        CrashImage { ops, batches }
    }

    /// Returns an image of the currently durable writes, without stopping the node.
    pub fn durable_image(&self) -> CrashImage {
        let state = self.state();
        CrashImage {
            ops: state.durable_ops.clone(),
            batches: state.durable_batches.clone(),
        }
    }

    /// Drops the last `count` log operations, like a disk that ignores fsync.
    pub fn drop_last_ops(image: &mut CrashImage, count: usize) {
        let left = image.ops.len().saturating_sub(count);
        image.ops.truncate(left);
    }

    pub fn set_full(&self, full: Option<StorageError>) {
        self.state().full_error = full;
    }

    /// Makes later reads of this entry fail.
    pub fn damage(&self, index: u64) {
        self.state().damaged_index = Some(index);
    }

    /// Indexes of the entries restored from snapshots on this disk, in order.
    pub fn restored(&self) -> Vec<u64> {
        self.state().restored.clone()
    }

    pub fn row_count(&self) -> usize {
        self.state().rows.len()
    }

    fn submit(&self, op: Op, done: Completion) {
        let mut state = self.state();
        if !state.step() {
            drop(state);
            return park(&self.state, done);
        }
        let group = match &op {
            Op::Append(group, _)
            | Op::Truncate(group, _)
            | Op::Purge(group, _, _)
            | Op::RemoveNote(group, _)
            | Op::Reset(group, _, _)
            | Op::Restore(group, _)
            | Op::Note(group, _, _) => *group,
        };
        state.apply(&op);
        let durability = state.logs.get(&group).and_then(|log| log.durability);
        if durability == Some(Durability::Memory) {
            let log = state.logs.get_mut(&group).unwrap();
            log.durable = log.next;
            drop(state);
            return done(Ok(()));
        }
        state.ops.push(op);
        let (later, now): (Completion, Option<Completion>) = if durability == Some(Durability::Async) {
            (Box::new(|_| ()), Some(done))
        } else {
            (done, None)
        };
        self.write((1, later));
        drop(state);
        if let Some(done) = now {
            done(Ok(()));
        }
    }
}

/// Holds a callback without running or dropping it: after a crash, operations neither complete nor fail.
fn park(state: &Mutex<DiskState>, done: Completion) {
    let mut state = state.lock();
    if let Some(parked) = &mut state.parked {
        parked.push(done);
    }
}

fn write(state: &Mutex<DiskState>, (count, done): SyncRequest) {
    if make_durable(state, count) {
        done(Ok(()));
    } else {
        park(state, done);
    }
}

/// Makes the next `count` operations durable. Returns `false` if the disk has crashed.
fn make_durable(state: &Mutex<DiskState>, count: usize) -> bool {
    let mut state = state.lock();
    if !state.step() {
        return false;
    }
    let ops: Vec<Op> = state.ops.drain(..count).collect();
    for op in &ops {
        if let Op::Append(group, entries) = op {
            // Entries removed by a pending truncation do not count as durable.
            let truncations = state.ops.iter().filter_map(|op| match op {
                Op::Truncate(owner, from) if owner == group => Some(*from),
                _ => None,
            });
            let limit = truncations.min().unwrap_or(u64::MAX);
            let end = entries.last().map_or(0, |entry| entry.index + 1);
            let log = state.logs.get_mut(group).unwrap();
            log.durable = log.durable.max(end.min(limit));
        }
        if matches!(op, Op::Note(_, note, _) if state.crash_after_note == Some(*note)) {
            state.crashed = true;
        }
    }
    state.durable_ops.extend(ops);
    true
}

impl LogStore for Disk {
    fn open_group(&self, group: GroupId, durability: Durability) -> Result<(), StorageError> {
        self.state().logs.entry(group).or_default().durability = Some(durability);
        Ok(())
    }

    fn is_full(&self) -> Option<StorageError> {
        self.state().full_error.clone()
    }

    fn unwritten_bytes(&self) -> u64 {
        let bytes = |op: &Op| match op {
            Op::Append(_, entries) => entries.iter().map(|entry| entry.data.len() as u64).sum(),
            _ => 0,
        };
        self.state().ops.iter().map(bytes).sum()
    }

    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        self.submit(Op::Append(group, entries), done);
    }

    fn truncate(&self, group: GroupId, from: u64, done: Completion) {
        self.submit(Op::Truncate(group, from), done);
    }

    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Completion) {
        self.submit(Op::Purge(group, first, note), done);
    }

    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Completion) {
        self.submit(Op::Note(group, note, value), done);
    }

    fn remove_note(&self, group: GroupId, note: Note, done: Completion) {
        self.submit(Op::RemoveNote(group, note), done);
    }

    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Completion) {
        self.submit(Op::Reset(group, next, note), done);
    }

    fn pin(&self, group: GroupId) -> Result<Pin, StorageError> {
        let mut state = self.state();
        let next = state.logs.get(&group).map_or(0, |log| log.next);
        Ok(state.pins.entry(group).or_default().acquire(next))
    }

    /// Rejects unpinned entries, which a real store could clean at any moment.
    fn restore(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        let pinned = self.state().pins.get(&group).map_or(0, Pins::end);
        if entries.iter().any(|entry| entry.index >= pinned) {
            return done(Err(StorageError::Io("restored without a pin".into())));
        }
        let indexes = entries.iter().map(|entry| entry.index);
        self.state().restored.extend(indexes);
        self.submit(Op::Restore(group, entries), done);
    }

    fn live_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let state = self.state();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (index, data) in state.logs[&group].entries.range(range.clone()) {
            if bytes >= max_bytes.min(500) {
                return Ok(LiveEntries {
                    entries,
                    next: *index,
                });
            }
            bytes += data.len();
            entries.push(Entry {
                index: *index,
                data: data.clone(),
            });
        }
        Ok(LiveEntries {
            entries,
            next: range.end,
        })
    }

    fn note(&self, group: GroupId, note: Note) -> Result<Option<Bytes>, StorageError> {
        Ok(self
            .state()
            .logs
            .get(&group)
            .and_then(|log| log.notes.get(&note).cloned()))
    }

    fn bounds(&self, group: GroupId) -> Bounds {
        let state = self.state();
        let log = state.logs.get(&group);
        log.map_or(Bounds { first: 0, next: 0 }, |log| Bounds {
            first: log.first,
            next: log.next,
        })
    }

    fn durable(&self, group: GroupId) -> u64 {
        self.state().logs.get(&group).map_or(0, |log| log.durable)
    }

    fn sync(&self, group: GroupId, done: Completion) {
        let _ = group;
        self.write((0, done));
    }

    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError> {
        let state = self.state();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for (index, data) in state.logs[&group].entries.range(range) {
            if state.damaged_index == Some(*index) {
                if entries.is_empty() {
                    return Err(damaged_error());
                }
                break;
            }
            bytes += data.len();
            entries.push(Entry {
                index: *index,
                data: data.clone(),
            });
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(entries)
    }

    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let state = self.state();
        let entry = state
            .logs
            .get(&group)
            .and_then(|log| log.entries.get(&index).cloned());
        entry.ok_or(StorageError::Missing {
            group: group.0,
            index,
        })
    }

    fn bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let state = self.state();
        let Some(log) = state.logs.get(&group).filter(|_| !range.is_empty()) else {
            return 0;
        };
        log.entries.range(range).map(|(_, data)| data.len() as u64).sum()
    }

    fn set_liveness(&self, _group: GroupId, _liveness: Arc<dyn mainstem_storage::log::Liveness>) {}

    fn clean(
        &self,
        _checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        Ok(CleanStats::default())
    }
}

pub fn damaged_error() -> StorageError {
    StorageError::Damaged {
        file: "000001.log".into(),
        offset: 42,
        detail: "checksum".into(),
    }
}
