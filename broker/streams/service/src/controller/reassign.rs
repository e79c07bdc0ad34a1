//! Replica reassignment by the metadata leader: moves groups off departing nodes, and repairs under-replicated ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_storage::Durability;

use super::Controller;
use super::balance::{GroupChange, Rebalancer, badly_spread};
use super::placement::pinned_groups;
use crate::error::Error;
use crate::meta::{GroupRecord, Members, MetaCommand, NodeRecord, NodeState};
use crate::peers::{LeaderReport, PeerRequest, PeerResponse};

/// Timeout for a node's report on the groups it leads.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster state collected from all nodes.
pub(crate) struct ClusterSurvey {
    pub(crate) reports: BTreeMap<u32, LeaderReport>,
    pub(crate) connected: BTreeSet<u64>,
    pub(crate) used_groups: BTreeSet<u32>,
}

impl ClusterSurvey {
    pub(super) fn rebalancer<'a>(&'a self, members: &'a Members) -> Rebalancer<'a> {
        Rebalancer {
            members,
            reports: &self.reports,
            connected: &self.connected,
            used_groups: &self.used_groups,
        }
    }
}

impl Controller {
    /// Reassigns replicas where needed. Returns whether any reassignment was started.
    pub(super) async fn reassign_replicas(&self) -> Result<bool, Error> {
        if !self.needs_reassignment() {
            return Ok(false);
        }
        let survey = self.survey_cluster().await;
        let changes = self.meta.with_members(|members| {
            let rebalancer = survey.rebalancer(members);
            let mut changes = rebalancer.plan_repairs();
            if changes.is_empty() {
                changes.extend(rebalancer.next_departure());
            }
            changes
        });
        let is_changing = !changes.is_empty();
        for change in changes {
            self.apply_group_change(change).await?;
        }
        if !is_changing {
            self.remove_emptied_nodes(&survey).await?;
        }
        Ok(is_changing)
    }

    /// Starts the next moves that spread groups over zones. Sends nothing if they are spread as well as they can be.
    pub(super) async fn spread_over_zones(&self) -> Result<(), Error> {
        let due = || {
            self.meta.with_all(|catalog, members| {
                let groups = badly_spread(members, |group| catalog.group_totals(group).streams > 0);
                if groups.is_empty() {
                    groups
                } else {
                    &groups - &pinned_groups(catalog)
                }
            })
        };
        if due().is_empty() {
            return Ok(());
        }
        let survey = self.survey_cluster().await;
        let groups = due();
        let changes = self
            .meta
            .with_members(|members| survey.rebalancer(members).zone_moves(&groups));
        for change in changes {
            self.apply_group_change(change).await?;
        }
        Ok(())
    }

    /// Removes each unreachable node whose name and address now belong to a connected one. Its data directory was lost or
    /// quarantined.
    pub(super) async fn replace_nodes(&self) -> Result<(), Error> {
        let Some(peers) = &self.peers else { return Ok(()) };
        let is_connected = |id: u64| id == peers.node_id() || peers.is_connected(id);
        let replaced: Vec<(u64, u64)> = self.meta.with_members(|members| {
            let missing = members.nodes().filter(|node| !is_connected(node.id));
            missing
                .filter_map(|old| {
                    let is_replacement = |new: &&Arc<NodeRecord>| {
                        is_connected(new.id) && (&new.name, &new.address) == (&old.name, &old.address)
                    };
                    Some((old.id, members.active().find(is_replacement)?.id))
                })
                .collect()
        });
        for (old, new) in replaced {
            for stream in self.streams_only_on(old) {
                tracing::error!(
                    node = old,
                    stream,
                    "stream is unavailable: its only replica was on a lost node"
                );
            }
            tracing::warn!(
                old,
                new,
                "a node rejoined with a new node ID: removing its old ID"
            );
            let state = NodeState::Gone;
            self.change_metadata(&MetaCommand::SetState { node: old, state })
                .await?;
        }
        Ok(())
    }

    /// Describes the streams whose only replica is on `node`.
    fn streams_only_on(&self, node: u64) -> Vec<String> {
        let groups: BTreeSet<u32> = self.meta.with_members(|members| {
            let alone = members.groups().filter(|group| group.members == [node].into());
            alone.map(|group| group.id).collect()
        });
        self.meta.with(|catalog| {
            let held = catalog.all().filter(|record| groups.contains(&record.group));
            held.map(|record| format!("{} of account {}", record.config.name, record.account))
                .collect()
        })
    }

    /// Whether a node is departing, or a group lacks members.
    fn needs_reassignment(&self) -> bool {
        self.meta.with_members(|members| {
            let is_short = |group: &GroupRecord| {
                group.members.len() < group.replicas || !group.members.iter().all(|id| members.is_member(*id))
            };
            members.nodes().any(|node| !members.is_active(node.id))
                || members.groups().any(|group| is_short(group))
        })
    }

    /// Asks all connected nodes for the membership of the groups they lead.
    pub(super) async fn survey_cluster(&self) -> ClusterSurvey {
        let mut survey = ClusterSurvey {
            reports: self
                .leader_reports()
                .into_iter()
                .map(|report| (report.group, report))
                .collect(),
            connected: BTreeSet::from([self.node_id()]),
            used_groups: self.used_groups(),
        };
        let Some(peers) = &self.peers else { return survey };
        let others: Vec<u64> = self.nodes().into_keys().collect();
        let others = others.into_iter().filter(|id| peers.is_connected(*id));
        let requests = others.map(|id| {
            let requests =
                peers.request_with_timeout::<Vec<LeaderReport>>(id, &PeerRequest::LedGroups, REPORT_TIMEOUT);
            async move { (id, requests.await) }
        });
        for (id, response) in futures_util::future::join_all(requests).await {
            survey.connected.insert(id);
            if let PeerResponse::Done(report) = response {
                survey
                    .reports
                    .extend(report.into_iter().map(|report| (report.group, report)));
            }
        }
        survey
    }

    /// Asks all connected nodes which groups they lead, and caches the leaders of groups without a local replica.
    pub(super) async fn refresh_remote_leaders(&self) {
        let is_elsewhere = |group: u32| self.replicas.get(group).is_none();
        let Some(peers) = &self.peers else { return };
        if !self.replicas.known_groups().into_iter().any(is_elsewhere) {
            return;
        }
        let others: Vec<u64> = self.nodes().into_keys().collect();
        let others = others.into_iter().filter(|id| peers.is_connected(*id));
        let requests = others.map(|id| {
            let requests =
                peers.request_with_timeout::<Vec<LeaderReport>>(id, &PeerRequest::LedGroups, REPORT_TIMEOUT);
            async move {
                if let PeerResponse::Done(report) = requests.await {
                    let report = report.iter().filter(|report| is_elsewhere(report.group));
                    report.for_each(|report| peers.set_leader(report.group, id, report.term));
                }
            }
        });
        futures_util::future::join_all(requests).await;
    }

    /// Returns the groups that hold streams, or are the target of a move or restore.
    fn used_groups(&self) -> BTreeSet<u32> {
        self.meta.with(|catalog| {
            let groups = catalog
                .all()
                .flat_map(|record| [Some(record.group), record.moves.target_group]);
            let staged = catalog.staged().map(|staged| staged.record.group);
            groups.flatten().chain(staged).collect()
        })
    }

    /// Reports on the groups that this node leads.
    pub(crate) fn leader_reports(&self) -> Vec<LeaderReport> {
        let replicas = self.replicas.all();
        let leading = replicas.iter().filter(|replica| replica.is_leader());
        leading
            .map(|replica| {
                let members = replica.group.members();
                LeaderReport {
                    group: replica.number(),
                    term: replica.route.term(),
                    is_settled: members.is_committed && !members.is_changing,
                    voters: members.voters,
                    learners: members.learners,
                }
            })
            .collect()
    }

    pub(super) async fn apply_group_change(&self, change: GroupChange) -> Result<(), Error> {
        let command = match change {
            GroupChange::Remove { group } => MetaCommand::RemoveGroup { group },
            GroupChange::Members { group, to } => {
                let from = self.meta.with_members(|members| members.group(group).cloned());
                let Some(from) = from else { return Ok(()) };
                tracing::info!(group, ?to, "reassigning the group's replicas");
                MetaCommand::ChangeGroup {
                    from: GroupRecord::clone(&from),
                    to: GroupRecord {
                        initial_voters: initial_voters_after(&from, &to),
                        members: to,
                        ..GroupRecord::clone(&from)
                    },
                }
            }
        };
        self.change_metadata(&command).await.map(drop)
    }

    /// Removes leaving nodes that have no replicas left. One that the metadata quorum depends on stays until it is replaced.
    async fn remove_emptied_nodes(&self, survey: &ClusterSurvey) -> Result<(), Error> {
        let membership = self.meta_group.members();
        if !membership.is_committed || membership.is_changing {
            return Ok(());
        }
        let is_needed = |id: &u64| membership.voters.len() <= 2 && membership.voters.contains(id);
        let empty: Vec<(u64, Box<str>)> = self.meta.with_members(|members| {
            let rebalancer = survey.rebalancer(members);
            // A leaderless group cannot report its members, which may still include the node.
            let is_lost = |group: &GroupRecord| !group.members.iter().any(|id| members.is_member(*id));
            let mut leaderless = members
                .groups()
                .filter(|group| !survey.reports.contains_key(&group.id));
            if leaderless.any(|group| !is_lost(group)) {
                return Vec::new();
            }
            let leaving = members
                .nodes()
                .filter(|node| members.state(node.id) == NodeState::Leaving);
            leaving
                .filter(|node| rebalancer.replicas_on(node.id) == 0 && !is_needed(&node.id))
                .map(|node| (node.id, node.name.clone()))
                .collect()
        });
        for (node, name) in empty {
            let state = NodeState::Gone;
            self.change_metadata(&MetaCommand::SetState { node, state })
                .await?;
            tracing::info!(node, %name, "the node has left the cluster");
        }
        Ok(())
    }
}

/// Returns the nodes that may bootstrap the group once its members are `to`. A returning member is excluded: it has discarded
/// its replica, and would bootstrap a second instance. A memory group's leader maintains its initial voters itself.
fn initial_voters_after(from: &GroupRecord, to: &BTreeSet<u64>) -> BTreeSet<u64> {
    let is_returning = |id: &u64| to.contains(id) && !from.members.contains(id);
    let may_bootstrap = |id: &&u64| from.durability == Durability::Memory || !is_returning(id);
    from.initial_voters
        .iter()
        .filter(may_bootstrap)
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returning_member_is_not_an_initial_voter() {
        let new = GroupRecord::new(16, Durability::Synced, [1].into());
        let moved = GroupRecord {
            initial_voters: initial_voters_after(&new, &[2].into()),
            members: [2].into(),
            ..new
        };
        assert_eq!(moved.initial_voters, [1].into(), "it may not have begun yet");
        assert_eq!(initial_voters_after(&moved, &[1].into()), [].into());
    }
}
