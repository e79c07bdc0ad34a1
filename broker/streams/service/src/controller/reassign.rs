//! Replica reassignment by the metadata leader: moves groups off departing nodes, and repairs under-replicated ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstem_storage::Durability;

use super::Controller;
use super::balance::{GroupChange, Rebalancer, badly_spread};
use super::placement::pinned_groups;
use super::step::MembershipStep;
use crate::error::Error;
use crate::meta::{GroupRecord, Members, MetaCommand, NodeState};
use crate::peers::{LeaderReport, PeerRequest, PeerResponse};

/// Timeout for a node's report on the groups it leads.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum groups that one pass starts to move off departing nodes, or deletes there.
const MAX_DEPARTURES_PER_PASS: usize = 16;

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

    /// Counts the leaderless groups that keep a node from departing. They cannot move, and cannot report their members, so a
    /// leaving node that is assigned no replica waits for those that may still include it.
    pub(super) fn leaderless_groups_of(&self, members: &Members, node: u64) -> usize {
        let is_emptied =
            members.state(node) == NodeState::Leaving && self.rebalancer(members).replicas_on(node) == 0;
        let may_include = |group: &GroupRecord| {
            let is_lost = !group.members.iter().any(|id| members.is_member(*id));
            let never_moved = group.members.len() == 1 && group.members == group.initial_voters;
            group.members.contains(&node) || (is_emptied && !is_lost && !never_moved)
        };
        let groups = members.groups();
        groups
            .filter(|group| !self.reports.contains_key(&group.id) && may_include(group))
            .count()
    }
}

impl Controller {
    /// Reassigns replicas where needed. Returns whether any reassignment was started.
    pub(super) async fn reassign_replicas(&self) -> Result<bool, Error> {
        if !self.needs_reassignment() {
            return Ok(false);
        }
        let survey = self.survey_cluster().await;
        let repairs = self
            .meta
            .with_members(|members| survey.rebalancer(members).plan_repairs());
        let mut is_changing = !repairs.is_empty();
        for change in repairs {
            self.apply_group_change(change).await?;
        }
        // A changed record no longer matches the survey, so its group counts as moving.
        for _ in 0..MAX_DEPARTURES_PER_PASS {
            let next = self
                .meta
                .with_members(|members| survey.rebalancer(members).next_departure());
            let Some(change) = next else { break };
            self.apply_group_change(change).await?;
            is_changing = true;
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
            let leaving = members
                .nodes()
                .filter(|node| members.state(node.id) == NodeState::Leaving);
            leaving
                .filter(|node| rebalancer.replicas_on(node.id) == 0 && !is_needed(&node.id))
                .filter(|node| survey.leaderless_groups_of(members, node.id) == 0)
                .map(|node| (node.id, node.name.clone()))
                .collect()
        });
        for (node, name) in empty {
            if node == self.node_id() {
                self.hand_over_metadata().await;
                break;
            }
            self.set_node_state(node, NodeState::Gone).await?;
            tracing::info!(node, %name, "the node has left the cluster");
        }
        Ok(())
    }

    /// Lets another voter lead the metadata group, and remove this node. A removed leader would be cut off before it could.
    async fn hand_over_metadata(&self) {
        let Some(health) = self.member_health(&self.meta_group) else {
            return;
        };
        let voters = self.meta_group.members().voters.into_iter();
        let ready = voters.filter(|id| *id != health.own_id && health.is_ready(*id));
        let is_active = |id: u64| self.meta.with_members(|members| members.is_active(id));
        let best = ready.max_by_key(|id| (is_active(*id), Reverse(self.eligibility(*id))));
        let Some(to) = best else { return };
        let step = MembershipStep::HandOver(to);
        if let Err(error) = self.execute_membership_step(&self.meta_group, step).await {
            tracing::info!(to, %error, "metadata leadership transfer failed");
        }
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
