//! Rejoining after state loss. A restarted in-memory replica has lost its vote and its log. It does not participate until it has
//! heard from peers that form a majority without it, or from all peers if some have lost their state too.
//!
//! It adopts the newest vote and log ID that they report. Every entry that it helped to commit is in the log of one of these
//! peers. From then on it rejects older leaders, denies votes to candidates with older logs, and does not campaign until its own
//! log has caught up.
//!
//! The holders of the newest log may disappear before replicating it. If all peers confirm that twice, the newest surviving log
//! suffices, even a partly replicated one, because its entries may have been acknowledged since. If no log survives, the replica
//! is lost: its owner removes and reopens it, which clears the requirement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstem_storage::{Batch, GroupId, StateStore, StorageError};
use openraft::raft::VoteRequest;
use parking_lot::{Mutex, MutexGuard};

use crate::log_store::GroupLog;
use crate::members::Members;
use crate::network::Network;
use crate::types::{LogId, NodeId, Raft, Vote};
use crate::wire::{ControlRequest, PeerResult, Refusal};

/// Delay between rounds of status requests.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Failed rounds after which a warning is logged.
const WARN_AFTER_ROUNDS: u32 = 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval for checking whether the local log has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Polls between probes for whether any peer still has the required log.
const POLLS_PER_PROBE: u32 = 20;

/// The state that a replica reports to a rejoining peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub memory: MemoryState,
    pub vote: Option<Vote>,
    /// The ID of its last log entry.
    pub last: Option<LogId>,
}

impl ReplicaStatus {
    /// The newest log ID that the replica knows of, even if it does not have that entry yet.
    fn newest(&self) -> Option<LogId> {
        match self.memory {
            MemoryState::CatchingUp(needed) => Some(needed),
            MemoryState::Intact | MemoryState::Blank => self.last,
        }
    }
}

/// The condition of a replica's in-memory state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryState {
    /// The replica has lost nothing, has caught up again, or is new.
    Intact,
    /// The replica has lost its state and has not heard from enough peers yet.
    Blank,
    /// The replica has learned that it needs this entry, but its log has not reached it.
    CatchingUp(LogId),
}

/// The result of rejoining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinOutcome {
    /// The replica participates again, or the group has stopped.
    Rejoined,
    /// All replicas lost their state, so the group must be initialized again.
    AllBlank,
    /// The replica knows that the group had entries, but no replica has any left.
    Lost,
}

/// The local replica's progress in rejoining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The replica participates fully.
    Active,
    /// The replica has lost its state and is querying its peers.
    Blank,
    /// The peers reported this newest log ID, which the local log may not have reached yet.
    AwaitingLog(Option<LogId>),
}

/// The peers from which a replica recovers its state. The caller keeps this up to date, because a restarted node's own view of
/// the membership may be stale.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RejoinPeers {
    /// The possible voter sets, excluding permanently removed nodes. A membership change has two sets, and enough nodes of each
    /// must respond.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// The voters that initialize the group, at first and whenever all replicas have lost their state.
    pub initial_voters: Members,
}

/// For a group whose membership has never changed.
impl From<Members> for RejoinPeers {
    fn from(members: Members) -> RejoinPeers {
        RejoinPeers {
            voter_sets: vec![members.keys().copied().collect()],
            initial_voters: members,
        }
    }
}

/// Rejoin state of a replica. It restricts voting and leading after a state loss.
#[derive(Debug)]
pub struct Rejoin {
    phase: Mutex<Phase>,
    peers: Mutex<RejoinPeers>,
    is_lost: AtomicBool,
}

impl Rejoin {
    pub fn new(is_blank: bool, peers: RejoinPeers) -> Arc<Rejoin> {
        Arc::new(Rejoin {
            phase: Mutex::new(if is_blank { Phase::Blank } else { Phase::Active }),
            peers: Mutex::new(peers),
            is_lost: AtomicBool::new(false),
        })
    }

    /// Whether rejoining ended with [`RejoinOutcome::Lost`].
    pub fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    fn phase(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock()
    }

    pub fn set_peers(&self, peers: RejoinPeers) {
        *self.peers.lock() = peers;
    }

    pub fn peers(&self) -> RejoinPeers {
        self.peers.lock().clone()
    }

    pub fn is_blank(&self) -> bool {
        *self.phase() == Phase::Blank
    }

    /// Whether the replica may accept a leadership transfer.
    pub fn may_lead(&self) -> bool {
        *self.phase() == Phase::Active
    }

    /// Whether the replica may vote for a candidate whose log ends at `last`.
    pub fn may_vote(&self, last: Option<&LogId>) -> bool {
        match *self.phase() {
            Phase::Active => true,
            Phase::Blank => false,
            Phase::AwaitingLog(needed) => last >= needed.as_ref(),
        }
    }
}

/// Key of the marker row recording that this node has joined an in-memory group. It is outside the group's key range, which is
/// cleared on every start.
fn joined_key(group: GroupId) -> [u8; 8] {
    let [a, b, c, d] = group.0.to_be_bytes();
    [0xff, 0xff, 0xff, 0xfe, a, b, c, d]
}

/// Durably records that this node has joined an in-memory group. Returns `true` if that was already recorded. Blocks.
pub fn mark_joined(state: &dyn StateStore, group: GroupId) -> Result<bool, StorageError> {
    if state.get(&joined_key(group))?.is_some() {
        return Ok(true);
    }
    let mut batch = Batch::default();
    batch.put(joined_key(group), vec![1]);
    state.write(batch)?;
    state.flush()?;
    Ok(false)
}

/// The task that recovers a replica's state from its peers.
pub struct RejoinTask {
    pub group: GroupId,
    pub raft: Raft,
    pub log: GroupLog,
    pub network: Arc<Network>,
    pub rejoin: Arc<Rejoin>,
}

impl RejoinTask {
    /// Returns once the replica participates again, or never can.
    pub async fn run(&self) -> RejoinOutcome {
        let mut rounds = 0;
        let recovered = loop {
            if let Some(recovered) = self.query_peers().await {
                break recovered;
            }
            if self.has_stopped().await {
                return RejoinOutcome::Rejoined;
            }
            rounds += 1;
            if rounds == WARN_AFTER_ROUNDS {
                let others = self.peer_voter_sets();
                tracing::warn!(
                    group = self.group.0,
                    ?others,
                    "in-memory replica is waiting to recover its state from peers"
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        if let Some(vote) = recovered.vote {
            self.adopt_vote(vote, recovered.last).await;
        }
        *self.rejoin.phase() = Phase::AwaitingLog(recovered.last);
        tracing::info!(
            group = self.group.0,
            "in-memory replica recovered its state from peers"
        );
        if recovered.memory == MemoryState::Blank {
            self.activate();
            return RejoinOutcome::AllBlank;
        }
        if !self.await_log(recovered.last).await {
            self.rejoin.is_lost.store(true, Ordering::Relaxed);
            tracing::warn!(
                group = self.group.0,
                "all in-memory replicas lost the group's data"
            );
            return RejoinOutcome::Lost;
        }
        self.activate();
        RejoinOutcome::Rejoined
    }

    /// Waits until the log reaches `needed` or the group stops. If no peer has that entry any more, waits for the newest
    /// surviving log instead. Returns `false` if none survives.
    async fn await_log(&self, mut needed: Option<LogId>) -> bool {
        let mut polls = 0;
        let mut lost_rounds = 0;
        while self.log.last().ok().flatten() < needed && !self.has_stopped().await {
            tokio::time::sleep(POLL_INTERVAL).await;
            polls += 1;
            if polls % POLLS_PER_PROBE == 0 {
                let others = self.peer_voter_sets();
                let statuses = self.collect_statuses(&others).await;
                let is_lost = is_lost(&statuses, &others, needed);
                lost_rounds = if is_lost { lost_rounds + 1 } else { 0 };
                if lost_rounds == 2 {
                    lost_rounds = 0;
                    let surviving = statuses.values().filter_map(|status| status.last).max();
                    needed = surviving.max(self.log.last().ok().flatten());
                    if needed.is_none() {
                        return false;
                    }
                    *self.rejoin.phase() = Phase::AwaitingLog(needed);
                    tracing::warn!(
                        group = self.group.0,
                        "in-memory replicas lost their most recent entries: continuing with the remaining \
                         data"
                    );
                }
            }
        }
        true
    }

    async fn has_stopped(&self) -> bool {
        self.raft.is_initialized().await.is_err()
    }

    fn activate(&self) {
        *self.rejoin.phase() = Phase::Active;
        self.raft.runtime_config().elect(true);
    }

    /// Adopts the peers' newest vote by granting it locally, so that older leaders are rejected.
    async fn adopt_vote(&self, vote: Vote, last: Option<LogId>) {
        let leader = vote.leader_id;
        let request = VoteRequest::new(Vote::new(leader.term, leader.node_id), last);
        // An error means that the group has stopped, so the vote no longer matters.
        let _ = self.raft.vote(request).await;
    }

    fn peer_voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        let mut sets = self.rejoin.peers().voter_sets;
        for set in &mut sets {
            set.remove(self.raft.node_id());
        }
        sets
    }

    /// Queries all peers once. Returns `None` if the responses are not yet conclusive.
    async fn query_peers(&self) -> Option<ReplicaStatus> {
        let others = self.peer_voter_sets();
        combine_statuses(&self.collect_statuses(&others).await, &others)
    }

    async fn collect_statuses(&self, others: &[BTreeSet<NodeId>]) -> BTreeMap<NodeId, ReplicaStatus> {
        let request = ControlRequest::ReplicaStatus(self.group);
        let all: BTreeSet<NodeId> = others.iter().flatten().copied().collect();
        let requests = all.into_iter().map(|id| {
            let request = &request;
            async move {
                let response = self
                    .network
                    .call::<ReplicaStatus>(id, request, RESPONSE_TIMEOUT)
                    .await;
                Some((id, response.ok()?.ok()?))
            }
        });
        let statuses = futures_util::future::join_all(requests).await;
        statuses.into_iter().flatten().collect()
    }
}

/// Combines the peers' responses into the state to adopt. Returns `None` if they are not yet conclusive.
fn combine_statuses(
    statuses: &BTreeMap<NodeId, ReplicaStatus>,
    others: &[BTreeSet<NodeId>],
) -> Option<ReplicaStatus> {
    // Each set needs intact peers that form a majority of the whole group, this node included, or else a response from every
    // peer.
    let is_enough = others.iter().all(|set| {
        let answered = || set.iter().filter_map(|id| statuses.get(id));
        let intact = answered()
            .filter(|status| status.memory == MemoryState::Intact)
            .count();
        intact > set.len().div_ceil(2) || answered().count() == set.len()
    });
    // A newly added replica is intact but empty, so it is no evidence of surviving state.
    let has_state = |status: &ReplicaStatus| status.vote.is_some() || status.last.is_some();
    let state_survives = statuses
        .values()
        .any(|status| status.memory == MemoryState::Intact && has_state(status));
    let any_catching_up = statuses
        .values()
        .any(|status| matches!(status.memory, MemoryState::CatchingUp(_)));
    // If only catching-up peers know of entries, wait until they receive them or declare them lost.
    if !is_enough || (!state_survives && any_catching_up) {
        return None;
    }
    let with_state = || {
        statuses
            .values()
            .filter(|status| status.memory != MemoryState::Blank)
    };
    Some(ReplicaStatus {
        memory: if state_survives {
            MemoryState::Intact
        } else {
            MemoryState::Blank
        },
        vote: with_state()
            .filter_map(|status| status.vote)
            .max_by_key(|vote| vote.leader_id),
        last: with_state().filter_map(ReplicaStatus::newest).max(),
    })
}

/// Whether all peers have responded and none has an intact log that reaches `needed`.
fn is_lost(
    statuses: &BTreeMap<NodeId, ReplicaStatus>,
    others: &[BTreeSet<NodeId>],
    needed: Option<LogId>,
) -> bool {
    let mut all = others.iter().flatten();
    let has_needed = |status: &ReplicaStatus| status.memory == MemoryState::Intact && status.last >= needed;
    all.all(|id| statuses.get(id).is_some_and(|status| !has_needed(status)))
}

/// Returns this replica's status for a rejoining peer.
pub fn local_status(log: &GroupLog, rejoin: &Rejoin) -> PeerResult<ReplicaStatus> {
    let last = log.last().map_err(|_| Refusal::Stopped)?;
    let memory = match *rejoin.phase() {
        Phase::Blank => MemoryState::Blank,
        Phase::AwaitingLog(Some(needed)) if last < Some(needed) => MemoryState::CatchingUp(needed),
        Phase::Active | Phase::AwaitingLog(_) => MemoryState::Intact,
    };
    Ok(ReplicaStatus {
        memory,
        vote: log.vote(),
        last,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    fn entry(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId { term, node_id: 1 }, index)
    }

    fn intact_at(term: u64, index: u64) -> ReplicaStatus {
        ReplicaStatus {
            memory: MemoryState::Intact,
            vote: Some(Vote::new(term, 1)),
            last: Some(entry(term, index)),
        }
    }

    const BLANK: ReplicaStatus = ReplicaStatus {
        memory: MemoryState::Blank,
        vote: None,
        last: None,
    };

    /// Combines the responses of the first few of `others` peers.
    fn combine_statuses(statuses: &[ReplicaStatus], others: u64) -> Option<ReplicaStatus> {
        let statuses = (1..).zip(statuses.iter().copied()).collect();
        super::combine_statuses(&statuses, &[(1..=others).collect()])
    }

    #[test]
    fn membership_change_needs_responses_from_both_sets() {
        let sets = [BTreeSet::from([2, 3]), BTreeSet::from([4, 5])];
        let nothing = ReplicaStatus {
            memory: MemoryState::Intact,
            ..BLANK
        };
        let mut statuses = BTreeMap::from([(3, intact_at(1, 3)), (4, nothing), (5, nothing)]);
        // Three of four peers responded, but the first set still needs node 2.
        assert_eq!(super::combine_statuses(&statuses, &sets), None);
        statuses.insert(2, intact_at(1, 7));
        assert_eq!(super::combine_statuses(&statuses, &sets), Some(intact_at(1, 7)));
    }

    #[test]
    fn entry_is_lost_when_no_peer_has_it() {
        let others = [BTreeSet::from([2, 3])];
        let catching_up = |index| ReplicaStatus {
            memory: MemoryState::CatchingUp(entry(1, index)),
            ..intact_at(1, 2)
        };
        let lost = |statuses: &[(NodeId, ReplicaStatus)]| {
            let statuses = statuses.iter().copied().collect();
            is_lost(&statuses, &others, Some(entry(1, 7)))
        };
        assert!(
            lost(&[(2, catching_up(7)), (3, BLANK)]) && lost(&[(2, intact_at(1, 6)), (3, catching_up(9))])
        );
        assert!(!lost(&[(2, catching_up(7))]), "node 3 may have it");
        assert!(!lost(&[(2, catching_up(7)), (3, intact_at(1, 7))]));
        // A blank replica must not reinitialize the group while peers are catching up.
        assert_eq!(combine_statuses(&[catching_up(7), catching_up(7)], 2), None);
        assert_eq!(combine_statuses(&[catching_up(7), BLANK], 2), None);
        // The entry that a catching-up peer needs is required of this replica too.
        assert_eq!(
            combine_statuses(&[catching_up(7), intact_at(1, 5)], 2),
            Some(intact_at(1, 7))
        );
        assert_eq!(combine_statuses(&[catching_up(7), intact_at(1, 5)], 4), None);
    }

    #[test]
    fn majority_of_intact_peers_suffices() {
        assert_eq!(combine_statuses(&[intact_at(1, 5)], 2), None);
        assert_eq!(
            combine_statuses(&[intact_at(1, 5), intact_at(2, 3)], 2),
            Some(intact_at(2, 3))
        );
        assert_eq!(combine_statuses(&[intact_at(1, 5), intact_at(1, 7)], 4), None);
        let three = [intact_at(1, 5), intact_at(1, 7), intact_at(1, 6)];
        assert_eq!(combine_statuses(&three, 4), Some(intact_at(1, 7)));
    }

    #[test]
    fn blank_peers_count_only_if_all_peers_respond() {
        assert_eq!(
            combine_statuses(&[intact_at(1, 5), BLANK], 2),
            Some(intact_at(1, 5))
        );
        assert_eq!(
            combine_statuses(&[intact_at(1, 5), intact_at(1, 5), BLANK], 4),
            None
        );
        assert_eq!(combine_statuses(&[BLANK, BLANK], 2), Some(BLANK));
        assert_eq!(combine_statuses(&[], 0), Some(BLANK));
    }

    #[test]
    fn new_peers_count_as_having_no_state() {
        let new = ReplicaStatus {
            memory: MemoryState::Intact,
            ..BLANK
        };
        assert_eq!(combine_statuses(&[new, new], 2), Some(BLANK));
        assert_eq!(combine_statuses(&[new, BLANK], 2), Some(BLANK));
        assert_eq!(combine_statuses(&[new], 2), None);
        assert_eq!(
            combine_statuses(&[new, intact_at(1, 5)], 2),
            Some(intact_at(1, 5))
        );
    }

    #[test]
    fn candidates_with_older_logs_are_denied() {
        let rejoin = Rejoin::new(true, RejoinPeers::default());
        assert!(!rejoin.may_vote(Some(&entry(9, 9))));
        *rejoin.phase() = Phase::AwaitingLog(Some(entry(2, 5)));
        assert!(!rejoin.may_vote(Some(&entry(2, 4))) && !rejoin.may_vote(Some(&entry(1, 9))));
        assert!(!rejoin.may_vote(None) && !rejoin.may_lead());
        assert!(rejoin.may_vote(Some(&entry(2, 5))) && rejoin.may_vote(Some(&entry(3, 1))));
    }
}
