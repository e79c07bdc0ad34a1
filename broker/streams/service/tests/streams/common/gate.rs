//! A log wrapper that blocks reads of old entries until the test releases them.

use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{
    Bounds, CleanStats, Completion, Durability, Entry, GroupId, Liveness, LogStore, Note, StorageError,
};
use tokio::sync::watch;

/// A blocked read proceeds after this long, in case it blocks the task that would release it.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(10);

pub struct GatedLog {
    log: Arc<dyn LogStore>,
    state: Mutex<State>,
    opened: Condvar,
    /// Number of old entries requested since the gate was closed.
    reads: watch::Sender<usize>,
}

#[derive(Default)]
struct State {
    is_closed: bool,
    /// Entries below this index are treated as uncached, so reading them blocks while the gate is closed.
    on_disk_below: u64,
    read: std::collections::HashSet<u64>,
    timed_out: bool,
    /// Appends fail.
    is_broken: bool,
}

impl GatedLog {
    pub fn new(log: Arc<dyn LogStore>) -> Arc<Self> {
        Arc::new(Self {
            log,
            state: Mutex::default(),
            opened: Condvar::new(),
            reads: watch::Sender::new(0),
        })
    }

    /// Treats all current entries as on disk, and blocks reads of them.
    pub fn close(&self, group: GroupId) {
        let mut state = self.state.lock().unwrap();
        state.is_closed = true;
        state.on_disk_below = self.log.bounds(group).next;
        state.read.clear();
        self.reads.send_replace(0);
    }

    pub fn open(&self) {
        self.state.lock().unwrap().is_closed = false;
        self.opened.notify_all();
    }

    /// Fails all further appends with an I/O error, which leaves their outcome unknown.
    pub fn fail(&self) {
        self.state.lock().unwrap().is_broken = true;
    }

    /// Waits until an old entry is being read.
    pub async fn wait_for_read(&self) {
        self.reads.subscribe().wait_for(|reads| *reads > 0).await.unwrap();
    }

    /// Whether a blocked read timed out instead of being released.
    pub fn timed_out(&self) -> bool {
        self.state.lock().unwrap().timed_out
    }
}

impl LogStore for GatedLog {
    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let mut state = self.state.lock().unwrap();
        if index < state.on_disk_below {
            self.reads.send_modify(|reads| *reads += 1);
            let waiting = self
                .opened
                .wait_timeout_while(state, BLOCK_TIMEOUT, |state| state.is_closed);
            let timeout;
            (state, timeout) = waiting.unwrap();
            if timeout.timed_out() {
                (state.timed_out, state.is_closed) = (true, false);
            }
            state.read.insert(index);
        }
        drop(state);
        self.log.get(group, index)
    }

    fn get_cached(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let state = self.state.lock().unwrap();
        if index < state.on_disk_below && !state.read.contains(&index) {
            Err(StorageError::NotCached)
        } else {
            self.log.get(group, index)
        }
    }

    fn open_group(&self, group: GroupId, kept: Durability) -> Result<(), StorageError> {
        self.log.open_group(group, kept)
    }

    fn is_full(&self) -> Option<StorageError> {
        self.log.is_full()
    }

    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        if self.state.lock().unwrap().is_broken {
            done(Err(StorageError::Io("the disk is gone".into())))
        } else {
            self.log.append(group, entries, done)
        }
    }

    fn truncate(&self, group: GroupId, from: u64, done: Completion) {
        self.log.truncate(group, from, done);
    }

    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Completion) {
        self.log.purge(group, first, note, done);
    }

    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Completion) {
        self.log.set_note(group, note, value, done);
    }

    fn remove_note(&self, group: GroupId, note: Note, done: Completion) {
        self.log.remove_note(group, note, done);
    }

    fn note(&self, group: GroupId, note: Note) -> Result<Option<Bytes>, StorageError> {
        self.log.note(group, note)
    }

    fn bounds(&self, group: GroupId) -> Bounds {
        self.log.bounds(group)
    }

    fn durable(&self, group: GroupId) -> u64 {
        self.log.durable(group)
    }

    fn sync(&self, group: GroupId, done: Completion) {
        self.log.sync(group, done);
    }

    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError> {
        self.log.read(group, range, max_bytes)
    }

    fn set_liveness(&self, group: GroupId, liveness: Arc<dyn Liveness>) {
        self.log.set_liveness(group, liveness);
    }

    fn clean(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        self.log.clean(checkpoint)
    }
}
