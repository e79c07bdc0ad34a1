//! Changing who is part of a group: one step at a time, and none that costs a quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstem_raft::{Group, MemberError};

use super::{Controller, NEAR_ENTRIES};

/// How long a step is waited for. It may take effect later: the next look sees that.
pub(super) const CHANGE: Duration = Duration::from_secs(5);

/// How long the consumers of a group rest for a new leader.
const REST: Duration = Duration::from_millis(500);

/// What brings a group nearer to what it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// A node is to get the entries.
    Add(u64),
    /// These are to be the voters.
    SetVoters(BTreeSet<u64>),
    /// This node is to leave: another one leads from now on.
    HandOver(u64),
    /// These get no entries any more.
    Drop(BTreeSet<u64>),
}

/// Which nodes can be counted on.
pub(crate) struct Reach<C, N> {
    pub(crate) own: u64,
    pub(crate) is_connected: C,
    /// The node has nearly all of the log: it can vote without holding anybody up.
    pub(crate) is_near: N,
}

impl<C: Fn(u64) -> bool, N: Fn(u64) -> bool> Reach<C, N> {
    pub(super) fn is_able(&self, id: u64) -> bool {
        id == self.own || ((self.is_connected)(id) && (self.is_near)(id))
    }

    pub(super) fn has_majority(&self, voters: &BTreeSet<u64>) -> bool {
        let there = voters
            .iter()
            .filter(|id| **id == self.own || (self.is_connected)(**id));
        there.count() * 2 > voters.len()
    }
}

impl Controller {
    /// Whom a group that this node leads can count on.
    pub(super) fn reach(&self, group: &Group) -> Option<Reach<impl Fn(u64) -> bool, impl Fn(u64) -> bool>> {
        let peers = self.peers.as_ref()?;
        let (own, lag) = (peers.node_id(), group.lag());
        let is_near = move |id| {
            let lag = lag.get(&id).copied().flatten();
            lag.is_some_and(|lag| lag <= NEAR_ENTRIES)
        };
        Some(Reach {
            own,
            is_connected: move |id| id == own || peers.is_connected(id),
            is_near,
        })
    }

    /// Has a voter take the lead of a group that this node leads. The consumers rest first: the next leader knows what was
    /// delivered and acknowledged.
    pub(crate) async fn transfer(&self, group: &Group, to: u64) -> Result<(), MemberError> {
        let transfer = group.transfer_leader(to);
        let Some(lane) = self.lanes.get(group.id().0) else {
            return transfer.await;
        };
        let resting = lane.desk.rest();
        // One that has more to say than that goes on while it says it.
        let _ = tokio::time::timeout(REST, resting.settled()).await;
        let mut transfer = std::pin::pin!(transfer);
        if let Ok(done) = tokio::time::timeout(REST, &mut transfer).await {
            return done;
        }
        drop(resting);
        transfer.await
    }

    /// Takes a step. It may take effect later than [`CHANGE`], in which it is given up.
    pub(crate) async fn take(&self, group: &Group, step: Step) -> Result<(), MemberError> {
        let taken = async {
            match step {
                Step::Add(id) => {
                    let node = self.meta.with_members(|members| members.node(id).cloned());
                    let address = node.map_or_else(String::new, |node| node.address.to_string());
                    group.add_learner(id, &address).await
                }
                Step::SetVoters(voters) => group.set_members(voters).await,
                Step::HandOver(to) => self.transfer(group, to).await,
                Step::Drop(learners) => group.remove_learners(learners).await,
            }
        };
        let in_time = tokio::time::timeout(CHANGE, taken).await;
        in_time.unwrap_or(Err(MemberError::Unknown))
    }
}
