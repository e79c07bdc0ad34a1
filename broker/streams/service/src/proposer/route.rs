//! Routes a group's commands to its leader, which is this node or a peer.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::future::Either;
use mainstem_raft::{Group, ProposeError};
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;
use send_sync::SendSync;

use crate::command::Outcome;
use crate::command::share::nth;
use crate::error::Error;
use crate::from_storage;
use crate::machine::GroupMachine;
use crate::peers::{PeerRequest, PeerResponse, Peers};
use crate::readers::Readers;
use crate::replica_manager::replica::META;

/// The outcomes of proposed commands, or the reason why there are none.
pub(super) type ProposalResult = Result<Vec<Outcome>, ProposalFailure>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ProposalFailure {
    /// The commands may or may not have taken effect.
    Unknown,
    /// The commands reached a non-leader or were fenced, and had no effect.
    NotLeader,
    /// The commands had no effect, and never will.
    Refused(Error),
}

/// Resolves when proposed or forwarded commands complete.
pub(super) type ProposalFuture = Pin<Box<dyn Future<Output = ProposalResult> + Send>>;

/// The commands as sent, kept for a retry until their outcomes are known.
pub(super) enum SentCommands {
    Entry(Bytes),
    /// The waiters' commands begin at index `first`, after any header.
    Commands {
        commands: Vec<u8>,
        ends: Vec<u32>,
        first: usize,
    },
    Nothing,
}

/// Commands that were proposed locally or forwarded to the leader.
pub(super) struct Proposal {
    pub(super) future: ProposalFuture,
    pub(super) sent: SentCommands,
}

impl Proposal {
    /// Creates a proposal that sends nothing and completes with `result`.
    fn ready(result: ProposalResult) -> Self {
        Self {
            future: Box::pin(std::future::ready(result)),
            sent: SentCommands::Nothing,
        }
    }
}

/// An empty proposal, used as a barrier. It is ready at once, and the proposer completes proposals in order.
pub(super) fn empty_proposal() -> Proposal {
    Proposal::ready(Ok(Vec::new()))
}

impl SentCommands {
    /// Returns the command at this index.
    pub(super) fn command(&self, number: usize) -> Option<&[u8]> {
        match self {
            Self::Entry(entry) => EntryReader::new(entry).ok()?.command(number),
            Self::Commands {
                commands,
                ends,
                first,
            } => nth(commands, ends, first + number),
            Self::Nothing => None,
        }
    }
}

/// Interval between checks that the leader is reachable.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time spent asking peers for the leader before rechecking whether this node has a replica.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_millis(250);

/// Time to keep waiting for a deposed leader's response to forwarded commands.
const DEPOSED_LEADER_GRACE: Duration = Duration::from_millis(250);

/// Timeout for commands forwarded to the leader. It is long because replication may be slow; a lost connection or a new leader
/// ends the wait earlier.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(600);

/// The location of a group's current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leader {
    Local,
    Remote(u64),
    /// No reachable leader is known to this node.
    Unknown,
}

/// The state of this node's replica, which a leader reads to prepare an entry.
pub(crate) struct LocalState {
    pub(crate) machine: Arc<GroupMachine>,
    pub(crate) readers: Readers,
}

/// The route to a group's current leader.
#[derive(SendSync)]
pub(crate) struct LeaderRoute {
    group_number: u32,
    /// This node's replica. It can be added or removed while commands are queued.
    replica: ArcSwapOption<Group>,
    /// The state of this node's replica. It is set together with `replica`.
    pub(crate) state: ArcSwapOption<LocalState>,
    /// The connections to the other nodes, or `None` on a standalone node.
    peers: Option<Arc<Peers>>,
}

impl LeaderRoute {
    pub(crate) fn new(
        group_number: u32,
        replica: Option<Arc<Group>>,
        peers: Option<Arc<Peers>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group_number,
            replica: ArcSwapOption::new(replica),
            state: ArcSwapOption::empty(),
            peers,
        })
    }

    /// Returns the group number.
    pub(super) fn group_number(&self) -> u32 {
        self.group_number
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    /// Returns this node's ID if it tags its proposals, which it does in a cluster.
    pub(super) fn tagging_node(&self) -> Option<u64> {
        Some(self.peers.as_ref()?.node_id())
    }

    fn replica(&self) -> Option<Arc<Group>> {
        self.replica.load_full()
    }

    /// Sets or clears the local replica. Commands already in flight are unaffected.
    pub(crate) fn set_replica(&self, replica: Option<Arc<Group>>) {
        self.replica.store(replica);
    }

    pub(crate) fn leader(&self) -> Leader {
        let Some(replica) = self.replica() else {
            return self.leader_from_peers();
        };
        let Some(peers) = &self.peers else {
            return Leader::Local;
        };
        let role = replica.role();
        let role = role.borrow();
        match role.leader {
            _ if role.leads && self.group_number != META && !peers.min_format_active.initialized() => {
                Leader::Unknown
            }
            _ if role.leads => Leader::Local,
            // An unreachable leader counts as none until a successor is elected.
            Some(node) if node != peers.node_id() && peers.is_connected(node) => Leader::Remote(node),
            // A new replica has not heard from a leader yet, but peers may know one.
            None if role.term == 0 => self.leader_from_peers(),
            _ => Leader::Unknown,
        }
    }

    /// Returns the leader as reported by peers.
    fn leader_from_peers(&self) -> Leader {
        let known = self
            .peers
            .as_ref()
            .and_then(|peers| peers.leader_of(self.group_number));
        known.map_or(Leader::Unknown, Leader::Remote)
    }

    /// Returns the group's term as known locally, or 0 without a replica.
    pub(crate) fn term(&self) -> u64 {
        self.replica().map_or(0, |replica| replica.role().borrow().term)
    }

    /// Returns the term in which `leader` leads, or `None` if it is unknown or that node no longer leads.
    pub(crate) fn term_of(&self, leader: Leader) -> Option<u64> {
        let role = self.replica().map(|replica| *replica.role().borrow());
        let role = role.filter(|role| role.term > 0);
        match (leader, role) {
            (Leader::Local, Some(role)) if role.leads || self.peers.is_none() => Some(role.term),
            (Leader::Remote(node), Some(role)) if role.leader == Some(node) => Some(role.term),
            (Leader::Remote(node), None) => self.peers.as_ref()?.term_of(self.group_number, node),
            _ => None,
        }
    }

    /// Waits until this node leads, and returns the term. Returns `None` if the group has stopped.
    pub(crate) async fn wait_until_leading(&self) -> Option<u64> {
        let Some(peers) = &self.peers else {
            // A standalone node leads even if it cannot write, so that stored data stays readable.
            return Some(self.term());
        };
        if self.group_number != META {
            peers.min_format_active.wait().await;
        }
        let mut role = self.replica()?.role();
        let role = role.wait_for(|role| role.leads).await.ok()?;
        Some(role.term)
    }

    /// Waits until this node no longer leads in `term`.
    pub(crate) async fn wait_until_deposed(&self, term: u64) {
        if self.peers.is_none() {
            return std::future::pending().await;
        }
        let Some(replica) = self.replica() else { return };
        let mut role = replica.role();
        // An error means that the group has stopped.
        let _ = role.wait_for(|role| !role.leads || role.term != term).await;
    }

    /// Checks leadership at this instant. The last role notification may be stale if the process was suspended.
    pub(crate) fn leads_now(&self) -> bool {
        self.peers.is_none() || self.replica().is_some_and(|replica| replica.is_leader())
    }

    /// Whether no other node can be the leader at this instant.
    pub(crate) fn has_lease(&self) -> bool {
        self.peers.is_none() || self.replica().is_some_and(|replica| replica.has_lease())
    }

    /// Waits until the group has a reachable leader.
    #[crate::boxed]
    pub(crate) async fn wait_for_leader(&self) {
        while self.leader() == Leader::Unknown {
            let replica = self.replica();
            let knows_term = |replica: &Arc<Group>| self.peers.is_none() || replica.role().borrow().term > 0;
            match (replica.filter(knows_term), &self.peers) {
                (Some(replica), _) => {
                    let mut role = replica.role();
                    role.mark_unchanged();
                    if self.leader() != Leader::Unknown {
                        return;
                    }
                    // Poll as well: reconnecting to the leader does not change the role.
                    tokio::select! {
                        changed = role.changed() => if changed.is_err() { return },
                        () = tokio::time::sleep(LEADER_POLL_INTERVAL) => {}
                    }
                }
                // The search has a timeout, because this node may gain a replica or learn of a leader meanwhile.
                (None, Some(peers)) => {
                    let found = peers.find_leader(self.group_number);
                    let _ = tokio::time::timeout(LEADER_SEARCH_TIMEOUT, found).await;
                }
                (None, None) => return,
            }
        }
    }

    /// Returns the storage error if proposals that grow the store must be refused.
    pub(super) fn disk_full_error(&self) -> Option<StorageError> {
        self.replica()?.is_full()
    }

    /// Proposes an entry to the local replica, which must be the leader.
    pub(super) fn propose(&self, entry: Bytes) -> Proposal {
        let Some(replica) = self.replica() else {
            return Proposal::ready(Err(ProposalFailure::Refused(Error::NotAvailable)));
        };
        // A standalone node never retries an entry.
        let (proposal, sent) = if self.has_peers() {
            let (proposal, entry) = replica.propose_and_keep(entry);
            (Either::Left(proposal), SentCommands::Entry(entry))
        } else {
            (Either::Right(replica.propose(entry)), SentCommands::Nothing)
        };
        let future = Box::pin(async move {
            match proposal.await {
                Ok(reply) => reply
                    .downcast()
                    .map(|outcomes| *outcomes)
                    .map_err(|_| ProposalFailure::Unknown),
                Err(ProposeError::Unknown) => Err(ProposalFailure::Unknown),
                Err(ProposeError::NotLeader) => Err(ProposalFailure::NotLeader),
                Err(error) => Err(ProposalFailure::Refused(
                    refusal(&error).unwrap_or(Error::NotAvailable),
                )),
            }
        });
        Proposal { future, sent }
    }

    /// Forwards commands for the leader to propose. Those before index `first` have no waiters.
    pub(super) fn forward(
        &self,
        to: u64,
        published: bool,
        commands: Vec<u8>,
        ends: Vec<u32>,
        first: usize,
    ) -> Proposal {
        let request = PeerRequest::Propose {
            group: self.group_number,
            term: self.term(),
            published,
            commands,
            ends,
        };
        let future = self.send_request(to, &request);
        let sent = match request {
            PeerRequest::Propose { commands, ends, .. } => SentCommands::Commands {
                commands,
                ends,
                first,
            },
            _ => SentCommands::Nothing,
        };
        Proposal { future, sent }
    }

    fn send_request(&self, to: u64, request: &PeerRequest) -> ProposalFuture {
        let Some(peers) = &self.peers else {
            return Box::pin(std::future::ready(Err(ProposalFailure::Refused(
                Error::NotAvailable,
            ))));
        };
        let group_number = self.group_number;
        let peers = Arc::clone(peers);
        let replica = self.replica();
        let pending = peers.request_with_timeout(to, request, FORWARD_TIMEOUT);
        Box::pin(async move {
            let response = tokio::select! {
                response = pending => response,
                // Stop waiting for a suspended or partitioned leader, so that later commands can go to its successor.
                () = wait_until_superseded(replica, to) => PeerResponse::Unknown,
            };
            match response {
                PeerResponse::Done(outcomes) => Ok(outcomes),
                PeerResponse::Refused(Error::NotAvailable) => Err(ProposalFailure::NotLeader),
                PeerResponse::Refused(error) => Err(ProposalFailure::Refused(error)),
                PeerResponse::NotLeader => {
                    peers.forget_leader(group_number, to);
                    Err(ProposalFailure::NotLeader)
                }
                PeerResponse::Unknown => {
                    peers.forget_leader(group_number, to);
                    Err(ProposalFailure::Unknown)
                }
            }
        })
    }
}

/// Completes a grace period after this node learns of a leader other than `node`.
async fn wait_until_superseded(replica: Option<Arc<Group>>, node: u64) {
    let other = async {
        let mut role = replica.as_ref()?.role();
        let other = role.wait_for(|role| role.leader.is_some_and(|leader| leader != node));
        other.await.ok().map(drop)
    };
    match other.await {
        Some(()) => tokio::time::sleep(DEPOSED_LEADER_GRACE).await,
        // Without a running replica, only the response or its timeout ends the wait.
        None => std::future::pending().await,
    }
}

/// Converts a failed proposal into the caller's error. Returns `None` if the entry may have been appended.
pub(crate) fn refusal(error: &ProposeError) -> Option<Error> {
    match error {
        ProposeError::Unknown => None,
        ProposeError::Refused(error) => Some(from_storage(error.clone())),
        ProposeError::NotLeader | ProposeError::Stopped => Some(Error::NotAvailable),
    }
}
