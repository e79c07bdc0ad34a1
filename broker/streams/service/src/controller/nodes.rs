//! Operator commands on nodes: listing, draining, removing and rebalancing.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Controller;
use super::balance::{Change, View};
use super::keeper::Seen;
use crate::command::StreamId;
use crate::error::Error;
use crate::meta::{GroupRecord, Members, MetaCommand, NodeState, Placed};

/// Maximum stream or group names listed in an error.
const LISTED: usize = 20;

/// The status of a current or former cluster node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    pub id: u64,
    pub name: Box<str>,
    /// The address for node-to-node traffic.
    pub address: Box<str>,
    pub tags: Vec<Box<str>>,
    pub zone: Option<Box<str>>,
    pub state: NodeState,
    /// The node is reachable from the one that answers.
    pub is_connected: bool,
    /// Number of groups that have or are assigned a replica on the node.
    pub replicas: usize,
    /// For a draining or leaving node, the streams whose replicas no other node can take now.
    pub stuck: Vec<String>,
    /// The node votes in the metadata group.
    pub is_voter: bool,
    /// The newest format version that the node last announced support for.
    pub level: u32,
}

/// An operator's command for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeOrder {
    /// Makes a draining or leaving node active again.
    Add,
    /// Moves the node's replicas to other nodes.
    Drain,
    /// Drains the node, and then removes it from the cluster.
    Remove,
    /// Removes an unreachable node at once; its replicas are rebuilt from the surviving ones. With `accept_loss`, streams that
    /// only it holds are deleted.
    RemoveDead { accept_loss: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeError {
    #[error("node {0:?} not found")]
    Unknown(Box<str>),
    #[error("node name {0:?} is ambiguous: use the node ID")]
    Ambiguous(Box<str>),
    #[error("node {0:?} was removed and its ID cannot be reused: it can rejoin with a new data directory")]
    Gone(Box<str>),
    #[error("node {0:?} is unreachable, so its replicas cannot be moved: remove it with --force")]
    Unreachable(Box<str>),
    #[error("node {0:?} is online: remove it without --force, so that its replicas are moved first")]
    Reachable(Box<str>),
    #[error("no other node accepts replicas")]
    NoOther,
    #[error(
        "cannot drain node {0:?}: every other node is unreachable or already has a replica of these \
         streams: {1}; add a node first, or remove {0:?} to continue with fewer replicas"
    )]
    Stuck(Box<str>, String),
    #[error("without node {0:?} these groups have no quorum: {1}")]
    Quorum(Box<str>, String),
    #[error("only node {0:?} has these streams, and they would be lost: {1}")]
    Lost(Box<str>, String),
    /// The node has no replica of the stream.
    #[error("peer not a member")]
    NoMember,
    /// No other node can take the replica.
    #[error("peer remap failed")]
    NoSubstitute,
    #[error(transparent)]
    Failed(#[from] Error),
}

/// The result of one rebalancing step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evened {
    /// Number of groups that were already being reassigned.
    pub moving: usize,
    /// The group whose reassignment this step started.
    pub began: Option<u32>,
}

impl Controller {
    /// Lists all nodes by name, including removed ones that are still assigned replicas.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the metadata group has no quorum.
    pub async fn node_list(&self) -> Result<Vec<NodeInfo>, Error> {
        let service = self.service()?;
        self.refresh().await?;
        let seen = self.look_around().await;
        let voters = self.meta_group.members().voters;
        let mut nodes: Vec<NodeInfo> = self.meta.with_members(|members| {
            let view = seen.view(members);
            let known = members.known().map(|node| NodeInfo {
                id: node.id,
                name: node.name.clone(),
                address: node.address.clone(),
                tags: node.tags.clone(),
                zone: node.zone().map(Box::from),
                state: members.state(node.id),
                is_connected: seen.connected.contains(&node.id),
                replicas: view.replicas_on(node.id),
                stuck: Vec::new(),
                is_voter: voters.contains(&node.id),
                level: service.level_of(node.id),
            });
            known.collect()
        });
        nodes.retain(|node| node.state != NodeState::Gone || node.replicas > 0);
        for node in &mut nodes {
            if matches!(node.state, NodeState::Draining | NodeState::Leaving) {
                node.stuck = shorten(self.stuck_on(node.id, node.state, &seen));
            }
        }
        nodes.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        Ok(nodes)
    }

    /// Executes a command for a node, given by name or ID. Call it on the metadata leader.
    ///
    /// # Errors
    /// Nothing changed, as far as this node knows.
    #[crate::boxed]
    pub async fn order(&self, node: &str, order: NodeOrder) -> Result<(), NodeError> {
        self.refresh().await?;
        let id = self.meta.with_members(|members| find(members, node))?;
        let before = self.meta.with_members(|members| members.state(id));
        let name = || Box::from(node);
        let is_dead_order = matches!(order, NodeOrder::RemoveDead { .. });
        if before == NodeState::Gone && !is_dead_order {
            return Err(NodeError::Gone(name()));
        }
        let seen = self.look_around().await;
        let is_connected = seen.connected.contains(&id);
        let state = match order {
            NodeOrder::Add => NodeState::Active,
            NodeOrder::Drain | NodeOrder::Remove if !is_connected => {
                return Err(NodeError::Unreachable(name()));
            }
            NodeOrder::RemoveDead { .. } if is_connected => return Err(NodeError::Reachable(name())),
            NodeOrder::Drain => NodeState::Draining,
            NodeOrder::Remove => NodeState::Leaving,
            NodeOrder::RemoveDead { accept_loss } => {
                return self.remove_dead(id, node, &seen, accept_loss).await;
            }
        };
        let has_other = |members: &Members| members.active().any(|other| other.id != id);
        if state != NodeState::Active && !self.meta.with_members(has_other) {
            return Err(NodeError::NoOther);
        }
        // Only a new drain is checked, so that repeating the request waits for one in progress.
        if state == NodeState::Draining && before != state {
            let stuck = self.stuck_on(id, state, &seen);
            if !stuck.is_empty() {
                return Err(NodeError::Stuck(name(), list(stuck)));
            }
        }
        self.change_names(&MetaCommand::SetState { node: id, state })
            .await?;
        tracing::info!(
            node = id,
            name = node,
            ?state,
            "node state changed by an operator"
        );
        Ok(())
    }

    /// Describes the streams whose replicas could not leave the node if it were in `state`.
    fn stuck_on(&self, id: u64, state: NodeState, seen: &Seen) -> Vec<String> {
        let groups = self
            .meta
            .with_members(|members| seen.view(members).stuck_on(id, state));
        let is_in = |placed: &&Arc<Placed>| {
            let mut held_by = [Some(placed.group), placed.moves.to].into_iter().flatten();
            held_by.any(|group| groups.contains(&group))
        };
        self.meta
            .with(|names| names.all().filter(is_in).map(|placed| called(placed)).collect())
    }

    async fn remove_dead(
        &self,
        id: u64,
        name: &str,
        seen: &Seen,
        accept_loss: bool,
    ) -> Result<(), NodeError> {
        let mut broken: Vec<String> = self.meta.with_members(|members| {
            let groups = members.groups().filter(|group| loses_majority(group, id, seen));
            groups.map(|group| format!("group {}", group.id)).collect()
        });
        let voters = self.meta_group.members().voters;
        if !is_majority(&voters, id, &seen.connected) {
            broken.push("names".to_owned());
        }
        if !broken.is_empty() {
            return Err(NodeError::Quorum(name.into(), list(broken)));
        }
        let lost = self.held_by(|members, group| is_only_on(members, group, id, seen));
        let cut_off = self.held_by(|_, group| is_cut_off(group, id, seen));
        let is_harmless = lost.is_empty() && cut_off.is_empty();
        if !is_harmless && !accept_loss {
            let names = lost.into_iter().chain(cut_off).map(|(_, name)| name).collect();
            return Err(NodeError::Lost(name.into(), list(names)));
        }
        if self.meta.with_members(|members| members.is_there(id)) {
            let state = NodeState::Gone;
            self.change_names(&MetaCommand::SetState { node: id, state })
                .await?;
            tracing::warn!(node = id, name, "unreachable node removed by an operator");
        }
        for (stream, name) in lost {
            self.change_names(&MetaCommand::Delete { id: stream }).await?;
            tracing::error!(
                stream = name,
                "stream lost with its only node: the operator accepted the data loss"
            );
        }
        for (_, name) in cut_off {
            tracing::error!(
                stream = name,
                "stream was being moved to another node and is unusable: delete it"
            );
        }
        Ok(())
    }

    /// Returns the ID and description of each stream in the groups that match `predicate`.
    fn held_by(&self, is_one: impl Fn(&Members, &GroupRecord) -> bool) -> Vec<(StreamId, String)> {
        let groups: BTreeSet<u32> = self.meta.with_members(|members| {
            let groups = members.groups().filter(|group| is_one(members, group));
            groups.map(|group| group.id).collect()
        });
        self.meta.with(|names| {
            let lost = names.all().filter(|placed| groups.contains(&placed.group));
            lost.map(|placed| (placed.id, called(placed))).collect()
        })
    }

    /// Starts the next reassignment that evens out replica counts, unless one is in progress. Call it on the metadata leader,
    /// repeatedly until nothing moves.
    ///
    /// # Errors
    /// Nothing changed, as far as this node knows.
    pub async fn even_out(&self) -> Result<Evened, Error> {
        self.refresh().await?;
        let seen = self.look_around().await;
        let (moving, change) = self.meta.with_members(|members| {
            let view = seen.view(members);
            (view.moving(), view.evening())
        });
        let began = match &change {
            Some(Change::Members { group, .. }) => Some(*group),
            _ => None,
        };
        if let Some(change) = change {
            self.take_change(change).await?;
        }
        Ok(Evened { moving, began })
    }

    /// Moves the replica of a stream's group off a node. The group's other streams move with it.
    ///
    /// # Errors
    /// Nothing changed, as far as this node knows.
    pub async fn remove_peer(&self, account: &str, stream: &str, node: &str) -> Result<(), NodeError> {
        let group = self.service()?.look_up(account, stream).await?.group();
        let id = match self.meta.with_members(|members| find(members, node)) {
            Err(NodeError::Unknown(_)) => return Err(NodeError::NoMember),
            found => found?,
        };
        let seen = self.look_around().await;
        let change = self.meta.with_members(|members| {
            let record = members.group(group).filter(|group| group.members.contains(&id));
            let record = record.ok_or(NodeError::NoMember)?;
            let view: View<'_> = seen.view(members);
            view.remap(record, id).ok_or(NodeError::NoSubstitute)
        })?;
        Ok(self.take_change(change).await?)
    }
}

/// Resolves a node name or ID. A current member takes precedence over a removed node of the same name.
fn find(members: &Members, name: &str) -> Result<u64, NodeError> {
    if let Some(node) = name.parse().ok().and_then(|id| members.node(id)) {
        return Ok(node.id);
    }
    let named = || members.known().filter(|node| &*node.name == name);
    let mut there = named().filter(|node| members.is_there(node.id));
    match (there.next(), there.next()) {
        (Some(_), Some(_)) => Err(NodeError::Ambiguous(name.into())),
        (Some(node), None) => Ok(node.id),
        (None, _) => named()
            .next()
            .map(|node| node.id)
            .ok_or_else(|| NodeError::Unknown(name.into())),
    }
}

/// Whether the group's only replica is on node `id`.
fn is_only_on(members: &Members, group: &GroupRecord, id: u64, seen: &Seen) -> bool {
    let is_other = |other: &u64| *other != id && members.is_there(*other);
    group.members.contains(&id) && !group.members.iter().any(is_other) && !seen.led.contains_key(&group.id)
}

/// Whether a single-replica group was left unfinished while moving off its founder `id`: the assigned node is connected, but
/// never became the leader.
fn is_cut_off(group: &GroupRecord, id: u64, seen: &Seen) -> bool {
    let is_begun_there = group.members.len() == 1 && group.founders.contains(&id);
    is_begun_there && group.members.is_subset(&seen.connected) && !seen.led.contains_key(&group.id)
}

/// Whether node `id` votes in a replicated group whose other connected voters are not a quorum.
fn loses_majority(group: &GroupRecord, id: u64, seen: &Seen) -> bool {
    let voters = seen.led.get(&group.id).map_or(&group.members, |led| &led.voters);
    voters.len() > 1 && voters.contains(&id) && !is_majority(voters, id, &seen.connected)
}

fn is_majority(voters: &BTreeSet<u64>, without: u64, connected: &BTreeSet<u64>) -> bool {
    let there = voters.intersection(connected).filter(|id| **id != without);
    there.count() * 2 > voters.len()
}

fn called(stream: &Placed) -> String {
    format!("{} of account {}", stream.config.name, stream.account)
}

fn list(names: Vec<String>) -> String {
    shorten(names).join(", ")
}

fn shorten(mut names: Vec<String>) -> Vec<String> {
    let more = names.len().saturating_sub(LISTED);
    names.truncate(LISTED);
    if more > 0 {
        names.push(format!("and {more} more"));
    }
    names
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mainstem_storage::Kept;

    use super::*;
    use crate::meta::NodeRecord;
    use crate::peers::Led;

    fn members(nodes: &[(u64, &str)]) -> Members {
        let mut members = Members::default();
        for (id, name) in nodes {
            members.put_node(NodeRecord {
                id: *id,
                name: (*name).into(),
                ..NodeRecord::default()
            });
        }
        members
    }

    #[test]
    fn a_node_is_found_by_name_and_number() {
        let mut all = members(&[(1, "a"), (2, "b"), (3, "b"), (4, "c"), (5, "c")]);
        assert_eq!(find(&all, "a"), Ok(1));
        assert_eq!(find(&all, "3"), Ok(3));
        assert_eq!(find(&all, "b"), Err(NodeError::Ambiguous("b".into())));
        all.set_state(2, NodeState::Gone);
        assert_eq!(find(&all, "b"), Ok(3));
        assert_eq!(find(&all, "x"), Err(NodeError::Unknown("x".into())));
    }

    #[test]
    fn what_a_dead_node_had_not_handed_over_is_missed() {
        let all = members(&[(1, "a"), (2, "b")]);
        let led = |groups: &[u32]| Seen {
            led: groups.iter().map(|group| (*group, Led::default())).collect(),
            connected: BTreeSet::from([2]),
            used: BTreeSet::new(),
        };
        let (stays, comes) = (
            GroupRecord::new(16, Kept::Synced, [1].into()),
            GroupRecord {
                members: [2].into(),
                ..GroupRecord::new(17, Kept::Synced, [1].into())
            },
        );
        assert!(is_only_on(&all, &stays, 1, &led(&[])) && !is_cut_off(&stays, 1, &led(&[])));
        assert!(!is_only_on(&all, &stays, 1, &led(&[16])));
        assert!(is_cut_off(&comes, 1, &led(&[])) && !is_only_on(&all, &comes, 1, &led(&[])));
        assert!(!is_cut_off(&comes, 1, &led(&[17])) && !is_cut_off(&comes, 3, &led(&[])));
    }

    #[test]
    fn a_majority_is_asked_of_those_who_are_there() {
        let group = GroupRecord::new(16, Kept::Synced, [1, 2, 3].into());
        let seen = |connected: &[u64]| Seen {
            led: BTreeMap::new(),
            connected: connected.iter().copied().collect(),
            used: BTreeSet::new(),
        };
        assert!(!loses_majority(&group, 3, &seen(&[1, 2])));
        assert!(loses_majority(&group, 3, &seen(&[1])));
        assert!(!loses_majority(&group, 4, &seen(&[1])));
        let alone = GroupRecord::new(17, Kept::Synced, [3].into());
        assert!(
            !loses_majority(&alone, 3, &seen(&[1, 2])),
            "that is said otherwise"
        );
    }
}
