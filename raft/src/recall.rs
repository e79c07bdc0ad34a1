//! A replica of a memory group that starts again has forgotten what it voted and acknowledged. It takes no part until the others
//! have told it: more than half of the group without it, or all of them, if they have forgotten as well.
//!
//! What it takes over is the newest vote and the newest entry that one of them knows. Every entry that it ever helped to
//! commit stands in the log of one of those that answered, so that from then on it is as good as that one: it follows no
//! older leader, votes for nobody whose log is older, and asks for no votes itself until its own log is as new.
//!
//! If those that have that log go before it was handed on, nobody is left who could. When all others say so, twice, the newest
//! log that is left is enough, also one that was only handed on in part: what it has may have been acknowledged since. Where
//! nothing is left at all, the replica is lost: whoever opened it gives it up and opens it anew, so that it has forgotten that
//! something is missing as well.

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

/// Time between two rounds of asking.
const PAUSE: Duration = Duration::from_millis(200);
/// After so many rounds it is said that nobody answers.
const PATIENCE: u32 = 20;
/// How long an answer may take.
const ANSWER: Duration = Duration::from_millis(500);
/// Time between two looks at whether the log is as new as it must be.
const LOOK: Duration = Duration::from_millis(50);
/// Looks between two questions whether anybody still has such a log.
const LOOKS_A_ROUND: u32 = 20;

/// What a replica says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Known {
    pub memory: Memory,
    pub vote: Option<Vote>,
    /// Its last entry.
    pub last: Option<LogId>,
}

impl Known {
    /// The newest entry that it knows of.
    fn newest(&self) -> Option<LogId> {
        match self.memory {
            Memory::Waits(needed) => Some(needed),
            Memory::Whole | Memory::Blank => self.last,
        }
    }
}

/// What a replica has of what it knew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// All, or it never knew anything.
    Whole,
    /// It has forgotten everything.
    Blank,
    /// It was told that it needs this entry, and its log is older.
    Waits(LogId),
}

/// How finding out ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The replica takes part, or the group has ended.
    Found,
    /// All have forgotten everything: the group has to be begun anew.
    Forgotten,
    /// The replica needs something, and nobody has anything.
    Lost,
}

/// How much a replica knows of what it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// All, or it never did anything.
    Knows,
    /// Nothing.
    Blank,
    /// What the others said; its own log may be older than this entry.
    Told(Option<LogId>),
}

/// Who tells a replica what it forgot: it changes with the group's members, of which a node that starts knows what was when it
/// stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Circle {
    /// Sets of nodes that may be the voters, without those that are gone for ever: while members change there are two, and
    /// each has to say enough.
    pub asked: Vec<BTreeSet<NodeId>>,
    /// Who begins the group anew where all of them have forgotten everything.
    pub founders: Members,
}

/// A group whose members never changed.
impl From<Members> for Circle {
    fn from(members: Members) -> Circle {
        Circle {
            asked: vec![members.keys().copied().collect()],
            founders: members,
        }
    }
}

/// What a replica that may have forgotten something takes part in.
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

    /// The replica needs something, and nobody has anything.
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

    /// It may lead when somebody hands over to it.
    pub fn may_lead(&self) -> bool {
        *self.phase() == Phase::Knows
    }

    /// A candidate with this last entry may have its vote.
    pub fn may_vote(&self, last: Option<&LogId>) -> bool {
        match *self.phase() {
            Phase::Knows => true,
            Phase::Blank => false,
            Phase::Told(known) => last >= known.as_ref(),
        }
    }
}

/// The row that says that this node was part of a memory group. It is none of the group's own: those go at each start.
fn begun_key(group: GroupId) -> [u8; 8] {
    let [a, b, c, d] = group.0.to_be_bytes();
    [0xff, 0xff, 0xff, 0xfe, a, b, c, d]
}

/// Notes that this node takes part in a memory group; `true`: it did already, before its process started. Durable when it
/// returns. Blocking.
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

/// What a group's replica needs to find out what it forgot.
pub struct Recalling {
    pub group: GroupId,
    pub raft: Raft,
    pub log: GroupLog,
    pub network: Arc<Network>,
    pub recall: Arc<Recall>,
}

impl Recalling {
    /// Returns when the replica takes part, or never can.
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

    /// Waits until the log is as new as it must be, or the group has ended. When nobody has such a log any more, it must be as new
    /// as the newest that is left; `false`: none is.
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

    /// As if it had voted for whoever the newest vote is for: it follows nobody older.
    async fn take_over(&self, vote: Vote, last: Option<LogId>) {
        let leader = vote.leader_id;
        let request: VoteRequest<Types> = VoteRequest {
            vote: Vote::new(leader.term, leader.node_id),
            last_log_id: last,
            leadership_transfer: true,
        };
        // A group that has ended takes part in nothing.
        let _ = self.raft.vote(request).await;
    }

    fn others(&self) -> Vec<BTreeSet<NodeId>> {
        let mut sets = self.recall.circle().asked;
        for set in &mut sets {
            set.remove(self.raft.node_id());
        }
        sets
    }

    /// One round; `None`: too few have answered.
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

/// What the answers of some of the others come to.
fn judge(answers: &BTreeMap<NodeId, Known>, others: &[BTreeSet<NodeId>]) -> Option<Known> {
    // More than half of the group, this node included, without it; fewer only where there are no more.
    let is_enough = others.iter().all(|set| {
        let answered = || set.iter().filter_map(|id| answers.get(id));
        let knowing = answered().filter(|known| known.memory == Memory::Whole).count();
        knowing > set.len().div_ceil(2) || answered().count() == set.len()
    });
    // Those that came instead of others that are gone, and have heard nothing yet, know of nothing either.
    let is_something = |known: &Known| known.vote.is_some() || known.last.is_some();
    let is_known = answers
        .values()
        .any(|known| known.memory == Memory::Whole && is_something(known));
    let is_awaited = answers
        .values()
        .any(|known| matches!(known.memory, Memory::Waits(_)));
    // What those who wait know of may come, or they find out that it is lost.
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

/// All others have answered, and none of them has such a log.
fn is_lost(answers: &BTreeMap<NodeId, Known>, others: &[BTreeSet<NodeId>], needed: Option<LogId>) -> bool {
    let mut all = others.iter().flatten();
    let has_it = |known: &Known| known.memory == Memory::Whole && known.last >= needed;
    all.all(|id| answers.get(id).is_some_and(|known| !has_it(known)))
}

/// What a replica says of itself.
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

    /// Of so many others, the first ones have answered.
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
        // Three of four, and what node 2 knows is not known.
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
        // Who has forgotten everything does not begin anew while others wait.
        assert_eq!(judge(&[waits(7), waits(7)], 2), None);
        assert_eq!(judge(&[waits(7), BLANK], 2), None);
        // What they wait for is needed by all.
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
