//! The [`LogStore`] implementation on RocksDB.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use crossbeam::channel::{self, Sender};
use parking_lot::Mutex;

use super::db::LogDb;
use super::op::{self, Op};
use super::reader::Reader;
use super::recover::Recovered;
use super::retry::retry_read;
use super::scrub::Scrubber;
use super::shared::{Shared, run_maintenance, wait_for_space};
use super::state::RocksState;
use super::writer::Writer;
use crate::data_dir::{DataDir, DirLock};
use crate::group::{Group, RecoveredGroup};
use crate::integrity::Integrity;
use crate::log::{
    Blocking, Bounds, CleanStats, Completion, Durability, Entry, FreeSpace, GroupId, LiveEntries, Liveness,
    LogStore, Note, StorageError, Wanted,
};
use crate::options::Options;
use crate::pins::Pin;
use crate::space::SpaceMonitor;
use crate::watermark::{Marks, Watermark};

/// Capacity of the writer's queue. Callers block when it is full.
const MAX_QUEUED_OPS: usize = 16 << 10;
/// Arguments of [`RocksLog::start`].
pub struct LogParts {
    pub dir: DataDir,
    pub db: LogDb,
    pub options: Options,
    pub space: SpaceMonitor,
    pub watermark: Watermark,
    pub frozen_marks: Option<Marks>,
    pub recovered: Recovered,
    pub read_only: Option<StorageError>,
    pub lock: Arc<DirLock>,
}

/// The work that remains after a group's in-memory state has been changed.
pub(super) struct FollowUp {
    /// An operation to queue for the writer.
    op: Option<Op>,
    /// A completion to call immediately, with its result.
    immediate: Option<(Completion, Result<(), StorageError>)>,
}

impl FollowUp {
    pub(super) fn write(op: Op) -> FollowUp {
        FollowUp {
            op: Some(op),
            immediate: None,
        }
    }

    pub(super) fn complete(done: Completion, result: Result<(), StorageError>) -> FollowUp {
        FollowUp {
            op: None,
            immediate: Some((done, result)),
        }
    }
}

/// The node's log. Dropping it stops its threads.
pub struct RocksLog {
    shared: Arc<Shared>,
    /// `None` if the writer has stopped or was never started.
    ops: Option<Sender<Op>>,
    writer: Option<JoinHandle<()>>,
    maintenance: Option<(Arc<AtomicBool>, JoinHandle<()>)>,
    /// Held while a group is added.
    add_group_lock: Mutex<()>,
    pub(super) cleaner: Mutex<super::clean::Cleaner>,
    /// `None` if the store was opened read-only.
    pub(super) scrubber: Option<Scrubber>,
}

impl RocksLog {
    pub fn start(parts: LogParts, state: &Arc<RocksState>) -> Result<RocksLog, StorageError> {
        let active = parts.recovered.active;
        let next_cold = parts.recovered.next_cold;
        let scrub_file = parts.dir.path().join("scrub");
        let shared = Arc::new(Shared::new(parts));
        state.attach_log(shared.clone());
        let read_only = shared.read_only();
        let mut log = RocksLog {
            shared,
            ops: None,
            writer: None,
            maintenance: None,
            scrubber: None,
            add_group_lock: Mutex::default(),
            cleaner: Mutex::new(super::clean::Cleaner::new(next_cold)),
        };
        match read_only {
            None => {
                log.spawn_writer(active)?;
                log.spawn_maintenance(run_maintenance)?;
            }
            Some(StorageError::Full { .. }) => log.spawn_maintenance(wait_for_space)?,
            Some(_) => (),
        }
        if let Some(ops) = log.ops.clone() {
            let scrubber = Scrubber::spawn(log.shared.clone(), Arc::downgrade(state), ops, scrub_file);
            log.scrubber = Some(scrubber.map_err(spawn_error)?);
        }
        Ok(log)
    }

    fn spawn_writer(&mut self, active: u64) -> Result<(), StorageError> {
        let (ops, queue) = channel::bounded(MAX_QUEUED_OPS);
        let writer = Writer::new(self.shared.clone(), queue, active);
        let thread = thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || writer.run());
        self.writer = Some(thread.map_err(spawn_error)?);
        self.ops = Some(ops);
        Ok(())
    }

    fn spawn_maintenance(&mut self, work: fn(&Shared, &AtomicBool)) -> Result<(), StorageError> {
        let stop = Arc::new(AtomicBool::new(false));
        let shared = self.shared.clone();
        let stopped = stop.clone();
        let maintenance = thread::Builder::new()
            .name("log-keeper".into())
            .spawn(move || work(&shared, &stopped));
        self.maintenance = Some((stop, maintenance.map_err(spawn_error)?));
        Ok(())
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader::new(&self.shared)
    }

    pub(super) fn group(&self, id: GroupId) -> Result<Arc<Group>, StorageError> {
        let unknown = || StorageError::Io(format!("group {} is not open", id.0));
        self.shared.groups.load().get(&id).cloned().ok_or_else(unknown)
    }

    /// Has the writer perform an operation, and waits for its result.
    pub(super) fn call(&self, op: impl FnOnce(Completion) -> Op) -> Result<(), StorageError> {
        op::call(self.ops.as_ref(), op)
    }

    /// Queues an operation, or returns it if there is no writer.
    fn queue(&self, op: Op) -> Result<(), Op> {
        match &self.ops {
            Some(ops) => ops.send(op).map_err(|error| error.into_inner()),
            None => Err(op),
        }
    }

    fn refuse(&self, op: Op) {
        let reason = self.closed_error();
        if let Some(done) = op.into_done() {
            done(Err(reason));
        }
    }

    fn closed_error(&self) -> StorageError {
        let read_only = self.shared.read_only();
        read_only.unwrap_or_else(|| StorageError::Io("the log is closed".into()))
    }

    /// Changes a group's in-memory state and queues the matching operation under one lock, so that both are ordered alike.
    pub(super) fn change_group(
        &self,
        id: GroupId,
        done: Completion,
        change: impl FnOnce(&Arc<Group>, Completion) -> FollowUp,
    ) {
        let group = match (self.shared.read_only(), self.group(id)) {
            (None, Ok(group)) => group,
            (Some(error), _) | (_, Err(error)) => return done(Err(error)),
        };
        let order = group.submit_order.lock();
        let FollowUp { op, immediate } = change(&group, done);
        let unsent = op.and_then(|op| self.queue(op).err());
        drop(order);
        // Run completions after unlocking, because they may append again.
        if let Some((done, result)) = immediate {
            done(match unsent {
                Some(_) => Err(self.closed_error()),
                None => result,
            });
        }
        if let Some(op) = unsent {
            self.refuse(op);
        }
    }

    fn close(&mut self) {
        self.shared.space.fail_blocked_writes();
        self.scrubber = None;
        self.ops = None;
        let current_thread = thread::current().id();
        if let Some((stop, maintenance)) = self.maintenance.take() {
            stop.store(true, Ordering::Release);
            maintenance.thread().unpark();
            if maintenance.thread().id() != current_thread {
                // The thread returns no result.
                let _ = maintenance.join();
            }
        }
        if let Some(writer) = self.writer.take()
            && writer.thread().id() != current_thread
        {
            let _ = writer.join();
        }
        if self.shared.read_only().is_none() {
            self.shared.record_manifests();
            self.shared.write_watermark();
        }
    }
}

impl Drop for RocksLog {
    fn drop(&mut self) {
        self.close();
    }
}

impl LogStore for RocksLog {
    fn open_group(&self, group: GroupId, durability: Durability) -> Result<(), StorageError> {
        let _guard = self.add_group_lock.lock();
        let groups = self.shared.groups.load_full();
        if let Some(group) = groups.get(&group) {
            group.open(durability);
            return Ok(());
        }
        let new = Group::new(group, RecoveredGroup::default());
        new.open(durability);
        let mut groups = BTreeMap::clone(&groups);
        groups.insert(group, Arc::new(new));
        self.shared.groups.store(Arc::new(groups));
        Ok(())
    }

    fn is_full(&self) -> Option<StorageError> {
        self.shared.resume_space_checks();
        let read_only = self.shared.read_only();
        let read_only = read_only.map(|reason| StorageError::ReadOnly(reason.to_string()));
        read_only.or_else(|| self.shared.space.is_full())
    }

    fn free_space(&self) -> FreeSpace {
        self.shared.resume_space_checks();
        self.shared.space.free_space()
    }

    fn unwritten_bytes(&self) -> u64 {
        self.shared.unwritten_bytes.load(Ordering::Relaxed)
    }

    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        let metrics = &self.shared.metrics;
        self.change_group(group, done, |group, done| {
            let durability = group.durability();
            let mut state = group.lock();
            let in_order = (state.next..)
                .zip(&entries)
                .all(|(index, entry)| index == entry.index);
            if !in_order {
                let next = state.next;
                let error = format!("entries for group {} do not start at index {next}", group.id.0);
                return FollowUp::complete(done, Err(StorageError::Io(error)));
            }
            if entries.is_empty() {
                return match durability {
                    Durability::Synced => FollowUp::write(Op::Sync { done }),
                    Durability::Async | Durability::Memory => FollowUp::complete(done, Ok(())),
                };
            }
            let entries: Vec<Bytes> = entries.into_iter().map(|entry| entry.data).collect();
            let first = state.append(entries.iter().cloned(), durability);
            drop(state);
            if durability == Durability::Memory {
                return FollowUp::complete(done, Ok(()));
            }
            let bytes: usize = entries.iter().map(Bytes::len).sum();
            metrics.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            self.shared
                .unwritten_bytes
                .fetch_add(bytes as u64, Ordering::Relaxed);
            let (immediate, done) = match durability {
                Durability::Async => (Some((done, Ok(()))), None),
                Durability::Synced | Durability::Memory => (None, Some(done)),
            };
            let op = Some(Op::Append {
                group: group.clone(),
                first,
                entries,
                done,
            });
            FollowUp { op, immediate }
        });
    }

    fn truncate(&self, group: GroupId, from: u64, done: Completion) {
        self.change_group(group, done, |group, done| {
            let mut state = group.lock();
            state.truncate(from);
            if group.durability() == Durability::Memory {
                state.written = state.next;
                return FollowUp::complete(done, Ok(()));
            }
            state.begin_truncation(from);
            FollowUp::write(Op::Truncate {
                group: group.clone(),
                from,
                done,
            })
        });
    }

    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Completion) {
        self.change_group(group, done, |group, done| {
            let mut state = group.lock();
            state.purge(first);
            state.set_note(Note::Purged, Some(note.clone()));
            if group.durability() == Durability::Memory {
                state.written = state.next;
                drop(state);
                super::memory::clean_if_due(group, self.shared().options.memory_garbage_bytes);
                return FollowUp::complete(done, Ok(()));
            }
            let first = state.first;
            FollowUp::write(Op::Purge {
                group: group.clone(),
                first,
                note,
                done,
            })
        });
    }

    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Completion) {
        self.change_note(group, note, Some(value), Some(done));
    }

    fn set_note_with_next(&self, group: GroupId, note: Note, value: Bytes) {
        self.change_note(group, note, Some(value), None);
    }

    fn remove_note(&self, group: GroupId, note: Note, done: Completion) {
        self.change_note(group, note, None, Some(done));
    }

    fn note(&self, group: GroupId, note: Note) -> Result<Option<Bytes>, StorageError> {
        Ok(self.group(group)?.lock().note(note))
    }

    fn bounds(&self, group: GroupId) -> Bounds {
        self.group(group)
            .map_or(Bounds { first: 0, next: 0 }, |group| group.bounds())
    }

    fn durable(&self, group: GroupId) -> u64 {
        self.group(group).map_or(0, |group| group.lock().durable())
    }

    fn sync(&self, group: GroupId, done: Completion) {
        self.change_group(group, done, |group, done| match group.durability() {
            Durability::Memory => FollowUp::complete(done, Ok(())),
            Durability::Synced | Durability::Async => FollowUp::write(Op::Sync { done }),
        });
    }

    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError> {
        let group = self.group(group)?;
        self.checked_read(|| self.reader().read(&group, range.clone(), max_bytes))
    }

    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let group = self.group(group)?;
        self.checked_read(|| self.reader().get(&group, index, None))
    }

    fn get_bulk(
        &self,
        group: GroupId,
        wanted: &[Wanted],
        blocking: Blocking,
    ) -> Result<Vec<Bytes>, StorageError> {
        let group = self.group(group)?;
        match blocking {
            Blocking::Allowed => self.checked_read(|| self.reader().get_bulk(&group, wanted, blocking)),
            Blocking::Never => self.reader().get_bulk(&group, wanted, blocking),
        }
    }

    fn get_cached(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let group = self.group(group)?;
        self.reader().get_cached(&group, index)
    }

    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Completion) {
        self.reset_group(group, next, note, done);
    }

    fn restore(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        self.restore_entries(group, entries, done);
    }

    fn pin(&self, group: GroupId) -> Result<Pin, StorageError> {
        self.pin_group(group)
    }

    fn live_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let group = self.group(group)?;
        self.checked_read(|| self.reader().live_entries(&group, range.clone(), max_bytes))
    }

    fn bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        self.group(group).map_or(0, |group| group.lock().bytes(range))
    }

    fn dead_bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let Ok(group) = self.group(group) else { return 0 };
        let bytes = group.lock().bytes(range.clone());
        let live = group.liveness().map_or(0, |liveness| liveness.live_bytes(range));
        bytes.saturating_sub(live)
    }

    fn dead_ranges(&self, group: GroupId, end: u64) -> Vec<Range<u64>> {
        let Ok(group) = self.group(group) else {
            return Vec::new();
        };
        let Some(liveness) = group.liveness() else {
            return Vec::new();
        };
        let mut ranges: Vec<_> = group
            .lock()
            .runs
            .iter()
            .map(|run| run.first..end.min(run.last + 1))
            .collect();
        ranges.retain(|range| !range.is_empty() && liveness.live_bytes(range.clone()) == 0);
        ranges
    }

    fn set_compression(&self, is_enabled: bool) {
        self.shared.db.set_compression(is_enabled);
    }

    fn integrity(&self) -> &dyn Integrity {
        self
    }

    fn set_liveness(&self, group: GroupId, liveness: Arc<dyn Liveness>) {
        if let Ok(group) = self.group(group) {
            group.set_liveness(liveness);
        }
    }

    fn clean(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        let mut cleaner = self.cleaner.lock();
        let cleaned = cleaner.clean(self, checkpoint);
        cleaned.inspect_err(|error| self.on_read_error(error))
    }

    fn allow_format_7(&self) {
        self.shared.db.blobs.spares.enable();
    }
}

impl RocksLog {
    /// Runs a read, retrying while file descriptors are exhausted.
    fn checked_read<T>(&self, read: impl FnMut() -> Result<T, StorageError>) -> Result<T, StorageError> {
        retry_read(&self.shared.space, read).inspect_err(|error| self.on_read_error(error))
    }

    /// A damaged frame leaves the store writable, because the reader has listed it for repair.
    fn on_read_error(&self, error: &StorageError) {
        if !error.is_damage() {
            self.shared.on_error(error);
        }
    }
}

fn spawn_error(error: std::io::Error) -> StorageError {
    StorageError::Io(format!("cannot start the log thread: {error}"))
}
