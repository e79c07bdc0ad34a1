//! The status of groups, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_raft::Group;
use mainstem_storage::Kept;

use crate::meta::Placed;
use crate::types::{InfoOptions, StreamInfo};
use crate::{Place, Streams};

/// The status of a group with a replica on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfo {
    /// 0 is the metadata group.
    pub id: u32,
    /// Replica count, persistence mode and group number, as in `R3F-17`.
    pub name: Box<str>,
    /// `None` if no reachable leader is known.
    pub leader: Option<u64>,
    pub term: u64,
    pub leads: bool,
    /// The log, commit and apply positions. Each is the index of the next entry.
    pub last_index: u64,
    pub committed: u64,
    pub applied: u64,
    /// The group has been unable to commit for a while.
    pub is_stalled: bool,
    /// Includes this node.
    pub members: Vec<Member>,
}

/// A node that has a replica of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub node: u64,
    /// Empty if not known yet.
    pub name: Box<str>,
    pub is_voter: bool,
    /// True for this node and for connected peers.
    pub is_connected: bool,
    /// Committed entries that the member lacks. `None` unless this node leads and has heard from it.
    pub lag: Option<u64>,
}

/// A group's stream count, and the accounts that own those streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupUse {
    pub streams: usize,
    pub accounts: BTreeSet<Arc<str>>,
}

impl Streams {
    /// Returns this node's ID, or 0 if it is standalone.
    pub fn node(&self) -> u64 {
        self.node_id()
    }

    /// Whether the metadata lists this node as a member.
    pub fn is_known(&self) -> bool {
        let own = self.node_id();
        self.meta.with_members(|members| members.is_there(own))
    }

    /// Returns the status of each group with a local replica, ordered by number.
    pub fn groups(&self) -> Vec<GroupInfo> {
        let data = self.lanes.all();
        let data = data.iter().map(|lane| self.group_info(&lane.group, lane.kept));
        std::iter::once(self.names_group()).chain(data).collect()
    }

    pub fn names_group(&self) -> GroupInfo {
        self.group_info(&self.meta_group, Kept::Synced)
    }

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

    pub(crate) fn members_of(&self, group: &Group) -> Vec<Member> {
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

    /// Returns the usage of each group that holds streams, by group number.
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

    /// Describes the account's streams that have a local replica, from local state and sorted by name.
    pub fn streams_here(&self, account: &str) -> Vec<StreamInfo> {
        let placed: Vec<Arc<Placed>> = self
            .meta
            .with(|names| names.of_account(account).cloned().collect());
        let here = placed.iter().filter(|placed| self.lane_of(placed).is_some());
        here.filter_map(|placed| self.describe(placed, &InfoOptions::default()).ok())
            .collect()
    }
}

/// Formats a group's name from its replica count, persistence mode (fsynced, async or memory) and number.
pub(crate) fn name(id: u32, kept: Kept, replicas: usize) -> Box<str> {
    let kept = match kept {
        Kept::Synced => 'F',
        Kept::Async => 'A',
        Kept::Memory => 'M',
    };
    format!("R{replicas}{kept}-{id}").into()
}

/// Returns the number of committed entries that each other replica lacks. Only the leader knows these.
pub(crate) fn lags(group: &Group) -> BTreeMap<u64, Option<u64>> {
    let metrics = group.metrics();
    let open = metrics.last_index.saturating_sub(metrics.committed);
    let lag = group.lag().into_iter();
    lag.map(|(node, lag)| (node, lag.map(|lag| lag.saturating_sub(open))))
        .collect()
}
