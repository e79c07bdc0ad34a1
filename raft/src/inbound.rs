//! Handlers for Raft requests from peers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use mainstem_storage::{Durability, GroupId};
use mainstem_transport::{Handler, NodeId, Responder, Service, Transport};
use openraft::LogIdOptionExt;
use openraft::error::RaftError;
use openraft::raft::TransferLeaderRequest;

use crate::enqueue::{Enqueued, enqueue_now};
use crate::log_store::GroupLog;
use crate::network::Network;
use crate::read::ReadBarriers;
use crate::rejoin::{self, Rejoin, ReplicaStatus};
use crate::repair::CopySource;
use crate::rollback::{self, LeaderReport};
use crate::shared::Shared;
use crate::snapshot::{SnapshotHandler, SnapshotReceiver};
use crate::types::{Raft, Types};
use crate::wire::{
    self, AppendRequest, AppendResponse, ControlRequest, Heartbeat, PeerResult, Refusal, VoteRequest,
    WireValue,
};

/// Maximum wait for one group's heartbeat response, so that it cannot hold up the other responses in the batch.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum wait for a vote to be stored. The candidate has given up by then.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// The unanswered appends that a stalled node keeps: their number in one group, and their bytes in all groups. A leader repeats
/// an append that has timed out, while the first one still waits here.
const MAX_STALLED_APPENDS: u64 = 64;
const MAX_STALLED_BYTES: u64 = 16 << 20;

/// The handle through which peers' requests reach this node's replica of a group.
#[derive(Clone)]
pub struct Member {
    pub raft: Raft,
    pub shared: Arc<Shared>,
    pub reads: Arc<ReadBarriers>,
    pub incoming: Arc<SnapshotReceiver>,
    pub log: GroupLog,
    pub rejoin: Arc<Rejoin>,
}

impl Member {
    /// Enqueues an append with openraft immediately, which preserves the order of requests.
    fn append(&self, append: AppendRequest) -> Enqueued<PeerResult<AppendResponse>> {
        if !append.entries.is_empty() {
            self.shared.quiescence.wake(&self.raft);
        }
        let raft = self.raft.clone();
        enqueue_now(async move {
            let appended = raft.append_entries(append).await;
            appended.map(AppendResponse::from).map_err(to_stopped_refusal)
        })
    }

    /// Whether an append would only add to what waits for this node's disk. `unstored` counts the unanswered bytes of all groups.
    fn is_backlogged(&self, network: &Network, unstored: u64) -> bool {
        // Such a group answers before it has written, so its leader's window does not limit it.
        if self.log.durability() == Durability::Async && self.log.is_congested() {
            return true;
        }
        // Each group may have one append, so that it still commits if all disks are slow.
        let unanswered = self.shared.unanswered_appends.load(Ordering::Relaxed);
        let is_over_limit =
            unanswered >= MAX_STALLED_APPENDS || (unanswered > 0 && unstored > MAX_STALLED_BYTES);
        is_over_limit && network.candidacy.is_stalled()
    }

    fn on_heartbeat(
        &self,
        heartbeat: Heartbeat,
    ) -> impl Future<Output = PeerResult<AppendResponse>> + Send + use<> {
        let response = self.append(AppendRequest {
            vote: heartbeat.vote,
            prev_log_id: heartbeat.prev,
            entries: Vec::new(),
            leader_commit: heartbeat.commit,
        });
        let shared = self.shared.clone();
        async move {
            let response = tokio::time::timeout(HEARTBEAT_TIMEOUT, response.wait()).await;
            let response = response.map_err(|_| Refusal::TimedOut)??;
            if response.is_success() {
                shared.set_retention_floor(heartbeat.retention_floor);
                shared.quiescence.on_heartbeat();
            }
            Ok(response)
        }
    }
}

fn to_stopped_refusal<E>(_error: RaftError<Types, E>) -> Refusal
where
    E: std::error::Error,
{
    Refusal::Stopped
}

/// Registers the handlers for appends, control requests and snapshots. Each has its own stream, so that they do not block each
/// other.
pub fn serve(transport: &Transport, network: &Arc<Network>, copies: CopySource) {
    let entries = AppendHandler(Arc::downgrade(network));
    transport.serve(Service::Append, Arc::new(entries));
    let control = ControlHandler(Arc::downgrade(network));
    transport.serve(Service::Beat, Arc::new(control));
    let snapshots = SnapshotHandler(Arc::downgrade(network), copies);
    transport.serve(Service::Snapshot, Arc::new(snapshots));
}

/// Handles AppendEntries requests.
struct AppendHandler(Weak<Network>);

impl Handler for AppendHandler {
    fn message(&self, _from: NodeId, _body: Bytes) {}

    fn request(&self, from: NodeId, body: Bytes, responder: Responder) {
        let send =
            move |appended: &PeerResult<AppendResponse>| responder.send(wire::encode_response(appended));
        let Some(network) = self.0.upgrade() else {
            return send(&Err(Refusal::NoGroup));
        };
        let (group, append) = match wire::decode_append(&body) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(peer = from, %error, "malformed log entries");
                return send(&Err(Refusal::Malformed));
            }
        };
        match network.member(group) {
            Ok(member) => {
                network.announce_if_full(&*member.log.store());
                let bytes = body.len() as u64;
                let unstored = network.unstored_bytes.load(Ordering::Relaxed) + bytes;
                if member.is_backlogged(&network, unstored)
                    || (!append.entries.is_empty()
                        && member.should_defer(group, append.prev_log_id.next_index(), unstored))
                {
                    return send(&Err(Refusal::TimedOut));
                }
                network.unstored_bytes.fetch_add(bytes, Ordering::Relaxed);
                let shared = member.shared.clone();
                shared.unanswered_appends.fetch_add(1, Ordering::Relaxed);
                member.append(append).then(move |appended| {
                    shared.unanswered_appends.fetch_sub(1, Ordering::Relaxed);
                    network.unstored_bytes.fetch_sub(bytes, Ordering::Relaxed);
                    send(&appended);
                });
            }
            Err(refusal) => send(&Err(refusal)),
        }
    }

    fn on_connected(&self, peer: NodeId) {
        if let Some(network) = self.0.upgrade() {
            network.on_peer_connected(peer);
        }
    }
}

/// Handles heartbeats, votes and other requests that must not queue behind appends.
struct ControlHandler(Weak<Network>);

impl Handler for ControlHandler {
    fn message(&self, from: NodeId, body: Bytes) {
        if let Some(network) = self.0.upgrade() {
            network.on_notice(from, &body);
        }
    }

    fn request(&self, from: NodeId, body: Bytes, responder: Responder) {
        let Some(network) = self.0.upgrade() else {
            return;
        };
        match wire::decode_control(&body) {
            Ok(ControlRequest::Heartbeats(heartbeats)) => handle_heartbeats(&network, heartbeats, responder),
            Ok(ControlRequest::Quiesce(heartbeats)) => {
                let agrees = |heartbeat: &Heartbeat| {
                    network
                        .member(heartbeat.group)
                        .is_ok_and(|member| member.try_quiesce(heartbeat))
                };
                respond::<Vec<bool>>(responder, &Ok(heartbeats.iter().map(agrees).collect()));
            }
            Ok(ControlRequest::Vote {
                group,
                request,
                is_pre_vote,
            }) => handle_vote(&network, group, request, is_pre_vote, responder),
            Ok(ControlRequest::Transfer { group, request }) => {
                handle_transfer(&network, group, request, responder)
            }
            Ok(ControlRequest::ReadIndex(group)) => handle_read_index(&network, group, responder),
            Ok(ControlRequest::ReplicaStatus(group)) => {
                let member = network.any_member(group);
                let status = member.and_then(|member| rejoin::local_status(&member.log, &member.rejoin));
                respond::<ReplicaStatus>(responder, &status);
            }
            Ok(ControlRequest::LeaderReports) => {
                respond::<Vec<LeaderReport>>(responder, &Ok(rollback::leader_reports(&network, from)))
            }
            Err(error) => {
                tracing::warn!(peer = from, %error, "malformed request");
                respond::<u64>(responder, &Err(Refusal::Malformed));
            }
        }
    }
}

fn respond<T: WireValue>(responder: Responder, response: &PeerResult<T>) {
    responder.send(wire::encode_response(response));
}

fn handle_heartbeats(network: &Network, heartbeats: Vec<Heartbeat>, responder: Responder) {
    let responses: Vec<_> = heartbeats
        .into_iter()
        .map(|heartbeat| {
            network
                .member(heartbeat.group)
                .map(|member| member.on_heartbeat(heartbeat))
        })
        .map(|enqueued| async { enqueued?.await })
        .collect();
    tokio::spawn(async move { respond(responder, &Ok(join_all(responses).await)) });
}

fn handle_vote(
    network: &Network,
    group: GroupId,
    request: VoteRequest,
    is_pre_vote: bool,
    responder: Responder,
) {
    let member = network.member(group);
    tokio::spawn(async move {
        let vote = async {
            let member = member?;
            if !may_vote_by_log(&member)
                || request.last_log_id < member.log.discarded()
                || !member.rejoin.may_vote(request.last_log_id.as_ref())
            {
                return Err(Refusal::NoGroup);
            }
            let request = request.for_voter(member.log.vote());
            let raft = member.raft;
            let voted = if is_pre_vote {
                raft.pre_vote(request).await
            } else {
                raft.vote(request).await
            };
            voted.map_err(to_stopped_refusal)
        };
        let vote = tokio::time::timeout(VOTE_TIMEOUT, vote).await;
        respond(responder, &vote.unwrap_or(Err(Refusal::TimedOut)));
    });
}

/// Whether this replica may vote, given that its log may be empty. A replica that was removed and added again may have forgotten
/// acknowledgements, so it votes only once it has a log. Exempt are initial voters, which never had a log, and rejoining
/// in-memory replicas, whose votes `Rejoin` restricts.
fn may_vote_by_log(member: &Member) -> bool {
    if !member.log.is_new() || !member.rejoin.may_lead() {
        return true;
    }
    let initial_voters = member.rejoin.peers().initial_voters;
    initial_voters.is_empty() || initial_voters.contains_key(member.raft.node_id())
}

fn handle_transfer(
    network: &Network,
    group: GroupId,
    request: TransferLeaderRequest<Types>,
    responder: Responder,
) {
    let member = network.member(group);
    tokio::spawn(async move {
        let accepted = async {
            let member = member?;
            if !member.rejoin.may_lead() {
                return Ok(false);
            }
            if request.to_node_id() == member.raft.node_id() {
                member.shared.quiescence.wake(&member.raft);
            }
            let accepted = member.raft.handle_transfer_leader(request).await;
            accepted
                .map(|accepted| accepted.is_ok())
                .map_err(|_| Refusal::Stopped)
        };
        respond(responder, &accepted.await);
    });
}

fn handle_read_index(network: &Network, group: GroupId, responder: Responder) {
    let member = network.member(group);
    tokio::spawn(async move {
        let index = async { member?.reads.local_index().await.ok_or(Refusal::NotLeader) };
        respond(responder, &index.await);
    });
}
