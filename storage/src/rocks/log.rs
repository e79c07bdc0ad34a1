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
use super::op::Op;
use super::reader::Reader;
use super::recover::Recovered;
use super::shared::{Shared, keep, wait_for_room};
use super::wait::patiently;
use super::writer::Writer;
use crate::folder::{Folder, Lock};
use crate::group::{Found, Group};
use crate::log::{
    Bounds, Cleaned, Done, Entry, GroupId, Kept, LiveEntries, Liveness, LogStore, Note, Room, StorageError,
};
use crate::options::Options;
use crate::pins::Pin;
use crate::space::Space;
use crate::watermark::{Marks, Watermark};

/// Capacity of the writer's queue. Callers block when it is full.
const MAX_WAITING: usize = 16 << 10;
/// Arguments of [`RocksLog::start`].
pub struct Parts {
    pub folder: Folder,
    pub db: LogDb,
    pub options: Options,
    pub space: Space,
    pub watermark: Watermark,
    pub unreported: Option<Marks>,
    pub recovered: Recovered,
    pub read_only: Option<StorageError>,
    pub lock: Arc<Lock>,
}

/// The work that remains after a group's in-memory state has been changed.
pub(super) struct Next {
    /// An operation to queue for the writer.
    op: Option<Op>,
    /// A completion to call immediately, with its result.
    tell: Option<(Done, Result<(), StorageError>)>,
}

impl Next {
    pub(super) fn write(op: Op) -> Next {
        Next {
            op: Some(op),
            tell: None,
        }
    }

    pub(super) fn tell(done: Done, result: Result<(), StorageError>) -> Next {
        Next {
            op: None,
            tell: Some((done, result)),
        }
    }
}

/// The node's log. Dropping it stops its threads.
pub struct RocksLog {
    shared: Arc<Shared>,
    /// `None` if the writer has stopped or was never started.
    ops: Option<Sender<Op>>,
    writer: Option<JoinHandle<()>>,
    keeper: Option<(Arc<AtomicBool>, JoinHandle<()>)>,
    /// Held while a group is added.
    adding: Mutex<()>,
    pub(super) cleaner: Mutex<super::clean::Cleaner>,
}

impl RocksLog {
    pub fn start(parts: Parts) -> Result<RocksLog, StorageError> {
        let (active, next_cold) = (parts.recovered.active, parts.recovered.next_cold);
        let shared = Arc::new(Shared::new(parts));
        let read_only = shared.read_only();
        let mut log = RocksLog {
            shared,
            ops: None,
            writer: None,
            keeper: None,
            adding: Mutex::default(),
            cleaner: Mutex::new(super::clean::Cleaner::new(next_cold)),
        };
        match read_only {
            None => {
                log.spawn_writer(active)?;
                log.spawn_keeper(keep)?;
            }
            Some(StorageError::Full { .. }) => log.spawn_keeper(wait_for_room)?,
            Some(_) => (),
        }
        Ok(log)
    }

    fn spawn_writer(&mut self, active: u64) -> Result<(), StorageError> {
        let (ops, queue) = channel::bounded(MAX_WAITING);
        let writer = Writer::new(self.shared.clone(), queue, active);
        let thread = thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || writer.run());
        self.writer = Some(thread.map_err(no_thread)?);
        self.ops = Some(ops);
        Ok(())
    }

    fn spawn_keeper(&mut self, work: fn(&Shared, &AtomicBool)) -> Result<(), StorageError> {
        let (stop, shared) = (Arc::new(AtomicBool::new(false)), self.shared.clone());
        let stopped = stop.clone();
        let keeper = thread::Builder::new()
            .name("log-keeper".into())
            .spawn(move || work(&shared, &stopped));
        self.keeper = Some((stop, keeper.map_err(no_thread)?));
        Ok(())
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader {
            db: &self.shared.db,
            cache: &self.shared.cache,
            metrics: &self.shared.metrics,
        }
    }

    pub(super) fn group(&self, id: GroupId) -> Result<Arc<Group>, StorageError> {
        let unknown = || StorageError::Io(format!("group {} is not open", id.0));
        self.shared.groups.load().get(&id).cloned().ok_or_else(unknown)
    }

    /// Queues an operation for the writer, or fails it if there is no writer.
    pub(super) fn send(&self, op: Op) {
        if let Err(op) = self.queue(op) {
            self.refuse(op);
        }
    }

    /// Queues an operation, or returns it if there is no writer.
    fn queue(&self, op: Op) -> Result<(), Op> {
        match &self.ops {
            Some(ops) => ops.send(op).map_err(|error| error.into_inner()),
            None => Err(op),
        }
    }

    fn refuse(&self, op: Op) {
        let reason = self.closed();
        if let Some(done) = op.into_done() {
            done(Err(reason));
        }
    }

    fn closed(&self) -> StorageError {
        let read_only = self.shared.read_only();
        read_only.unwrap_or_else(|| StorageError::Io("the log is closed".into()))
    }

    /// Changes a group's in-memory state and queues the matching operation under one lock, so that both are ordered alike.
    pub(super) fn change(&self, id: GroupId, done: Done, change: impl FnOnce(&Arc<Group>, Done) -> Next) {
        let group = match (self.shared.read_only(), self.group(id)) {
            (None, Ok(group)) => group,
            (Some(error), _) | (_, Err(error)) => return done(Err(error)),
        };
        let order = group.order.lock();
        let Next { op, tell } = change(&group, done);
        let unsent = op.and_then(|op| self.queue(op).err());
        drop(order);
        // Run completions after unlocking, because they may append again.
        if let Some((done, result)) = tell {
            done(match unsent {
                Some(_) => Err(self.closed()),
                None => result,
            });
        }
        if let Some(op) = unsent {
            self.refuse(op);
        }
    }

    fn close(&mut self) {
        self.shared.space.give_up();
        self.ops = None;
        let me = thread::current().id();
        if let Some((stop, keeper)) = self.keeper.take() {
            stop.store(true, Ordering::Release);
            keeper.thread().unpark();
            if keeper.thread().id() != me {
                // The thread returns no result.
                let _ = keeper.join();
            }
        }
        if let Some(writer) = self.writer.take()
            && writer.thread().id() != me
        {
            let _ = writer.join();
        }
        if self.shared.read_only().is_none() {
            self.shared.note_manifests();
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
    fn open_group(&self, group: GroupId, kept: Kept) -> Result<(), StorageError> {
        let _adding = self.adding.lock();
        let groups = self.shared.groups.load_full();
        if let Some(group) = groups.get(&group) {
            group.open(kept);
            return Ok(());
        }
        let new = Group::new(group, Found::default());
        new.open(kept);
        let mut groups = BTreeMap::clone(&groups);
        groups.insert(group, Arc::new(new));
        self.shared.groups.store(Arc::new(groups));
        Ok(())
    }

    fn is_full(&self) -> Option<StorageError> {
        let read_only = self.shared.read_only();
        let read_only = read_only.map(|reason| StorageError::ReadOnly(reason.to_string()));
        read_only.or_else(|| self.shared.space.is_full())
    }

    fn room(&self) -> Room {
        self.shared.space.room()
    }

    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
        let metrics = &self.shared.metrics;
        self.change(group, done, |group, done| {
            let kept = group.kept();
            let mut state = group.lock();
            let in_order = (state.next..)
                .zip(&entries)
                .all(|(index, entry)| index == entry.index);
            if !in_order {
                let next = state.next;
                let error = format!("entries for group {} do not start at index {next}", group.id.0);
                return Next::tell(done, Err(StorageError::Io(error)));
            }
            if entries.is_empty() {
                return match kept {
                    Kept::Synced => Next::write(Op::Sync { done }),
                    Kept::Async | Kept::Memory => Next::tell(done, Ok(())),
                };
            }
            let entries: Vec<Bytes> = entries.into_iter().map(|entry| entry.data).collect();
            let first = state.append(entries.iter().cloned(), kept);
            drop(state);
            if kept == Kept::Memory {
                return Next::tell(done, Ok(()));
            }
            let bytes: usize = entries.iter().map(Bytes::len).sum();
            metrics.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            let (tell, done) = match kept {
                Kept::Async => (Some((done, Ok(()))), None),
                Kept::Synced | Kept::Memory => (None, Some(done)),
            };
            let op = Some(Op::Append {
                group: group.clone(),
                first,
                entries,
                done,
            });
            Next { op, tell }
        });
    }

    fn truncate(&self, group: GroupId, from: u64, done: Done) {
        self.change(group, done, |group, done| {
            let mut state = group.lock();
            state.truncate(from);
            if group.kept() == Kept::Memory {
                state.written = state.next;
                return Next::tell(done, Ok(()));
            }
            state.begin_cut(from);
            Next::write(Op::Truncate {
                group: group.clone(),
                from,
                done,
            })
        });
    }

    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Done) {
        self.change(group, done, |group, done| {
            let mut state = group.lock();
            state.purge(first);
            state.set_note(Note::Purged, Some(note.clone()));
            if group.kept() == Kept::Memory {
                state.written = state.next;
                return Next::tell(done, Ok(()));
            }
            let first = state.first;
            Next::write(Op::Purge {
                group: group.clone(),
                first,
                note,
                done,
            })
        });
    }

    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Done) {
        self.change_note(group, note, Some(value), Some(done));
    }

    fn set_note_with_next(&self, group: GroupId, note: Note, value: Bytes) {
        self.change_note(group, note, Some(value), None);
    }

    fn remove_note(&self, group: GroupId, note: Note, done: Done) {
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

    fn sync(&self, group: GroupId, done: Done) {
        self.change(group, done, |group, done| match group.kept() {
            Kept::Memory => Next::tell(done, Ok(())),
            Kept::Synced | Kept::Async => Next::write(Op::Sync { done }),
        });
    }

    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError> {
        let group = self.group(group)?;
        self.checked(|| self.reader().read(&group, range.clone(), max_bytes))
    }

    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let group = self.group(group)?;
        self.checked(|| self.reader().get(&group, index))
    }

    fn get_held(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let group = self.group(group)?;
        self.reader().get_held(&group, index)
    }

    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Done) {
        self.reset_group(group, next, note, done);
    }

    fn restore(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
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
        self.checked(|| self.reader().live_entries(&group, range.clone(), max_bytes))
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

    fn set_liveness(&self, group: GroupId, liveness: Arc<dyn Liveness>) {
        if let Ok(group) = self.group(group) {
            group.set_liveness(liveness);
        }
    }

    fn clean(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<Cleaned, StorageError> {
        let mut cleaner = self.cleaner.lock();
        let cleaned = cleaner.clean(self, checkpoint);
        cleaned.inspect_err(|error| self.shared.found(error))
    }
}

impl RocksLog {
    /// Runs a read, retrying while file descriptors are exhausted, and records any corruption that it finds.
    fn checked<T>(&self, read: impl FnMut() -> Result<T, StorageError>) -> Result<T, StorageError> {
        patiently(&self.shared.space, read).inspect_err(|error| self.shared.found(error))
    }
}

fn no_thread(error: std::io::Error) -> StorageError {
    StorageError::Io(format!("cannot start the log thread: {error}"))
}
