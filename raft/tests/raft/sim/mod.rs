//! A simulated log and state store that can crash after any step.
#![allow(dead_code)] // each test module uses only some of these helpers

pub mod ledger;
pub mod net;
mod rows;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::{self, Sender};
use mainstem_storage::log::{Cleaned, Done};
use mainstem_storage::state::Op as RowOp;
use mainstem_storage::{
    Batch, Bounds, Entry, GroupId, Kept, LiveEntries, LogStore, Note, Pin, Pins, StorageError,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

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
    kept: Option<Kept>,
    first: u64,
    entries: BTreeMap<u64, Bytes>,
    notes: BTreeMap<Note, Bytes>,
    next: u64,
    durable: u64,
}

/// The simulated disk's contents, pending writes and injected faults.
#[derive(Default)]
struct World {
    logs: BTreeMap<GroupId, Log>,
    rows: BTreeMap<Vec<u8>, Bytes>,
    /// Unsynced log operations and row batches. A crash keeps a prefix of each list.
    ops: Vec<Op>,
    batches: Vec<Batch>,
    durable_ops: Vec<Op>,
    durable_batches: Vec<Batch>,
    steps: u64,
    crash_at: Option<u64>,
    crash_behind: Option<Note>,
    crashed: bool,
    /// Callbacks of operations pending on a crashed disk. They are held until [`Disk::crash`] drops them.
    unanswered: Option<Vec<Done>>,
    full: Option<StorageError>,
    damaged: Option<u64>,
    pins: BTreeMap<GroupId, Pins>,
    /// Indexes of the entries restored from snapshots.
    restored: Vec<u64>,
    /// Duration of an fsync, on tokio's clock.
    sync: Duration,
}

/// The number of operations to make durable, and the callback to run afterwards.
type Waiting = (usize, Done);

/// The background worker that makes operations durable.
#[derive(Clone)]
enum Writer {
    /// Syncs immediately.
    Thread(Sender<Waiting>),
    /// Syncs after a delay on tokio's clock.
    Task(mpsc::Sender<Waiting>),
}

/// A node's storage, in memory.
#[derive(Clone)]
pub struct Disk {
    world: Arc<Mutex<World>>,
    writer: Writer,
}

/// The writes that survived a crash.
#[derive(Clone, Default)]
pub struct Remains {
    ops: Vec<Op>,
    batches: Vec<Batch>,
}

impl World {
    fn of(remains: Remains) -> Arc<Mutex<World>> {
        let mut world = World::default();
        remains.ops.iter().for_each(|op| world.apply(op));
        remains.batches.iter().for_each(|batch| world.write(batch));
        for log in world.logs.values_mut() {
            log.durable = log.next;
        }
        world.durable_ops = remains.ops;
        world.durable_batches = remains.batches;
        world.unanswered = Some(Vec::new());
        Arc::new(Mutex::new(world))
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
        Disk::from(Remains::default())
    }

    /// Creates a disk from a crash image.
    pub fn from(remains: Remains) -> Disk {
        let world = World::of(remains);
        let (writer, queue) = channel::bounded(1 << 16);
        let writing = world.clone();
        thread::spawn(move || {
            while let Ok(waiting) = queue.recv() {
                write(&writing, waiting);
            }
        });
        let writer = Writer::Thread(writer);
        Disk { world, writer }
    }

    /// Creates a disk that syncs pending operations in batches, each taking `fsync_latency` on tokio's clock.
    pub fn timed(remains: Remains, sync: Duration) -> Disk {
        let world = World::of(remains);
        world.lock().sync = sync;
        let (writer, mut queue) = mpsc::channel(1 << 16);
        let writing = world.clone();
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while queue.recv_many(&mut waiting, 1 << 16).await > 0 {
                let sync = writing.lock().sync;
                tokio::time::sleep(sync).await;
                waiting.drain(..).for_each(|waiting| write(&writing, waiting));
            }
        });
        let writer = Writer::Task(writer);
        Disk { world, writer }
    }

    /// Sets the duration of later fsyncs.
    pub fn set_sync(&self, sync: Duration) {
        self.world().sync = sync;
    }

    fn write(&self, waiting: Waiting) {
        match &self.writer {
            Writer::Thread(writer) => writer.send(waiting).unwrap(),
            Writer::Task(writer) => writer
                .try_send(waiting)
                .unwrap_or_else(|_| panic!("too much waits")),
        }
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock()
    }

    /// Crashes the disk after this many further steps. Nothing takes effect or completes afterwards.
    pub fn crash_after(&self, steps: u64) {
        let mut world = self.world();
        world.crash_at = Some(world.steps + steps);
    }

    /// Crashes the disk as soon as this note is durable.
    pub fn crash_behind(&self, note: Note) {
        self.world().crash_behind = Some(note);
    }

    pub fn has_crashed(&self) -> bool {
        self.world().crashed
    }

    pub fn steps(&self) -> u64 {
        self.world().steps
    }

    /// Crashes the disk if it is still running. `keep` gives the percentages of unsynced log operations and row batches that
    /// survive.
    pub fn crash(&self, keep: (usize, usize)) -> Remains {
        let mut world = self.world();
        world.crashed = true;
        // Drop the pending callbacks, so that the dead node's blocked threads exit.
        let unanswered = std::mem::take(&mut world.unanswered);
        let mut ops = world.durable_ops.clone();
        let kept = world.ops.len() * keep.0.min(100) / 100;
        ops.extend(world.ops[..kept].iter().cloned());
        let mut batches = world.durable_batches.clone();
        let kept = world.batches.len() * keep.1.min(100) / 100;
        batches.extend(world.batches[..kept].iter().cloned());
        drop(world);
        drop(unanswered);
        Remains { ops, batches }
    }

    /// Returns an image of the currently durable writes, without stopping the node.
    pub fn copy(&self) -> Remains {
        let world = self.world();
        Remains {
            ops: world.durable_ops.clone(),
            batches: world.durable_batches.clone(),
        }
    }

    /// Drops the last `count` log operations, like a disk that ignores fsync.
    pub fn lose(remains: &mut Remains, count: usize) {
        let left = remains.ops.len().saturating_sub(count);
        remains.ops.truncate(left);
    }

    pub fn set_full(&self, full: Option<StorageError>) {
        self.world().full = full;
    }

    /// Makes later reads of this entry fail.
    pub fn damage(&self, index: u64) {
        self.world().damaged = Some(index);
    }

    /// Indexes of the entries restored from snapshots on this disk, in order.
    pub fn restored(&self) -> Vec<u64> {
        self.world().restored.clone()
    }

    pub fn row_count(&self) -> usize {
        self.world().rows.len()
    }

    fn submit(&self, op: Op, done: Done) {
        let mut world = self.world();
        if !world.step() {
            drop(world);
            return leave(&self.world, done);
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
        world.apply(&op);
        let kept = world.logs.get(&group).and_then(|log| log.kept);
        if kept == Some(Kept::Memory) {
            let log = world.logs.get_mut(&group).unwrap();
            log.durable = log.next;
            drop(world);
            return done(Ok(()));
        }
        world.ops.push(op);
        let (later, now): (Done, Option<Done>) = if kept == Some(Kept::Async) {
            (Box::new(|_| ()), Some(done))
        } else {
            (done, None)
        };
        self.write((1, later));
        drop(world);
        if let Some(done) = now {
            done(Ok(()));
        }
    }
}

/// Holds a callback without running or dropping it: after a crash, operations neither complete nor fail.
fn leave(world: &Mutex<World>, done: Done) {
    let mut world = world.lock();
    if let Some(unanswered) = &mut world.unanswered {
        unanswered.push(done);
    }
}

fn write(world: &Mutex<World>, (count, done): Waiting) {
    if finish(world, count) {
        done(Ok(()));
    } else {
        leave(world, done);
    }
}

/// Makes the next `count` operations durable. Returns `false` if the disk has crashed.
fn finish(world: &Mutex<World>, count: usize) -> bool {
    let mut world = world.lock();
    if !world.step() {
        return false;
    }
    let ops: Vec<Op> = world.ops.drain(..count).collect();
    for op in &ops {
        if let Op::Append(group, entries) = op {
            // Entries removed by a pending truncation do not count as durable.
            let cuts = world.ops.iter().filter_map(|op| match op {
                Op::Truncate(of, from) if of == group => Some(*from),
                _ => None,
            });
            let limit = cuts.min().unwrap_or(u64::MAX);
            let end = entries.last().map_or(0, |entry| entry.index + 1);
            let log = world.logs.get_mut(group).unwrap();
            log.durable = log.durable.max(end.min(limit));
        }
        if matches!(op, Op::Note(_, note, _) if world.crash_behind == Some(*note)) {
            world.crashed = true;
        }
    }
    world.durable_ops.extend(ops);
    true
}

impl LogStore for Disk {
    fn open_group(&self, group: GroupId, kept: Kept) -> Result<(), StorageError> {
        self.world().logs.entry(group).or_default().kept = Some(kept);
        Ok(())
    }

    fn is_full(&self) -> Option<StorageError> {
        self.world().full.clone()
    }

    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
        self.submit(Op::Append(group, entries), done);
    }

    fn truncate(&self, group: GroupId, from: u64, done: Done) {
        self.submit(Op::Truncate(group, from), done);
    }

    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Done) {
        self.submit(Op::Purge(group, first, note), done);
    }

    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Done) {
        self.submit(Op::Note(group, note, value), done);
    }

    fn remove_note(&self, group: GroupId, note: Note, done: Done) {
        self.submit(Op::RemoveNote(group, note), done);
    }

    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Done) {
        self.submit(Op::Reset(group, next, note), done);
    }

    fn pin(&self, group: GroupId) -> Result<Pin, StorageError> {
        let mut world = self.world();
        let next = world.logs.get(&group).map_or(0, |log| log.next);
        Ok(world.pins.entry(group).or_default().take(next))
    }

    /// Rejects unpinned entries, which a real store could clean at any moment.
    fn restore(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
        let pinned = self.world().pins.get(&group).map_or(0, Pins::end);
        if entries.iter().any(|entry| entry.index >= pinned) {
            return done(Err(StorageError::Io("restored without a pin".into())));
        }
        let indexes = entries.iter().map(|entry| entry.index);
        self.world().restored.extend(indexes);
        self.submit(Op::Restore(group, entries), done);
    }

    fn live_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let world = self.world();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (index, data) in world.logs[&group].entries.range(range.clone()) {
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
            .world()
            .logs
            .get(&group)
            .and_then(|log| log.notes.get(&note).cloned()))
    }

    fn bounds(&self, group: GroupId) -> Bounds {
        let world = self.world();
        let log = world.logs.get(&group);
        log.map_or(Bounds { first: 0, next: 0 }, |log| Bounds {
            first: log.first,
            next: log.next,
        })
    }

    fn durable(&self, group: GroupId) -> u64 {
        self.world().logs.get(&group).map_or(0, |log| log.durable)
    }

    fn sync(&self, group: GroupId, done: Done) {
        let _ = group;
        self.write((0, done));
    }

    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError> {
        let world = self.world();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for (index, data) in world.logs[&group].entries.range(range) {
            if world.damaged == Some(*index) {
                if entries.is_empty() {
                    return Err(damaged());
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
        let world = self.world();
        let entry = world
            .logs
            .get(&group)
            .and_then(|log| log.entries.get(&index).cloned());
        entry.ok_or(StorageError::Missing {
            group: group.0,
            index,
        })
    }

    fn bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let world = self.world();
        let Some(log) = world.logs.get(&group) else {
            return 0;
        };
        let entries = range.filter_map(|index| log.entries.get(&index));
        entries.map(|data| data.len() as u64).sum()
    }

    fn set_liveness(&self, _group: GroupId, _liveness: Arc<dyn mainstem_storage::log::Liveness>) {}

    fn clean(
        &self,
        _checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<Cleaned, StorageError> {
        Ok(Cleaned::default())
    }
}

pub fn damaged() -> StorageError {
    StorageError::Damaged {
        file: "000001.log".into(),
        offset: 42,
        what: "checksum".into(),
    }
}
