//! Linearizable reads without leases (ReadIndex): a quorum confirms the leader for every read. Concurrent reads share one
//! confirmation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::coalesce::Coalescer;
use crate::peer::GroupNetwork;
use crate::retention;
use crate::role;
use crate::shared::Shared;
use crate::types::{NodeId, Raft, Types};
use crate::wire::{AppendResponse, ControlRequest, Heartbeat};

/// Time that a read waits for a confirmed leader, and again for this replica to catch up. Longer than an election.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of one ReadIndex request or confirmation heartbeat.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The reason that a linearizable read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader was confirmed by a quorum in time.
    #[error("the group has no leader with a quorum")]
    NoLeader,
    /// This replica did not apply the read index in time.
    #[error("this replica is too far behind")]
    Behind,
    /// The group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// Serves a group's read barriers.
pub struct ReadBarriers {
    raft: Raft,
    shared: Arc<Shared>,
    network: GroupNetwork,
    /// Coalesces the read index lookups of local callers.
    index_lookups: Arc<Coalescer<Result<u64, ReadError>>>,
    /// Coalesces the leadership confirmations for local and remote reads.
    confirmations: Arc<Coalescer<Option<u64>>>,
}

impl ReadBarriers {
    pub fn new(raft: Raft, shared: Arc<Shared>, network: GroupNetwork) -> Arc<ReadBarriers> {
        Arc::new(ReadBarriers {
            raft,
            shared,
            network,
            index_lookups: Coalescer::new(),
            confirmations: Coalescer::new(),
        })
    }

    /// Waits until this replica has applied every entry acknowledged before the call.
    pub async fn barrier(self: &Arc<Self>) -> Result<(), ReadError> {
        let reads = self.clone();
        let round = self.index_lookups.join(move || reads.clone().find_index()).await;
        let index = round.unwrap_or(Err(ReadError::Stopped))?;
        let applied = tokio::time::timeout(READ_TIMEOUT, self.shared.wait_applied(index)).await;
        applied.map_err(|_| ReadError::Behind)
    }

    /// Obtains the read index from the current leader, retrying until `READ_TIMEOUT`.
    async fn find_index(self: Arc<Self>) -> Result<u64, ReadError> {
        let deadline = Instant::now() + READ_TIMEOUT;
        loop {
            if self.shared.failure().is_some() || self.raft.metrics().borrow_watched().running_state.is_err()
            {
                return Err(ReadError::Stopped);
            }
            if let Some(index) = self.request_index().await {
                return Ok(index);
            }
            if Instant::now() >= deadline {
                return Err(ReadError::NoLeader);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn request_index(&self) -> Option<u64> {
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        if leader == self.network.node_id {
            return self.local_index().await;
        }
        let network = self.network.network.as_ref()?;
        let request = ControlRequest::ReadIndex(self.network.group);
        network.call(leader, &request, REQUEST_TIMEOUT).await.ok()?.ok()
    }

    /// Returns the read index, if this node is the leader and a quorum confirms that after the call.
    pub async fn local_index(&self) -> Option<u64> {
        let confirmation = LeadershipConfirmation {
            raft: self.raft.clone(),
            shared: self.shared.clone(),
            network: self.network.clone(),
        };
        self.confirmations
            .join(move || confirmation.clone().confirm())
            .await
            .flatten()
    }
}

/// Confirms this node's leadership with a fresh round of heartbeats.
///
/// Openraft's own confirmation would use its periodic heartbeats, which wait for those of other groups. These are sent at once.
#[derive(Clone)]
struct LeadershipConfirmation {
    raft: Raft,
    shared: Arc<Shared>,
    network: GroupNetwork,
}

impl LeadershipConfirmation {
    /// Returns the read index, or `None` if this node is not the leader or no quorum confirms it.
    async fn confirm(self) -> Option<u64> {
        let server = self.raft.server_metrics().borrow_watched().clone();
        let vote = server.vote;
        let own_id = self.network.node_id;
        // The confirmation uses heartbeats. A leader without a quorum must not send them, because they would prevent an
        // election.
        if !role::current(&self.raft, &self.shared).0.leads {
            return None;
        }
        // Everything acknowledged or read so far is committed. Either this leader committed it, and its commit index covers it,
        // or an earlier leader did, and it precedes this leader's first entry, which is applied. The vote must be unchanged,
        // because otherwise this node may have acknowledged another leader's commits.
        let committed = move |state: &openraft::RaftState<Types>| {
            let committed = state.local_committed().filter(|_| *state.vote_ref() == vote);
            committed.map(|last| last.index)
        };
        // A deposed leader's group responds to nothing while it waits for a hung disk to store the new term.
        let committed = tokio::time::timeout(REQUEST_TIMEOUT, self.raft.with_raft_state(committed)).await;
        let committed = committed.ok()?.ok().flatten();
        let index = committed?.max(self.shared.applied().checked_sub(1)?);
        let membership = server.membership_config.membership().clone();
        let sets = membership.get_joint_config();
        let mut confirmed = BTreeSet::from([own_id]);
        if has_majorities(sets, &confirmed) {
            return Some(index);
        }
        let heartbeat = Heartbeat {
            group: self.network.group,
            vote,
            prev: None,
            commit: None,
            retention_floor: retention::retention_floor(&self.raft, &self.shared),
        };
        let network = self.network.network.as_ref()?;
        let others: BTreeSet<NodeId> = sets
            .iter()
            .flatten()
            .copied()
            .filter(|id| *id != own_id)
            .collect();
        let mut responses: FuturesUnordered<_> = others
            .into_iter()
            .map(|peer| {
                let batcher = network.heartbeat_batcher(peer);
                let heartbeat = heartbeat.clone();
                async move {
                    (
                        peer,
                        batcher.send_heartbeat(heartbeat, REQUEST_TIMEOUT, true).await,
                    )
                }
            })
            .collect();
        while let Some((peer, response)) = responses.next().await {
            match response {
                Ok(Ok(AppendResponse::HigherVote(_))) => return None,
                Ok(Ok(_)) => confirmed.insert(peer),
                Ok(Err(_)) | Err(_) => continue,
            };
            if has_majorities(sets, &confirmed) {
                return Some(index);
            }
        }
        None
    }
}

/// Whether `confirmed` contains a majority of each voter set. Joint consensus has two sets.
fn has_majorities(sets: &[BTreeSet<NodeId>], confirmed: &BTreeSet<NodeId>) -> bool {
    sets.iter()
        .all(|voters| voters.intersection(confirmed).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_consensus_needs_a_majority_of_both_sets() {
        let sets = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let has_quorum = |nodes: &[NodeId]| has_majorities(&sets, &nodes.iter().copied().collect());
        assert!(has_quorum(&[2, 3, 4]) && has_quorum(&[1, 2, 4, 5]));
        assert!(!has_quorum(&[1, 2, 3]) && !has_quorum(&[3, 4, 5]) && !has_quorum(&[1, 4]));
        assert!(has_majorities(&[BTreeSet::from([7])], &BTreeSet::from([7])));
        assert!(!has_majorities(&[BTreeSet::from([7])], &BTreeSet::from([8])));
    }
}
