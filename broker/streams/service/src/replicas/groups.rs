//! Groups as an operator sees them, and handing over the lead of one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mainstem_raft::Group;
use mainstem_storage::Kept;
use tokio::time::Instant;

use super::lane::META;
use crate::error::Error;
use crate::meta::Placed;
use crate::peers::{Answered, Peers, Question};
use crate::types::{InfoOptions, StreamInfo};
use crate::{Place, Streams};

/// How long a group that was handed over on request stays where it is.
const HOLD: Duration = Duration::from_secs(60);

/// How long a member may take to be told of that.
const TELL_TIMEOUT: Duration = Duration::from_millis(500);

/// A group of which this node has a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// 0: the group of names.
    pub id: u32,
    /// How it is kept, by how many, and its number: `R3F-17`.
    pub name: Box<str>,
    /// The node that leads; `None`: nobody, as far as is known here, or one that can not be reached.
    pub leader: Option<u64>,
    pub term: u64,
    /// This node leads.
    pub leads: bool,
    /// Indexes of the next entry: of the log, of what is committed, of what is applied.
    pub last_index: u64,
    pub committed: u64,
    pub applied: u64,
    /// It has been unable to commit for a while.
    pub is_stalled: bool,
    /// This node among them.
    pub members: Vec<Member>,
}

/// A node that has a replica of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub node: u64,
    /// Empty where it is not known yet.
    pub name: Box<str>,
    /// It elects, and counts for a majority.
    pub is_voter: bool,
    /// It is this node, or can be reached from here.
    pub is_connected: bool,
    /// Committed entries that it does not have. `None`: this node does not lead, or has not heard of it.
    pub lag: Option<u64>,
}

/// What a group holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupUse {
    pub streams: usize,
    pub accounts: BTreeSet<Arc<str>>,
}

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
pub(crate) struct Held(Mutex<BTreeMap<u32, Instant>>);

impl Held {
    fn hold(&self, group: u32) {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        held.insert(group, Instant::now() + HOLD);
    }

    pub(crate) fn is_held(&self, group: u32) -> bool {
        let mut held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        held.retain(|_, until| *until > now);
        held.contains_key(&group)
    }
}

impl Streams {
    /// This node's number; 0: it is alone.
    pub fn node(&self) -> u64 {
        self.node_id()
    }

    /// This node is known to the cluster.
    pub fn is_known(&self) -> bool {
        let own = self.node_id();
        self.meta.with_members(|members| members.is_there(own))
    }

    /// The groups of which this node has replicas, in the order of their numbers.
    pub fn groups(&self) -> Vec<GroupInfo> {
        let data = self.lanes.all();
        let data = data.iter().map(|lane| self.group_info(&lane.group, lane.kept));
        std::iter::once(self.names_group()).chain(data).collect()
    }

    /// The group of names.
    pub fn names_group(&self) -> GroupInfo {
        self.group_info(&self.meta_group, Kept::Synced)
    }

    /// Which node answers for the names of streams.
    pub fn place_of_names(&self) -> Place {
        self.meta_way.leader().into()
    }

    fn group_info(&self, group: &Group, kept: Kept) -> GroupInfo {
        let role = *group.role().borrow();
        let metrics = group.metrics();
        let members = self.members_of(group);
        let voters = members.iter().filter(|member| member.is_voter).count();
        let is_reached = |leader: &u64| match *leader == self.node_id() {
            true => role.leads,
            false => members
                .iter()
                .any(|member| member.node == *leader && member.is_connected),
        };
        GroupInfo {
            id: group.id().0,
            name: name(group.id().0, kept, voters),
            leader: role
                .leader
                .filter(|leader| self.peers.is_none() || is_reached(leader)),
            term: role.term,
            leads: role.leads,
            last_index: metrics.last_index,
            committed: metrics.committed,
            applied: metrics.applied,
            is_stalled: metrics.is_stalled,
            members,
        }
    }

    fn members_of(&self, group: &Group) -> Vec<Member> {
        let Some(peers) = &self.peers else {
            return Vec::new();
        };
        let (membership, lags) = (group.members(), lags(group));
        self.meta.with_members(|nodes| {
            let member = |id: &u64| Member {
                node: *id,
                name: nodes.node(*id).map(|node| node.name.clone()).unwrap_or_default(),
                is_voter: membership.voters.contains(id),
                is_connected: *id == peers.node_id() || peers.is_connected(*id),
                lag: lags.get(id).copied().flatten(),
            };
            membership.addresses.keys().map(member).collect()
        })
    }

    /// What each group holds, by its number; those that hold nothing are left out.
    pub fn group_use(&self) -> BTreeMap<u32, GroupUse> {
        let mut all: BTreeMap<u32, GroupUse> = BTreeMap::new();
        self.meta.with(|names| {
            for placed in names.all() {
                let group = all.entry(placed.group).or_default();
                group.streams += 1;
                if !group.accounts.contains(&placed.account) {
                    group.accounts.insert(Arc::clone(&placed.account));
                }
            }
        });
        all
    }

    /// The streams of an account of which this node has replicas, as those say, in the order of their names.
    pub fn streams_here(&self, account: &str) -> Vec<StreamInfo> {
        let placed: Vec<Arc<Placed>> = self
            .meta
            .with(|names| names.of_account(account).cloned().collect());
        let here = placed.iter().filter(|placed| self.lane_of(placed).is_some());
        here.filter_map(|placed| self.describe(placed, &InfoOptions::default()).ok())
            .collect()
    }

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
        let (_, lane) = self.locate(account, stream)?;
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
        let members = self.members_of(group);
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

/// A group's name: how many replicas it has, how it is kept (in a file, later, in memory), and its number.
pub(crate) fn name(id: u32, kept: Kept, replicas: usize) -> Box<str> {
    let kept = match kept {
        Kept::Synced => 'F',
        Kept::Async => 'A',
        Kept::Memory => 'M',
    };
    format!("R{replicas}{kept}-{id}").into()
}

/// Committed entries that each other replica does not have, where this node leads.
pub(crate) fn lags(group: &Group) -> BTreeMap<u64, Option<u64>> {
    let metrics = group.metrics();
    let open = metrics.last_index.saturating_sub(metrics.committed);
    let lag = group.lag().into_iter();
    lag.map(|(node, lag)| (node, lag.map(|lag| lag.saturating_sub(open))))
        .collect()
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
