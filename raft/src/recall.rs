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
use crate::types::{LogId, NodeId, Raft, Types, Vote};
use crate::wire::{Answered, Ask, Refusal};

/// Delay between rounds of status requests.
const PAUSE: Duration = Duration::from_millis(200);
/// Failed rounds after which a warning is logged.
const PATIENCE: u32 = 20;
const ANSWER: Duration = Duration::from_millis(500);
/// Interval for checking whether the local log has caught up.
const LOOK: Duration = Duration::from_millis(50);
/// Polls between probes for whether any peer still has the required log.
const LOOKS_A_ROUND: u32 = 20;

/// The state that a replica reports to a rejoining peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    pub memory: Memory,
    pub vote: Option<Vote>,
    /// The ID of its last log entry.
    pub last: Option<LogId>,
}

impl Known {
    /// The newest log ID that the replica knows of, even if it does not have that entry yet.
    fn newest(&self) -> Option<LogId> {
        match self.memory {
            Memory::Waits(needed) => Some(needed),
            Memory::Whole | Memory::Blank => self.last,
        }
    }
}

/// The condition of a replica's in-memory state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The replica has lost nothing, has caught up again, or is new.
    Whole,
    /// The replica has lost its state and has not heard from enough peers yet.
    Blank,
    /// The replica has learned that it needs this entry, but its log has not reached it.
    Waits(LogId),
}

/// The result of rejoining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The replica participates again, or the group has stopped.
    Found,
    /// All replicas lost their state, so the group must be initialized again.
    Forgotten,
    /// The replica knows that the group had entries, but no replica has any left.
    Lost,
}

/// The local replica's progress in rejoining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The replica participates fully.
    Knows,
    /// The replica has lost its state and is querying its peers.
    Blank,
    /// The peers reported this newest log ID, which the local log may not have reached yet.
    Told(Option<LogId>),
}

/// The peers from which a replica recovers its state. The caller keeps this up to date, because a restarted node's own view of
/// the membership may be stale.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Circle {
    /// The possible voter sets, excluding permanently removed nodes. A membership change has two sets, and enough nodes of each
    /// must respond.
    pub asked: Vec<BTreeSet<NodeId>>,
    /// The voters that initialize the group, at first and whenever all replicas have lost their state.
    pub founders: Members,
}

/// For a group whose membership has never changed.
impl From<Members> for Circle {
    fn from(members: Members) -> Circle {
        Circle {
            asked: vec![members.keys().copied().collect()],
            founders: members,
        }
    }
}

/// Rejoin state of a replica. It restricts voting and leading after a state loss.
#[derive(Debug)]
pub struct Recall {
    phase: Mutex<Phase>,
    circle: Mutex<Circle>,
    is_lost: AtomicBool,
}

impl Recall {
    pub fn new(is_blank: bool, circle: Circle) -> Arc<Recall> {
        Arc::new(Recall {
            phase: Mutex::new(if is_blank { Phase::Blank } else { Phase::Knows }),
            circle: Mutex::new(circle),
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

    pub fn set_circle(&self, circle: Circle) {
        *self.circle.lock() = circle;
    }

    pub fn circle(&self) -> Circle {
        self.circle.lock().clone()
    }

    pub fn is_blank(&self) -> bool {
        *self.phase() == Phase::Blank
    }

    /// Whether the replica may accept a leadership transfer.
    pub fn may_lead(&self) -> bool {
        *self.phase() == Phase::Knows
    }

    /// Whether the replica may vote for a candidate whose log ends at `last`.
    pub fn may_vote(&self, last: Option<&LogId>) -> bool {
        match *self.phase() {
            Phase::Knows => true,
            Phase::Blank => false,
            Phase::Told(known) => last >= known.as_ref(),
        }
    }
}

/// Key of the marker row recording that this node has joined an in-memory group. It is outside the group's key range, which is
/// cleared on every start.
fn begun_key(group: GroupId) -> [u8; 8] {
    let [a, b, c, d] = group.0.to_be_bytes();
    [0xff, 0xff, 0xff, 0xfe, a, b, c, d]
}

/// Durably records that this node has joined an in-memory group. Returns `true` if that was already recorded. Blocks.
pub fn has_begun(state: &dyn StateStore, group: GroupId) -> Result<bool, StorageError> {
    if state.get(&begun_key(group))?.is_some() {
        return Ok(true);
    }
    let mut batch = Batch::default();
    batch.put(begun_key(group), vec![1]);
    state.write(batch)?;
    state.flush()?;
    Ok(false)
}

/// The task that recovers a replica's state from its peers.
pub struct Recalling {
    pub group: GroupId,
    pub raft: Raft,
    pub log: GroupLog,
    pub network: Arc<Network>,
    pub recall: Arc<Recall>,
}

impl Recalling {
    /// Returns once the replica participates again, or never can.
    pub async fn run(&self) -> End {
        let mut rounds = 0;
        let told = loop {
            if let Some(told) = self.ask().await {
                break told;
            }
            if self.has_ended().await {
                return End::Found;
            }
            rounds += 1;
            if rounds == PATIENCE {
                let others = self.others();
                tracing::warn!(
                    group = self.group.0,
                    ?others,
                    "in-memory replica is waiting to recover its state from peers"
                );
            }
            tokio::time::sleep(PAUSE).await;
        };
        if let Some(vote) = told.vote {
            self.take_over(vote, told.last).await;
        }
        *self.recall.phase() = Phase::Told(told.last);
        tracing::info!(
            group = self.group.0,
            "in-memory replica recovered its state from peers"
        );
        if told.memory == Memory::Blank {
            self.take_part();
            return End::Forgotten;
        }
        if !self.await_log(told.last).await {
            self.recall.is_lost.store(true, Ordering::Relaxed);
            tracing::warn!(
                group = self.group.0,
                "all in-memory replicas lost the group's data"
            );
            return End::Lost;
        }
        self.take_part();
        End::Found
    }

    /// Waits until the log reaches `needed` or the group stops. If no peer has that entry any more, waits for the newest
    /// surviving log instead. Returns `false` if none survives.
    async fn await_log(&self, mut needed: Option<LogId>) -> bool {
        let (mut looks, mut lost_rounds) = (0, 0);
        while self.log.last().ok().flatten() < needed && !self.has_ended().await {
            tokio::time::sleep(LOOK).await;
            looks += 1;
            if looks % LOOKS_A_ROUND == 0 {
                let others = self.others();
                let answers = self.answers(&others).await;
                let is_lost = is_lost(&answers, &others, needed);
                lost_rounds = if is_lost { lost_rounds + 1 } else { 0 };
                if lost_rounds == 2 {
                    lost_rounds = 0;
                    let left = answers.values().filter_map(|known| known.last).max();
                    needed = left.max(self.log.last().ok().flatten());
                    if needed.is_none() {
                        return false;
                    }
                    *self.recall.phase() = Phase::Told(needed);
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

    async fn has_ended(&self) -> bool {
        self.raft.is_initialized().await.is_err()
    }

    fn take_part(&self) {
        *self.recall.phase() = Phase::Knows;
        self.raft.runtime_config().elect(true);
    }

    /// Adopts the peers' newest vote by granting it locally, so that older leaders are rejected.
    async fn take_over(&self, vote: Vote, last: Option<LogId>) {
        let leader = vote.leader_id;
        let request: VoteRequest<Types> = VoteRequest {
            vote: Vote::new(leader.term, leader.node_id),
            last_log_id: last,
            leadership_transfer: true,
        };
        // An error means that the group has stopped, so the vote no longer matters.
        let _ = self.raft.vote(request).await;
    }

    fn others(&self) -> Vec<BTreeSet<NodeId>> {
        let mut sets = self.recall.circle().asked;
        for set in &mut sets {
            set.remove(self.raft.node_id());
        }
        sets
    }

    /// Queries all peers once. Returns `None` if the responses are not yet conclusive.
    async fn ask(&self) -> Option<Known> {
        let others = self.others();
        judge(&self.answers(&others).await, &others)
    }

    async fn answers(&self, others: &[BTreeSet<NodeId>]) -> BTreeMap<NodeId, Known> {
        let question = Ask::Known(self.group);
        let all: BTreeSet<NodeId> = others.iter().flatten().copied().collect();
        let asked = all.into_iter().map(|id| {
            let question = &question;
            async move {
                let answer = self.network.ask::<Known>(id, question, ANSWER).await;
                Some((id, answer.ok()?.ok()?))
            }
        });
        let answers = futures_util::future::join_all(asked).await;
        answers.into_iter().flatten().collect()
    }
}

/// Combines the peers' responses into the state to adopt. Returns `None` if they are not yet conclusive.
fn judge(answers: &BTreeMap<NodeId, Known>, others: &[BTreeSet<NodeId>]) -> Option<Known> {
    // Each set needs intact peers that form a majority of the whole group, this node included, or else a response from every
    // peer.
    let is_enough = others.iter().all(|set| {
        let answered = || set.iter().filter_map(|id| answers.get(id));
        let knowing = answered().filter(|known| known.memory == Memory::Whole).count();
        knowing > set.len().div_ceil(2) || answered().count() == set.len()
    });
    // A newly added replica is intact but empty, so it is no evidence of surviving state.
    let is_something = |known: &Known| known.vote.is_some() || known.last.is_some();
    let is_known = answers
        .values()
        .any(|known| known.memory == Memory::Whole && is_something(known));
    let is_awaited = answers
        .values()
        .any(|known| matches!(known.memory, Memory::Waits(_)));
    // If only catching-up peers know of entries, wait until they receive them or declare them lost.
    if !is_enough || (!is_known && is_awaited) {
        return None;
    }
    let told = || answers.values().filter(|known| known.memory != Memory::Blank);
    Some(Known {
        memory: if is_known { Memory::Whole } else { Memory::Blank },
        vote: told()
            .filter_map(|known| known.vote)
            .max_by_key(|vote| vote.leader_id),
        last: told().filter_map(Known::newest).max(),
    })
}

/// Whether all peers have responded and none has an intact log that reaches `needed`.
fn is_lost(answers: &BTreeMap<NodeId, Known>, others: &[BTreeSet<NodeId>], needed: Option<LogId>) -> bool {
    let mut all = others.iter().flatten();
    let has_it = |known: &Known| known.memory == Memory::Whole && known.last >= needed;
    all.all(|id| answers.get(id).is_some_and(|known| !has_it(known)))
}

/// Returns this replica's status for a rejoining peer.
pub fn say(log: &GroupLog, recall: &Recall) -> Answered<Known> {
    let last = log.last().map_err(|_| Refusal::Stopped)?;
    let memory = match *recall.phase() {
        Phase::Blank => Memory::Blank,
        Phase::Told(Some(needed)) if last < Some(needed) => Memory::Waits(needed),
        Phase::Knows | Phase::Told(_) => Memory::Whole,
    };
    Ok(Known {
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

    fn knows(term: u64, index: u64) -> Known {
        Known {
            memory: Memory::Whole,
            vote: Some(Vote::new(term, 1)),
            last: Some(entry(term, index)),
        }
    }

    const BLANK: Known = Known {
        memory: Memory::Blank,
        vote: None,
        last: None,
    };

    /// Combines the responses of the first few of `others` peers.
    fn judge(answers: &[Known], others: u64) -> Option<Known> {
        let answers = (1..).zip(answers.iter().copied()).collect();
        super::judge(&answers, &[(1..=others).collect()])
    }

    #[test]
    fn while_members_change_both_sets_have_to_say_enough() {
        let sets = [BTreeSet::from([2, 3]), BTreeSet::from([4, 5])];
        let nothing = Known {
            memory: Memory::Whole,
            ..BLANK
        };
        let mut answers = BTreeMap::from([(3, knows(1, 3)), (4, nothing), (5, nothing)]);
        // Three of four peers responded, but the first set still needs node 2.
        assert_eq!(super::judge(&answers, &sets), None);
        answers.insert(2, knows(1, 7));
        assert_eq!(super::judge(&answers, &sets), Some(knows(1, 7)));
    }

    #[test]
    fn what_nobody_has_any_more_is_lost() {
        let others = [BTreeSet::from([2, 3])];
        let waits = |index| Known {
            memory: Memory::Waits(entry(1, index)),
            ..knows(1, 2)
        };
        let lost = |answers: &[(NodeId, Known)]| {
            let answers = answers.iter().copied().collect();
            is_lost(&answers, &others, Some(entry(1, 7)))
        };
        assert!(lost(&[(2, waits(7)), (3, BLANK)]) && lost(&[(2, knows(1, 6)), (3, waits(9))]));
        assert!(!lost(&[(2, waits(7))]), "node 3 may have it");
        assert!(!lost(&[(2, waits(7)), (3, knows(1, 7))]));
        // A blank replica must not reinitialize the group while peers are catching up.
        assert_eq!(judge(&[waits(7), waits(7)], 2), None);
        assert_eq!(judge(&[waits(7), BLANK], 2), None);
        // The entry that a catching-up peer needs is required of this replica too.
        assert_eq!(judge(&[waits(7), knows(1, 5)], 2), Some(knows(1, 7)));
        assert_eq!(judge(&[waits(7), knows(1, 5)], 4), None);
    }

    #[test]
    fn more_than_half_without_it_are_enough() {
        assert_eq!(judge(&[knows(1, 5)], 2), None);
        assert_eq!(judge(&[knows(1, 5), knows(2, 3)], 2), Some(knows(2, 3)));
        assert_eq!(judge(&[knows(1, 5), knows(1, 7)], 4), None);
        let three = [knows(1, 5), knows(1, 7), knows(1, 6)];
        assert_eq!(judge(&three, 4), Some(knows(1, 7)));
    }

    #[test]
    fn who_has_forgotten_says_nothing_unless_all_have_spoken() {
        assert_eq!(judge(&[knows(1, 5), BLANK], 2), Some(knows(1, 5)));
        assert_eq!(judge(&[knows(1, 5), knows(1, 5), BLANK], 4), None);
        assert_eq!(judge(&[BLANK, BLANK], 2), Some(BLANK));
        assert_eq!(judge(&[], 0), Some(BLANK));
    }

    #[test]
    fn who_never_knew_anything_leaves_nothing_to_wait_for() {
        let new = Known {
            memory: Memory::Whole,
            ..BLANK
        };
        assert_eq!(judge(&[new, new], 2), Some(BLANK));
        assert_eq!(judge(&[new, BLANK], 2), Some(BLANK));
        assert_eq!(judge(&[new], 2), None);
        assert_eq!(judge(&[new, knows(1, 5)], 2), Some(knows(1, 5)));
    }

    #[test]
    fn it_votes_for_nobody_whose_log_is_older() {
        let recall = Recall::new(true, Circle::default());
        assert!(!recall.may_vote(Some(&entry(9, 9))));
        *recall.phase() = Phase::Told(Some(entry(2, 5)));
        assert!(!recall.may_vote(Some(&entry(2, 4))) && !recall.may_vote(Some(&entry(1, 9))));
        assert!(!recall.may_vote(None) && !recall.may_lead());
        assert!(recall.may_vote(Some(&entry(2, 5))) && recall.may_vote(Some(&entry(3, 1))));
    }
}
