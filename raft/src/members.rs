//! Who is part of a group, and changing that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, RaftError};
use openraft::metrics::WaitError;
use openraft::raft::VoteRequest;
use openraft::{BasicNode, ChangeMembers, Instant as _, LogIdOptionExt, TokioInstant};

use crate::group::Group;
use crate::role::SILENCE;
use crate::shared::Shared;
use crate::types::{LogId, NodeId, Raft, Types, Vote};

/// Nodes, and where others reach them.
pub type Members = BTreeMap<NodeId, String>;

/// How long a transfer may take: an election, and the entries that the new leader lacks.
const TRANSFER: Duration = Duration::from_secs(2);
/// Attempts to transfer.
const TRANSFERS: u32 = 3;

/// Who is part of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Those that elect, and of whom a majority must have an entry. While it changes: of the old and of the new ones.
    pub voters: BTreeSet<NodeId>,
    /// Those that get all entries and have no say.
    pub learners: BTreeSet<NodeId>,
    /// Where each was when it was added.
    pub addresses: Members,
    /// The voters are changing.
    pub is_changing: bool,
    /// The voters that there are when the change is through; the voters, if there is none.
    pub coming: BTreeSet<NodeId>,
    /// All of it stands in a committed entry.
    pub is_committed: bool,
}

/// Why a change did not happen, as far as is known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// Another node leads the group, or nobody does. Nothing was changed.
    #[error("this node is not the leader of the group")]
    NotLeader,
    /// The change can not be made now, or not at all. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The group has stopped.
    #[error("the group has stopped")]
    Stopped,
    /// The change was begun, and what became of it is not known.
    #[error("the outcome is unknown")]
    Unknown,
}

impl Group {
    /// Who is part of the group, as far as this node knows.
    pub fn members(&self) -> Membership {
        let Some(raft) = self.raft() else {
            return Membership::default();
        };
        let stored = raft.metrics().borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let joint = membership.get_joint_config();
        Membership {
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            addresses: membership
                .nodes()
                .map(|(id, node)| (*id, node.addr.clone()))
                .collect(),
            is_changing: joint.len() > 1,
            coming: joint.last().cloned().unwrap_or_default(),
            is_committed: stored.log_id().next_index() <= self.shared().committed(),
        }
    }

    /// Somebody has begun the group, as far as this replica knows. True also where that can not be said.
    #[crate::boxed]
    pub async fn is_begun(&self) -> bool {
        match self.raft() {
            Some(raft) => raft.is_initialized().await.unwrap_or(true),
            None => true,
        }
    }

    /// Begins a group that nobody has begun, with these voters. Nothing, if it was begun already.
    #[crate::boxed]
    pub async fn begin(&self, members: Members) -> Result<(), MemberError> {
        let raft = self.raft().ok_or(MemberError::Stopped)?;
        if raft.is_initialized().await.map_err(|_| MemberError::Stopped)? {
            return Ok(());
        }
        let nodes: BTreeMap<_, _> = members
            .into_iter()
            .map(|(id, address)| (id, BasicNode::new(address)))
            .collect();
        match raft.initialize(nodes).await {
            Ok(()) => Ok(()),
            Err(RaftError::Fatal(_)) => Err(MemberError::Stopped),
            Err(RaftError::APIError(error)) => Err(MemberError::Refused(error.to_string())),
        }
    }

    /// Has a node get all entries, without a say. Returns when that stands in the log; how far the node is shows in
    /// [`lag`](Group::lag).
    #[crate::boxed]
    pub async fn add_learner(&self, id: NodeId, address: &str) -> Result<(), MemberError> {
        let raft = self.replicated()?;
        let added = raft.add_learner(id, BasicNode::new(address), false).await;
        added.map(drop).map_err(|error| refused(&error))
    }

    /// Makes these nodes the voters. Each must be a voter or a learner already; who is left out gets no entries any more.
    /// Returns when the new ones decide alone.
    #[crate::boxed]
    pub async fn set_members(&self, voters: BTreeSet<NodeId>) -> Result<(), MemberError> {
        let raft = self.replicated()?;
        let changed = raft.change_membership(voters, false).await;
        changed.map(drop).map_err(|error| refused(&error))
    }

    /// Entries that each other replica does not have yet, as far as this node knows while it leads. `None`: nothing was
    /// heard of it.
    pub fn lag(&self) -> BTreeMap<NodeId, Option<u64>> {
        let Some(raft) = self.raft() else {
            return BTreeMap::new();
        };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let next = metrics.last_log_index.map_or(0, |last| last + 1);
        let Some(replication) = &metrics.replication else {
            return BTreeMap::new();
        };
        let others = replication.iter().filter(|(id, _)| **id != metrics.id);
        others
            .map(|(id, matched)| (*id, matched.map(|matched| next.saturating_sub(matched.index + 1))))
            .collect()
    }

    /// Whether a replica answered lately, and in time, as far as this node knows while it leads.
    pub fn is_heard(&self, id: NodeId) -> bool {
        let Some(raft) = self.raft() else { return false };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let answered = metrics.heartbeat.as_ref().and_then(|answers| *answers.get(&id)?);
        answered.is_some_and(|at| TokioInstant::now() - *at < SILENCE)
    }

    /// Sends these nodes no entries any more. None of them may be a voter.
    #[crate::boxed]
    pub async fn remove_learners(&self, ids: BTreeSet<NodeId>) -> Result<(), MemberError> {
        let raft = self.replicated()?;
        let removed = raft
            .change_membership(ChangeMembers::RemoveNodes(ids), false)
            .await;
        removed.map(drop).map_err(|error| refused(&error))
    }

    /// Has a voter take the lead. Returns when this node knows that it does, or that a third one was faster.
    #[crate::boxed]
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MemberError> {
        let raft = self.raft().ok_or(MemberError::Stopped)?;
        if !raft.is_leader() {
            return Err(MemberError::NotLeader);
        }
        if !self.members().voters.contains(&to) {
            return Err(MemberError::Refused(format!(
                "node {to} is not a voter of the group"
            )));
        }
        let (mut role, own) = (self.role(), *raft.node_id());
        if to == own {
            return Ok(());
        }
        let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
        for _ in 0..TRANSFERS {
            let vote = raft.metrics().borrow_watched().vote;
            tokio::spawn(resign_if_untaken(raft.clone(), self.shared().clone(), vote));
            let begun = raft.trigger().transfer_leader(to).await;
            begun.map_err(|_| MemberError::Stopped)?;
            let taken = role.wait_for(|role| {
                let is_next = |leader| leader != own && role.term > term;
                role.leader.is_some_and(|leader| leader == to || is_next(leader))
            });
            match tokio::time::timeout(TRANSFER, taken).await {
                Ok(Ok(role)) if role.leader == Some(to) => return Ok(()),
                Ok(Ok(_)) => return Err(MemberError::Unknown),
                Ok(Err(_)) => return Err(MemberError::Stopped),
                // It did not win: if this node leads again, it tries again.
                Err(_) if self.is_leader() => {}
                Err(_) => return Err(MemberError::Unknown),
            }
        }
        Err(MemberError::Refused(format!(
            "leadership transfer to node {to} failed"
        )))
    }

    /// The group, about to have other replicas: from now on it keeps time.
    fn replicated(&self) -> Result<&Raft, MemberError> {
        let raft = self.raft().ok_or(MemberError::Stopped)?;
        self.shared().rest.end(raft);
        let config = raft.runtime_config();
        config.heartbeat(true);
        config.tick(true);
        Ok(raft)
    }
}

/// openraft never gives a transfer up: the leader takes no proposals and sends no beats until another one is elected. Replicas in
/// memory that have started again elect nobody before they have its log. So it becomes a follower, and stands for election as any.
async fn resign_if_untaken(raft: Raft, shared: Arc<Shared>, vote: Vote) {
    let wait = raft.wait(Some(TRANSFER * TRANSFERS));
    let taken = wait.metrics(
        |now| now.vote != vote || !now.state.is_leader(),
        "the lead is taken",
    );
    let Err(WaitError::Timeout(..)) = taken.await else {
        return;
    };
    let last = raft.metrics().borrow_watched().last_log_index;
    // A vote for nobody: above its own, and below that of whoever is elected next.
    let request: VoteRequest<Types> = VoteRequest {
        vote: Vote::new(vote.leader_id.term, NodeId::MAX),
        last_log_id: last.map(|index| LogId::new(vote.leader_id, index)),
        leadership_transfer: true,
    };
    shared.rest.end(&raft);
    // A group that has ended leads no more.
    let _ = raft.vote(request).await;
}

fn refused(error: &RaftError<Types, ClientWriteError<Types>>) -> MemberError {
    match error {
        RaftError::Fatal(_) => MemberError::Stopped,
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => MemberError::NotLeader,
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => MemberError::Unknown,
        RaftError::APIError(error) => MemberError::Refused(error.to_string()),
    }
}
