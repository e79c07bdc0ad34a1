//! Leadership transfers that an operator requests.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstem_raft::Group;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Controller;
use crate::error::Error;
use crate::peers::{Answered, Peers, Question};
use crate::replicas::groups::Member;
use crate::replicas::lane::META;

/// Time for which leader balancing leaves a group alone after a requested transfer.
const HOLD: Duration = Duration::from_secs(60);

/// Timeout for notifying a member of that pin.
const TELL_TIMEOUT: Duration = Duration::from_millis(500);

/// Constraints on the new leader in a transfer. Empty fields match any node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// A node name. If set, the other fields are ignored.
    pub preferred: Box<str>,
    pub cluster: Box<str>,
    /// The node must have all of these tags.
    pub tags: Vec<Box<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDownError {
    #[error("preferred server {0:?} not known")]
    Unknown(Box<str>),
    #[error("preferred server {0:?} is already leader")]
    Leads(Box<str>),
    #[error("no replacement peer connected")]
    Nobody,
    /// [`Error::NotAvailable`]: this node is not the leader, or the successor did not take over.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// Groups that are exempt from leader balancing, each until a deadline.
#[derive(Default)]
pub(super) struct Held(Mutex<BTreeMap<u32, Instant>>);

impl Held {
    fn hold(&self, group: u32) {
        let mut held = self.0.lock();
        held.insert(group, Instant::now() + HOLD);
    }

    pub(super) fn is_held(&self, group: u32) -> bool {
        let mut held = self.0.lock();
        let now = Instant::now();
        held.retain(|_, until| *until > now);
        held.contains_key(&group)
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
        placement: &Placement,
    ) -> Result<(), StepDownError> {
        let (_, lane) = self.service()?.locate(account, stream)?;
        self.hand_over(&lane.group, placement).await
    }

    /// Transfers leadership of the metadata group.
    ///
    /// # Errors
    /// Leadership did not change, as far as this node knows.
    pub async fn step_down_names(&self, placement: &Placement) -> Result<(), StepDownError> {
        self.hand_over(&self.meta_group, placement).await
    }

    #[crate::boxed]
    async fn hand_over(&self, group: &Group, placement: &Placement) -> Result<(), StepDownError> {
        let Some(peers) = &self.peers else {
            return Err(Error::NotAvailable.into());
        };
        let members = self.service()?.members_of(group);
        if members.len() == 1 {
            return Ok(());
        }
        if !group.role().borrow().leads {
            return Err(Error::NotAvailable.into());
        }
        let own = peers.node_id();
        let fits = |member: &Member| self.fits(member, placement, peers.cluster());
        let to = successor(own, &members, &placement.preferred, fits)?;
        let number = group.id().0;
        if number != META {
            self.hold_everywhere(peers, number, &members).await;
        }
        self.transfer(group, to).await.map_err(|error| {
            tracing::warn!(group = number, to, %error, "leadership transfer failed");
            Error::NotAvailable.into()
        })
    }

    fn fits(&self, member: &Member, placement: &Placement, cluster: &str) -> bool {
        let has_tags = self.meta.with_members(|members| {
            let tags = members.node(member.node).map_or(&[][..], |node| &node.tags);
            placement.tags.iter().all(|tag| tags.contains(tag))
        });
        has_tags && (placement.cluster.is_empty() || *placement.cluster == *cluster)
    }

    /// Pins the group's leadership on all members, so that the new leader does not balance it back.
    async fn hold_everywhere(&self, peers: &Peers, group: u32, members: &[Member]) {
        self.hold(group);
        let others = members.iter().filter(|member| member.node != peers.node_id());
        for other in others.filter(|member| member.is_connected) {
            let told = peers.ask::<u64>(other.node, &Question::Hold { group });
            if !matches!(
                tokio::time::timeout(TELL_TIMEOUT, told).await,
                Ok(Answered::Done(_))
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
    pub(crate) fn hold(&self, group: u32) {
        self.held.hold(group);
    }
}

/// Picks the new leader: the preferred node if one is named, otherwise the eligible voter with the least lag.
fn successor(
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
            Some(member) if member.node == own => Err(StepDownError::Leads(preferred.into())),
            Some(member) if member.is_connected => Ok(member.node),
            Some(_) => Err(StepDownError::Nobody),
            None => Err(StepDownError::Unknown(preferred.into())),
        };
    }
    let others = members.iter().filter(|member| member.node != own);
    others
        .filter(|member| member.is_voter && member.is_connected && fits(member))
        .min_by_key(|member| member.lag.unwrap_or(u64::MAX))
        .map(|member| member.node)
        .ok_or(StepDownError::Nobody)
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
    fn the_one_that_lacks_least_takes_over() {
        assert_eq!(successor(1, &three(), "", |_| true), Ok(3));
        assert_eq!(successor(1, &three(), "", |member| member.node == 2), Ok(2));
    }

    #[test]
    fn the_one_that_is_named_takes_over() {
        let ask = |name: &str| successor(1, &three(), name, |_| true);
        assert_eq!(ask("n2"), Ok(2));
        assert_eq!(ask("n1"), Err(StepDownError::Leads("n1".into())));
        let unknown = ask("n4").unwrap_err();
        assert_eq!(unknown.to_string(), r#"preferred server "n4" not known"#);
    }

    #[test]
    fn nobody_takes_over_who_is_away_or_has_no_say() {
        let mut members = three();
        members[1].is_voter = false;
        members[2].is_connected = false;
        assert_eq!(successor(1, &members, "", |_| true), Err(StepDownError::Nobody));
        assert_eq!(successor(1, &members, "n3", |_| true), Err(StepDownError::Nobody));
    }

    #[test]
    fn a_group_is_held_alone() {
        let held = Held::default();
        held.hold(16);
        assert!(held.is_held(16));
        assert!(!held.is_held(17));
    }
}
