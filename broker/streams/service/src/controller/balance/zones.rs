//! Moving replicas out of zones that hold too many of a group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{GroupChange, MAX_CONCURRENT_REASSIGNMENTS, Rebalancer, add_load, with_replaced};
use crate::meta::{GroupRecord, Members};

/// Returns the groups that could be spread better over zones, and unused ones of a size that cannot survive the loss of a zone.
pub(crate) fn badly_spread(members: &Members, is_used: impl Fn(u32) -> bool) -> BTreeSet<u32> {
    if !members.all_have_zones() {
        return BTreeSet::new();
    }
    let nodes = members.active_by_zone();
    let crowded = members
        .groups()
        .filter(|group| members.zone_excess(&group.members) > 0);
    crowded
        .filter(|group| {
            members.can_spread_better(&group.members, &nodes)
                || (!is_used(group.id) && members.are_three_replicas_safer(&nodes, group.replicas))
        })
        .map(|group| group.id)
        .collect()
}

impl Rebalancer<'_> {
    /// Plans the next changes to [`badly_spread`] groups, those with streams first. A group with an offline member is skipped.
    pub(crate) fn zone_moves(&self, groups: &BTreeSet<u32>) -> Vec<GroupChange> {
        let mut loads = self.replica_counts();
        let used_first = groups
            .intersection(self.used_groups)
            .chain(groups.difference(self.used_groups));
        used_first
            .filter_map(|id| self.members.group(*id))
            .filter(|group| self.is_settled(group) && group.members.is_subset(self.connected))
            .filter_map(|group| {
                let change = self.plan_zone_move(group, &loads)?;
                add_load(&mut loads, group, &change);
                Some(change)
            })
            .take(MAX_CONCURRENT_REASSIGNMENTS.saturating_sub(self.moving_count()))
            .collect()
    }

    fn plan_zone_move(&self, group: &GroupRecord, loads: &BTreeMap<u64, usize>) -> Option<GroupChange> {
        let nodes = self.members.active_by_zone();
        if !self.used_groups.contains(&group.id)
            && self.members.are_three_replicas_safer(&nodes, group.replicas)
        {
            return Some(GroupChange::Remove { group: group.id });
        }
        let excess = self.members.zone_excess(&group.members);
        let (from, to) = nodes
            .into_iter()
            .filter(|to| self.connected.contains(to) && !group.members.contains(to))
            .flat_map(|to| group.members.iter().map(move |from| (*from, to)))
            .filter(|(from, to)| self.members.zone_excess(&with_replaced(group, *from, *to)) < excess)
            .min_by_key(|(from, to)| (loads.get(to), Reverse(loads.get(from))))?;
        Some(GroupChange::Members {
            group: group.id,
            to: with_replaced(group, from, to),
        })
    }

    /// Whether the group is spread at least as well with `to` in place of `from`.
    pub(super) fn keeps_spread(&self, group: &GroupRecord, from: u64, to: u64) -> bool {
        self.members.zone_excess(&with_replaced(group, from, to)) <= self.members.zone_excess(&group.members)
    }
}
