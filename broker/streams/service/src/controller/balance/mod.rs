//! Plans replica reassignments, without I/O: for removed or departing nodes, under-replicated groups, uneven load, and zones
//! with too many replicas.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::replace::{is_same_host, successor};
use crate::meta::{GroupRecord, Members, NodeRecord, NodeState};
use crate::peers::LeaderReport;

#[cfg(test)]
mod tests;
mod zones;

pub(super) use zones::badly_spread;

/// Maximum groups being reassigned at once for a drain or zone spread. Each copies all its data.
const MAX_CONCURRENT_REASSIGNMENTS: usize = 4;

/// A planned change to one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupChange {
    Members {
        group: u32,
        to: BTreeSet<u64>,
    },
    /// Deletes a group that holds no streams and is no longer usable.
    Remove {
        group: u32,
    },
}

/// The cluster state that plans are based on.
pub(crate) struct Rebalancer<'a> {
    pub(crate) members: &'a Members,
    /// The report of each group that has a leader.
    pub(crate) reports: &'a BTreeMap<u32, LeaderReport>,
    pub(crate) connected: &'a BTreeSet<u64>,
    /// Groups that hold streams.
    pub(crate) used_groups: &'a BTreeSet<u32>,
}

impl Rebalancer<'_> {
    /// Plans the urgent changes, for all groups at once: drops removed and replaced members, and adds replacements where nodes
    /// are available.
    pub(crate) fn plan_repairs(&self) -> Vec<GroupChange> {
        let mut loads = self.replica_counts();
        let groups = self.members.groups();
        groups
            .filter_map(|group| {
                let change = self.plan_repair(group, &loads)?;
                add_load(&mut loads, group, &change);
                Some(change)
            })
            .collect()
    }

    fn plan_repair(&self, group: &GroupRecord, loads: &BTreeMap<u64, usize>) -> Option<GroupChange> {
        if self.is_abandoned(group) {
            return Some(GroupChange::Remove { group: group.id });
        }
        // A group without a quorum keeps a replaced node, which may return with its replica.
        let stays = |id: u64| self.members.is_member(id) && !(self.is_replaced(id) && self.has_quorum(group));
        let (mut to, removed): (BTreeSet<u64>, BTreeSet<u64>) =
            group.members.iter().partition(|id| stays(**id));
        if removed.is_empty() && to.len() >= group.replicas {
            return None;
        }
        if to.is_empty() {
            // Fall back to surviving voters, if any. Data held only by removed nodes is lost, and its group is not recreated
            // empty.
            let voters = self.reports.get(&group.id).map(|report| &report.voters);
            let left = voters.into_iter().flatten();
            to.extend(left.filter(|id| self.members.is_member(**id)));
            if to.is_empty() {
                let is_empty = !self.used_groups.contains(&group.id);
                return is_empty.then_some(GroupChange::Remove { group: group.id });
            }
        }
        while to.len() < group.replicas {
            let leaving = removed.iter().next().copied();
            let Some(next) = self.pick_substitute(&to, group.replicas, leaving, loads) else {
                break;
            };
            to.insert(next);
        }
        (to != group.members).then_some(GroupChange::Members { group: group.id, to })
    }

    /// Whether an empty single-replica group has no leader because a departing node is offline: its member, or the one that it
    /// was moving off.
    fn is_abandoned(&self, group: &GroupRecord) -> bool {
        let is_missing = |id: &u64| !self.members.is_active(*id) && !self.connected.contains(id);
        group.replicas == 1
            && !self.used_groups.contains(&group.id)
            && !self.reports.contains_key(&group.id)
            && group.members.union(&group.initial_voters).any(is_missing)
    }

    /// Whether the node is departing, and another has taken its name and address.
    fn is_replaced(&self, id: u64) -> bool {
        !self.members.is_active(id)
            && successor(self.members, id, |id| self.connected.contains(&id)).is_some()
    }

    /// Whether the group has a leader, and most of its voters are connected. A leader notices a lost quorum only later.
    fn has_quorum(&self, group: &GroupRecord) -> bool {
        self.reports.get(&group.id).is_some_and(|report| {
            report.voters.intersection(self.connected).count() * 2 > report.voters.len()
        })
    }

    /// Plans the next move of a group off a draining or leaving node, if one is possible now.
    pub(crate) fn next_departure(&self) -> Option<GroupChange> {
        if self.moving_count() >= MAX_CONCURRENT_REASSIGNMENTS {
            return None;
        }
        let loads = self.replica_counts();
        let groups = self.members.groups();
        let can_depart = |group: &&Arc<GroupRecord>| self.is_settled(group) && self.has_quorum(group);
        groups.filter(can_depart).find_map(|group| {
            let is_departing = |id: &&u64| self.members.is_member(**id) && !self.members.is_active(**id);
            let leaving = *group.members.iter().find(is_departing)?;
            self.plan_departure(group, leaving, self.members.state(leaving), &loads)
        })
    }

    /// Plans how a group gets off node `leaving`, which is in `state`. Returns `None` if it cannot now.
    fn plan_departure(
        &self,
        group: &GroupRecord,
        leaving: u64,
        state: NodeState,
        loads: &BTreeMap<u64, usize>,
    ) -> Option<GroupChange> {
        let is_single = group.members.len() == 1;
        let is_used = self.used_groups.contains(&group.id);
        if is_single && !is_used {
            return Some(GroupChange::Remove { group: group.id });
        }
        let mut to = group.members.clone();
        match self.pick_substitute(&group.members, group.replicas, Some(leaving), loads) {
            Some(next) => drop(to.insert(next)),
            // Fewer replicas are better than one on a node that is about to be shut down.
            None if !is_single && state == NodeState::Leaving => {}
            // The empty group is recreated once there are enough nodes.
            None if !is_used => return Some(GroupChange::Remove { group: group.id }),
            None => return None,
        }
        to.remove(&leaving);
        Some(GroupChange::Members { group: group.id, to })
    }

    /// Returns the groups that could not leave `node` if it were in `state`: no other node can take them, or the assigned one is
    /// unreachable.
    pub(crate) fn groups_stuck_on(&self, node: u64, state: NodeState) -> BTreeSet<u32> {
        let loads = self.replica_counts();
        let is_stuck = |group: &&Arc<GroupRecord>| {
            if group.members.contains(&node) {
                return self.plan_departure(group, node, state, &loads).is_none();
            }
            let Some(report) = self.reports.get(&group.id) else {
                return false;
            };
            let is_missing = |id: &u64| !self.connected.contains(id) && !report.voters.contains(id);
            report.voters.contains(&node) && group.members.iter().any(is_missing)
        };
        let stuck = self.members.groups().filter(is_stuck);
        stuck.map(|group| group.id).collect()
    }

    /// Plans the next move that evens out the number of replicas per node. Returns `None` if they are even, or while any group
    /// is moving.
    pub(crate) fn next_balancing_move(&self) -> Option<GroupChange> {
        if self.moving_count() > 0 {
            return None;
        }
        let loads = self.replica_counts();
        let eligible = || {
            let eligible = self.members.active().map(|node| node.id);
            eligible.filter(|id| self.connected.contains(id))
        };
        let load = |id: &u64| loads.get(id).copied().unwrap_or(0);
        let mut most_loaded: Vec<u64> = eligible().collect();
        most_loaded.sort_by_key(|id| (Reverse(load(id)), *id));
        let mut least_loaded = most_loaded.clone();
        least_loaded.sort_by_key(|id| (load(id), *id));
        for from in &most_loaded {
            for to in least_loaded.iter().take_while(|to| load(to) + 2 <= load(from)) {
                let fits = |group: &&Arc<GroupRecord>| {
                    let members = &group.members;
                    group.replicas > 1
                        && members.contains(from)
                        && !members.contains(to)
                        && self.keeps_spread(group, *from, *to)
                        && self.is_settled(group)
                };
                if let Some(group) = self.members.groups().find(fits) {
                    return Some(GroupChange::Members {
                        group: group.id,
                        to: with_replaced(group, *from, *to),
                    });
                }
            }
        }
        None
    }

    /// Plans to replace node `leaving` in a group. Returns `None` if no other node is in a suitable zone.
    pub(crate) fn plan_replacement(&self, group: &GroupRecord, leaving: u64) -> Option<GroupChange> {
        let next = self.pick_substitute(
            &group.members,
            group.replicas,
            Some(leaving),
            &self.replica_counts(),
        )?;
        let to = with_replaced(group, leaving, next);
        self.keeps_spread(group, leaving, next)
            .then_some(GroupChange::Members { group: group.id, to })
    }

    /// Counts the groups that have a leader but do not match their record yet.
    pub(crate) fn moving_count(&self) -> usize {
        let has_leader = |group: &&Arc<GroupRecord>| self.reports.contains_key(&group.id);
        let groups = self.members.groups().filter(has_leader);
        groups.filter(|group| !self.is_settled(group)).count()
    }

    /// Whether the group has a leader, and its membership matches its record.
    fn is_settled(&self, group: &GroupRecord) -> bool {
        self.reports.get(&group.id).is_some_and(|report| {
            report.is_settled && report.voters == group.members && report.learners.is_empty()
        })
    }

    /// Counts the groups that have or are assigned a replica on the node, according to their record or their leader.
    pub(crate) fn replicas_on(&self, node: u64) -> usize {
        let groups = self.members.groups();
        let has_replica = |group: &&Arc<GroupRecord>| {
            let report = self.reports.get(&group.id);
            group.members.contains(&node)
                || report
                    .is_some_and(|report| report.voters.contains(&node) || report.learners.contains(&node))
        };
        groups.filter(has_replica).count()
    }

    /// Picks the node for a new replica. It prefers a zone that does not yet hold its share of the group, then the node most
    /// similar to the leaving one (by name and address, then by tags), then the least loaded.
    fn pick_substitute(
        &self,
        members: &BTreeSet<u64>,
        replicas: usize,
        leaving: Option<u64>,
        loads: &BTreeMap<u64, usize>,
    ) -> Option<u64> {
        let staying: BTreeSet<u64> = members
            .iter()
            .copied()
            .filter(|id| Some(*id) != leaving)
            .collect();
        let leaving = leaving.and_then(|id| self.members.node(id));
        let eligible = self
            .members
            .active()
            .filter(|node| self.connected.contains(&node.id) && !members.contains(&node.id));
        let rank = |node: &&Arc<NodeRecord>| {
            let is_replacement = leaving.is_some_and(|leaving| is_same_host(leaving, node));
            let tags = leaving.map_or(0, |leaving| {
                leaving.tags.iter().filter(|tag| node.tags.contains(tag)).count()
            });
            let load = loads.get(&node.id).copied().unwrap_or(0);
            let is_full = self.members.is_zone_full(node.id, &staying, replicas);
            (is_full, Reverse(is_replacement), Reverse(tags), load, node.id)
        };
        eligible.min_by_key(rank).map(|node| node.id)
    }

    /// Counts each node's replicas. Single-replica groups count only if they hold streams, since every node has some.
    fn replica_counts(&self) -> BTreeMap<u64, usize> {
        let mut loads = BTreeMap::new();
        let counted = |group: &&Arc<GroupRecord>| group.replicas > 1 || self.used_groups.contains(&group.id);
        for group in self.members.groups().filter(counted) {
            for id in &group.members {
                *loads.entry(*id).or_default() += 1;
            }
        }
        loads
    }
}

/// Returns the group's members with `to` in place of `from`.
fn with_replaced(group: &GroupRecord, from: u64, to: u64) -> BTreeSet<u64> {
    let staying = group.members.iter().copied().filter(|id| *id != from);
    staying.chain([to]).collect()
}

/// Adds a planned change to `loads`, so that later changes prefer other nodes.
fn add_load(loads: &mut BTreeMap<u64, usize>, group: &GroupRecord, change: &GroupChange) {
    if let GroupChange::Members { to, .. } = change {
        for id in to.difference(&group.members) {
            *loads.entry(*id).or_default() += 1;
        }
    }
}
