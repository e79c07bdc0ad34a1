//! Cluster membership: the nodes, and the data groups that they host.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;

use mainstem_record::{Reader, Writer};
use mainstem_storage::Durability;

use super::rows::{InvalidMetadata, read_name};

/// The first clustered group ID. Lower IDs belong to a standalone node, and have records only once it has grown into a cluster.
pub const FIRST_CLUSTER_GROUP: u32 = 16;

/// Maximum members per group and tags per node.
const MAX_LIST_LEN: u64 = 1024;

/// A cluster node's identity, as it announces it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRecord {
    pub id: u64,
    pub name: Box<str>,
    /// The `host:port` at which other nodes reach it.
    pub address: Box<str>,
    pub tags: Vec<Box<str>>,
}

/// A node's lifecycle state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeState {
    /// The node accepts replicas.
    #[default]
    Active,
    /// Its replicas are being moved away, and it gets no new ones.
    Draining,
    /// Like `Draining`, but the node becomes `Gone` afterwards.
    Leaving,
    /// Permanently removed from the cluster. Its ID is never reused.
    Gone,
}

/// Identifies one start of a node, by a counter and a random nonce. A node whose data directory was rolled back repeats a
/// counter value with a different nonce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StartId {
    pub number: u64,
    pub nonce: u64,
}

/// A data group's metadata record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRecord {
    pub id: u32,
    pub durability: Durability,
    /// The nodes that should have a replica. The group's leader converges on this set.
    pub members: BTreeSet<u64>,
    /// The nodes that may bootstrap the group. For a memory group, these are the voters as of its last change: it is
    /// bootstrapped again once all of them have restarted.
    pub initial_voters: BTreeSet<u64>,
    /// The desired number of members. There are fewer if the cluster has too few nodes.
    pub replicas: usize,
}

/// All nodes and data groups.
#[derive(Debug)]
pub struct Members {
    nodes: BTreeMap<u64, Arc<NodeRecord>>,
    /// States of the nodes that are not active.
    states: BTreeMap<u64, NodeState>,
    starts: BTreeMap<u64, StartId>,
    groups: BTreeMap<u32, Arc<GroupRecord>>,
    next_group: u32,
    /// The active format version: the newest that may have been written. It never decreases.
    pub format_version: u32,
    /// `None` on a standalone node, and before format version 8.
    pub cluster_id: Option<NonZeroU64>,
}

impl Default for Members {
    fn default() -> Self {
        Self {
            nodes: BTreeMap::new(),
            states: BTreeMap::new(),
            starts: BTreeMap::new(),
            groups: BTreeMap::new(),
            next_group: FIRST_CLUSTER_GROUP,
            format_version: 1,
            cluster_id: None,
        }
    }
}

impl Members {
    /// The record of a current or removed node.
    pub fn node(&self, id: u64) -> Option<&Arc<NodeRecord>> {
        self.nodes.get(&id)
    }

    /// All current and removed nodes, ordered by ID.
    pub fn all_known_nodes(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.nodes.values()
    }

    /// The current nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        let is_member = |node: &&Arc<NodeRecord>| self.state(node.id) != NodeState::Gone;
        self.nodes.values().filter(is_member)
    }

    /// The nodes that accept replicas, ordered by ID.
    pub fn active(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.nodes.values().filter(|node| self.is_active(node.id))
    }

    /// IDs of the nodes that were removed from the cluster.
    pub fn removed_nodes(&self) -> BTreeSet<u64> {
        let removed_nodes = self.states.iter().filter(|(_, state)| **state == NodeState::Gone);
        removed_nodes.map(|(id, _)| *id).collect()
    }

    pub fn state(&self, id: u64) -> NodeState {
        self.states.get(&id).copied().unwrap_or_default()
    }

    /// Whether the node is known and accepts replicas.
    pub fn is_active(&self, id: u64) -> bool {
        self.nodes.contains_key(&id) && self.state(id) == NodeState::Active
    }

    /// Whether the node is known and has not been removed.
    pub fn is_member(&self, id: u64) -> bool {
        self.nodes.contains_key(&id) && self.state(id) != NodeState::Gone
    }

    pub fn group(&self, id: u32) -> Option<&Arc<GroupRecord>> {
        self.groups.get(&id)
    }

    /// All data groups, ordered by ID.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<GroupRecord>> {
        self.groups.values()
    }

    /// The ID for the next group.
    pub fn next_group(&self) -> u32 {
        self.next_group
    }

    pub fn put_node(&mut self, node: NodeRecord) {
        self.nodes.insert(node.id, Arc::new(node));
    }

    pub fn set_state(&mut self, id: u64, state: NodeState) {
        match state {
            NodeState::Active => drop(self.states.remove(&id)),
            state => drop(self.states.insert(id, state)),
        }
    }

    /// The node's last recorded start.
    pub fn last_start(&self, id: u64) -> StartId {
        self.starts.get(&id).copied().unwrap_or_default()
    }

    pub(crate) fn set_start(&mut self, id: u64, last_start: StartId) {
        self.starts.insert(id, last_start);
    }

    pub fn remove_group(&mut self, id: u32) {
        self.groups.remove(&id);
    }

    /// Marks all group IDs below `next` as used, even if their groups were removed.
    pub(crate) fn set_next_group(&mut self, next: u32) {
        self.next_group = self.next_group.max(next);
    }

    pub fn put_group(&mut self, group: GroupRecord) {
        self.next_group = self.next_group.max(group.id + 1);
        self.groups.insert(group.id, Arc::new(group));
    }
}

impl NodeRecord {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.id);
        out.put_bytes(self.name.as_bytes());
        out.put_bytes(self.address.as_bytes());
        out.put_varint(self.tags.len() as u64);
        for tag in &self.tags {
            out.put_bytes(tag.as_bytes());
        }
    }

    pub fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        Ok(Self {
            id: bytes.varint()?,
            name: read_name(bytes)?.into(),
            address: read_name(bytes)?.into(),
            tags: (0..read_count(bytes)?)
                .map(|_| read_name(bytes).map(Box::from))
                .collect::<Result<_, _>>()?,
        })
    }
}

impl StartId {
    /// Whether this start is later than `other`, or the same.
    pub(super) fn is_same_or_after(self, other: Self) -> bool {
        self.number > other.number || self == other
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_varint(self.number);
        out.put_varint(self.nonce);
    }

    pub fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        Ok(Self {
            number: bytes.varint()?,
            nonce: bytes.varint()?,
        })
    }
}

impl NodeState {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_u8(match self {
            Self::Active => 0,
            Self::Draining => 1,
            Self::Leaving => 2,
            Self::Gone => 3,
        });
    }

    pub(super) fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        match bytes.u8()? {
            0 => Ok(Self::Active),
            1 => Ok(Self::Draining),
            2 => Ok(Self::Leaving),
            3 => Ok(Self::Gone),
            other => Err(InvalidMetadata::Kind(other)),
        }
    }
}

impl GroupRecord {
    /// A new group, which `members` bootstrap.
    pub fn new(id: u32, durability: Durability, members: BTreeSet<u64>) -> Self {
        Self {
            id,
            durability,
            initial_voters: members.clone(),
            replicas: members.len(),
            members,
        }
    }

    /// Encodes the full record: the fields of [`encode_new`](Self::encode_new), then those that can differ from a new group's.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_new(out);
        put_set(out, &self.initial_voters);
        out.put_varint(self.replicas as u64);
    }

    pub(super) fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        let new = Self::decode_new(bytes)?;
        Ok(Self {
            initial_voters: read_set(bytes)?,
            replicas: read_count(bytes)? as usize,
            ..new
        })
    }

    /// Encodes a new group, whose initial voters and replica count follow from its members.
    pub(super) fn encode_new(&self, out: &mut Vec<u8>) {
        out.put_varint(u64::from(self.id));
        out.put_u8(match self.durability {
            Durability::Synced => 0,
            Durability::Async => 1,
            Durability::Memory => 2,
        });
        put_set(out, &self.members);
    }

    pub(super) fn decode_new(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        let id = u32::try_from(bytes.varint()?).map_err(|_| InvalidMetadata::Key)?;
        let durability = match bytes.u8()? {
            0 => Durability::Synced,
            1 => Durability::Async,
            2 => Durability::Memory,
            other => return Err(InvalidMetadata::Kind(other)),
        };
        Ok(Self::new(id, durability, read_set(bytes)?))
    }
}

fn put_set(out: &mut Vec<u8>, nodes: &BTreeSet<u64>) {
    out.put_varint(nodes.len() as u64);
    for node in nodes {
        out.put_varint(*node);
    }
}

fn read_set(bytes: &mut Reader<'_>) -> Result<BTreeSet<u64>, InvalidMetadata> {
    let nodes = (0..read_count(bytes)?).map(|_| bytes.varint());
    Ok(nodes.collect::<Result<_, _>>()?)
}

fn read_count(bytes: &mut Reader<'_>) -> Result<u64, InvalidMetadata> {
    match bytes.varint()? {
        count @ ..=MAX_LIST_LEN => Ok(count),
        _ => Err(InvalidMetadata::Key),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn records_round_trip(
            id: u64,
            texts in ("[a-z0-9.:-]{0,20}", "[a-z0-9.:-]{0,20}"),
            tags in proptest::collection::vec("[a-z:]{1,9}", 0..4),
            group: u32,
            durability in prop_oneof![Just(Durability::Synced), Just(Durability::Async), Just(Durability::Memory)],
            members in proptest::collection::btree_set(any::<u64>(), 0..6),
            founders in proptest::collection::btree_set(any::<u64>(), 0..6),
        ) {
            let node = NodeRecord {
                id,
                name: texts.0.into(),
                address: texts.1.into(),
                tags: tags.into_iter().map(Box::from).collect(),
            };
            let mut bytes = Vec::new();
            node.encode(&mut bytes);
            prop_assert_eq!(NodeRecord::decode(&mut Reader::new(&bytes)).unwrap(), node);
            let new = GroupRecord::new(group, durability, members);
            bytes.clear();
            new.encode_new(&mut bytes);
            prop_assert_eq!(&GroupRecord::decode_new(&mut Reader::new(&bytes)).unwrap(), &new);
            let group = GroupRecord { initial_voters: founders.clone(), replicas: founders.len(), ..new };
            bytes.clear();
            group.encode(&mut bytes);
            prop_assert_eq!(GroupRecord::decode(&mut Reader::new(&bytes)).unwrap(), group);
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = NodeRecord::decode(&mut Reader::new(&bytes));
            let _ = GroupRecord::decode(&mut Reader::new(&bytes));
        }
    }
}
