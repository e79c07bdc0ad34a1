//! Serves and fetches copies of committed log entries, to repair a replica whose log is damaged.
//!
//! A node serves the copies straight from its store, even before its groups have started. Nodes that all start with damage can
//! therefore repair each other.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use mainstem_storage::{Entry, GroupId, LogStore, Note, StateStore, StorageError};
use mainstem_transport::Service;
use openraft::LogIdOptionExt;

use crate::apply::read_applied;
use crate::codec::{self, Malformed, get_u64};
use crate::groups::Groups;
use crate::network::Network;
use crate::single_voter::await_write;
use crate::snapshot::{Chunk, SnapshotMessage, decode_chunk, encode_chunk, encode_message};
use crate::types::NodeId;
use crate::wire::{self, PeerResult, Refusal, WireValue};

const COPY_TIMEOUT: Duration = Duration::from_secs(15);
/// The size limits of one repair response. A single entry may exceed the byte limit.
const MAX_COPY_BYTES: usize = 4 << 20;
const MAX_COPY_INDEXES: usize = 16 << 10;

/// The log entries that one replica could read in a requested range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogCopy {
    /// The readable entries below `next`.
    pub entries: Vec<Entry>,
    /// The index after the last log entry that the replica tried to read.
    pub next: u64,
    /// The replica's first unpurged index. Earlier entries may have had their deleted messages stripped.
    pub first: u64,
    /// The replica's next index to apply. Every message stripped from `entries` was deleted by an entry below this index.
    pub applied: u64,
}

impl LogCopy {
    /// Collects the entries at the start of `indexes` that `get` can read.
    pub fn read(
        indexes: Range<u64>,
        get: impl Fn(u64) -> Result<Bytes, StorageError>,
    ) -> Result<LogCopy, StorageError> {
        let mut copy = LogCopy {
            next: indexes.start,
            ..LogCopy::default()
        };
        let mut bytes = 0;
        for index in indexes.take(MAX_COPY_INDEXES) {
            match get(index) {
                Ok(data) => {
                    bytes += data.len();
                    copy.entries.push(Entry { index, data });
                }
                Err(
                    StorageError::Missing { .. } | StorageError::Damaged { .. } | StorageError::NotCached,
                ) => {}
                Err(error) => return Err(error),
            }
            copy.next = index + 1;
            if bytes >= MAX_COPY_BYTES {
                break;
            }
        }
        Ok(copy)
    }

    fn empty(next: u64) -> LogCopy {
        LogCopy {
            next,
            ..LogCopy::default()
        }
    }
}

impl WireValue for LogCopy {
    fn put(&self, buffer: &mut BytesMut) {
        for index in [self.next, self.first, self.applied] {
            buffer.put_u64_le(index);
        }
        buffer.put_slice(&encode_chunk(&Chunk::Entries(self.entries.clone())));
    }

    fn get(input: &mut &[u8]) -> Result<LogCopy, Malformed> {
        let (next, first, applied) = (get_u64(input)?, get_u64(input)?, get_u64(input)?);
        match decode_chunk(&Bytes::copy_from_slice(std::mem::take(input)))? {
            Chunk::Entries(entries) => Ok(LogCopy {
                entries,
                next,
                first,
                applied,
            }),
            Chunk::Rows(_) => Err(Malformed("rows in a copy of the log")),
        }
    }
}

/// The [`repairable_end`](mainstem_storage::Options::repairable_end) of a node without peers: applied entries are never replayed.
pub fn applied_end(state: &dyn StateStore, group: GroupId, _committed: Option<&[u8]>) -> u64 {
    read_applied(state, group).map_or(0, |applied| applied.last.next_index())
}

/// The [`repairable_end`](mainstem_storage::Options::repairable_end) of a node with peers: committed entries are the same everywhere.
pub fn committed_end(state: &dyn StateStore, group: GroupId, committed: Option<&[u8]>) -> u64 {
    let committed = committed.and_then(|note| codec::decode_log_id(note).ok());
    committed.next_index().max(applied_end(state, group, None))
}

/// The stores from which a node serves log entries to a damaged peer.
#[derive(Clone)]
pub struct CopySource {
    pub log: Weak<dyn LogStore>,
    pub state: Weak<dyn StateStore>,
}

impl CopySource {
    pub async fn serve(
        self,
        network: Arc<Network>,
        group: GroupId,
        indexes: Range<u64>,
    ) -> PeerResult<LogCopy> {
        let (log, state) = self
            .log
            .upgrade()
            .zip(self.state.upgrade())
            .ok_or(Refusal::Stopped)?;
        let read = move || -> Result<LogCopy, StorageError> {
            if log.bounds(group).next <= indexes.start {
                return Ok(LogCopy::empty(indexes.end));
            }
            let end = indexes.end.min(known_committed(&*log, &*state, &network, group));
            let copy = LogCopy::read(indexes.start..end, |index| log.get(group, index))?;
            // While a snapshot is being installed, the log and the state are inconsistent, so return no entries.
            if log.note(group, Note::Installing)?.is_some() {
                return Ok(LogCopy::empty(indexes.start));
            }
            // Read `applied` and `first` last: the cleaner persists the state before it strips entries, so both cover the copy.
            let applied = read_applied(&*state, group)?.last.next_index();
            Ok(LogCopy {
                first: log.bounds(group).first,
                applied,
                ..copy
            })
        };
        #[allow(clippy::disallowed_methods, reason = "one at a time for each peer")]
        let copy = tokio::task::spawn_blocking(read).await;
        copy.ok().and_then(Result::ok).ok_or(Refusal::Stopped)
    }
}

fn known_committed(log: &dyn LogStore, state: &dyn StateStore, network: &Network, group: GroupId) -> u64 {
    let note = log.note(group, Note::Committed).unwrap_or_default();
    let running = network
        .member(group)
        .map_or(0, |member| member.shared.committed());
    running.max(committed_end(state, group, note.as_deref()))
}

impl Groups {
    /// Asks a peer for the log entries at the start of `indexes`. Returns `None` if there is no definite answer yet: the peer is
    /// unreachable, or one of the two nodes does not know that the entries are committed.
    #[crate::boxed]
    pub async fn fetch_copy(&self, peer: NodeId, group: GroupId, indexes: Range<u64>) -> Option<LogCopy> {
        let network = self.network.as_ref()?;
        let transport = &network.transport;
        let indexes = indexes.start
            ..indexes
                .end
                .min(known_committed(&*self.log, &*self.state, network, group));
        if indexes.is_empty() || !transport.is_connected(peer, Service::Snapshot) {
            return None;
        }
        let request = encode_message(&SnapshotMessage::Copy {
            group,
            indexes: indexes.clone(),
        });
        let response = transport
            .call(peer, Service::Snapshot, request, COPY_TIMEOUT)
            .await
            .ok()?;
        let copy: PeerResult<LogCopy> = wire::decode_response(&response).ok()?;
        copy.ok()
            .filter(|copy| indexes.start < copy.next && copy.next <= indexes.end)
    }

    /// Purges the applied entries of a group that has not started, so that its start does not read them.
    #[crate::boxed]
    pub async fn purge_applied(&self, group: GroupId) -> Result<(), StorageError> {
        let Some(applied) = read_applied(&*self.state, group)?.last else {
            return Ok(());
        };
        await_write(|done| {
            self.log
                .purge(group, applied.index + 1, codec::encode_log_id(&applied), done)
        })
        .await
    }
}
