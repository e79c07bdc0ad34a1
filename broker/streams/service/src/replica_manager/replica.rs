//! This node's replica of a data group, and reading messages from its log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use mainstem_raft::Group;
use mainstem_record::Native;
use mainstem_storage::{Durability, StorageError};
use send_sync::SendSync;

use crate::delivery::EngineInbox;
use crate::error::Error;
use crate::events::StreamEvents;
use crate::from_storage;
use crate::machine::{GroupMachine, Position, View, is_remote_index};
use crate::proposer::{Leader, LeaderRoute, ProposalQueue};
use crate::readers::Readers;
use crate::reads::watermarks::HighWatermarks;
use crate::types::StoredMessage;
use crate::unpack::{EntryRecord, Unpacked, find_record};

/// Size limit of one read. It counts whole entries, because a message keeps its entry in memory.
const MAX_READ_BYTES: usize = 512 << 10;

/// The number of the metadata group.
pub(crate) const META: u32 = 0;

/// This node's replica of a data group, with its log, state machine and consumer engine.
#[derive(SendSync)]
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) machine: Arc<GroupMachine>,
    pub(crate) log: Arc<dyn mainstem_storage::LogStore>,
    pub(crate) route: Arc<LeaderRoute>,
    pub(crate) proposals: Arc<ProposalQueue>,
    pub(crate) events: Arc<dyn StreamEvents>,
    pub(crate) inbox: EngineInbox,
    pub(crate) durability: Durability,
    pub(crate) readers: Readers,
    pub(crate) watermarks: Arc<HighWatermarks>,
    /// Time at which this node last became the leader, in nanoseconds since the Unix epoch.
    pub(crate) leader_since_ns: AtomicU64,
    /// Whether bulk reads have had to wait for a reader thread, so that reading ahead pays.
    pub(crate) has_slow_reads: AtomicBool,
}

/// A data group's input queues on this node. They outlive any local replica, so publishes stay in order when one is added or
/// removed.
pub(crate) struct GroupIngress {
    pub(crate) route: Arc<LeaderRoute>,
    pub(crate) proposals: Arc<ProposalQueue>,
    /// Closed while this node has no replica, since the consumers then run elsewhere.
    pub(crate) inbox: EngineInbox,
}

impl Replica {
    pub(crate) fn number(&self) -> u32 {
        self.group.id().0
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.route.leader() == Leader::Local
    }

    /// Queries the state machine without holding its lock during disk reads.
    pub(crate) async fn lookup<R>(
        &self,
        query: impl FnMut(&mut View) -> Result<R, Error>,
    ) -> Result<R, Error> {
        self.readers.lookup(&self.machine, query).await
    }

    /// The payload of a log entry or a downloaded block, if it is in memory.
    fn cached_entry(&self, index: u64) -> Result<Bytes, StorageError> {
        self.readers
            .tier()
            .cached_entry(&*self.log, self.group.id(), index)
    }

    /// Reads one message. Returns `None` if it was removed or cannot be unpacked.
    pub(crate) async fn load_one(&self, position: &Position) -> Result<Option<StoredMessage>, Error> {
        match self.cached_entry(position.index) {
            Ok(entry) => Ok(extract_message(self, &entry, position, &mut None)
                .await?
                .into_message()),
            Err(_) => Ok(self
                .load(&[*position])
                .await?
                .pop()
                .and_then(Loaded::into_message)),
        }
    }

    /// Reads a non-empty prefix of `positions`. It ends after [`MAX_READ_BYTES`] of entries, or where the next entry would need
    /// a disk read.
    #[crate::boxed]
    pub(crate) async fn load(&self, positions: &[Position]) -> Result<Vec<Loaded>, Error> {
        let indexes = positions.iter().map(|position| position.index).collect();
        let mut entries = self.entries(indexes).await?.into_iter().peekable();
        let mut messages = Vec::with_capacity(positions.len());
        let mut unpacked = None;
        for position in positions {
            while entries.next_if(|(index, _)| *index != position.index).is_some() {}
            let Some((_, entry)) = entries.peek() else { break };
            messages.push(match entry {
                Some(entry) => extract_message(self, entry, position, &mut unpacked).await?,
                None => Loaded::Deleted,
            });
            if unpacked
                .as_ref()
                .is_some_and(|(_, _, bytes)| *bytes >= MAX_READ_BYTES)
            {
                break;
            }
        }
        Ok(messages)
    }

    /// Like [`load`](Self::load). With [`OnDamage::Skip`], the messages of a damaged entry that cannot be repaired now are
    /// [`Loaded::Unreadable`].
    pub(crate) async fn load_with(
        &self,
        positions: &[Position],
        on_damage: OnDamage,
    ) -> Result<Vec<Loaded>, Error> {
        match self.load(positions).await {
            // A read ends before a damaged entry, so it fails only at its first.
            Err(Error::StoreBroken(_)) if on_damage == OnDamage::Skip => {
                let damaged = positions
                    .iter()
                    .take_while(|position| position.index == positions[0].index);
                Ok(damaged.map(|_| Loaded::Unreadable).collect())
            }
            loaded => loaded,
        }
    }

    /// Reads a non-empty prefix of the entries, with the limits of [`load`](Self::load).
    pub(crate) async fn entries(&self, mut indexes: Vec<u64>) -> Result<Vec<ReadEntry>, Error> {
        indexes.dedup();
        let cached = read_entries(&indexes, |index| self.cached_entry(index)).map_err(from_storage)?;
        if !cached.is_empty() || indexes.is_empty() {
            return Ok(cached);
        }
        // A block that was evicted since the lookup needs another one. The log would report its messages as removed.
        indexes.truncate(
            indexes
                .iter()
                .take_while(|index| !is_remote_index(**index))
                .count(),
        );
        if indexes.is_empty() {
            return Err(Error::NotAvailable);
        }
        let group = self.group.id();
        let log = Arc::clone(&self.log);
        let read = move || {
            read_entries(&indexes, |index| {
                Ok(mainstem_raft::payload(&log.get(group, index)?))
            })
        };
        self.readers.read_log(read).await
    }
}

/// What a reader does at a message whose log entry is damaged. The damage is reported and repaired either way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDamage {
    Fail,
    /// For streams of independent values, whose readers lose nothing else by continuing.
    Skip,
}

/// The result of reading a message.
pub(crate) enum Loaded {
    Message(StoredMessage),
    Deleted,
    /// The message is in a batch that cannot be unpacked, or in a damaged entry that the reader skips.
    Unreadable,
}

impl Loaded {
    pub(crate) fn into_message(self) -> Option<StoredMessage> {
        match self {
            Self::Message(message) => Some(message),
            Self::Deleted | Self::Unreadable => None,
        }
    }
}

/// An entry's index and data. The data is `None` if the entry has been reclaimed.
pub(crate) type ReadEntry = (u64, Option<Bytes>);

/// Reads entries until [`MAX_READ_BYTES`] is reached, or `get` reports one as only on disk.
fn read_entries(
    indexes: &[u64],
    mut get: impl FnMut(u64) -> Result<Bytes, StorageError>,
) -> Result<Vec<ReadEntry>, StorageError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for &index in indexes {
        let entry = match get(index) {
            Ok(entry) => Some(entry),
            Err(StorageError::Missing { .. }) => None,
            Err(StorageError::NotCached) => break,
            // Entries before a damaged one stay readable. The next read reports the error.
            Err(_) if !entries.is_empty() => break,
            Err(error) => return Err(error),
        };
        bytes += entry.as_ref().map_or(0, Bytes::len);
        entries.push((index, entry));
        if bytes >= MAX_READ_BYTES {
            break;
        }
    }
    Ok(entries)
}

/// Extracts a message from an entry. `unpacked` caches the last unpacked batch: its record's position, its messages, and the
/// total bytes unpacked so far.
async fn extract_message(
    replica: &Replica,
    entry: &Bytes,
    position: &Position,
    unpacked: &mut Option<((u64, u32), Unpacked, usize)>,
) -> Result<Loaded, Error> {
    let batch = match find_record(entry, position.ordinal as usize).map_err(from_storage)? {
        EntryRecord::Message(native) => return Ok(Loaded::Message(stored_message(entry, position, &native))),
        // The record was omitted from the log because it is no longer needed.
        EntryRecord::Omitted => return Ok(Loaded::Deleted),
        EntryRecord::Batch(batch) => batch,
    };
    let record = (position.index, position.ordinal);
    let is_cached = |(cached_record, messages, _): &&(_, Unpacked, _)| {
        *cached_record == record && messages.ordinal(position.part).is_some()
    };
    if unpacked.as_ref().filter(is_cached).is_none() {
        let bytes = unpacked.as_ref().map_or(0, |(_, _, bytes)| *bytes);
        let mut messages = Unpacked::try_new(&*replica.events, &batch, position.part);
        if messages.is_none() {
            let events = Arc::clone(&replica.events);
            let entry = entry.clone();
            let position = *position;
            messages = Box::pin(
                replica
                    .readers
                    .decompress(move || Unpacked::at(&*events, &entry, &position)),
            )
            .await?;
        }
        let Some(messages) = messages else {
            return Ok(Loaded::Unreadable);
        };
        let bytes = bytes + messages.entry.len();
        *unpacked = Some((record, messages, bytes));
    }
    let located = unpacked
        .as_ref()
        .and_then(|(_, messages, _)| Some((messages, messages.ordinal(position.part)?)));
    let Some((messages, ordinal)) = located else {
        return Ok(Loaded::Unreadable);
    };
    Ok(
        match find_record(&messages.entry, ordinal as usize).map_err(from_storage)? {
            EntryRecord::Message(native) => {
                Loaded::Message(stored_message(&messages.entry, position, &native))
            }
            _ => Loaded::Unreadable,
        },
    )
}

/// Builds a message whose fields are slices of `frame`.
fn stored_message(frame: &Bytes, position: &Position, native: &Native<'_>) -> StoredMessage {
    StoredMessage {
        seq: position.seq,
        timestamp_ns: position.timestamp_ns,
        subject: frame.slice_ref(native.subject),
        headers: frame.slice_ref(native.headers),
        payload: frame.slice_ref(native.payload),
        last_seq: 0,
        pending: 0,
    }
}
