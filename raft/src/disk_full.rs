//! Followers whose disks are full.
//!
//! A follower cannot refuse what its leader appends, so it would use up the reserve that it needs to commit deletions and to clean.
//! It therefore tells its peers that it is full. A leader then refuses publishes if no quorum has space, and otherwise goes on
//! without that follower, which catches up from a snapshot.
//!
//! A snapshot may fit only without the outdated replica that it replaces. The follower then discards that replica first.
//!
//! Both use one-way messages, little-endian: `[version][spare bytes u64]` on the heartbeat stream, and
//! `[version][group u32][snapshot bytes u64]` on the snapshot stream.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, BufMut};
use mainstem_storage::{Durability, GroupId, LogStore};
use mainstem_transport::Service;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::codec::{get_u64, get_version, versioned_buffer};
use crate::inbound::Member;
use crate::network::Network;
use crate::types::{NodeId, Raft};

/// A node repeats its notices every second.
pub const NOTICE_TTL: Duration = Duration::from_millis(2500);
/// The metadata group is small, and deleting any stream needs it: it is always replicated.
const METADATA_GROUP: GroupId = GroupId(0);
/// Bytes of log by which a follower may trail the commit index and still count as keeping up.
pub const CAUGHT_UP_BYTES: u64 = 1 << 20;

/// Unwritten append bytes that a follower accepts even on a full disk, so that deletions and acknowledgements are never
/// deferred.
const UNDEFERRED_BYTES: u64 = 32 << 10;

/// Arrival time and spare bytes of each peer's latest disk-full notice.
#[derive(Default)]
pub struct FullPeers(Mutex<BTreeMap<NodeId, (Instant, u64)>>);

impl FullPeers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Instant, u64)>> {
        let mut notices = self.0.lock();
        notices.retain(|_, (at, _)| at.elapsed() < NOTICE_TTL);
        notices
    }

    pub fn on_notice(&self, peer: NodeId, mut notice: &[u8]) {
        match get_version(&mut notice).and_then(|_| get_u64(&mut notice)) {
            Ok(spare_bytes) => drop(self.lock().insert(peer, (Instant::now(), spare_bytes))),
            Err(error) => tracing::warn!(peer, %error, "cannot decode a disk-full notice"),
        }
    }

    /// Returns the bytes that a full peer can still write without using its reserve, or `None` if it is not full.
    pub fn spare_bytes(&self, peer: NodeId) -> Option<u64> {
        self.lock().get(&peer).map(|(_, bytes)| *bytes)
    }
}

impl Member {
    /// Whether to defer an append that starts at index `first` and would raise the received but unwritten data to `bytes`.
    ///
    /// The leader may have sent a whole window before it learned that space is short. Refusing a request voids those after it
    /// and makes the leader reconsider. If it resends the same entries, they are needed, so they are accepted.
    pub fn should_defer(&self, group: GroupId, first: u64, bytes: u64) -> bool {
        let log = self.log.store();
        let deferred = self.shared.deferred_index.load(Ordering::Relaxed);
        let defers = bytes > log.free_space().spare_bytes.max(UNDEFERRED_BYTES)
            && first > deferred
            && self.log.durability() != Durability::Memory;
        if defers && deferred < log.bounds(group).next {
            self.shared.deferred_index.store(first, Ordering::Relaxed);
        }
        defers
    }

    /// Called when `leader`'s snapshot of the entries below `next` did not fit on disk. Marks this replica to be discarded, if
    /// that frees enough space.
    pub fn supersede_if_snapshot_fits(&self, group: GroupId, leader: NodeId, next: u64) {
        let log = self.log.store();
        let end = log.bounds(group).next;
        let needed = self.incoming.announced_bytes.swap(u64::MAX, Ordering::Relaxed);
        let available = log
            .bytes(group, 0..end)
            .saturating_add(log.free_space().free_bytes);
        let follows = self
            .log
            .vote()
            .is_some_and(|vote| vote.leader_id.node_id == leader);
        if follows
            && group != METADATA_GROUP
            && self.log.durability() != Durability::Memory
            && end > 0
            && needed.saturating_add(needed / 8) <= available
        {
            self.shared.superseded_by.store(next, Ordering::Relaxed);
        }
    }
}

impl Network {
    /// Sends a peer the size of the snapshot that follows.
    pub fn announce_snapshot(&self, peer: NodeId, group: GroupId, bytes: u64) {
        let mut notice = versioned_buffer(16);
        notice.put_u32_le(group.0);
        notice.put_u64_le(bytes);
        // If this fails, so does the snapshot.
        let _ = self.transport.send(peer, Service::Snapshot, notice.freeze());
    }

    pub fn on_snapshot_announced(&self, mut notice: &[u8]) {
        if get_version(&mut notice).is_ok()
            && let (Ok(group), Ok(bytes)) = (notice.try_get_u32_le(), notice.try_get_u64_le())
            && let Ok(member) = self.member(GroupId(group))
        {
            member.incoming.announced_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Sends a disk-full notice to all peers if this node's store is full or read-only.
    pub fn announce_if_full(&self, log: &dyn LogStore) {
        if log.is_full().is_none() {
            return;
        }
        let mut notice = versioned_buffer(16);
        notice.put_u64_le(log.free_space().spare_bytes);
        let notice = notice.freeze();
        for peer in self.transport.peers() {
            // A peer that misses this notice gets the next one.
            let _ = self.transport.send(peer.id, Service::Beat, notice.clone());
        }
    }

    /// Whether the group cannot commit without a peer whose disk is full.
    pub fn needs_full_peer(&self, raft: &Raft) -> bool {
        self.needs_full_node(raft, false)
    }

    /// Whether the group cannot commit without a full node. This node counts as one if `is_full`.
    pub fn needs_full_node(&self, raft: &Raft, is_full: bool) -> bool {
        let mut full: Vec<NodeId> = self.full_peers.lock().keys().copied().collect();
        full.extend(is_full.then_some(*raft.node_id()));
        if full.is_empty() {
            return false;
        }
        let has_space = |id: &&NodeId| {
            !full.contains(id)
                && (*id == raft.node_id() || self.transport.is_connected(**id, Service::Append))
        };
        let membership = raft.server_metrics().borrow_watched().membership_config.clone();
        membership.membership().get_joint_config().iter().any(|voters| {
            full.iter().any(|id| voters.contains(id))
                && voters.iter().filter(has_space).count() <= voters.len() / 2
        })
    }

    /// Whether the entries from `next` on would use up a full peer's reserve.
    pub fn exceeds_spare_space(&self, peer: NodeId, group: GroupId, member: &Member, next: u64) -> bool {
        let Some(spare_bytes) = self.full_peers.spare_bytes(peer) else {
            return false;
        };
        if group == METADATA_GROUP || member.log.durability() == Durability::Memory {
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
            return backlog(member.shared.committed()) > spare_bytes.saturating_add(CAUGHT_UP_BYTES);
        }
        backlog(log.bounds(group).next) > spare_bytes
    }
}
