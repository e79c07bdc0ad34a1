use mainstem_storage::Durability;
use proptest::prelude::*;

use super::*;
use crate::controller::leadership::even_leaders;
use crate::controller::plan;
use crate::meta::NodeRecord;

/// A model cluster whose groups adopt their recorded members at once, if they have a quorum.
struct Cluster {
    members: Members,
    reports: BTreeMap<u32, LeaderReport>,
    connected: BTreeSet<u64>,
    used: BTreeSet<u32>,
}

impl Cluster {
    fn new(nodes: u64) -> Self {
        let mut cluster = Self {
            members: Members::default(),
            reports: BTreeMap::new(),
            connected: BTreeSet::new(),
            used: BTreeSet::new(),
        };
        (1..=nodes).for_each(|id| cluster.add(id));
        cluster.create_missing_groups();
        cluster.used = cluster.members.groups().map(|group| group.id).collect();
        cluster
    }

    fn add(&mut self, id: u64) {
        self.members.put_node(NodeRecord {
            id,
            name: format!("n{id}").into(),
            ..NodeRecord::default()
        });
        self.connected.insert(id);
    }

    fn create_missing_groups(&mut self) {
        for plan::PlannedGroup { durability, members } in plan::missing_groups(&self.members, 2) {
            let id = self.members.next_group();
            self.members.put_group(GroupRecord::new(id, durability, members));
        }
        self.converge();
    }

    fn converge(&mut self) {
        let groups: Vec<_> = self.members.groups().cloned().collect();
        for group in groups {
            let before = self
                .reports
                .get(&group.id)
                .map_or(&group.initial_voters, |report| &report.voters);
            let has_quorum =
                |voters: &BTreeSet<u64>| voters.intersection(&self.connected).count() * 2 > voters.len();
            if !has_quorum(before) {
                self.reports.remove(&group.id);
            } else if has_quorum(&group.members) {
                let report = LeaderReport {
                    group: group.id,
                    term: 1,
                    voters: group.members.clone(),
                    learners: BTreeSet::new(),
                    is_settled: true,
                };
                self.reports.insert(group.id, report);
            }
        }
    }

    fn rebalancer(&self) -> Rebalancer<'_> {
        Rebalancer {
            members: &self.members,
            reports: &self.reports,
            connected: &self.connected,
            used_groups: &self.used,
        }
    }

    fn apply(&mut self, change: GroupChange) {
        match change {
            GroupChange::Members { group, to } => {
                let record = self.members.group(group).unwrap();
                assert!(!to.is_empty() && to.len() <= record.replicas, "{to:?}");
                let record = GroupRecord {
                    members: to,
                    ..GroupRecord::clone(record)
                };
                self.members.put_group(record);
            }
            GroupChange::Remove { group } => {
                assert!(!self.used.contains(&group), "it holds streams");
                self.members.remove_group(group);
                self.reports.remove(&group);
            }
        }
    }

    /// Applies plans until none is left. Returns the number of changes.
    fn run(&mut self, balances: bool) -> usize {
        let mut changes = 0;
        loop {
            let mut next = self.rebalancer().plan_repairs();
            next.extend(self.rebalancer().next_departure().filter(|_| next.is_empty()));
            if next.is_empty() {
                next = self
                    .rebalancer()
                    .zone_moves(&badly_spread(&self.members, |group| self.used.contains(&group)));
            }
            if next.is_empty() && balances {
                next.extend(self.rebalancer().next_balancing_move());
            }
            if next.is_empty() {
                return changes;
            }
            changes += next.len();
            assert!(changes < 2000, "it does not end");
            next.into_iter().for_each(|change| self.apply(change));
            self.converge();
        }
    }

    fn survives_any_zone(&self) -> bool {
        let mut replicated = self.members.groups().filter(|group| group.replicas > 1);
        replicated.all(|group| !self.members.depends_on_a_zone(&group.members))
    }

    fn replicas_of(&self, id: u64) -> usize {
        self.rebalancer().replicas_on(id)
    }
}

#[test]
fn draining_node_loses_all_replicas() {
    let mut cluster = Cluster::new(4);
    cluster.members.set_state(2, NodeState::Draining);
    cluster.run(false);
    assert_eq!(cluster.replicas_of(2), 0);
    assert!(
        cluster
            .members
            .groups()
            .all(|group| group.members.len() == group.replicas)
    );
    assert_eq!(cluster.run(false), 0, "it is stable");
}

#[test]
fn three_node_cluster_allows_leaving_but_not_draining() {
    let mut cluster = Cluster::new(3);
    cluster.members.set_state(2, NodeState::Draining);
    cluster.run(false);
    let threes = |cluster: &Cluster| {
        let all = cluster.members.groups().filter(|group| group.replicas == 3);
        all.map(|group| group.members.len()).collect::<BTreeSet<_>>()
    };
    assert_eq!(threes(&cluster), [3].into());
    cluster.members.set_state(2, NodeState::Leaving);
    cluster.run(false);
    assert_eq!(cluster.replicas_of(2), 0);
    assert_eq!(threes(&cluster), [2].into());
    cluster.members.set_state(2, NodeState::Gone);
    cluster.add(4);
    cluster.run(false);
    assert_eq!(threes(&cluster), [3].into());
}

#[test]
fn stuck_groups_are_reported_before_a_drain() {
    let stuck = |cluster: &Cluster, state| cluster.rebalancer().groups_stuck_on(2, state).len();
    let mut cluster = Cluster::new(3);
    let shared = cluster.members.groups().filter(|group| group.replicas == 3);
    assert_eq!(stuck(&cluster, NodeState::Draining), shared.count());
    assert_eq!(stuck(&cluster, NodeState::Leaving), 0);
    cluster.add(4);
    assert_eq!(stuck(&cluster, NodeState::Draining), 0);
    cluster.connected.remove(&4);
    assert_ne!(stuck(&cluster, NodeState::Draining), 0);
}

#[test]
fn group_is_stuck_while_its_new_member_is_offline() {
    let mut cluster = Cluster::new(3);
    cluster.add(4);
    cluster.members.set_state(2, NodeState::Draining);
    let is_shared = |group: &u32| {
        cluster
            .members
            .group(*group)
            .is_some_and(|group| group.replicas == 3)
    };
    let shared = cluster.used.iter().copied().find(is_shared).unwrap();
    // The record is changed, but the group has not adopted it yet.
    let to = [1, 3, 4].into();
    cluster.apply(GroupChange::Members { group: shared, to });
    assert!(
        !cluster
            .rebalancer()
            .groups_stuck_on(2, NodeState::Draining)
            .contains(&shared)
    );
    cluster.connected.remove(&4);
    assert!(
        cluster
            .rebalancer()
            .groups_stuck_on(2, NodeState::Draining)
            .contains(&shared)
    );
}

#[test]
fn empty_groups_do_not_block_a_drain() {
    let mut cluster = Cluster::new(5);
    cluster.used.clear();
    cluster.members.set_state(2, NodeState::Draining);
    assert_eq!(
        cluster.rebalancer().groups_stuck_on(2, NodeState::Draining),
        BTreeSet::new()
    );
    cluster.run(false);
    assert_eq!(cluster.replicas_of(2), 0);
    let fives = |cluster: &Cluster| {
        let groups = cluster.members.groups();
        groups.filter(|group| group.replicas == 5).count()
    };
    assert_eq!(fives(&cluster), 0);
    cluster.members.set_state(2, NodeState::Active);
    cluster.create_missing_groups();
    assert_ne!(fives(&cluster), 0, "they are made again");
}

#[test]
fn groups_of_a_lost_node_are_not_recreated_empty() {
    let mut cluster = Cluster::new(3);
    cluster.connected.remove(&1);
    cluster.members.set_state(1, NodeState::Gone);
    cluster.converge();
    cluster.run(false);
    let own = cluster
        .members
        .groups()
        .filter(|group| group.members == [1].into());
    assert_eq!(own.count(), 3);
    cluster.used.clear();
    cluster.run(false);
    assert_eq!(cluster.replicas_of(1), 0, "what held nothing is of no use");
}

#[test]
fn node_rejoining_with_a_new_id_inherits_its_replicas() {
    let mut cluster = Cluster::new(5);
    let before: Vec<_> = cluster.members.groups().cloned().collect();
    cluster.connected.remove(&3);
    cluster.members.put_node(NodeRecord {
        id: 9,
        name: "n3".into(),
        ..NodeRecord::default()
    });
    cluster.connected.insert(9);
    cluster.members.set_state(3, NodeState::Gone);
    cluster.converge();
    cluster.run(false);
    for group in before.iter().filter(|group| group.replicas > 1) {
        let swap = |id: &u64| if *id == 3 { 9 } else { *id };
        let members: BTreeSet<u64> = group.members.iter().map(swap).collect();
        assert_eq!(cluster.members.group(group.id).unwrap().members, members);
    }
}

#[test]
fn rebalancing_assigns_replicas_to_a_new_node() {
    let mut cluster = Cluster::new(3);
    cluster.add(4);
    cluster.run(true);
    let loads = cluster.rebalancer().replica_counts();
    let shared = |id| {
        let groups = cluster.members.groups();
        groups
            .filter(|group| group.replicas > 1 && group.members.contains(&id))
            .count()
    };
    assert!(shared(4) + 1 >= shared(1) && shared(4) > 0, "{loads:?}");
}

#[test]
fn every_node_leads_a_share_after_one_is_added() {
    // Node IDs are random, so the new one can sort anywhere. Group numbers depend on the cluster's history.
    for (new, skipped) in [5, 15, 25, 35]
        .into_iter()
        .flat_map(|id| [(id, 0), (id, 1), (id, 2)])
    {
        let mut cluster = Cluster::new(0);
        let unrelated = GroupRecord::new(
            cluster.members.next_group() + skipped,
            Durability::Synced,
            [10].into(),
        );
        cluster.members.put_group(unrelated);
        for id in [10, 20, 30] {
            cluster.add(id);
        }
        cluster.create_missing_groups();
        cluster.add(new);
        cluster.create_missing_groups();
        for balances in [false, true] {
            cluster.run(balances);
            let leaders = even_leaders(&cluster.members);
            let counts = [10, 20, 30, new].map(|id| {
                let led = cluster.members.groups().filter(|group| leaders[&group.id] == id);
                led.filter(|group| group.replicas == 3 && group.durability == Durability::Synced)
                    .count()
            });
            assert!(
                counts.iter().all(|count| (1..=3).contains(count)),
                "{counts:?} with node {new}, {skipped} skipped, rebalanced: {balances}"
            );
        }
    }
}

#[test]
fn offline_leaving_node_loses_all_replicas_but_those_that_only_it_has() {
    let mut cluster = Cluster::new(4);
    let is_own = |group: &&Arc<GroupRecord>| group.members == [2].into();
    let own: Vec<u32> = cluster
        .members
        .groups()
        .filter(is_own)
        .map(|group| group.id)
        .collect();
    cluster.used.retain(|group| !own[1..].contains(group));
    cluster.members.set_state(2, NodeState::Leaving);
    cluster.connected.remove(&2);
    // This one had begun to move.
    cluster.apply(GroupChange::Members {
        group: own[1],
        to: [1].into(),
    });
    cluster.converge();
    cluster.run(false);
    assert!(cluster.members.group(own[1]).is_none());
    assert_eq!(cluster.replicas_of(2), 1);
    assert_eq!(cluster.members.group(own[0]).unwrap().members, [2].into());
}

#[test]
fn replaced_node_stays_in_the_groups_that_need_it() {
    let mut cluster = Cluster::new(3);
    let pair = cluster.members.next_group();
    cluster
        .members
        .put_group(GroupRecord::new(pair, Durability::Synced, [1, 3].into()));
    cluster.used.insert(pair);
    cluster.converge();
    // The pair's leader has not noticed yet that node 3 is down.
    cluster.connected = [1, 2, 9].into();
    cluster.members.put_node(NodeRecord {
        id: 9,
        name: "n3".into(),
        ..NodeRecord::default()
    });
    cluster.members.set_state(3, NodeState::Draining);
    for change in cluster.rebalancer().plan_repairs() {
        cluster.apply(change);
    }
    for group in cluster.members.groups() {
        assert_eq!(group.members.contains(&9), group.replicas == 3, "{group:?}");
    }
    cluster.converge();
    cluster.run(false);
    assert_eq!(cluster.members.group(pair).unwrap().members, [1, 3].into());
}

#[test]
fn memory_groups_leave_a_draining_node() {
    let mut cluster = Cluster::new(2);
    cluster.members.set_state(1, NodeState::Draining);
    cluster.run(false);
    let memory = cluster
        .members
        .groups()
        .filter(|group| group.durability == Durability::Memory);
    let members: Vec<_> = memory.map(|group| group.members.clone()).collect();
    assert!(!members.is_empty() && members.iter().all(|members| *members == [2].into()));
}

proptest! {
    /// For any node states and outages, planning terminates, removed nodes are dropped from all groups with a surviving member,
    /// and no group loses its quorum.
    #[test]
    fn planning_terminates_and_preserves_quorums(
        nodes in 1_u64..8,
        states in proptest::collection::vec((1_u64..8, 0_u8..4, any::<bool>()), 0..4),
        fresh in 0_u64..3,
    ) {
        let mut cluster = Cluster::new(nodes);
        for (id, state, is_down) in states.into_iter().filter(|(id, ..)| *id <= nodes) {
            let state = match state {
                0 => NodeState::Active,
                1 => NodeState::Draining,
                2 => NodeState::Leaving,
                _ => NodeState::Gone,
            };
            if is_down || state == NodeState::Gone {
                cluster.connected.remove(&id);
            }
            if cluster.members.state(id) != NodeState::Gone {
                cluster.members.set_state(id, state);
            }
        }
        (0..fresh).for_each(|more| cluster.add(100 + more));
        cluster.converge();
        let led_before: BTreeSet<u32> = cluster.reports.keys().copied().collect();
        cluster.run(true);
        prop_assert_eq!(cluster.run(true), 0, "it is stable");
        for group in cluster.members.groups() {
            if led_before.contains(&group.id) {
                prop_assert!(cluster.reports.contains_key(&group.id), "{:?} lost its quorum", group);
            }
            let there = group.members.iter().filter(|id| cluster.members.is_member(**id)).count();
            let is_lost = there == 0;
            prop_assert!(is_lost || there == group.members.len(), "{:?}", group);
        }
    }
}

proptest! {
    #[test]
    fn new_groups_survive_any_zone(zones in "[abc]{0,3}abc[abc]{0,3}") {
        let mut cluster = Cluster::new(0);
        cluster.members.put_zones(&zones);
        cluster.create_missing_groups();
        prop_assert!(cluster.survives_any_zone());
    }

    #[test]
    fn existing_groups_are_spread_and_stay_so(zones in "[abc]{1,3}abc[abc]{0,3}") {
        let mut cluster = Cluster::new(zones.len() as u64);
        let of_three = cluster.members.groups().filter(|group| group.replicas == 3);
        cluster.used = of_three.map(|group| group.id).collect();
        cluster.members.put_zones(&zones[..zones.len() - 1]);
        prop_assert_eq!(cluster.run(false), 0, "one zone is unknown");
        cluster.members.put_zones(&zones);
        cluster.run(true);
        prop_assert!(cluster.survives_any_zone());
        cluster.members.set_state(1, NodeState::Draining);
        cluster.run(true);
        cluster.create_missing_groups();
        prop_assert!(cluster.survives_any_zone());
    }
}
