//! Reads that see all that was acknowledged before them, without a lease: a majority confirms who leads, each time. Many
//! reads share one confirmation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::floor;
use crate::peer::GroupNetwork;
use crate::role;
use crate::rounds::Rounds;
use crate::shared::Shared;
use crate::types::{NodeId, Raft, Types};
use crate::wire::{Appended, Ask, Beat};

/// A read tries this long to find a leader that a majority follows: longer than an election takes.
const PATIENCE: Duration = Duration::from_secs(4);
/// One question to a leader.
const ASK: Duration = Duration::from_secs(1);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(20);

/// Why a read can not be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// There was no leader that a majority follows.
    #[error("the group has no leader with a quorum")]
    NoLeader,
    /// This replica did not get in time what the read must see.
    #[error("this replica is too far behind")]
    Behind,
    /// The group has stopped.
    #[error("the group has stopped")]
    Stopped,
}

/// A group's reads.
pub struct Reads {
    raft: Raft,
    shared: Arc<Shared>,
    network: GroupNetwork,
    /// Of this node's own callers.
    own: Arc<Rounds<Result<u64, ReadError>>>,
    /// Of all that ask this node as the leader.
    as_leader: Arc<Rounds<Option<u64>>>,
}

impl Reads {
    pub fn new(raft: Raft, shared: Arc<Shared>, network: GroupNetwork) -> Arc<Reads> {
        Arc::new(Reads {
            raft,
            shared,
            network,
            own: Rounds::new(),
            as_leader: Rounds::new(),
        })
    }

    /// Waits until this replica has applied all that was acknowledged before the call.
    pub async fn barrier(self: &Arc<Self>) -> Result<(), ReadError> {
        let reads = self.clone();
        let round = self.own.join(move || reads.clone().find_index()).await;
        let index = round.unwrap_or(Err(ReadError::Stopped))?;
        let applied = tokio::time::timeout(PATIENCE, self.shared.applied_past(index)).await;
        applied.map_err(|_| ReadError::Behind)
    }

    /// The entry that a read must see, from whoever leads.
    async fn find_index(self: Arc<Self>) -> Result<u64, ReadError> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if self.shared.failure().is_some() || self.raft.metrics().borrow_watched().running_state.is_err()
            {
                return Err(ReadError::Stopped);
            }
            if let Some(index) = self.ask_leader().await {
                return Ok(index);
            }
            if Instant::now() >= deadline {
                return Err(ReadError::NoLeader);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask_leader(&self) -> Option<u64> {
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        if leader == self.network.node_id {
            return self.local_index().await;
        }
        let network = self.network.network.as_ref()?;
        let ask = Ask::ReadIndex(self.network.group);
        network.ask(leader, &ask, ASK).await.ok()?.ok()
    }

    /// The entry that a read must see, if this node leads and a majority says so after this was called.
    pub async fn local_index(&self) -> Option<u64> {
        let asks = Confirmation {
            raft: self.raft.clone(),
            shared: self.shared.clone(),
            network: self.network.clone(),
        };
        self.as_leader.join(move || asks.clone().ask()).await.flatten()
    }
}

/// A majority's word that this node leads, given to questions that are asked now.
///
/// Not openraft's own: it takes the answer to an earlier message for one to a later message without entries behind the same
/// place in the log. A leader that was overtaken would be confirmed by what was said before the read began.
#[derive(Clone)]
struct Confirmation {
    raft: Raft,
    shared: Arc<Shared>,
    network: GroupNetwork,
}

impl Confirmation {
    /// The entry that a read must see; `None`: this node does not lead, or no majority says so.
    async fn ask(self) -> Option<u64> {
        let server = self.raft.server_metrics().borrow_watched().clone();
        let (vote, own) = (server.vote, self.network.node_id);
        // What is asked below is a sign of life to the others. A leader that has fallen silent must not keep them from
        // electing another one.
        if !role::look(&self.raft, &self.shared).0.leads {
            return None;
        }
        // What was acknowledged, or seen by another read, was committed: by this node, which knows it before anybody hears of
        // it, or by others before it, and then it stands before its own first entry, which is applied.
        // A node that has voted for another one since may have acknowledged what that one committed.
        let committed = move |state: &openraft::RaftState<Types>| {
            let committed = state.local_committed().filter(|_| *state.vote_ref() == vote);
            committed.map(|last| last.index)
        };
        let committed = self.raft.with_raft_state(committed).await.ok().flatten();
        let index = committed?.max(self.shared.applied().checked_sub(1)?);
        let membership = server.membership_config.membership().clone();
        let sets = membership.get_joint_config();
        let mut agree = BTreeSet::from([own]);
        if has_majorities(sets, &agree) {
            return Some(index);
        }
        let beat = Beat {
            group: self.network.group,
            vote,
            prev: None,
            commit: None,
            floor: floor::floor(&self.raft, &self.shared),
        };
        let network = self.network.network.as_ref()?;
        let others: BTreeSet<NodeId> = sets.iter().flatten().copied().filter(|id| *id != own).collect();
        let mut answers: FuturesUnordered<_> = others
            .into_iter()
            .map(|peer| {
                let (beats, beat) = (network.beats(peer), beat.clone());
                async move { (peer, beats.beat(beat, ASK, true).await) }
            })
            .collect();
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                Ok(Ok(Appended::HigherVote(_))) => return None,
                Ok(Ok(_)) => agree.insert(peer),
                Ok(Err(_)) | Err(_) => continue,
            };
            if has_majorities(sets, &agree) {
                return Some(index);
            }
        }
        None
    }
}

/// While members change there are two sets of voters, and a majority of each is needed.
fn has_majorities(sets: &[BTreeSet<NodeId>], agree: &BTreeSet<NodeId>) -> bool {
    sets.iter()
        .all(|voters| voters.intersection(agree).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn while_members_change_both_sets_must_agree() {
        let sets = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let agrees = |nodes: &[NodeId]| has_majorities(&sets, &nodes.iter().copied().collect());
        assert!(agrees(&[2, 3, 4]) && agrees(&[1, 2, 4, 5]));
        assert!(!agrees(&[1, 2, 3]) && !agrees(&[3, 4, 5]) && !agrees(&[1, 4]));
        assert!(has_majorities(&[BTreeSet::from([7])], &BTreeSet::from([7])));
        assert!(!has_majorities(&[BTreeSet::from([7])], &BTreeSet::from([8])));
    }
}
