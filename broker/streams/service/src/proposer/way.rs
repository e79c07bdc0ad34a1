//! Who proposes a group's commands: this node, or the one that leads the group.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use mainstem_raft::{Group, ProposeError};
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

use crate::command::Outcome;
use crate::command::share::nth;
use crate::error::Error;
use crate::from_storage;
use crate::peers::{Answered, Peers, Question};

/// What became of commands.
pub(super) type Landing = Result<Vec<Outcome>, Failure>;

/// Why commands have no outcomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Whether they took effect is not known.
    Unknown,
    /// They went to a node that did not lead: they had no effect.
    NotLed,
    /// They had no effect, and never will.
    Refused(Error),
}

/// Commands on their way.
pub(super) type Flight = Pin<Box<dyn Future<Output = Landing> + Send>>;

/// Commands as they went out, until their outcomes are known.
pub(super) enum Sent {
    Entry(Bytes),
    Commands { commands: Vec<u8>, ends: Vec<u32> },
    Nothing,
}

/// No commands: these land when all that went out before them has.
pub(super) fn nothing() -> (Flight, Sent) {
    (Box::pin(std::future::ready(Ok(Vec::new()))), Sent::Nothing)
}

impl Sent {
    /// A command, by its place among all.
    pub(super) fn command(&self, number: usize) -> Option<&[u8]> {
        match self {
            Self::Entry(entry) => EntryReader::new(entry).ok()?.command(number),
            Self::Commands { commands, ends } => nth(commands, ends, number),
            Self::Nothing => None,
        }
    }
}

/// Time between two looks at whether a leader can be reached.
const LOOK: Duration = Duration::from_millis(50);

/// How long others are asked who leads before it is looked again whether this node has a replica.
const SEARCH: Duration = Duration::from_millis(250);

/// How long a leader that is no longer one may take to answer.
const GRACE: Duration = Duration::from_millis(250);

/// A last resort: replication takes as long as the links need, and a lost connection or a new leader ends the wait earlier.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(600);

/// Who leads a group now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leader {
    Here,
    There(u64),
    /// Nobody, as far as is known here.
    Nobody,
}

/// The way to whoever leads one group.
pub(crate) struct Way {
    number: u32,
    /// This node has a replica, now: it comes and goes while commands wait.
    replica: ArcSwapOption<Group>,
    /// Set together with the replica.
    pub(crate) counters: ArcSwapOption<super::Counters>,
    /// There are other nodes.
    peers: Option<Arc<Peers>>,
}

impl Way {
    pub(crate) fn new(number: u32, replica: Option<Arc<Group>>, peers: Option<Arc<Peers>>) -> Arc<Self> {
        Arc::new(Self {
            number,
            replica: ArcSwapOption::new(replica),
            counters: ArcSwapOption::empty(),
            peers,
        })
    }

    /// The group's.
    pub(super) fn number(&self) -> u32 {
        self.number
    }

    pub(super) fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    fn replica(&self) -> Option<Arc<Group>> {
        self.replica.load_full()
    }

    /// This node has a replica from now on, or none any more. What is on its way already goes on as it began.
    pub(crate) fn set_replica(&self, replica: Option<Arc<Group>>) {
        self.replica.store(replica);
    }

    pub(crate) fn leader(&self) -> Leader {
        let Some(replica) = self.replica() else {
            return self.leader_elsewhere();
        };
        let Some(peers) = &self.peers else {
            return Leader::Here;
        };
        let role = replica.role();
        let role = role.borrow();
        match role.leader {
            _ if role.leads => Leader::Here,
            // One that can not be reached is gone, and nobody has been elected yet.
            Some(node) if node != peers.node_id() && peers.is_connected(node) => Leader::There(node),
            // A replica that is new has heard of nobody; others have.
            None if role.term == 0 => self.leader_elsewhere(),
            _ => Leader::Nobody,
        }
    }

    /// Who leads, as others said.
    fn leader_elsewhere(&self) -> Leader {
        let known = self.peers.as_ref().and_then(|peers| peers.leader_of(self.number));
        known.map_or(Leader::Nobody, Leader::There)
    }

    /// The term of the group as this node knows it; 0: it has no replica.
    pub(crate) fn term(&self) -> u64 {
        self.replica().map_or(0, |replica| replica.role().borrow().term)
    }

    /// The term in which `leader` leads; `None`: that is not known here, or not true any more.
    pub(crate) fn term_of(&self, leader: Leader) -> Option<u64> {
        let role = self.replica().map(|replica| *replica.role().borrow());
        let role = role.filter(|role| role.term > 0);
        match (leader, role) {
            (Leader::Here, Some(role)) if role.leads || self.peers.is_none() => Some(role.term),
            (Leader::There(node), Some(role)) if role.leader == Some(node) => Some(role.term),
            (Leader::There(node), None) => self.peers.as_ref()?.term_of(self.number, node),
            _ => None,
        }
    }

    /// Returns when this node leads; the term in which it does. `None`: the group has ended.
    pub(crate) async fn lead(&self) -> Option<u64> {
        if self.peers.is_none() {
            // Also where nothing can be written: what is there is shown.
            return Some(self.term());
        }
        let mut role = self.replica()?.role();
        let role = role.wait_for(|role| role.leads).await.ok()?;
        Some(role.term)
    }

    /// Returns when this node does not lead in `term` any more.
    pub(crate) async fn lost(&self, term: u64) {
        if self.peers.is_none() {
            return std::future::pending().await;
        }
        let Some(replica) = self.replica() else { return };
        let mut role = replica.role();
        // An error means that the group has ended.
        let _ = role.wait_for(|role| !role.leads || role.term != term).await;
    }

    /// This node leads at this moment, whatever it was told last: it may have stood still since.
    pub(crate) fn leads_now(&self) -> bool {
        self.peers.is_none() || self.replica().is_some_and(|replica| replica.is_leader())
    }

    /// Returns when somebody leads.
    #[crate::boxed]
    pub(crate) async fn wait_for_leader(&self) {
        while self.leader() == Leader::Nobody {
            let replica = self.replica();
            let has_heard = |replica: &Arc<Group>| self.peers.is_none() || replica.role().borrow().term > 0;
            match (replica.filter(has_heard), &self.peers) {
                (Some(replica), _) => {
                    let mut role = replica.role();
                    role.mark_unchanged();
                    if self.leader() != Leader::Nobody {
                        return;
                    }
                    // A connection that is there again changes no role.
                    tokio::select! {
                        changed = role.changed() => if changed.is_err() { return },
                        () = tokio::time::sleep(LOOK) => {}
                    }
                }
                // Meanwhile this node may get a replica, or hear of somebody.
                (None, Some(peers)) => {
                    let found = peers.find_leader(self.number);
                    let _ = tokio::time::timeout(SEARCH, found).await;
                }
                (None, None) => return,
            }
        }
    }

    /// Why nothing should be proposed that makes the store larger.
    pub(super) fn is_full(&self) -> Option<StorageError> {
        self.replica()?.is_full()
    }

    /// Appends an entry to the group's log, which this node leads.
    pub(super) fn propose(&self, entry: Bytes) -> (Flight, Sent) {
        // A lone node refuses nothing that could be proposed again, and its log takes over the buffer that nobody else holds.
        let sent = match self.peers {
            Some(_) => Sent::Entry(entry.clone()),
            None => Sent::Nothing,
        };
        let Some(replica) = self.replica() else {
            return (
                Box::pin(std::future::ready(Err(Failure::Refused(Error::NotAvailable)))),
                sent,
            );
        };
        let proposal = replica.propose(entry);
        let flight = Box::pin(async move {
            match proposal.await {
                Ok(reply) => reply
                    .downcast()
                    .map(|outcomes| *outcomes)
                    .map_err(|_| Failure::Unknown),
                Err(ProposeError::Unknown) => Err(Failure::Unknown),
                Err(ProposeError::NotLeader) => Err(Failure::NotLed),
                Err(error) => Err(Failure::Refused(refusal(&error).unwrap_or(Error::NotAvailable))),
            }
        });
        (flight, sent)
    }

    /// Has the node that leads the group propose commands.
    pub(super) fn forward(
        &self,
        to: u64,
        published: bool,
        commands: Vec<u8>,
        ends: Vec<u32>,
    ) -> (Flight, Sent) {
        let question = Question::Propose {
            group: self.number,
            term: self.term(),
            published,
            commands,
            ends,
        };
        let flight = self.ask(to, &question);
        let sent = match question {
            Question::Propose { commands, ends, .. } => Sent::Commands { commands, ends },
            _ => Sent::Nothing,
        };
        (flight, sent)
    }

    fn ask(&self, to: u64, question: &Question) -> Flight {
        let Some(peers) = &self.peers else {
            return Box::pin(std::future::ready(Err(Failure::Refused(Error::NotAvailable))));
        };
        let (number, peers, replica) = (self.number, Arc::clone(peers), self.replica());
        let asked = peers.ask_within(to, question, FORWARD_TIMEOUT);
        Box::pin(async move {
            let answered = tokio::select! {
                answered = asked => answered,
                // A leader that is paused or cut off is not waited for: what follows goes to the next one.
                () = superseded(replica, to) => Answered::Unknown,
            };
            match answered {
                Answered::Done(outcomes) => Ok(outcomes),
                Answered::Refused(Error::NotAvailable) => Err(Failure::NotLed),
                Answered::Refused(error) => Err(Failure::Refused(error)),
                Answered::NotLeader => {
                    peers.forget_leader(number, to);
                    Err(Failure::NotLed)
                }
                Answered::Unknown => {
                    peers.forget_leader(number, to);
                    Err(Failure::Unknown)
                }
            }
        })
    }
}

/// Returns when this node has known another leader than `node` for a while.
async fn superseded(replica: Option<Arc<Group>>, node: u64) {
    let other = async {
        let mut role = replica.as_ref()?.role();
        let other = role.wait_for(|role| role.leader.is_some_and(|leader| leader != node));
        other.await.ok().map(drop)
    };
    match other.await {
        Some(()) => tokio::time::sleep(GRACE).await,
        // Nobody can say: the answer comes, or its time is over.
        None => std::future::pending().await,
    }
}

/// What to answer when nothing was appended; `None`: it is not known whether something was.
pub(crate) fn refusal(error: &ProposeError) -> Option<Error> {
    match error {
        ProposeError::Unknown => None,
        ProposeError::Refused(error) => Some(from_storage(error.clone())),
        ProposeError::NotLeader | ProposeError::Stopped => Some(Error::NotAvailable),
    }
}
