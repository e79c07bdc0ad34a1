//! RPCs between the stream services of different nodes: forwarded proposals, metadata changes, stream info and frontend calls.

pub(crate) mod calls;
mod client_only;
mod codec;
pub(crate) mod rebuild;
mod serve;

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::{CallError, NodeId, Service, Transport};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::sync::SetOnce;

pub(crate) use self::client_only::CapturePage;
pub use self::client_only::{CapturedSubjects, CapturesChanged, ClientOnlyNode};
pub(crate) use self::codec::{PeerRequest, PeerResponse, ResponseBody};
pub(crate) use self::serve::{PeerService, read_receipt};
use crate::meta::MetaMachine;

/// Timeout for a peer's response. The request may still take effect afterwards.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a leader lookup.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay between two rounds of leader lookups.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A group's Raft membership, as reported by its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaderReport {
    pub(crate) group: u32,
    pub(crate) term: u64,
    pub(crate) voters: BTreeSet<u64>,
    pub(crate) learners: BTreeSet<u64>,
    /// The membership is committed, and no change is in progress.
    pub(crate) is_settled: bool,
}

/// The stream service's client for requests to other nodes.
#[derive(SendSync)]
pub(crate) struct Peers {
    transport: Arc<Transport>,
    /// The cluster's name.
    cluster: Box<str>,
    meta: Arc<MetaMachine>,
    /// Last known leader and term of the groups without a local replica. A term of 0 is unknown.
    leaders: Mutex<HashMap<u32, (NodeId, u64)>>,
    /// Set once the cluster has committed the minimum format version. Until then, this node must write to no data group.
    pub(crate) min_format_active: SetOnce<()>,
}

impl Peers {
    pub(crate) fn new(transport: Arc<Transport>, cluster: Box<str>, meta: Arc<MetaMachine>) -> Arc<Self> {
        Arc::new(Self {
            transport,
            cluster,
            meta,
            leaders: Mutex::default(),
            min_format_active: SetOnce::new(),
        })
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.transport.node_id()
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(crate) fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    /// Whether requests can be sent to the node.
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.transport.is_connected(node, Service::Ask)
    }

    /// Sends a request to a node. Requests to the same node arrive in call order.
    pub(crate) fn request<T: ResponseBody>(
        &self,
        node: NodeId,
        request: &PeerRequest,
    ) -> impl Future<Output = PeerResponse<T>> + Send + use<T> {
        self.request_with_timeout(node, request, RESPONSE_TIMEOUT)
    }

    /// Like [`request`](Self::request), with a custom timeout.
    pub(crate) fn request_with_timeout<T: ResponseBody>(
        &self,
        node: NodeId,
        request: &PeerRequest,
        timeout: Duration,
    ) -> impl Future<Output = PeerResponse<T>> + Send + use<T> {
        send_request(&self.transport, node, request, timeout)
    }

    /// The known and connected leader of a group without a local replica.
    pub(crate) fn leader_of(&self, group: u32) -> Option<NodeId> {
        let known = self.leaders().get(&group).map(|(node, _)| *node);
        let sole_member = || {
            let group = self.meta.with_members(|members| members.group(group).cloned())?;
            // A group that has only ever had one member is led by that member.
            let is_sole_member = group.members.len() == 1 && group.members == group.initial_voters;
            group.members.first().copied().filter(|_| is_sole_member)
        };
        known.or_else(sole_member).filter(|node| self.is_connected(*node))
    }

    /// The term in which `node` reported that it leads the group.
    pub(crate) fn term_of(&self, group: u32, node: NodeId) -> Option<u64> {
        let (leader, term) = *self.leaders().get(&group)?;
        (leader == node && term > 0).then_some(term)
    }

    /// Polls other nodes until the group's leader is known.
    pub(crate) async fn find_leader(&self, group: u32) {
        loop {
            if self.leader_of(group).is_some() {
                return;
            }
            for member in self.leader_lookup_candidates(group) {
                let response =
                    self.request_with_timeout(member, &PeerRequest::Leader { group }, LEADER_TIMEOUT);
                if let PeerResponse::Done(leader @ 1..) = response.await {
                    self.leaders().insert(group, (leader, 0));
                }
            }
            tokio::time::sleep(LEADER_RETRY_DELAY).await;
        }
    }

    /// Records a node's report that it leads the group.
    pub(crate) fn set_leader(&self, group: u32, node: NodeId, term: u64) {
        self.leaders().insert(group, (node, term));
    }

    /// Forgets a leader that has lost leadership or is unreachable.
    pub(crate) fn forget_leader(&self, group: u32, node: NodeId) {
        let mut leaders = self.leaders();
        if leaders.get(&group).is_some_and(|(leader, _)| *leader == node) {
            leaders.remove(&group);
        }
    }

    /// The nodes to query for a group's leader, members first. While the group's replicas move, other nodes may know it.
    fn leader_lookup_candidates(&self, group: u32) -> Vec<NodeId> {
        self.meta.with_members(|all| {
            let is_member = |id: &NodeId| all.group(group).is_some_and(|group| group.members.contains(id));
            let others = all.nodes().map(|node| node.id);
            let mut nodes: Vec<_> = others
                .filter(|id| *id != self.node_id() && self.is_connected(*id))
                .collect();
            nodes.sort_by_key(|id| !is_member(id));
            nodes
        })
    }

    fn leaders(&self) -> parking_lot::MutexGuard<'_, HashMap<u32, (NodeId, u64)>> {
        self.leaders.lock()
    }
}

/// Sends a request to a node. It is queued before this returns, without polling the future.
fn send_request<T: ResponseBody>(
    transport: &Transport,
    node: NodeId,
    request: &PeerRequest,
    timeout: Duration,
) -> impl Future<Output = PeerResponse<T>> + Send + use<T> {
    let call = transport.call(node, Service::Ask, request.encode(), timeout);
    let call: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(call);
    async move {
        match call.await {
            Ok(response) => codec::decode_response(&response).unwrap_or_else(|error| {
                tracing::warn!(node, %error, "malformed response from peer");
                PeerResponse::Unknown
            }),
            // The request was never sent, so it had no effect.
            Err(CallError::Unreachable | CallError::Full | CallError::TooLarge) => PeerResponse::NotLeader,
            Err(CallError::Lost | CallError::TimedOut) => PeerResponse::Unknown,
        }
    }
}
