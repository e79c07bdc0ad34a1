//! Implements openraft's log storage for one group on top of the node's shared log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, stream};
use mainstem_storage::log::Completion;
use mainstem_storage::{Durability, Entry as StoredEntry, GroupId, LogStore, Note, StorageError};
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt, LogState, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::codec::{self, Malformed};
use crate::shared::Shared;
use crate::types::{Entry, LogId, Types, Vote};

/// Maximum bytes per log read, unless a single entry is larger.
const MAX_READ_BYTES: usize = 1 << 20;
/// The interval and the number of attempts to read a damaged entry that must be applied.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_REPAIR_POLLS: u32 = 600;
/// Unwritten bytes of all groups, above which a group that could go on without this node's disk waits for it.
const MAX_UNWRITTEN_BYTES: u64 = 32 << 20;

/// One group's log. Clones are readers of the same log.
#[derive(Clone)]
pub struct GroupLog {
    store: Arc<dyn LogStore>,
    group: GroupId,
    durability: Durability,
    notes: Arc<Mutex<RaftMetadata>>,
    shared: Arc<Shared>,
}

/// Cached Raft metadata of the group, including updates that are not yet durable.
#[derive(Debug, Default)]
struct RaftMetadata {
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    /// `committed` has changed since it was last passed to the store. It is written with the next append, which saves an fsync
    /// per commit. A replica that restarts with an older value learns the current one from the leader.
    committed_is_dirty: bool,
}

impl GroupLog {
    /// Loads the group's vote and its purged and committed log IDs. The group must be open in the store.
    pub fn open(
        store: Arc<dyn LogStore>,
        group: GroupId,
        durability: Durability,
        shared: Arc<Shared>,
    ) -> Result<GroupLog, StorageError> {
        let mut notes = RaftMetadata::default();
        // An in-memory group restarts with an empty log, so any stored metadata is obsolete.
        if durability != Durability::Memory {
            let read = |note| store.note(group, note);
            let invalid = |error| malformed_log_error(group, error);
            notes.vote = read(Note::Vote)?
                .map(|b| codec::decode_vote(&b))
                .transpose()
                .map_err(invalid)?;
            notes.purged = read(Note::Purged)?
                .map(|b| codec::decode_log_id(&b))
                .transpose()
                .map_err(invalid)?;
            notes.committed = read(Note::Committed)?
                .map(|b| codec::decode_log_id(&b))
                .transpose()
                .map_err(invalid)?;
        }
        Ok(GroupLog {
            store,
            group,
            durability,
            notes: Arc::new(Mutex::new(notes)),
            shared,
        })
    }

    /// Whether the log has never had an entry.
    pub fn is_new(&self) -> bool {
        self.store.bounds(self.group).next == 0
    }

    /// The ID of the last entry, even if it is purged. `None` if there never was one.
    pub fn last(&self) -> Result<Option<LogId>, StorageError> {
        let bounds = self.store.bounds(self.group);
        if bounds.next == bounds.first {
            return Ok(self.notes().purged);
        }
        let last = bounds.next - 1;
        let entries = self.store.read(self.group, last..bounds.next, MAX_READ_BYTES)?;
        let entry = entries.last().filter(|entry| entry.index == last);
        let entry = entry.ok_or(StorageError::Missing {
            group: self.group.0,
            index: last,
        })?;
        let id = codec::decode_entry_id(last, &entry.data)
            .map_err(|error| malformed_log_error(self.group, error))?;
        Ok(Some(id))
    }

    pub fn durability(&self) -> Durability {
        self.durability
    }

    /// The log of all groups.
    pub fn store(&self) -> Arc<dyn LogStore> {
        self.store.clone()
    }

    /// Records that a snapshot ending at `last` has replaced the log.
    pub fn set_replaced(&self, last: Option<LogId>) {
        let mut notes = self.notes();
        notes.purged = last;
        notes.committed = last;
        notes.committed_is_dirty = false;
        self.shared.set_committed(last.next_index());
    }

    /// The last entry of a log that this replica discarded to make room for a snapshot.
    pub fn discarded(&self) -> Option<LogId> {
        codec::decode_log_id(&self.store.note(self.group, Note::Discarded).ok()??).ok()
    }

    pub fn vote(&self) -> Option<Vote> {
        self.notes().vote
    }

    pub fn committed(&self) -> Option<LogId> {
        self.notes().committed
    }

    /// Waits until the entry is on disk, even if the group's appends normally complete before the fsync.
    pub async fn wait_durable(&self, index: u64) -> Result<(), StorageError> {
        if self.store.durable(self.group) > index {
            return Ok(());
        }
        self.wait(|done| self.store.sync(self.group, done)).await
    }

    /// Whether so many entries wait for this node's disk that no more should be accepted.
    pub fn is_congested(&self) -> bool {
        self.store.unwritten_bytes() > MAX_UNWRITTEN_BYTES
    }

    /// Writes the committed index now, instead of with the next append.
    pub async fn persist_committed(&self) -> Result<(), StorageError> {
        self.wait(|done| {
            // The lock keeps an older value from being queued after a newer one.
            match self.notes().committed.as_ref() {
                Some(committed) => self.set_note(Note::Committed, codec::encode_log_id(committed), done),
                None => done(Ok(())),
            }
        })
        .await
    }

    fn notes(&self) -> MutexGuard<'_, RaftMetadata> {
        self.notes.lock()
    }

    fn set_note(&self, note: Note, value: bytes::Bytes, done: Completion) {
        match self.durability {
            Durability::Memory => done(Ok(())),
            Durability::Synced | Durability::Async => self.store.set_note(self.group, note, value, done),
        }
    }

    async fn wait(&self, start: impl FnOnce(Completion)) -> Result<(), StorageError> {
        let (done, finished) = oneshot::channel();
        let shared = self.shared.clone();
        shared.started_writes.fetch_add(1, Ordering::Relaxed);
        shared.wake_watchdog();
        start(Box::new(move |result| {
            shared.completed_writes.fetch_add(1, Ordering::Relaxed);
            // The caller may have stopped waiting.
            let _ = done.send(result);
        }));
        finished
            .await
            .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
    }

    async fn write(&self, start: impl FnOnce(Completion)) -> Result<(), io::Error> {
        self.wait(start).await.map_err(|error| self.shared.fail(error))
    }

    /// Queues a changed committed index to be written with the next append.
    fn queue_committed(&self) {
        let value = {
            let mut notes = self.notes();
            if !std::mem::take(&mut notes.committed_is_dirty) {
                return;
            }
            notes.committed.as_ref().map(codec::encode_log_id)
        };
        if let Some(value) = value.filter(|_| self.durability != Durability::Memory) {
            self.store.set_note_with_next(self.group, Note::Committed, value);
        }
    }

    fn clamp_to_log(&self, range: impl RangeBounds<u64>) -> Range<u64> {
        let bounds = self.store.bounds(self.group);
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        start.max(bounds.first)..end.min(bounds.next)
    }

    /// Pauses before the next attempt of a read that a repair may let succeed. Any other error stops the group. So does a repair
    /// that takes too long, and that also makes the store read-only.
    pub async fn wait_for_repair(&self, error: StorageError, attempts: &mut u32) -> Result<(), io::Error> {
        let is_read_only = matches!(self.store.is_full(), Some(StorageError::ReadOnly(_)));
        if error.is_damage() && self.store.integrity().has_met_damage() && !is_read_only {
            *attempts += 1;
            if *attempts <= MAX_REPAIR_POLLS {
                tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
                return Ok(());
            }
            self.store.integrity().give_up(&error);
        }
        Err(self.shared.fail(error))
    }

    /// Reads one entry, which must be in the log.
    pub fn entry(&self, index: u64) -> Result<Entry, StorageError> {
        let group = self.group.0;
        let entry = self.entries(index..index + 1).read_next()?;
        entry.ok_or(StorageError::Missing { group, index })
    }

    /// Returns an iterator that reads the range lazily.
    pub fn entries(&self, range: Range<u64>) -> Entries {
        Entries {
            log: self.clone(),
            remaining: range,
            buffered: Vec::new().into_iter(),
        }
    }
}

fn malformed_log_error(group: GroupId, error: Malformed) -> StorageError {
    StorageError::Io(format!("cannot read the log of group {}: {error}", group.0))
}

/// Iterator over consecutive log entries. Any entry missing from the range is an error.
pub struct Entries {
    log: GroupLog,
    remaining: Range<u64>,
    buffered: std::vec::IntoIter<StoredEntry>,
}

impl Entries {
    /// Returns the next entry, or `None` at the end of the range.
    pub fn read_next(&mut self) -> Result<Option<Entry>, StorageError> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        if self.buffered.len() == 0 {
            self.buffered = self
                .log
                .store
                .read(self.log.group, self.remaining.clone(), MAX_READ_BYTES)?
                .into_iter();
        }
        let index = self.remaining.start;
        let stored = self.buffered.next().filter(|stored| stored.index == index);
        let stored = stored.ok_or(StorageError::Missing {
            group: self.log.group.0,
            index,
        })?;
        let entry = codec::decode_entry(index, &stored.data)
            .map_err(|error| malformed_log_error(self.log.group, error))?;
        self.remaining.start += 1;
        Ok(Some(entry))
    }

    /// Like [`read_next`](Self::read_next), but waits for the repair of a damaged entry. An error stops the group.
    async fn read_next_repaired(&mut self) -> Result<Option<Entry>, io::Error> {
        let mut attempts = 0;
        loop {
            match self.read_next() {
                Ok(entry) => return Ok(entry),
                Err(error) => self.log.wait_for_repair(error, &mut attempts).await?,
            }
        }
    }
}

impl Iterator for Entries {
    type Item = Result<Entry, io::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let result = self.read_next();
        if result.is_err() {
            self.remaining = 0..0;
        }
        result.map_err(|error| self.log.shared.fail(error)).transpose()
    }
}

impl RaftLogReader<Types> for GroupLog {
    /// Openraft uses this only for entries to apply, and collects the whole stream first. See [`crate::read_ahead`].
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + Send
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let range = self.clamp_to_log(range);
        stream::try_unfold(self.entries(range), |mut entries| async move {
            // A long backlog must not block the other groups on this thread.
            tokio::task::consume_budget().await;
            let entry = entries.read_next_repaired().await?;
            Ok(entry.map(|entry| (entries.log.shared.read_ahead.admit(entry), entries)))
        })
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + Send,
    {
        let range = self.clamp_to_log(range);
        let mut entries = self.entries(range);
        let mut all = Vec::new();
        while let Some(entry) = entries.read_next_repaired().await? {
            all.push(entry);
        }
        Ok(all)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.notes().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let range = self.clamp_to_log(start..end);
        if range.start != start {
            // `start` was just purged. Later entries must not be returned in its place.
            return Ok(Vec::new());
        }
        let read = self.store.read(self.group, range.clone(), MAX_READ_BYTES);
        let now = self.store.bounds(self.group);
        if now.first > start || now.next < range.end {
            // The range was purged or truncated during the read, for example after a leader change. Missing entries are then not
            // corruption.
            return Ok(Vec::new());
        }
        let stored = match read {
            Ok(stored) => stored,
            // No other replica can supply an entry that is not committed.
            Err(error) if error.is_damage() && start >= self.shared.committed() => {
                self.store.integrity().give_up(&error);
                return Err(self.shared.fail(error));
            }
            // Only one follower waits, so there is no limit on the attempts.
            Err(error) => return self.wait_for_repair(error, &mut 0).await.map(|()| Vec::new()),
        };
        let decoded = stored
            .iter()
            .map(|entry| codec::decode_entry(entry.index, &entry.data));
        decoded
            .collect::<Result<_, _>>()
            .map_err(|error| self.shared.fail(malformed_log_error(self.group, error)))
    }
}

impl RaftLogStorage<Types> for GroupLog {
    type LogReader = GroupLog;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let last_log_id = self.last().map_err(|error| self.shared.fail(error))?;
        Ok(LogState {
            last_purged_log_id: self.notes().purged,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> GroupLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.notes().vote = Some(*vote);
        self.write(|done| self.set_note(Note::Vote, codec::encode_vote(vote), done))
            .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.set_committed(committed.next_index());
        let mut notes = self.notes();
        notes.committed = committed;
        notes.committed_is_dirty = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.committed())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let is_in_memory = self.durability == Durability::Memory;
        let entries = entries.into_iter().map(move |mut entry| {
            // Such an entry stays for as long as its messages, and must not keep a whole received buffer alive.
            if is_in_memory && let EntryPayload::Normal(data) = &mut entry.payload {
                data.stored = None;
            }
            StoredEntry {
                index: entry.index(),
                data: codec::encode_entry(entry),
            }
        });
        let shared = self.shared.clone();
        let done: Completion =
            Box::new(move |result| callback.io_completed(result.map_err(|error| shared.fail(error))));
        self.queue_committed();
        self.store.append(self.group, entries.collect(), done);
        self.shared.wake_watchdog();
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.write(|done| self.store.truncate(self.group, last.next_index(), done))
            .await
    }

    async fn purge(&mut self, last: LogId) -> Result<(), io::Error> {
        self.notes().purged = Some(last);
        let note = codec::encode_log_id(&last);
        self.write(|done| self.store.purge(self.group, last.index + 1, note, done))
            .await
    }
}
