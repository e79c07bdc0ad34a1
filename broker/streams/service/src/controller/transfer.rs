//! Leadership transfers that an operator requests.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstem_raft::Group;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Controller;
use crate::error::Error;
use crate::peers::{PeerRequest, PeerResponse, Peers};
use crate::replica_manager::groups::Member;
use crate::replica_manager::replica::META;

/// Time for which leader balancing leaves a group alone after a requested transfer.
const PIN_DURATION: Duration = Duration::from_secs(60);

/// Timeout for asking a member to exempt the group from leader balancing after a requested transfer.
const PIN_NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);

/// Constraints on the new leader in a transfer. Empty fields match any node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderPlacement {
    /// A node name. If set, the other fields are ignored.
    pub preferred: Box<str>,
    pub cluster: Box<str>,
    /// The node must have all of these tags.
    pub tags: Vec<Box<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDownError {
    #[error("preferred server {0:?} not known")]
    UnknownNode(Box<str>),
    #[error("preferred server {0:?} is already leader")]
    AlreadyLeader(Box<str>),
    #[error("no replacement peer connected")]
    NoCandidate,
    /// [`Error::NotAvailable`]: this node is not the leader, or the successor did not take over.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// Groups that are exempt from leader balancing, each until a deadline.
#[derive(Default)]
pub(super) struct PinnedLeaders(Mutex<BTreeMap<u32, Instant>>);

impl PinnedLeaders {
    fn pin(&self, group: u32) {
        let mut pinned = self.0.lock();
        pinned.insert(group, Instant::now() + PIN_DURATION);
    }

    pub(super) fn is_pinned(&self, group: u32) -> bool {
        let mut pinned = self.0.lock();
        let now = Instant::now();
        pinned.retain(|_, until| *until > now);
        pinned.contains_key(&group)
    }
}

impl Controller {
    /// Transfers leadership of the stream's group, and so of all its streams and consumers, from this node to another. It stays
    /// there for at least a minute unless that node fails. Does nothing for a single replica.
    ///
    /// # Errors
    /// Leadership did not change, as far as this node knows.
    pub async fn step_down(
        &self,
        account: &str,
        stream: &str,
        placement: &LeaderPlacement,
    ) -> Result<(), StepDownError> {
        let (_, replica) = self.service()?.locate(account, stream)?;
        self.transfer_on_request(&replica.group, placement).await
    }

    /// Transfers leadership of the metadata group.
    ///
    /// # Errors
    /// Leadership did not change, as far as this node knows.
    pub async fn step_down_metadata(&self, placement: &LeaderPlacement) -> Result<(), StepDownError> {
        self.transfer_on_request(&self.meta_group, placement).await
    }

    #[crate::boxed]
    async fn transfer_on_request(
        &self,
        group: &Group,
        placement: &LeaderPlacement,
    ) -> Result<(), StepDownError> {
        let Some(peers) = &self.peers else {
            return Err(Error::NotAvailable.into());
        };
        let members = self.service()?.cluster().members_of(group);
        if members.len() == 1 {
            return Ok(());
        }
        if !group.role().borrow().leads {
            return Err(Error::NotAvailable.into());
        }
        let own = peers.node_id();
        let fits = |member: &Member| self.matches_placement(member, placement, peers.cluster());
        // A node that should not lead would hand the group over again at once, so it counts as offline.
        let mut candidates = members.clone();
        for candidate in &mut candidates {
            candidate.is_connected &= self.may_lead(candidate.node);
        }
        let to = pick_successor(own, &candidates, &placement.preferred, fits)?;
        let number = group.id().0;
        if number != META {
            self.pin_leader_everywhere(peers, number, &members).await;
        }
        self.transfer_leadership(group, to).await.map_err(|error| {
            tracing::warn!(group = number, to, %error, "leadership transfer failed");
            Error::NotAvailable.into()
        })
    }

    fn matches_placement(&self, member: &Member, placement: &LeaderPlacement, cluster: &str) -> bool {
        let has_tags = self.meta.with_members(|members| {
            let tags = members.node(member.node).map_or(&[][..], |node| &node.tags);
            placement.tags.iter().all(|tag| tags.contains(tag))
        });
        has_tags && (placement.cluster.is_empty() || *placement.cluster == *cluster)
    }

    /// Pins the group's leadership on all members, so that the new leader does not balance it back.
    async fn pin_leader_everywhere(&self, peers: &Peers, group: u32, members: &[Member]) {
        self.pin(group);
        let others = members.iter().filter(|member| member.node != peers.node_id());
        for other in others.filter(|member| member.is_connected) {
            let response = peers.request::<u64>(other.node, &PeerRequest::PinLeadership { group });
            if !matches!(
                tokio::time::timeout(PIN_NOTIFY_TIMEOUT, response).await,
                Ok(PeerResponse::Done(_))
            ) {
                tracing::debug!(
                    group,
                    node = other.node,
                    "peer did not confirm the leadership hold and may transfer leadership back early"
                );
            }
        }
    }

    /// Exempts a group from leader balancing for [`PIN_DURATION`].
    pub(crate) fn pin(&self, group: u32) {
        self.pinned_leaders.pin(group);
    }
}

/// Picks the new leader: the preferred node if one is named, otherwise the eligible voter with the least lag.
fn pick_successor(
    own: u64,
    members: &[Member],
    preferred: &str,
    fits: impl Fn(&Member) -> bool,
) -> Result<u64, StepDownError> {
    if !preferred.is_empty() {
        let named = members
            .iter()
            .find(|member| member.is_voter && *member.name == *preferred);
        return match named {
            Some(member) if member.node == own => Err(StepDownError::AlreadyLeader(preferred.into())),
            Some(member) if member.is_connected => Ok(member.node),
            Some(_) => Err(StepDownError::NoCandidate),
            None => Err(StepDownError::UnknownNode(preferred.into())),
        };
    }
    let others = members.iter().filter(|member| member.node != own);
    others
        .filter(|member| member.is_voter && member.is_connected && fits(member))
        .min_by_key(|member| member.lag.unwrap_or(u64::MAX))
        .map(|member| member.node)
        .ok_or(StepDownError::NoCandidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, lag: Option<u64>) -> Member {
        Member {
            node,
            name: format!("n{node}").into(),
            is_voter: true,
            is_connected: true,
            lag,
        }
    }

    fn three() -> [Member; 3] {
        [member(1, None), member(2, Some(9)), member(3, Some(0))]
    }

    #[test]
    fn voter_with_least_lag_takes_over() {
        assert_eq!(pick_successor(1, &three(), "", |_| true), Ok(3));
        assert_eq!(pick_successor(1, &three(), "", |member| member.node == 2), Ok(2));
    }

    #[test]
    fn preferred_node_takes_over() {
        let pick = |name: &str| pick_successor(1, &three(), name, |_| true);
        assert_eq!(pick("n2"), Ok(2));
        assert_eq!(pick("n1"), Err(StepDownError::AlreadyLeader("n1".into())));
        let unknown = pick("n4").unwrap_err();
        assert_eq!(unknown.to_string(), r#"preferred server "n4" not known"#);
    }

    #[test]
    fn offline_nodes_and_learners_cannot_take_over() {
        let mut members = three();
        members[1].is_voter = false;
        members[2].is_connected = false;
        assert_eq!(
            pick_successor(1, &members, "", |_| true),
            Err(StepDownError::NoCandidate)
        );
        assert_eq!(
            pick_successor(1, &members, "n3", |_| true),
            Err(StepDownError::NoCandidate)
        );
    }

    #[test]
    fn pin_applies_to_one_group_only() {
        let pinned = PinnedLeaders::default();
        pinned.pin(16);
        assert!(pinned.is_pinned(16));
        assert!(!pinned.is_pinned(17));
    }
}
