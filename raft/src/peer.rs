//! Implements openraft's network client for one group and one peer, on the node's transport.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use mainstem_storage::GroupId;
use mainstem_transport::{CallError, Service};
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, LogIdOptionExt, RPCTypes, RaftNetworkFactory, RaftNetworkV2};

use crate::codec::Malformed;
use crate::network::Network;
use crate::pipeline;
use crate::retention;
use crate::snapshot;
use crate::types::{LogId, NodeId, Snapshot, Types, Vote};
use crate::wire::{
    self, AppendRequest, AppendResponse, ControlRequest, Heartbeat, PeerResult, Refusal, WireValue,
};

/// Shortest and longest pause after a peer could not store a snapshot, usually for lack of space.
const SNAPSHOT_REFUSED_BACKOFF: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));
/// The transport's timeout for heartbeat, vote and transfer requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(550);
/// Time after which the response to such a request is discarded, even if the link makes progress. Openraft accepts responses of
/// any age. Late ones would keep a leader that is too slow to commit from [suppressing](crate::suppression) its heartbeats.
const RESPONSE_DEADLINE: Duration = Duration::from_millis(600);
/// Delays between attempts to reach a peer, in milliseconds. The last one repeats.
const RETRY_DELAYS_MS: [u64; 4] = [50, 100, 200, 300];

/// Creates the peer clients of one group.
#[derive(Clone)]
pub struct GroupNetwork {
    /// `None` on a standalone node.
    pub network: Option<Arc<Network>>,
    pub node_id: NodeId,
    pub group: GroupId,
}

/// One group's RPC client for one peer.
#[derive(Clone)]
pub struct Peer {
    pub group: GroupNetwork,
    pub target: NodeId,
    /// This client sends only heartbeats.
    is_for_heartbeats: bool,
}

impl RaftNetworkFactory<Types> for GroupNetwork {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _node: &BasicNode) -> Peer {
        Peer {
            group: self.clone(),
            target,
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &BasicNode) -> Peer {
        Peer {
            group: self.clone(),
            target,
            is_for_heartbeats: true,
        }
    }
}

pub fn unreachable(reason: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(reason)
}

impl Peer {
    fn network(&self) -> Result<Arc<Network>, Unreachable<Types>> {
        let none = || unreachable(format!("no route to node {}", self.target));
        self.group.network.clone().ok_or_else(none)
    }

    fn to_rpc_error(&self, error: CallError, action: RPCTypes, timeout: Duration) -> RPCError<Types> {
        match error {
            CallError::Unreachable | CallError::Full | CallError::TooLarge => unreachable(error).into(),
            CallError::Lost => NetworkError::new(&error).into(),
            CallError::TimedOut => Timeout {
                action,
                id: self.group.node_id,
                target: self.target,
                timeout,
            }
            .into(),
        }
    }

    async fn call<T: WireValue>(
        &self,
        control: ControlRequest,
        action: RPCTypes,
    ) -> Result<T, RPCError<Types>> {
        let network = self.network()?;
        let response = with_deadline(network.call(self.target, &control, RESPONSE_TIMEOUT)).await;
        let response = response.map_err(|error| self.to_rpc_error(error, action, RESPONSE_TIMEOUT))?;
        response.map_err(|refusal| unreachable(refusal).into())
    }

    /// Sends an append immediately, and returns a future for the peer's response.
    pub fn append(
        &self,
        network: &Network,
        append: &AppendRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<AppendResponse, RPCError<Types>>> + Send + use<> {
        let pieces = wire::encode_append(self.group.group, append);
        let call = network
            .transport
            .call(self.target, Service::Append, pieces, timeout);
        let peer = self.clone();
        async move {
            let failed = |error| peer.to_rpc_error(error, RPCTypes::AppendEntries, timeout);
            decode_append_response(&call.await.map_err(failed)?)
        }
    }

    /// Sends each of openraft's empty appends as a batched heartbeat.
    fn stream_heartbeats<S>(
        &self,
        network: Arc<Network>,
        input: S,
    ) -> impl Stream<Item = Result<AppendResult<Types>, RPCError<Types>>> + Send + use<S>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        let peer = self.clone();
        input.then(move |append| {
            let peer = peer.clone();
            let network = network.clone();
            async move {
                let bounds = append_bounds(&append);
                let member = network.member(peer.group.group).map_err(unreachable)?;
                let heartbeat = Heartbeat {
                    group: peer.group.group,
                    vote: append.vote,
                    prev: append.prev_log_id,
                    commit: append.leader_commit,
                    retention_floor: retention::retention_floor(&member.raft, &member.shared),
                };
                let batcher = network.heartbeat_batcher(peer.target);
                let response =
                    with_deadline(batcher.send_heartbeat(heartbeat, RESPONSE_TIMEOUT, false)).await;
                match response {
                    Ok(Ok(appended)) => to_append_result(appended, bounds),
                    Ok(Err(refusal)) => {
                        if refusal == Refusal::TimedOut {
                            member.shared.followers.record_disk_wait();
                        }
                        Err(unreachable(refusal).into())
                    }
                    Err(error) => Err(peer.to_rpc_error(error, RPCTypes::AppendEntries, RESPONSE_TIMEOUT)),
                }
            }
        })
    }
}

async fn with_deadline<T>(call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    let response = tokio::time::timeout(RESPONSE_DEADLINE, call).await;
    response.unwrap_or(Err(CallError::TimedOut))
}

/// The log IDs of the entry preceding a request and of its last entry.
type AppendBounds = (Option<LogId>, Option<LogId>);

pub fn append_bounds(append: &AppendRequest) -> AppendBounds {
    (append.prev_log_id, append.last_log_id())
}

pub fn to_append_result(
    appended: AppendResponse,
    (prev, last): AppendBounds,
) -> Result<AppendResult<Types>, RPCError<Types>> {
    Ok(match appended {
        AppendResponse::Success => Ok(last),
        AppendResponse::PartialSuccess(matched) => Ok(matched),
        AppendResponse::Conflict => {
            let log_id =
                prev.ok_or_else(|| malformed(Malformed("conflict reported at the start of the log")))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        AppendResponse::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
    })
}

fn malformed(error: Malformed) -> RPCError<Types> {
    unreachable(error).into()
}

fn decode_append_response(response: &Bytes) -> Result<AppendResponse, RPCError<Types>> {
    let response: PeerResult<AppendResponse> = wire::decode_response(response).map_err(malformed)?;
    response.map_err(|refusal| unreachable(refusal).into())
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        rpc: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let network = self.network()?;
        let response = self.append(&network, &rpc, option.soft_ttl()).await?;
        to_append_result(response, append_bounds(&rpc))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let network = self.network()?;
            let responses: BoxStream<'s, _> = if self.is_for_heartbeats {
                Box::pin(self.stream_heartbeats(network, input))
            } else {
                Box::pin(pipeline::run(self.clone(), network, input))
            };
            Ok(responses)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let control = ControlRequest::Vote {
            group: self.group.group,
            request: request.into(),
            is_pre_vote: false,
        };
        self.call(control, RPCTypes::Vote).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if self.network()?.candidacy.sits_out(self.group.group) {
            return Err(unreachable("this node should not lead").into());
        }
        let control = ControlRequest::Vote {
            group: self.group.group,
            request: request.into(),
            is_pre_vote: true,
        };
        self.call(control, RPCTypes::PreVote).await
    }

    /// Sends the current state, which is at least as new as `snapshot`.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let network = self.network()?;
        if !network.can_send_snapshot(self.target) {
            // Taking a snapshot view of the state is expensive, and the peer may stay down for a long time.
            return Err(unreachable("the node is not connected").into());
        }
        let group = self.group.group;
        let member = network.member(group).map_err(unreachable)?;
        // Openraft resumes replication after `snapshot`'s last entry, even though the view may be newer.
        let next = snapshot.meta.last_log_id.next_index();
        let retention = member.shared.followers.begin_snapshot_transfer(self.target, next);
        if member.log.store().bounds(group).first > next {
            return Err(unreachable("log entries after the snapshot have been purged").into());
        }
        let view = member
            .raft
            .with_state_machine(|applier| Box::pin(applier.snapshot_view()))
            .await;
        let view = view.map_err(unreachable)?.map_err(unreachable)?;
        tracing::info!(group = group.0, to = self.target, "sending snapshot");
        network.announce_snapshot(self.target, group, view.log_bytes);
        let transfer = async {
            let started = tokio::time::Instant::now();
            match snapshot::send(
                (&network.transport, &network.snapshot_limiter),
                &member.shared.snapshot_sent_bytes,
                self.target,
                group,
                vote,
                view,
            )
            .await
            {
                Ok(vote) => {
                    retention.mark_installed(member.log.store().bounds(group).next);
                    Ok(SnapshotResponse::new(vote))
                }
                Err(error) => {
                    drop(retention);
                    if matches!(error, snapshot::SendError::Refused(Refusal::Stopped)) {
                        tokio::time::sleep(
                            (4 * started.elapsed())
                                .clamp(SNAPSHOT_REFUSED_BACKOFF.0, SNAPSHOT_REFUSED_BACKOFF.1),
                        )
                        .await;
                    }
                    Err(unreachable(error).into())
                }
            }
        };
        tokio::select! {
            response = transfer => response,
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let control = ControlRequest::Transfer {
            group: self.group.group,
            request,
        };
        let accepted: bool = self.call(control, RPCTypes::TransferLeader).await?;
        if accepted {
            Ok(Ok(()))
        } else {
            Err(unreachable("peer did not accept the leadership transfer").into())
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let last = RETRY_DELAYS_MS[RETRY_DELAYS_MS.len() - 1];
        let delays = RETRY_DELAYS_MS.into_iter().chain(std::iter::repeat(last));
        Some(Backoff::new(delays.map(Duration::from_millis)))
    }
}
