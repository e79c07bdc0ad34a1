//! Operator commands on nodes: listing, draining, removing and rebalancing.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Controller;
use super::balance::{GroupChange, Rebalancer};
use super::reassign::ClusterSurvey;
use super::replace::is_same_host;
use crate::command::StreamId;
use crate::error::Error;
use crate::meta::{GroupRecord, Members, MetaCommand, NodeState, StreamRecord};
use crate::metadata::replication::replicas_with;

/// Maximum stream or group names listed in an error.
const MAX_LISTED: usize = 20;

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
    /// For a draining or leaving node that is offline, the streams that are unavailable until it returns.
    pub unavailable: Vec<String>,
    /// For a draining or leaving node, the number of groups that it waits for because they have no leader.
    pub leaderless_groups: usize,
    /// For a draining or leaving node, the approximate bytes that are yet to be copied, if known.
    pub bytes_left: Option<u64>,
    /// The node votes in the metadata group.
    pub is_voter: bool,
    /// The newest format version that the node last announced support for.
    pub format_version: u32,
}

/// An operator's command for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeCommand {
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
    Removed(Box<str>),
    #[error("node {0:?} is unreachable, so its replicas cannot be moved: remove it with --force")]
    Unreachable(Box<str>),
    #[error("node {0:?} is online: remove it without --force, so that its replicas are moved first")]
    Reachable(Box<str>),
    #[error("no other node accepts replicas")]
    NoOtherNode,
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
    NotMember,
    /// No other node can take the replica.
    #[error("peer remap failed")]
    NoSubstitute,
    #[error(transparent)]
    Failed(#[from] Error),
}

/// The result of one rebalancing step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalanceStep {
    /// Number of groups that were already being reassigned or, once there are none, of streams that are moving.
    pub moving: usize,
    /// The group whose reassignment this step started.
    pub started: Option<u32>,
    /// The stream that this step started to move to another group.
    pub stream: Option<String>,
}

impl Controller {
    /// Lists all nodes by name, including removed ones that are still assigned replicas.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the metadata group has no quorum.
    #[crate::boxed]
    pub async fn node_list(&self) -> Result<Vec<NodeInfo>, Error> {
        let service = self.service()?;
        self.refresh().await?;
        let survey = self.survey_cluster().await;
        let voters = self.meta_group.members().voters;
        let mut nodes: Vec<NodeInfo> = self.meta.with_members(|members| {
            let rebalancer = survey.rebalancer(members);
            let known = members.all_known_nodes().map(|node| NodeInfo {
                id: node.id,
                name: node.name.clone(),
                address: node.address.clone(),
                tags: node.tags.clone(),
                zone: node.zone().map(Box::from),
                state: members.state(node.id),
                is_connected: survey.connected.contains(&node.id),
                replicas: rebalancer.replicas_on(node.id),
                stuck: Vec::new(),
                unavailable: Vec::new(),
                leaderless_groups: 0,
                bytes_left: None,
                is_voter: voters.contains(&node.id),
                format_version: service.cluster().format_version_of(node.id),
            });
            known.collect()
        });
        nodes.retain(|node| node.state != NodeState::Gone || node.replicas > 0);
        for node in &mut nodes {
            if matches!(node.state, NodeState::Draining | NodeState::Leaving) {
                node.stuck = truncate_list(self.stuck_streams(node.id, node.state, &survey));
                if !node.is_connected {
                    node.unavailable = truncate_list(self.streams_depending_on(node.id, &survey));
                }
                node.leaderless_groups = self
                    .meta
                    .with_members(|members| survey.leaderless_groups_of(members, node.id));
                if node.replicas > 0 {
                    node.bytes_left = self.bytes_left(node.id, &survey).await;
                }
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
    pub async fn execute_node_command(&self, node: &str, command: NodeCommand) -> Result<(), NodeError> {
        self.refresh().await?;
        let is_forced = matches!(command, NodeCommand::RemoveDead { .. });
        let is_meant = |id| self.is_reachable(id) != is_forced;
        let id = self
            .meta
            .with_members(|members| find_meant_node(members, node, is_meant))?;
        let before = self.meta.with_members(|members| members.state(id));
        let name = || Box::from(node);
        if before == NodeState::Gone && !is_forced {
            return Err(NodeError::Removed(name()));
        }
        let survey = self.survey_cluster().await;
        let is_connected = survey.connected.contains(&id);
        let state = match command {
            NodeCommand::Add => NodeState::Active,
            NodeCommand::Drain | NodeCommand::Remove if !is_connected => {
                return Err(NodeError::Unreachable(name()));
            }
            NodeCommand::RemoveDead { .. } if is_connected => return Err(NodeError::Reachable(name())),
            NodeCommand::Drain => NodeState::Draining,
            NodeCommand::Remove => NodeState::Leaving,
            NodeCommand::RemoveDead { accept_loss } => {
                return self.remove_dead(id, node, &survey, accept_loss).await;
            }
        };
        let has_other = |members: &Members| members.active().any(|other| other.id != id);
        if state != NodeState::Active && !self.meta.with_members(has_other) {
            return Err(NodeError::NoOtherNode);
        }
        // Only a new drain is checked, so that repeating the request waits for one in progress.
        if state == NodeState::Draining && before != state {
            let stuck = self.stuck_streams(id, state, &survey);
            if !stuck.is_empty() {
                return Err(NodeError::Stuck(name(), format_list(stuck)));
            }
        }
        self.set_node_state(id, state).await?;
        tracing::info!(
            node = id,
            name = node,
            ?state,
            "node state changed by an operator"
        );
        Ok(())
    }

    /// Describes the streams whose replicas could not leave the node if it were in `state`.
    fn stuck_streams(&self, id: u64, state: NodeState, survey: &ClusterSurvey) -> Vec<String> {
        self.meta.with_all(|catalog, members| {
            let groups = survey.rebalancer(members).groups_stuck_on(id, state);
            let others = members.active().filter(|node| node.id != id).count();
            let is_stuck = |record: &&Arc<StreamRecord>| {
                // A stream that will have fewer replicas than its group moves to another one.
                let replicas = replicas_with(&record.config, others);
                let holds = |group: &GroupRecord| replicas >= group.replicas || replicas > others;
                [Some(record.group), record.moves.target_group]
                    .into_iter()
                    .flatten()
                    .filter(|group| groups.contains(group))
                    .filter_map(|group| members.group(group))
                    .any(|group| holds(group))
            };
            let stuck = catalog.all().filter(is_stuck);
            stuck.map(|record| stream_label(record)).collect()
        })
    }

    /// Describes the streams that stay unavailable unless the unreachable node `id` returns.
    pub(super) fn streams_depending_on(&self, id: u64, survey: &ClusterSurvey) -> Vec<String> {
        let dependent = self.streams_in_groups(|members, group| {
            is_only_on(members, group, id, survey)
                || is_stranded(group, id, survey)
                || loses_majority(group, id, survey)
        });
        dependent.into_iter().map(|(_, name)| name).collect()
    }

    async fn remove_dead(
        &self,
        id: u64,
        name: &str,
        survey: &ClusterSurvey,
        accept_loss: bool,
    ) -> Result<(), NodeError> {
        let mut broken: Vec<String> = self.meta.with_members(|members| {
            let groups = members.groups().filter(|group| loses_majority(group, id, survey));
            groups.map(|group| format!("group {}", group.id)).collect()
        });
        let voters = self.meta_group.members().voters;
        if !is_majority(&voters, id, &survey.connected) {
            broken.push("names".to_owned());
        }
        if !broken.is_empty() {
            return Err(NodeError::Quorum(name.into(), format_list(broken)));
        }
        let lost = self.streams_in_groups(|members, group| is_only_on(members, group, id, survey));
        let stranded = self.streams_in_groups(|_, group| is_stranded(group, id, survey));
        let is_harmless = lost.is_empty() && stranded.is_empty();
        if !is_harmless && !accept_loss {
            let names = lost.into_iter().chain(stranded).map(|(_, name)| name).collect();
            return Err(NodeError::Lost(name.into(), format_list(names)));
        }
        if self.meta.with_members(|members| members.is_member(id)) {
            self.set_node_state(id, NodeState::Gone).await?;
            tracing::warn!(node = id, name, "unreachable node removed by an operator");
        }
        for (stream, name) in lost {
            self.change_metadata(&MetaCommand::Delete { id: stream }).await?;
            tracing::error!(
                stream = name,
                "stream lost with its only node: the operator accepted the data loss"
            );
        }
        for (_, name) in stranded {
            tracing::error!(
                stream = name,
                "stream was being moved to another node and is unusable: delete it"
            );
        }
        Ok(())
    }

    /// Returns the ID and description of each stream in the groups that match `predicate`.
    fn streams_in_groups(
        &self,
        predicate: impl Fn(&Members, &GroupRecord) -> bool,
    ) -> Vec<(StreamId, String)> {
        let groups: BTreeSet<u32> = self.meta.with_members(|members| {
            let groups = members.groups().filter(|group| predicate(members, group));
            groups.map(|group| group.id).collect()
        });
        self.meta.with(|catalog| {
            let lost = catalog.all().filter(|record| groups.contains(&record.group));
            lost.map(|record| (record.id, stream_label(record))).collect()
        })
    }

    /// Starts the next reassignment that evens out replica counts, unless one is in progress. Call it on the metadata leader,
    /// repeatedly until nothing moves.
    ///
    /// # Errors
    /// Nothing changed, as far as this node knows.
    pub async fn rebalance_step(&self) -> Result<RebalanceStep, Error> {
        self.refresh().await?;
        let survey = self.survey_cluster().await;
        let (moving, change) = self.meta.with_members(|members| {
            let rebalancer = survey.rebalancer(members);
            (rebalancer.moving_count(), rebalancer.next_balancing_move())
        });
        let started = match &change {
            Some(GroupChange::Members { group, .. }) => Some(*group),
            _ => None,
        };
        if let Some(change) = change {
            self.apply_group_change(change).await?;
        }
        // Streams come last, because reassigning a group changes its preferred leader.
        let (moving, stream) = if moving == 0 && started.is_none() {
            self.spread_streams(&survey).await?
        } else {
            (moving, None)
        };
        Ok(RebalanceStep {
            moving,
            started,
            stream,
        })
    }

    /// Moves the replica of a stream's group off a node. The group's other streams move with it.
    ///
    /// # Errors
    /// Nothing changed, as far as this node knows.
    pub async fn remove_peer(&self, account: &str, stream: &str, node: &str) -> Result<(), NodeError> {
        let group = self.service()?.look_up(account, stream).await?.group();
        let is_meant = |id| self.is_reachable(id);
        let id = match self
            .meta
            .with_members(|members| find_meant_node(members, node, is_meant))
        {
            Err(NodeError::Unknown(_)) => return Err(NodeError::NotMember),
            found => found?,
        };
        let survey = self.survey_cluster().await;
        let change = self.meta.with_members(|members| {
            let record = members.group(group).filter(|group| group.members.contains(&id));
            let record = record.ok_or(NodeError::NotMember)?;
            let rebalancer: Rebalancer<'_> = survey.rebalancer(members);
            rebalancer
                .plan_replacement(record, id)
                .ok_or(NodeError::NoSubstitute)
        })?;
        Ok(self.apply_group_change(change).await?)
    }
}

/// Resolves a node name or ID. A current member takes precedence over a removed node of the same name.
pub(super) fn find_node(members: &Members, name: &str) -> Result<u64, NodeError> {
    if let Some(node) = name.parse().ok().and_then(|id| members.node(id)) {
        return Ok(node.id);
    }
    let named = || members.all_known_nodes().filter(|node| &*node.name == name);
    let mut remaining = named().filter(|node| members.is_member(node.id));
    match (remaining.next(), remaining.next()) {
        (Some(_), Some(_)) => Err(NodeError::Ambiguous(name.into())),
        (Some(node), None) => Ok(node.id),
        (None, _) => named()
            .next()
            .map(|node| node.id)
            .ok_or_else(|| NodeError::Unknown(name.into())),
    }
}

/// Like [`find_node`]. If a host has rejoined with a new ID and its old one is still a member, `is_meant` chooses between them.
pub(super) fn find_meant_node(
    members: &Members,
    name: &str,
    is_meant: impl Fn(u64) -> bool,
) -> Result<u64, NodeError> {
    find_node(members, name).or_else(|error| {
        let named = || members.nodes().filter(|node| &*node.name == name);
        let mut meant = named().filter(|node| is_meant(node.id));
        match (meant.next(), meant.next()) {
            (Some(node), None) if named().all(|other| is_same_host(node, other)) => Ok(node.id),
            _ => Err(error),
        }
    })
}

/// Whether the group's only replica is on node `id`.
fn is_only_on(members: &Members, group: &GroupRecord, id: u64, survey: &ClusterSurvey) -> bool {
    let is_other = |other: &u64| *other != id && members.is_member(*other);
    group.members.contains(&id)
        && !group.members.iter().any(is_other)
        && !survey.reports.contains_key(&group.id)
}

/// Whether a single-replica group was left unfinished while moving off node `id`, its initial voter: the assigned node is
/// connected, but never became the leader.
fn is_stranded(group: &GroupRecord, id: u64, survey: &ClusterSurvey) -> bool {
    let was_founded_there = group.members.len() == 1 && group.initial_voters.contains(&id);
    was_founded_there && group.members.is_subset(&survey.connected) && !survey.reports.contains_key(&group.id)
}

/// Whether node `id` votes in a replicated group whose other connected voters are not a quorum.
fn loses_majority(group: &GroupRecord, id: u64, survey: &ClusterSurvey) -> bool {
    let voters = survey
        .reports
        .get(&group.id)
        .map_or(&group.members, |led| &led.voters);
    voters.len() > 1 && voters.contains(&id) && !is_majority(voters, id, &survey.connected)
}

fn is_majority(voters: &BTreeSet<u64>, without: u64, connected: &BTreeSet<u64>) -> bool {
    let remaining = voters.intersection(connected).filter(|id| **id != without);
    remaining.count() * 2 > voters.len()
}

pub(super) fn stream_label(stream: &StreamRecord) -> String {
    format!("{} of account {}", stream.config.name, stream.account)
}

pub(crate) fn format_list(names: Vec<String>) -> String {
    truncate_list(names).join(", ")
}

pub(super) fn truncate_list(mut names: Vec<String>) -> Vec<String> {
    let more = names.len().saturating_sub(MAX_LISTED);
    names.truncate(MAX_LISTED);
    if more > 0 {
        names.push(format!("and {more} more"));
    }
    names
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mainstem_storage::Durability;

    use super::*;
    use crate::meta::NodeRecord;
    use crate::peers::LeaderReport;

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
    fn node_is_found_by_name_or_id() {
        let mut all = members(&[(1, "a"), (2, "b"), (3, "b"), (4, "c"), (5, "c")]);
        assert_eq!(find_node(&all, "a"), Ok(1));
        assert_eq!(find_node(&all, "3"), Ok(3));
        assert_eq!(find_node(&all, "b"), Err(NodeError::Ambiguous("b".into())));
        all.set_state(2, NodeState::Gone);
        assert_eq!(find_node(&all, "b"), Ok(3));
        assert_eq!(find_node(&all, "x"), Err(NodeError::Unknown("x".into())));
    }

    #[test]
    fn command_chooses_between_two_ids_of_one_host() {
        let mut all = members(&[(1, "a"), (2, "a")]);
        assert_eq!(find_meant_node(&all, "a", |id| id == 2), Ok(2));
        let ambiguous = Err(NodeError::Ambiguous("a".into()));
        assert_eq!(find_meant_node(&all, "a", |_| false), ambiguous);
        all.put_node(NodeRecord {
            id: 1,
            name: "a".into(),
            address: "elsewhere:6222".into(),
            ..NodeRecord::default()
        });
        assert_eq!(find_meant_node(&all, "a", |id| id == 2), ambiguous);
    }

    #[test]
    fn leaving_node_waits_only_for_leaderless_groups_that_may_include_it() {
        let mut all = members(&[(1, "a"), (2, "b"), (3, "c")]);
        all.set_state(1, NodeState::Leaving);
        let survey = ClusterSurvey {
            reports: BTreeMap::new(),
            connected: [1, 3].into(),
            used_groups: BTreeSet::new(),
        };
        all.put_group(GroupRecord::new(16, Durability::Synced, [2].into()));
        assert_eq!(survey.leaderless_groups_of(&all, 1), 0);
        all.put_group(GroupRecord {
            members: [2].into(),
            ..GroupRecord::new(17, Durability::Synced, [1].into())
        });
        assert_eq!(survey.leaderless_groups_of(&all, 1), 1);
    }

    #[test]
    fn groups_not_moved_off_a_dead_node_are_detected() {
        let all = members(&[(1, "a"), (2, "b")]);
        let led = |groups: &[u32]| ClusterSurvey {
            reports: groups
                .iter()
                .map(|group| (*group, LeaderReport::default()))
                .collect(),
            connected: BTreeSet::from([2]),
            used_groups: BTreeSet::new(),
        };
        let unmoved = GroupRecord::new(16, Durability::Synced, [1].into());
        let half_moved = GroupRecord {
            members: [2].into(),
            ..GroupRecord::new(17, Durability::Synced, [1].into())
        };
        assert!(is_only_on(&all, &unmoved, 1, &led(&[])) && !is_stranded(&unmoved, 1, &led(&[])));
        assert!(!is_only_on(&all, &unmoved, 1, &led(&[16])));
        assert!(is_stranded(&half_moved, 1, &led(&[])) && !is_only_on(&all, &half_moved, 1, &led(&[])));
        assert!(!is_stranded(&half_moved, 1, &led(&[17])) && !is_stranded(&half_moved, 3, &led(&[])));
    }

    #[test]
    fn quorum_check_counts_only_connected_voters() {
        let group = GroupRecord::new(16, Durability::Synced, [1, 2, 3].into());
        let survey = |connected: &[u64]| ClusterSurvey {
            reports: BTreeMap::new(),
            connected: connected.iter().copied().collect(),
            used_groups: BTreeSet::new(),
        };
        assert!(!loses_majority(&group, 3, &survey(&[1, 2])));
        assert!(loses_majority(&group, 3, &survey(&[1])));
        assert!(!loses_majority(&group, 4, &survey(&[1])));
        let alone = GroupRecord::new(17, Durability::Synced, [3].into());
        assert!(
            !loses_majority(&alone, 3, &survey(&[1, 2])),
            "that is said otherwise"
        );
    }
}
