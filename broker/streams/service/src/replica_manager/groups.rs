//! The status of groups, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_raft::Group;
use mainstem_storage::Durability;

use crate::meta::StreamRecord;
use crate::types::{InfoOptions, StreamInfo};
use crate::{LeaderLocation, Streams};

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
    pub is_leader: bool,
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
pub struct GroupUsage {
    pub streams: usize,
    pub accounts: BTreeSet<Arc<str>>,
}

impl Streams {
    /// Returns this node's ID, or 0 if it is standalone.
    pub fn node(&self) -> u64 {
        self.node_id()
    }

    /// Whether the metadata lists this node as a member.
    pub fn is_member(&self) -> bool {
        let own = self.node_id();
        self.meta.with_members(|members| members.is_member(own))
    }

    /// Returns the status of each group with a local replica, ordered by number.
    pub fn groups(&self) -> Vec<GroupInfo> {
        let data = self.replicas.all();
        let data = data
            .iter()
            .map(|replica| self.group_info(&replica.group, replica.durability));
        std::iter::once(self.metadata_group_info()).chain(data).collect()
    }

    pub fn metadata_group_info(&self) -> GroupInfo {
        self.group_info(&self.meta_group, Durability::Synced)
    }

    pub fn metadata_leader_location(&self) -> LeaderLocation {
        self.meta_route.leader().into()
    }

    fn group_info(&self, group: &Group, durability: Durability) -> GroupInfo {
        let role = *group.role().borrow();
        let metrics = group.metrics();
        let members = self.members_of(group);
        let voters = members.iter().filter(|member| member.is_voter).count();
        let is_reachable = |leader: &u64| {
            if *leader == self.node_id() {
                role.leads
            } else {
                members
                    .iter()
                    .any(|member| member.node == *leader && member.is_connected)
            }
        };
        GroupInfo {
            id: group.id().0,
            name: format_group_name(group.id().0, durability, voters),
            leader: role
                .leader
                .filter(|leader| self.peers.is_none() || is_reachable(leader)),
            term: role.term,
            is_leader: role.leads,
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
        let membership = group.members();
        let lags = replica_lags(group);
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
    pub fn group_usage(&self) -> BTreeMap<u32, GroupUsage> {
        let mut all: BTreeMap<u32, GroupUsage> = BTreeMap::new();
        self.meta.with(|catalog| {
            for record in catalog.all() {
                let group = all.entry(record.group).or_default();
                group.streams += 1;
                if !group.accounts.contains(&record.account) {
                    group.accounts.insert(Arc::clone(&record.account));
                }
            }
        });
        all
    }

    /// Describes the account's streams that have a local replica, from local state and sorted by name.
    pub fn local_streams(&self, account: &str) -> Vec<StreamInfo> {
        let record: Vec<Arc<StreamRecord>> = self
            .meta
            .with(|catalog| catalog.in_account(account).cloned().collect());
        let local = record.iter().filter(|record| self.replica_for(record).is_some());
        local
            .filter_map(|record| self.describe(record, &InfoOptions::default()).ok())
            .collect()
    }
}

/// Formats a group's name from its replica count, persistence mode (fsynced, async or memory) and number.
pub(crate) fn format_group_name(id: u32, durability: Durability, replicas: usize) -> Box<str> {
    let durability = match durability {
        Durability::Synced => 'F',
        Durability::Async => 'A',
        Durability::Memory => 'M',
    };
    format!("R{replicas}{durability}-{id}").into()
}

/// Returns the number of committed entries that each other replica lacks. Only the leader knows these.
pub(crate) fn replica_lags(group: &Group) -> BTreeMap<u64, Option<u64>> {
    let metrics = group.metrics();
    let uncommitted = metrics.last_index.saturating_sub(metrics.committed);
    let lag = group.lag().into_iter();
    lag.map(|(node, lag)| (node, lag.map(|lag| lag.saturating_sub(uncommitted))))
        .collect()
}
