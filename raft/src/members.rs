//! Group membership, membership changes and leadership transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers, Instant as _, LogIdOptionExt, TokioInstant};

use crate::group::Group;
use crate::role::QUORUM_TIMEOUT;
use crate::types::{NodeId, Raft, Types};

/// Node IDs and their addresses.
pub type Members = BTreeMap<NodeId, String>;

/// Timeout of one transfer attempt, which covers the target's catch-up and the election.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
const TRANSFER_ATTEMPTS: u32 = 3;

/// A group's voters and learners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Nodes that vote and count toward a quorum. During joint consensus, the union of the old and new voters.
    pub voters: BTreeSet<NodeId>,
    /// Nodes that receive entries but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// Each node's address at the time it was added.
    pub addresses: Members,
    /// The group is in joint consensus.
    pub is_changing: bool,
    /// The voters after joint consensus ends. Equal to `voters` otherwise.
    pub target_voters: BTreeSet<NodeId>,
    /// The entry with this membership is committed.
    pub is_committed: bool,
}

/// The reason that a membership change or leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// This node is not the leader. Nothing was changed.
    #[error("this node is not the leader of the group")]
    NotLeader,
    /// The change is invalid or not possible right now. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The group has stopped.
    #[error("the group has stopped")]
    Stopped,
    /// The change was started, but its outcome is unknown.
    #[error("the outcome is unknown")]
    Unknown,
}

impl Group {
    /// The group's membership, as far as this node knows.
    pub fn members(&self) -> Membership {
        let Some(raft) = self.raft() else {
            return Membership::default();
        };
        let stored = raft.metrics().borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let joint = membership.get_joint_config();
        Membership {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            addresses: membership
                .nodes()
                .map(|(id, node)| (*id, node.addr.clone()))
                .collect(),
            is_changing: joint.len() > 1,
            target_voters: joint.last().cloned().unwrap_or_default(),
            is_committed: stored.log_id().next_index() <= self.shared().committed(),
        }
    }

    /// Whether the group has been initialized, as far as this replica knows. Also `true` if that cannot be determined.
    #[crate::boxed]
    pub async fn is_initialized(&self) -> bool {
        match self.raft() {
            Some(raft) => raft.is_initialized().await.unwrap_or(true),
            None => true,
        }
    }

    /// Initializes the group with these voters. Does nothing if it is already initialized.
    #[crate::boxed]
    pub async fn initialize(&self, members: Members) -> Result<(), MemberError> {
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

    /// Adds a learner. Returns once the change is in the log, without waiting for the node to catch up; see [`lag`](Group::lag).
    #[crate::boxed]
    pub async fn add_learner(&self, id: NodeId, address: &str) -> Result<(), MemberError> {
        let raft = self.enable_replication()?;
        let added = raft.add_learner(id, BasicNode::new(address), false).await;
        added.map(drop).map_err(|error| to_member_error(&error))
    }

    /// Replaces the voter set. Each new voter must already be a voter or learner, and omitted voters leave the group. Returns
    /// once the change is committed. It goes through joint consensus unless every old quorum intersects every new one.
    #[crate::boxed]
    pub async fn set_members(&self, voters: BTreeSet<NodeId>) -> Result<(), MemberError> {
        let raft = self.enable_replication()?;
        let changed = raft.change_membership(voters, false).await;
        changed.map(drop).map_err(|error| to_member_error(&error))
    }

    /// The number of entries that each follower lacks, or `None` for one that has not responded. Empty unless this node is the
    /// leader.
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

    /// Whether a follower has recently acknowledged a heartbeat in time. Always `false` unless this node is the leader.
    pub fn is_responsive(&self, id: NodeId) -> bool {
        let Some(raft) = self.raft() else { return false };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let acked_at = metrics.heartbeat.as_ref().and_then(|acks| *acks.get(&id)?);
        acked_at.is_some_and(|at| TokioInstant::now() - *at < QUORUM_TIMEOUT)
    }

    /// Removes these nodes from the group. None of them may be a voter.
    #[crate::boxed]
    pub async fn remove_learners(&self, ids: BTreeSet<NodeId>) -> Result<(), MemberError> {
        let raft = self.enable_replication()?;
        let removed = raft
            .change_membership(ChangeMembers::RemoveNodes(ids), false)
            .await;
        removed.map(drop).map_err(|error| to_member_error(&error))
    }

    /// Transfers leadership to a voter. Returns once this node sees the next leader. That may be a third node, or this one: it
    /// campaigns again if the target has not taken over within an election timeout.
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
        let mut role = self.role();
        let own_id = *raft.node_id();
        if to == own_id {
            return Ok(());
        }
        let term = raft.server_metrics().borrow_watched().vote.leader_id.term;
        for _ in 0..TRANSFER_ATTEMPTS {
            let started = raft.trigger().transfer_leader(to).await;
            started.map_err(|_| MemberError::Stopped)?;
            let transferred =
                role.wait_for(|role| role.leader.is_some_and(|leader| leader == to || role.term > term));
            match tokio::time::timeout(TRANSFER_TIMEOUT, transferred).await {
                Ok(Ok(role)) if role.leader == Some(to) => return Ok(()),
                Ok(Ok(role)) if role.leader == Some(own_id) => break,
                Ok(Ok(_)) => return Err(MemberError::Unknown),
                Ok(Err(_)) => return Err(MemberError::Stopped),
                // The target was not elected. Retry if this node is still the leader.
                Err(_) if self.is_leader() => {}
                Err(_) => return Err(MemberError::Unknown),
            }
        }
        Err(MemberError::Refused(format!(
            "leadership transfer to node {to} failed"
        )))
    }

    /// Enables timers and heartbeats before a membership change, because the group may gain other replicas.
    fn enable_replication(&self) -> Result<&Raft, MemberError> {
        let raft = self.raft().ok_or(MemberError::Stopped)?;
        self.shared().quiescence.wake(raft);
        let config = raft.runtime_config();
        config.heartbeat(true);
        config.tick(true);
        Ok(raft)
    }
}

fn to_member_error(error: &RaftError<Types, ClientWriteError<Types>>) -> MemberError {
    match error {
        RaftError::Fatal(_) => MemberError::Stopped,
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => MemberError::NotLeader,
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => MemberError::Unknown,
        RaftError::APIError(error) => MemberError::Refused(error.to_string()),
    }
}
