//! Implements openraft's network client for one group and one peer, on the node's transport.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use mainstem_storage::GroupId;
use mainstem_transport::{CallError, Service};
use openraft::base::{BoxFuture, BoxStream};
use openraft::entry::RaftEntry;
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    SnapshotResponse, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, LogIdOptionExt, RPCTypes, RaftNetworkFactory, RaftNetworkV2};

use crate::codec::Malformed;
use crate::floor;
use crate::network::Network;
use crate::pipeline;
use crate::snapshot;
use crate::types::{LogId, NodeId, Snapshot, Types, Vote};
use crate::wire::{self, Answered, Append, Appended, Ask, Beat, Part, Refusal};

/// Shortest and longest pause after a peer could not store a snapshot, usually for lack of space.
const REFUSED_BACKOFF: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));
/// Lower bound on openraft's timeout for heartbeat and vote requests. It is slightly below the minimum timeout of
/// [`Runtime`](crate::runtime::Runtime).
const ANSWER_PATIENCE: Duration = Duration::from_millis(550);
/// Delays between attempts to reach a peer, in milliseconds. The last one repeats.
const PAUSES_MS: [u64; 4] = [50, 100, 200, 300];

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
    is_for_beats: bool,
}

impl RaftNetworkFactory<Types> for GroupNetwork {
    type Network = Peer;

    async fn new_client(&mut self, target: NodeId, _node: &BasicNode) -> Peer {
        Peer {
            group: self.clone(),
            target,
            is_for_beats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &BasicNode) -> Peer {
        Peer {
            group: self.clone(),
            target,
            is_for_beats: true,
        }
    }
}

pub fn unreachable(what: impl ToString) -> Unreachable<Types> {
    Unreachable::from_string(what)
}

impl Peer {
    fn network(&self) -> Result<Arc<Network>, Unreachable<Types>> {
        let none = || unreachable(format!("no route to node {}", self.target));
        self.group.network.clone().ok_or_else(none)
    }

    fn failed(&self, error: CallError, action: RPCTypes, timeout: Duration) -> RPCError<Types> {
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

    async fn ask<T: Part>(
        &self,
        ask: Ask,
        action: RPCTypes,
        option: &RPCOption,
    ) -> Result<T, RPCError<Types>> {
        let timeout = option.soft_ttl().max(ANSWER_PATIENCE);
        let answer = self.network()?.ask(self.target, &ask, timeout).await;
        let answer = answer.map_err(|error| self.failed(error, action, timeout))?;
        answer.map_err(|refusal| unreachable(refusal).into())
    }

    /// Sends an append immediately, and returns a future for the peer's response.
    pub fn append(
        &self,
        network: &Network,
        append: &Append,
        timeout: Duration,
    ) -> impl Future<Output = Result<Appended, RPCError<Types>>> + Send + use<> {
        let pieces = wire::encode_append(self.group.group, append);
        let call = network
            .transport
            .call(self.target, Service::Append, pieces, timeout);
        let peer = self.clone();
        async move {
            let failed = |error| peer.failed(error, RPCTypes::AppendEntries, timeout);
            read_answer(&call.await.map_err(failed)?)
        }
    }

    /// Sends each of openraft's empty appends as a batched heartbeat.
    fn beating<S>(
        &self,
        network: Arc<Network>,
        input: S,
        option: RPCOption,
    ) -> impl Stream<Item = Result<StreamAppendResult<Types>, RPCError<Types>>> + Send + use<S>
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        let peer = self.clone();
        let timeout = option.soft_ttl().max(ANSWER_PATIENCE);
        input.then(move |append| {
            let (peer, network) = (peer.clone(), network.clone());
            async move {
                let ends = ends(&append);
                let member = network.member(peer.group.group).map_err(unreachable)?;
                let beat = Beat {
                    group: peer.group.group,
                    vote: append.vote,
                    prev: append.prev_log_id,
                    commit: append.leader_commit,
                    floor: floor::floor(&member.raft, &member.shared),
                };
                let beats = network.beats(peer.target);
                let answer = beats.beat(beat, timeout, false).await;
                match answer {
                    Ok(Ok(appended)) => outcome(appended, ends),
                    Ok(Err(refusal)) => {
                        if refusal == Refusal::Late {
                            member.shared.followers.note_disk();
                        }
                        Err(unreachable(refusal).into())
                    }
                    Err(error) => Err(peer.failed(error, RPCTypes::AppendEntries, timeout)),
                }
            }
        })
    }
}

/// The log IDs of the entry preceding a request and of its last entry.
type Ends = (Option<LogId>, Option<LogId>);

pub fn ends(append: &Append) -> Ends {
    let last = append.entries.last().map(|entry| entry.log_id());
    (append.prev_log_id, last.or(append.prev_log_id))
}

pub fn outcome(appended: Appended, (prev, last): Ends) -> Result<StreamAppendResult<Types>, RPCError<Types>> {
    if appended.is_conflict() && prev.is_none() {
        return Err(malformed(Malformed("conflict reported at the start of the log")));
    }
    Ok(appended.into_stream_result(prev, last))
}

fn malformed(error: Malformed) -> RPCError<Types> {
    unreachable(error).into()
}

fn read_answer(answer: &Bytes) -> Result<Appended, RPCError<Types>> {
    let answer: Answered<Appended> = wire::decode_answer(answer).map_err(malformed)?;
    answer.map_err(|refusal| unreachable(refusal).into())
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(&mut self, rpc: Append, option: RPCOption) -> Result<Appended, RPCError<Types>> {
        let network = self.network()?;
        self.append(&network, &rpc, option.soft_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = Append> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let network = self.network()?;
            let answers: BoxStream<'s, _> = if self.is_for_beats {
                Box::pin(self.beating(network, input, option))
            } else {
                Box::pin(pipeline::run(self.clone(), network, input))
            };
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ask = Ask::Vote {
            group: self.group.group,
            request,
            is_pre: false,
        };
        self.ask(ask, RPCTypes::Vote, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ask = Ask::Vote {
            group: self.group.group,
            request,
            is_pre: true,
        };
        self.ask(ask, RPCTypes::Vote, &option).await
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
        if !network.reaches(self.target) {
            // Taking a view is expensive, and the node may stay down for a long time.
            return Err(unreachable("the node is not connected").into());
        }
        let group = self.group.group;
        let member = network.member(group).map_err(unreachable)?;
        // Openraft resumes replication after `snapshot`'s last entry, even though the view may be newer.
        let next = snapshot.meta.last_log_id.next_index();
        let rebuilding = member.shared.followers.rebuild(self.target, next);
        if member.log.store().bounds(group).first > next {
            return Err(unreachable("log entries after the snapshot have been purged").into());
        }
        let view = member
            .raft
            .with_state_machine(|applier| Box::pin(applier.view()))
            .await;
        let view = view.map_err(unreachable)?.map_err(unreachable)?;
        tracing::info!(group = group.0, to = self.target, "sending snapshot");
        network.announce_snapshot(self.target, group, view.log_bytes);
        let transfer = async {
            let began = tokio::time::Instant::now();
            match snapshot::send(
                (&network.transport, &network.pace),
                self.target,
                group,
                vote,
                view,
            )
            .await
            {
                Ok(vote) => {
                    rebuilding.installed(member.log.store().bounds(group).next);
                    Ok(SnapshotResponse::new(vote))
                }
                Err(error) => {
                    drop(rebuilding);
                    if matches!(error, snapshot::SendError::Refused(Refusal::Stopped)) {
                        tokio::time::sleep((4 * began.elapsed()).clamp(REFUSED_BACKOFF.0, REFUSED_BACKOFF.1))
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
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let ask = Ask::Transfer {
            group: self.group.group,
            request,
        };
        let taken: bool = self.ask(ask, RPCTypes::TransferLeader, &option).await?;
        if taken {
            Ok(Ok(()))
        } else {
            Err(unreachable("peer did not accept the leadership transfer").into())
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let last = PAUSES_MS[PAUSES_MS.len() - 1];
        let pauses = PAUSES_MS.into_iter().chain(std::iter::repeat(last));
        Some(Backoff::new(pauses.map(Duration::from_millis)))
    }
}
