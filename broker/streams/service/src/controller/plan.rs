//! Computes the data groups that a cluster should have, without I/O.

use std::collections::BTreeSet;

use mainstem_storage::Durability;

use crate::meta::Members;

/// A group to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlannedGroup {
    pub(crate) durability: Durability,
    pub(crate) members: BTreeSet<u64>,
}

/// Replica counts, other than 1, for which groups are created in advance.
const PRECREATED_REPLICA_COUNTS: [usize; 2] = [3, 5];

/// Returns the groups to create. Each node gets one single-replica group per persistence mode.
///
/// Replicated groups are created on sets of neighbours in the ring of nodes. There are `groups_per_node` fsynced groups per node
/// with three replicas, and one per node with five. Each set also gets a memory group and an async group. Existing groups count
/// whatever their members are now.
pub(crate) fn missing_groups(members: &Members, groups_per_node: usize) -> Vec<PlannedGroup> {
    let nodes = members.active_by_zone();
    let mut missing = Vec::new();
    for node in &nodes {
        for durability in [Durability::Synced, Durability::Memory, Durability::Async] {
            plan_up_to_count(members, &mut missing, durability, &[BTreeSet::from([*node])], 1);
        }
    }
    for replicas in PRECREATED_REPLICA_COUNTS {
        let sets = neighbor_sets(members, &nodes, replicas);
        if sets.is_empty() || members.are_three_replicas_safer(&nodes, replicas) {
            continue;
        }
        // Few streams have five replicas.
        let per_node = if replicas == PRECREATED_REPLICA_COUNTS[0] {
            groups_per_node
        } else {
            1
        };
        let synced = per_node.max(1) * nodes.len();
        plan_up_to_count(members, &mut missing, Durability::Synced, &sets, synced);
        plan_up_to_count(members, &mut missing, Durability::Memory, &sets, sets.len());
        plan_up_to_count(members, &mut missing, Durability::Async, &sets, sets.len());
    }
    missing
}

/// Returns the sets of `size` neighbours: one starting at each node, or a single one if it includes all nodes. A neighbour whose
/// zone is full is skipped.
fn neighbor_sets(members: &Members, nodes: &[u64], size: usize) -> Vec<BTreeSet<u64>> {
    let set_count = match nodes.len() {
        few if few < size => 0,
        same if same == size => 1,
        many => many,
    };
    let set = |first: usize| members.spread_over_zones(&[&nodes[first..], &nodes[..first]].concat(), size);
    (0..set_count).map(set).collect()
}

/// Adds groups until there are `count` of this mode and size, each on the set that has the fewest.
fn plan_up_to_count(
    members: &Members,
    missing: &mut Vec<PlannedGroup>,
    durability: Durability,
    sets: &[BTreeSet<u64>],
    count: usize,
) {
    let Some(replicas) = sets.first().map(BTreeSet::len) else {
        return;
    };
    let alike: Vec<_> = members
        .groups()
        .filter(|group| group.durability == durability && group.replicas == replicas)
        // A single-replica group counts only for its own node.
        .filter(|group| replicas > 1 || sets.contains(&group.members))
        .collect();
    let count_on_set = |set: &BTreeSet<u64>| alike.iter().filter(|group| group.members == *set).count();
    let mut counts: Vec<usize> = sets.iter().map(count_on_set).collect();
    for _ in alike.len()..count {
        let Some(least) = (0..sets.len()).min_by_key(|at| counts[*at]) else {
            return;
        };
        counts[least] += 1;
        missing.push(PlannedGroup {
            durability,
            members: sets[least].clone(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{GroupRecord, NodeRecord};

    fn cluster(nodes: &[u64]) -> Members {
        let mut members = Members::default();
        for id in nodes {
            members.put_node(NodeRecord {
                id: *id,
                ..NodeRecord::default()
            });
        }
        members
    }

    fn count(missing: &[PlannedGroup], durability: Durability, size: usize) -> usize {
        let fitting = missing
            .iter()
            .filter(|wanted| wanted.durability == durability && wanted.members.len() == size);
        fitting.count()
    }

    #[test]
    fn each_node_gets_single_replica_groups() {
        let missing = missing_groups(&cluster(&[7]), 8);
        assert_eq!(missing.len(), 3);
        assert!(missing.iter().all(|wanted| wanted.members == BTreeSet::from([7])));
    }

    #[test]
    fn three_nodes_share_groups() {
        let missing = missing_groups(&cluster(&[3, 1, 2]), 2);
        assert_eq!(count(&missing, Durability::Synced, 3), 6);
        assert_eq!(count(&missing, Durability::Memory, 3), 1);
        assert_eq!(count(&missing, Durability::Async, 3), 1);
        assert_eq!(count(&missing, Durability::Synced, 1), 3);
    }

    #[test]
    fn five_nodes_get_groups_on_each_neighbor_set() {
        let missing = missing_groups(&cluster(&[1, 2, 3, 4, 5]), 2);
        assert_eq!(count(&missing, Durability::Synced, 3), 10);
        assert_eq!(count(&missing, Durability::Synced, 5), 5);
        let of_one = missing
            .iter()
            .filter(|wanted| wanted.durability == Durability::Memory && wanted.members.len() == 3);
        let sets: BTreeSet<_> = of_one.map(|wanted| wanted.members.clone()).collect();
        assert_eq!(sets.len(), 5);
    }

    #[test]
    fn existing_groups_are_not_planned_again() {
        let mut members = cluster(&[1, 2, 3]);
        for wanted in missing_groups(&members, 2) {
            let id = members.next_group();
            members.put_group(GroupRecord::new(id, wanted.durability, wanted.members));
        }
        assert_eq!(missing_groups(&members, 2), []);
    }
}
