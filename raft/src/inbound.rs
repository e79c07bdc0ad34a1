//! Handlers for Raft requests from peers.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use mainstem_storage::GroupId;
use mainstem_transport::{Answer, Handler, NodeId, Service, Transport};
use openraft::LogIdOptionExt;
use openraft::error::RaftError;
use openraft::raft::{TransferLeaderRequest, VoteRequest};

use crate::log_store::GroupLog;
use crate::network::Network;
use crate::queue::{Begun, begin};
use crate::read::Reads;
use crate::recall::{self, Known, Recall};
use crate::rollback::{self, Led};
use crate::shared::Shared;
use crate::snapshot::{Incoming, Snapshots};
use crate::types::{Raft, Types};
use crate::wire::{self, Answered, Append, Appended, Ask, Beat, Part, Refusal};

/// Maximum wait for one group's heartbeat response, so that it cannot hold up the other responses in the batch.
const BEAT_PATIENCE: Duration = Duration::from_millis(200);

/// The handle through which peers' requests reach this node's replica of a group.
#[derive(Clone)]
pub struct Member {
    pub raft: Raft,
    pub shared: Arc<Shared>,
    pub reads: Arc<Reads>,
    pub incoming: Arc<Incoming>,
    pub log: GroupLog,
    pub recall: Arc<Recall>,
}

impl Member {
    /// Enqueues an append with openraft immediately, which preserves the order of requests.
    fn append(&self, append: Append) -> Begun<Answered<Appended>> {
        let raft = self.raft.clone();
        let has_entries = !append.entries.is_empty();
        let begun = begin(async move { raft.append_entries(append).await.map_err(stopped) });
        if has_entries {
            // Resume timers only after enqueuing the entries. Otherwise the quiescent period could trigger an election timeout.
            self.shared.rest.end(&self.raft);
        }
        begun
    }

    fn beat(&self, beat: Beat) -> impl Future<Output = Answered<Appended>> + Send + use<> {
        let answer = self.append(Append {
            vote: beat.vote,
            prev_log_id: beat.prev,
            entries: Vec::new(),
            leader_commit: beat.commit,
        });
        let shared = self.shared.clone();
        async move {
            let answer = tokio::time::timeout(BEAT_PATIENCE, answer.wait()).await;
            let answer = answer.map_err(|_| Refusal::Late)??;
            if answer.is_success() {
                shared.set_floor(beat.floor);
                shared.rest.hear();
            }
            Ok(answer)
        }
    }
}

fn stopped<E>(_error: RaftError<Types, E>) -> Refusal
where
    E: std::error::Error,
{
    Refusal::Stopped
}

/// Registers the handlers for appends, control requests and snapshots. Each has its own stream, so that they do not block each
/// other.
pub fn serve(transport: &Transport, network: &Arc<Network>) {
    let entries = Entries(Arc::downgrade(network));
    transport.serve(Service::Append, Arc::new(entries));
    let asks = Asks(Arc::downgrade(network));
    transport.serve(Service::Beat, Arc::new(asks));
    let snapshots = Snapshots(Arc::downgrade(network));
    transport.serve(Service::Snapshot, Arc::new(snapshots));
}

/// Handles AppendEntries requests.
struct Entries(Weak<Network>);

impl Handler for Entries {
    fn message(&self, _from: NodeId, _body: Bytes) {}

    fn request(&self, from: NodeId, body: Bytes, answer: Answer) {
        let send = move |appended: &Answered<Appended>| answer.send(wire::encode_answer(appended));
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
                if !append.entries.is_empty()
                    && member.defers(group, append.prev_log_id.next_index(), unstored)
                {
                    return send(&Err(Refusal::Late));
                }
                network.unstored_bytes.fetch_add(bytes, Ordering::Relaxed);
                member.append(append).then(move |appended| {
                    network.unstored_bytes.fetch_sub(bytes, Ordering::Relaxed);
                    send(&appended);
                });
            }
            Err(refusal) => send(&Err(refusal)),
        }
    }

    fn up(&self, peer: NodeId) {
        if let Some(network) = self.0.upgrade() {
            network.woken(peer);
        }
    }
}

/// Handles heartbeats, votes and other requests that must not queue behind appends.
struct Asks(Weak<Network>);

impl Handler for Asks {
    fn message(&self, from: NodeId, body: Bytes) {
        if let Some(network) = self.0.upgrade() {
            network.full_peers.received(from, &body);
        }
    }

    fn request(&self, from: NodeId, body: Bytes, answer: Answer) {
        let Some(network) = self.0.upgrade() else {
            return;
        };
        match wire::decode_ask(&body) {
            Ok(Ask::Beats(beats)) => answer_beats(&network, beats, answer),
            Ok(Ask::Rest(beats)) => {
                let agrees = |beat: &Beat| network.member(beat.group).is_ok_and(|member| member.agree(beat));
                send::<Vec<bool>>(answer, &Ok(beats.iter().map(agrees).collect()));
            }
            Ok(Ask::Vote {
                group,
                request,
                is_pre,
            }) => answer_vote(&network, group, request, is_pre, answer),
            Ok(Ask::Transfer { group, request }) => answer_transfer(&network, group, request, answer),
            Ok(Ask::ReadIndex(group)) => answer_read_index(&network, group, answer),
            Ok(Ask::Known(group)) => {
                let member = network.any_member(group);
                let known = member.and_then(|member| recall::say(&member.log, &member.recall));
                send::<Known>(answer, &known);
            }
            Ok(Ask::Led) => send::<Vec<Led>>(answer, &Ok(rollback::say(&network, from))),
            Err(error) => {
                tracing::warn!(peer = from, %error, "malformed request");
                send::<u64>(answer, &Err(Refusal::Malformed));
            }
        }
    }
}

fn send<T: Part>(answer: Answer, answered: &Answered<T>) {
    answer.send(wire::encode_answer(answered));
}

fn answer_beats(network: &Network, beats: Vec<Beat>, answer: Answer) {
    let answers: Vec<_> = beats
        .into_iter()
        .map(|beat| network.member(beat.group).map(|member| member.beat(beat)))
        .map(|begun| async { begun?.await })
        .collect();
    tokio::spawn(async move { send(answer, &Ok(join_all(answers).await)) });
}

fn answer_vote(network: &Network, group: GroupId, request: VoteRequest<Types>, is_pre: bool, answer: Answer) {
    let member = network.member(group);
    tokio::spawn(async move {
        let vote = async {
            let member = member?;
            if !may_vote_by_log(&member)
                || request.last_log_id < member.log.discarded()
                || !member.recall.may_vote(request.last_log_id.as_ref())
            {
                return Err(Refusal::NoGroup);
            }
            let raft = member.raft;
            let voted = if is_pre {
                raft.pre_vote(request).await
            } else {
                raft.vote(request).await
            };
            voted.map_err(stopped)
        };
        send(answer, &vote.await);
    });
}

/// A replica that was removed and added again may have forgotten acknowledgements, so it votes only once it has a log. Exempt
/// are initial voters, which never had a log, and rejoining in-memory replicas, whose votes `Rejoin` restricts.
fn may_vote_by_log(member: &Member) -> bool {
    if !member.log.is_new() || !member.recall.may_lead() {
        return true;
    }
    let founders = member.recall.circle().founders;
    founders.is_empty() || founders.contains_key(member.raft.node_id())
}

fn answer_transfer(network: &Network, group: GroupId, request: TransferLeaderRequest<Types>, answer: Answer) {
    let member = network.member(group);
    tokio::spawn(async move {
        let taken = async {
            let member = member?;
            if !member.recall.may_lead() {
                return Ok(false);
            }
            if request.to_node_id() == member.raft.node_id() {
                member.shared.rest.end(&member.raft);
            }
            let taken = member.raft.handle_transfer_leader(request).await;
            taken.map(|taken| taken.is_ok()).map_err(|_| Refusal::Stopped)
        };
        send(answer, &taken.await);
    });
}

fn answer_read_index(network: &Network, group: GroupId, answer: Answer) {
    let member = network.member(group);
    tokio::spawn(async move {
        let index = async { member?.reads.local_index().await.ok_or(Refusal::NotLeader) };
        send(answer, &index.await);
    });
}
