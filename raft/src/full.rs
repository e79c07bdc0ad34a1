//! Followers whose disks are full.
//!
//! A follower cannot refuse what its leader appends, so it would use up the reserve that it needs to commit deletions and to clean.
//! It therefore tells its peers that it is full. A leader then refuses publishes if no quorum has space, and otherwise goes on
//! without that follower, which catches up from a snapshot.
//!
//! The notice is a one-way message on the heartbeat stream: `[version][spare bytes u64]`, little-endian.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BufMut;
use mainstem_storage::{GroupId, Kept, LogStore, StorageError};
use mainstem_transport::Service;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::codec::{get_u64, get_version, versioned};
use crate::inbound::Member;
use crate::network::Network;
use crate::types::{NodeId, Raft};

/// The format version that introduced the notice.
const FORMAT: u32 = 3;
/// A full node repeats its notice every second.
const NOTICE_TTL: Duration = Duration::from_millis(2500);
/// The metadata group is small, and deleting any stream needs it: it is always replicated.
const METADATA: GroupId = GroupId(0);
/// How far behind the commit index a follower may be and still count as keeping up.
const CURRENT_BYTES: u64 = 1 << 20;

/// The latest notice of each peer.
#[derive(Default)]
pub struct FullPeers(Mutex<BTreeMap<NodeId, (Instant, u64)>>);

impl FullPeers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, u64)>> {
        let mut notices = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        notices.retain(|_, (at, _)| at.elapsed() < NOTICE_TTL);
        notices
    }

    pub fn received(&self, peer: NodeId, mut notice: &[u8]) {
        match get_version(&mut notice).and_then(|_| get_u64(&mut notice)) {
            Ok(spare_bytes) => drop(self.lock().insert(peer, (Instant::now(), spare_bytes))),
            Err(error) => tracing::warn!(peer, %error, "cannot decode a disk-full notice"),
        }
    }

    /// What a full peer can still take without touching its reserve; `None` if it is not full.
    pub fn spare_bytes(&self, peer: NodeId) -> Option<u64> {
        self.lock().get(&peer).map(|(_, bytes)| *bytes)
    }
}

impl Network {
    /// Tells all peers if this node's disk is full.
    pub fn announce_if_full(&self, log: &dyn LogStore) {
        if !matches!(log.is_full(), Some(StorageError::Full { .. })) {
            return;
        }
        let mut peers = self.transport.peers();
        peers.retain(|peer| self.transport.is_connected(peer.id, Service::Beat));
        if peers.iter().any(|peer| self.transport.level(peer.id) < FORMAT) {
            return;
        }
        let mut notice = versioned(16);
        notice.put_u64_le(log.room().spare_bytes);
        let notice = notice.freeze();
        for peer in peers {
            // A peer that misses this notice gets the next one.
            let _ = self.transport.send(peer.id, Service::Beat, notice.clone());
        }
    }

    /// Whether the group cannot commit without a peer whose disk is full.
    pub fn needs_full_peer(&self, raft: &Raft) -> bool {
        let full: Vec<NodeId> = self.full_peers.lock().keys().copied().collect();
        if full.is_empty() {
            return false;
        }
        let has_space = |id: &&NodeId| {
            *id == raft.node_id()
                || (!full.contains(id) && self.transport.is_connected(**id, Service::Append))
        };
        let membership = raft.server_metrics().borrow_watched().membership_config.clone();
        membership.membership().get_joint_config().iter().any(|voters| {
            full.iter().any(|id| voters.contains(id))
                && voters.iter().filter(has_space).count() <= voters.len() / 2
        })
    }

    /// Whether the entries from `next` on would use up a full peer's reserve.
    pub fn overflows(&self, peer: NodeId, group: GroupId, member: &Member, next: u64) -> bool {
        let Some(spare_bytes) = self.full_peers.spare_bytes(peer) else {
            return false;
        };
        if group == METADATA || member.log.kept() == Kept::Memory {
            return false;
        }
        let log = member.log.store();
        let backlog = |end| {
            if next < end {
                log.bytes(group, next..end)
            } else {
                0
            }
        };
        if log.is_full().is_some() || self.needs_full_peer(&member.raft) {
            // Publishes are refused. New entries are deletions and acknowledgements, which the reserve is for.
            return backlog(member.shared.committed()) > spare_bytes.saturating_add(CURRENT_BYTES);
        }
        backlog(log.bounds(group).next) > spare_bytes
    }
}
