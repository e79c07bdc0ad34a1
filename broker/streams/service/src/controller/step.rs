//! Raft membership changes, as single steps that never lose the quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstem_raft::{Group, MemberError};

use super::{Controller, MAX_CAUGHT_UP_LAG};

/// Timeout for a step. It may still take effect later, which the next pass sees.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for which consumers are quiesced before a leadership transfer, and again during it.
const QUIESCE_TIMEOUT: Duration = Duration::from_millis(500);

/// One step towards a group's target membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// Adds a learner.
    Add(u64),
    /// Replaces the set of voters.
    SetVoters(BTreeSet<u64>),
    /// Transfers leadership, because this node is to leave the group.
    HandOver(u64),
    /// Removes learners.
    Drop(BTreeSet<u64>),
}

/// Tells which nodes are connected and caught up, as the leader sees it.
pub(crate) struct MemberHealth<C, N> {
    pub(crate) own_id: u64,
    pub(crate) is_connected: C,
    /// The node has nearly the whole log, so making it a voter does not stall commits.
    pub(crate) is_caught_up: N,
}

impl<C: Fn(u64) -> bool, N: Fn(u64) -> bool> MemberHealth<C, N> {
    pub(super) fn is_ready(&self, id: u64) -> bool {
        id == self.own_id || ((self.is_connected)(id) && (self.is_caught_up)(id))
    }

    pub(super) fn has_majority(&self, voters: &BTreeSet<u64>) -> bool {
        let connected = voters
            .iter()
            .filter(|id| **id == self.own_id || (self.is_connected)(**id));
        connected.count() * 2 > voters.len()
    }
}

impl Controller {
    /// Returns the health of a group's members, or `None` on a standalone node. Only the leader knows their lag.
    pub(super) fn member_health(
        &self,
        group: &Group,
    ) -> Option<MemberHealth<impl Fn(u64) -> bool, impl Fn(u64) -> bool>> {
        let peers = self.peers.as_ref()?;
        let own = peers.node_id();
        let lag = group.lag();
        let is_caught_up = move |id| {
            let lag = lag.get(&id).copied().flatten();
            lag.is_some_and(|lag| lag <= MAX_CAUGHT_UP_LAG)
        };
        Some(MemberHealth {
            own_id: own,
            is_connected: move |id| id == own || peers.is_connected(id),
            is_caught_up,
        })
    }

    /// Transfers leadership of a group to another voter. Consumers are quiesced first, so that the next leader knows all
    /// deliveries and acknowledgements.
    pub(crate) async fn transfer_leadership(&self, group: &Group, to: u64) -> Result<(), MemberError> {
        let transfer = group.transfer_leader(to);
        let Some(replica) = self.replicas.get(group.id().0) else {
            return transfer.await;
        };
        let quiesced = replica.inbox.quiesce();
        // If the engine has not committed everything in time, transfer anyway.
        let _ = tokio::time::timeout(QUIESCE_TIMEOUT, quiesced.quiesced()).await;
        let mut transfer = std::pin::pin!(transfer);
        if let Ok(done) = tokio::time::timeout(QUIESCE_TIMEOUT, &mut transfer).await {
            return done;
        }
        drop(quiesced);
        transfer.await
    }

    /// Executes a step, waiting at most [`STEP_TIMEOUT`]. A step that times out may still take effect.
    pub(crate) async fn execute_membership_step(
        &self,
        group: &Group,
        step: MembershipStep,
    ) -> Result<(), MemberError> {
        let execution = async {
            match step {
                MembershipStep::Add(id) => {
                    let node = self.meta.with_members(|members| members.node(id).cloned());
                    let address = node.map_or_else(String::new, |node| node.address.to_string());
                    group.add_learner(id, &address).await
                }
                MembershipStep::SetVoters(voters) => group.set_members(voters).await,
                MembershipStep::HandOver(to) => self.transfer_leadership(group, to).await,
                MembershipStep::Drop(learners) => group.remove_learners(learners).await,
            }
        };
        let in_time = tokio::time::timeout(STEP_TIMEOUT, execution).await;
        in_time.unwrap_or(Err(MemberError::Unknown))
    }
}
