//! Each leader converges its group's Raft membership on the recorded members, one safe step per controller pass.

use std::collections::BTreeSet;

use mainstem_raft::{Eligibility, Membership};
use mainstem_storage::Durability;

use super::Controller;
use super::step::{MemberHealth, MembershipStep};
use crate::meta::{GroupRecord, MetaCommand};
use crate::replica_manager::replica::Replica;

/// The inputs for choosing the next membership step.
struct Convergence<'a, C, N> {
    target: &'a BTreeSet<u64>,
    members: &'a Membership,
    health: MemberHealth<C, N>,
    eligibility: &'a dyn Fn(u64) -> Eligibility,
}

impl<C: Fn(u64) -> bool, N: Fn(u64) -> bool> Convergence<'_, C, N> {
    /// Returns the next step, or `None` if the group has converged or nothing is possible now.
    fn step(&self) -> Option<MembershipStep> {
        let members = self.members;
        let target = self.target;
        if members.is_changing {
            // Complete the joint configuration first. Reverting it would need the same quorums.
            return Some(MembershipStep::SetVoters(members.target_voters.clone()));
        }
        let mut missing = target.iter().filter(|id| !members.addresses.contains_key(*id));
        if let Some(new) = missing.find(|id| (self.health.is_connected)(**id)) {
            return Some(MembershipStep::Add(*new));
        }
        let is_ready = |id: &u64| {
            members.voters.contains(id) || (members.learners.contains(id) && self.health.is_ready(*id))
        };
        if *target != members.voters && target.iter().all(is_ready) {
            return self.replace_voters();
        }
        let left_over: BTreeSet<u64> = members.learners.difference(target).copied().collect();
        (!left_over.is_empty()).then_some(MembershipStep::Drop(left_over))
    }

    /// Chooses the step that switches voters, once all target members are ready.
    fn replace_voters(&self) -> Option<MembershipStep> {
        let mut voters = self.target.clone();
        if !voters.contains(&self.health.own_id) {
            let successors = voters.intersection(&self.members.voters).copied();
            let ready = successors.filter(|id| self.health.is_ready(*id));
            if let Some(successor) = ready.min_by_key(|id| (self.eligibility)(*id)) {
                return Some(MembershipStep::HandOver(successor));
            }
            // Stay a voter for now. A new voter then takes over leadership and completes the change.
            voters.insert(self.health.own_id);
        }
        let is_safe = self.health.has_majority(&voters) && self.health.has_majority(&self.members.voters);
        (is_safe && voters != self.members.voters).then_some(MembershipStep::SetVoters(voters))
    }
}

impl Controller {
    /// Takes one step for each group that this node leads and that does not match its record.
    pub(super) async fn converge(&self) {
        let replicas = self.replicas.all();
        let leading = replicas.iter().filter(|replica| replica.is_leader());
        let steps: Vec<_> = leading
            .filter(|replica| self.needs_convergence(replica))
            .collect();
        if steps.is_empty() || self.refresh().await.is_err() {
            return;
        }
        futures_util::future::join_all(steps.into_iter().map(|replica| self.converge_group(replica))).await;
    }

    fn needs_convergence(&self, replica: &Replica) -> bool {
        let record = self
            .meta
            .with_members(|members| members.group(replica.number()).cloned());
        record.is_some_and(|record| {
            self.step(replica, &record).is_some()
                || has_stale_initial_voters(&record, &replica.group.members())
        })
    }

    fn step(&self, replica: &Replica, record: &GroupRecord) -> Option<MembershipStep> {
        let convergence = Convergence {
            target: &record.members,
            members: &replica.group.members(),
            health: self.member_health(&replica.group)?,
            eligibility: &|id| self.eligibility(id),
        };
        convergence.step()
    }

    /// Takes one membership step for a group. Must follow a metadata read barrier: acting on a stale record would undo a newer
    /// change.
    async fn converge_group(&self, replica: &Replica) {
        let number = replica.number();
        let record = self.meta.with_members(|members| members.group(number).cloned());
        let Some(record) = record else { return };
        let Some(step) = self.step(replica, &record) else {
            return self
                .record_initial_voters(&record, &replica.group.members())
                .await;
        };
        tracing::debug!(group = number, ?step, "changing group membership");
        if let Err(error) = self.execute_membership_step(&replica.group, step).await {
            tracing::info!(group = number, %error, "group membership change was not confirmed");
        }
    }

    /// Records a memory group's current members as its initial voters. The group is bootstrapped again after all its voters have
    /// restarted, and they may differ from the original ones.
    async fn record_initial_voters(&self, record: &GroupRecord, members: &Membership) {
        if !has_stale_initial_voters(record, members) {
            return;
        }
        let change = MetaCommand::ChangeGroup {
            from: record.clone(),
            to: GroupRecord {
                initial_voters: record.members.clone(),
                ..record.clone()
            },
        };
        if let Err(error) = self.change_metadata(&change).await {
            tracing::debug!(group = record.id, %error, "failed to record the group's bootstrap members");
        }
    }
}

fn has_stale_initial_voters(record: &GroupRecord, members: &Membership) -> bool {
    let is_settled = members.is_committed && !members.is_changing && members.voters == record.members;
    record.durability == Durability::Memory && is_settled && record.initial_voters != record.members
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A model group, as its leader sees it, that applies each step at once.
    struct Group {
        members: Membership,
        leader: u64,
        full: BTreeSet<u64>,
    }

    impl Group {
        fn new(voters: &BTreeSet<u64>, leader: u64) -> Self {
            let members = Membership {
                voters: voters.clone(),
                target_voters: voters.clone(),
                addresses: voters.iter().map(|id| (*id, String::new())).collect(),
                is_committed: true,
                ..Membership::default()
            };
            Self {
                members,
                leader,
                full: BTreeSet::new(),
            }
        }

        fn step(&self, target: &BTreeSet<u64>, up: &BTreeSet<u64>) -> Option<MembershipStep> {
            let convergence = Convergence {
                target,
                members: &self.members,
                health: MemberHealth {
                    own_id: self.leader,
                    is_connected: |id| up.contains(&id),
                    is_caught_up: |id| up.contains(&id),
                },
                eligibility: &|id| {
                    if self.full.contains(&id) {
                        Eligibility::Full
                    } else {
                        Eligibility::Eligible
                    }
                },
            };
            convergence.step()
        }

        fn apply(&mut self, step: MembershipStep, up: &BTreeSet<u64>) {
            match step {
                MembershipStep::Add(id) => {
                    self.members.learners.insert(id);
                    self.members.addresses.insert(id, String::new());
                }
                MembershipStep::SetVoters(voters) => {
                    let has_quorum =
                        |voters: &BTreeSet<u64>| voters.intersection(up).count() * 2 > voters.len();
                    assert!(
                        has_quorum(&voters) && has_quorum(&self.members.voters),
                        "a quorum would be lost"
                    );
                    assert!(voters.contains(&self.leader), "the leader left without an heir");
                    for id in self.members.voters.difference(&voters) {
                        self.members.addresses.remove(id);
                    }
                    self.members.learners.retain(|id| !voters.contains(id));
                    self.members.target_voters.clone_from(&voters);
                    self.members.voters = voters;
                }
                MembershipStep::HandOver(to) => {
                    assert!(self.members.voters.contains(&to) && up.contains(&to));
                    self.leader = to;
                }
                MembershipStep::Drop(ids) => {
                    for id in ids {
                        assert!(self.members.learners.remove(&id));
                        self.members.addresses.remove(&id);
                    }
                }
            }
        }
    }

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    #[test]
    fn sole_voter_transfers_leadership_before_leaving() {
        let mut group = Group::new(&set(&[1]), 1);
        let target = set(&[2]);
        let up = set(&[1, 2]);
        let mut steps_taken = Vec::new();
        while let Some(step) = group.step(&target, &up) {
            steps_taken.push(step.clone());
            group.apply(step, &up);
        }
        assert_eq!(
            steps_taken,
            [
                MembershipStep::Add(2),
                MembershipStep::SetVoters(set(&[1, 2])),
                MembershipStep::HandOver(2),
                MembershipStep::SetVoters(set(&[2]))
            ]
        );
    }

    #[test]
    fn voter_is_not_replaced_until_its_successor_is_up() {
        let mut group = Group::new(&set(&[1, 2, 3]), 1);
        let target = set(&[1, 2, 4]);
        assert_eq!(group.step(&target, &set(&[1, 2])), None, "4 is not there");
        group.apply(MembershipStep::Add(4), &set(&[1, 2, 4]));
        assert_eq!(group.step(&target, &set(&[1, 2])), None, "4 is gone again");
        assert_eq!(
            group.step(&target, &set(&[1, 2, 4])),
            Some(MembershipStep::SetVoters(target))
        );
    }

    #[test]
    fn leaving_leader_prefers_an_eligible_successor() {
        let mut group = Group::new(&set(&[1, 2, 3]), 1);
        let target = set(&[2, 3]);
        let up = set(&[1, 2, 3]);
        group.full.insert(2);
        assert_eq!(group.step(&target, &up), Some(MembershipStep::HandOver(3)));
        group.full.insert(3);
        assert_eq!(group.step(&target, &up), Some(MembershipStep::HandOver(2)));
    }

    #[test]
    fn joint_configuration_is_completed_first() {
        let mut group = Group::new(&set(&[1, 2, 3]), 1);
        group.members.is_changing = true;
        group.members.target_voters = set(&[1, 2, 4]);
        let up = set(&[1, 2, 3, 4]);
        assert_eq!(
            group.step(&set(&[1, 2, 3]), &up),
            Some(MembershipStep::SetVoters(set(&[1, 2, 4])))
        );
    }

    proptest! {
        /// For any old and new members, leader and minority outage, the group converges if it can, and never loses its quorum.
        #[test]
        fn membership_converges_on_the_record(
            old in proptest::collection::btree_set(0_u64..8, 1..6),
            target in proptest::collection::btree_set(0_u64..8, 1..6),
            down in proptest::collection::btree_set(0_u64..8, 0..3),
            chance: usize,
        ) {
            let up: BTreeSet<u64> = (0..8).filter(|id| !down.contains(id)).collect();
            let leaders: Vec<u64> = old.intersection(&up).copied().collect();
            prop_assume!(leaders.len() * 2 > old.len());
            let mut group = Group::new(&old, leaders[chance % leaders.len()]);
            let mut steps = 0;
            while let Some(step) = group.step(&target, &up) {
                group.apply(step, &up);
                steps += 1;
                prop_assert!(steps < 32, "it does not end: {:?}", group.members);
            }
            let can = target.iter().all(|id| up.contains(id) || old.contains(id))
                && target.intersection(&up).count() * 2 > target.len();
            if can {
                prop_assert_eq!(&group.members.voters, &target);
                prop_assert!(group.members.learners.is_empty());
            }
        }
    }
}
