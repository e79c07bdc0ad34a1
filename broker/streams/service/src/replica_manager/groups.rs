//! The status of groups, for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_raft::Group;
use mainstem_storage::Durability;

use crate::meta::NodeState;
use crate::{Cluster, LeaderLocation};

/// A node that this node knows of: itself, a cluster member, or another connected node.
#[derive(Clone, Debug, Default)]
pub struct KnownNode {
    pub id: u64,
    /// For a node that is not a member, this is its address.
    pub name: String,
    pub address: String,
    pub zone: Option<String>,
    /// `None` if the node is not a member, because it has no streams or is still joining.
    pub state: Option<NodeState>,
    pub is_connected: bool,
}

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

impl Cluster<'_> {
    /// Whether the metadata lists this node as a member.
    pub fn is_member(self) -> bool {
        let own = self.node_id();
        self.streams.meta.with_members(|members| members.is_member(own))
    }

    /// Returns the status of each group with a local replica, ordered by number.
    pub fn groups(self) -> Vec<GroupInfo> {
        let data = self.streams.replicas.all();
        let data = data
            .iter()
            .map(|replica| self.group_info(&replica.group, replica.durability));
        std::iter::once(self.metadata_group_info()).chain(data).collect()
    }

    pub fn metadata_group_info(self) -> GroupInfo {
        self.group_info(&self.streams.meta_group, Durability::Synced)
    }

    pub fn metadata_leader_location(self) -> LeaderLocation {
        self.streams.meta_route.leader().into()
    }

    fn group_info(self, group: &Group, durability: Durability) -> GroupInfo {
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
                .filter(|leader| self.streams.peers.is_none() || is_reachable(leader)),
            term: role.term,
            is_leader: role.leads,
            last_index: metrics.last_index,
            committed: metrics.committed,
            applied: metrics.applied,
            is_stalled: metrics.is_stalled,
            members,
        }
    }

    pub(crate) fn members_of(self, group: &Group) -> Vec<Member> {
        let Some(peers) = &self.streams.peers else {
            return Vec::new();
        };
        let membership = group.members();
        let lags = replica_lags(group);
        self.streams.meta.with_members(|nodes| {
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
    pub fn group_usage(self) -> BTreeMap<u32, GroupUsage> {
        let mut all: BTreeMap<u32, GroupUsage> = BTreeMap::new();
        self.streams.meta.with(|catalog| {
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

    /// Lists this node, all members, and the other connected nodes.
    pub fn known_nodes(self) -> Vec<KnownNode> {
        let own = KnownNode {
            id: self.node_id(),
            address: self.streams.own_address.to_string(),
            state: Some(NodeState::Active),
            is_connected: true,
            ..KnownNode::default()
        };
        let Some(peers) = &self.streams.peers else {
            return vec![own];
        };
        let mut nodes: Vec<_> = self.streams.meta.with_members(|members| {
            let nodes = members.nodes().map(|node| KnownNode {
                id: node.id,
                name: node.name.to_string(),
                address: node.address.to_string(),
                zone: node.zone().map(str::to_owned),
                state: Some(members.state(node.id)),
                is_connected: node.id == own.id || peers.is_connected(node.id),
            });
            nodes.collect()
        });
        let connected = peers
            .transport()
            .peers()
            .into_iter()
            .filter(|peer| peers.is_connected(peer.id));
        let others = connected.map(|peer| KnownNode {
            id: peer.id,
            name: peer.address.clone(),
            address: peer.address,
            is_connected: true,
            ..KnownNode::default()
        });
        for other in others.chain([own]) {
            if nodes.iter().all(|node| node.id != other.id) {
                nodes.push(other);
            }
        }
        nodes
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
