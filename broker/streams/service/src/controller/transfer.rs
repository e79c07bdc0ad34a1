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

/// How long a group that was handed over on request stays where it is.
const HOLD: Duration = Duration::from_secs(60);

/// How long a member may take to be told of that.
const TELL_TIMEOUT: Duration = Duration::from_millis(500);

/// Who may take over the lead of a group. All that is empty allows everybody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The name of a node; the rest does not count then.
    pub preferred: Box<str>,
    /// The name of a cluster.
    pub cluster: Box<str>,
    /// Tags that the node has all of.
    pub tags: Vec<Box<str>>,
}

/// Why the lead was not handed over.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDownError {
    #[error("preferred server {0:?} not known")]
    Unknown(Box<str>),
    #[error("preferred server {0:?} is already leader")]
    Leads(Box<str>),
    #[error("no replacement peer connected")]
    Nobody,
    /// [`Error::NotAvailable`]: this node does not lead, or the other one did not take over.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// Groups that stay with their leader for a while, whoever should lead them.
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
    /// Has another node lead the stream's group, which this node leads, and with it all streams and consumers of that
    /// group. It stays there for a minute at least, unless that node fails. A stream with one replica stays where it is.
    ///
    /// # Errors
    /// Nothing was changed, as far as is known.
    pub async fn step_down(
        &self,
        account: &str,
        stream: &str,
        placement: &Placement,
    ) -> Result<(), StepDownError> {
        let (_, lane) = self.service()?.locate(account, stream)?;
        self.hand_over(&lane.group, placement).await
    }

    /// The same for the group of names.
    ///
    /// # Errors
    /// Nothing was changed, as far as is known.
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

    /// Whoever leads the group next must not hand it back.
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

    /// Leaves the group with its leader for a while.
    pub(crate) fn hold(&self, group: u32) {
        self.held.hold(group);
    }
}

/// The member that takes over: the one that is named, else the one that lacks least of those that fit.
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
