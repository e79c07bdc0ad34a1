//! Raft's networking state, shared by all groups of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use mainstem_storage::GroupId;
use mainstem_transport::{CallError, Service, Transport};
use parking_lot::Mutex;
use send_sync::SendSync;

use crate::disk_full::FullPeers;
use crate::eligibility::Candidacy;
use crate::heartbeats::HeartbeatBatcher;
use crate::inbound::Member;
use crate::snapshot::RateLimiter;
use crate::stalled_node::PeerDisks;
use crate::types::NodeId;
use crate::window::Window;
use crate::wire::{self, ControlRequest, PeerResult, Refusal, WireValue};

/// Routes peers' requests to groups, and holds the per-peer heartbeat batchers and flow control windows.
#[derive(SendSync)]
pub struct Network {
    pub transport: Arc<Transport>,
    /// Limits the combined rate of outgoing snapshots.
    pub snapshot_limiter: RateLimiter,
    members: ArcSwap<BTreeMap<GroupId, Member>>,
    batchers: Mutex<BTreeMap<NodeId, Arc<HeartbeatBatcher>>>,
    windows: Mutex<BTreeMap<NodeId, Arc<Window>>>,
    pub full_peers: FullPeers,
    pub candidacy: Candidacy,
    pub peer_disks: PeerDisks,
    /// Bytes of entries that were received and are not stored yet.
    pub unstored_bytes: AtomicU64,
}

impl Network {
    pub fn new(transport: Arc<Transport>, snapshot_limiter: RateLimiter) -> Arc<Network> {
        Arc::new(Network {
            transport,
            snapshot_limiter,
            members: ArcSwap::default(),
            batchers: Mutex::default(),
            windows: Mutex::default(),
            full_peers: FullPeers::default(),
            candidacy: Candidacy::default(),
            peer_disks: PeerDisks::default(),
            unstored_bytes: AtomicU64::new(0),
        })
    }

    /// Registers a group to receive requests from peers.
    pub fn add(&self, group: GroupId, member: Member) {
        self.members.rcu(|members| {
            let mut members = BTreeMap::clone(members);
            members.insert(group, member.clone());
            members
        });
    }

    pub fn remove(&self, group: GroupId) {
        self.members.rcu(|members| {
            let mut members = BTreeMap::clone(members);
            members.remove(&group);
            members
        });
    }

    /// Looks up a group. An in-memory replica that has not yet recovered its state counts as absent.
    pub fn member(&self, group: GroupId) -> Result<Member, Refusal> {
        let member = self.any_member(group)?;
        if member.rejoin.is_blank() {
            Err(Refusal::NoGroup)
        } else {
            Ok(member)
        }
    }

    /// Looks up a group, even one that has not yet recovered its state.
    pub fn any_member(&self, group: GroupId) -> Result<Member, Refusal> {
        self.members.load().get(&group).cloned().ok_or(Refusal::NoGroup)
    }

    /// All registered groups, including those that have not yet recovered their state.
    pub fn members(&self) -> Arc<BTreeMap<GroupId, Member>> {
        self.members.load_full()
    }

    /// Whether the snapshot stream to the peer is connected.
    pub fn can_send_snapshot(&self, peer: NodeId) -> bool {
        let peers = self.transport.peers();
        let status = peers.iter().find(|status| status.id == peer);
        let mut streams = status.iter().flat_map(|status| &status.streams);
        streams.any(|stream| stream.service == Service::Snapshot && stream.is_connected)
    }

    /// Resets the peer's flow control window and every group's retry backoff, after a stream to it has connected.
    pub fn on_peer_connected(&self, peer: NodeId) {
        self.window(peer).reset();
        for member in self.members.load().values() {
            let raft = member.raft.clone();
            tokio::spawn(async move {
                // A group that has stopped has nothing to send.
                let _ = raft.trigger().reset_backoff([peer]).await;
            });
        }
    }

    pub fn heartbeat_batcher(&self, peer: NodeId) -> Arc<HeartbeatBatcher> {
        let mut batchers = self.batchers.lock();
        let new = || HeartbeatBatcher::new(peer, self.transport.clone());
        batchers.entry(peer).or_insert_with(new).clone()
    }

    pub fn window(&self, peer: NodeId) -> Arc<Window> {
        let mut windows = self.windows.lock();
        windows.entry(peer).or_default().clone()
    }

    /// Sends a control request on the heartbeat stream, so that it does not queue behind appends.
    pub async fn call<T: WireValue>(
        &self,
        peer: NodeId,
        request: &ControlRequest,
        timeout: Duration,
    ) -> Result<PeerResult<T>, CallError> {
        let body = wire::encode_control(request);
        let response = self.transport.call(peer, Service::Beat, body, timeout).await?;
        wire::decode_response(&response).map_err(|_| CallError::Lost)
    }
}
