//! Each leader converges its group's Raft membership on the recorded members, one safe step per controller pass.

use std::collections::BTreeSet;

use mainstem_raft::Membership;
use mainstem_storage::Kept;

use super::Controller;
use super::step::{Reach, Step};
use crate::meta::{GroupRecord, MetaCommand};
use crate::replicas::lane::Lane;

/// The inputs for choosing the next membership step.
struct Look<'a, C, N> {
    target: &'a BTreeSet<u64>,
    members: &'a Membership,
    reach: Reach<C, N>,
}

impl<C: Fn(u64) -> bool, N: Fn(u64) -> bool> Look<'_, C, N> {
    /// Returns the next step, or `None` if the group has converged or nothing is possible now.
    fn step(&self) -> Option<Step> {
        let (members, target) = (self.members, self.target);
        if members.is_changing {
            // Complete the joint configuration first. Reverting it would need the same quorums.
            return Some(Step::SetVoters(members.coming.clone()));
        }
        let mut missing = target.iter().filter(|id| !members.addresses.contains_key(*id));
        if let Some(new) = missing.find(|id| (self.reach.is_connected)(**id)) {
            return Some(Step::Add(*new));
        }
        let is_ready = |id: &u64| {
            members.voters.contains(id) || (members.learners.contains(id) && self.reach.is_able(*id))
        };
        if *target != members.voters && target.iter().all(is_ready) {
            return self.replace();
        }
        let left_over: BTreeSet<u64> = members.learners.difference(target).copied().collect();
        (!left_over.is_empty()).then_some(Step::Drop(left_over))
    }

    /// Chooses the step that switches voters, once all target members are ready.
    fn replace(&self) -> Option<Step> {
        let mut voters = self.target.clone();
        if !voters.contains(&self.reach.own) {
            let mut heirs = voters.intersection(&self.members.voters);
            if let Some(heir) = heirs.find(|id| self.reach.is_able(**id)) {
                return Some(Step::HandOver(*heir));
            }
            // Stay a voter for now. A new voter then takes over leadership and completes the change.
            voters.insert(self.reach.own);
        }
        let is_safe = self.reach.has_majority(&voters) && self.reach.has_majority(&self.members.voters);
        (is_safe && voters != self.members.voters).then_some(Step::SetVoters(voters))
    }
}

impl Controller {
    /// Takes one step for each group that this node leads and that does not match its record.
    pub(super) async fn converge(&self) {
        let lanes = self.lanes.all();
        let leading = lanes.iter().filter(|lane| lane.leads());
        let steps: Vec<_> = leading.filter(|lane| self.is_due(lane)).collect();
        if steps.is_empty() || self.refresh().await.is_err() {
            return;
        }
        futures_util::future::join_all(steps.into_iter().map(|lane| self.converge_lane(lane))).await;
    }

    fn is_due(&self, lane: &Lane) -> bool {
        let record = self
            .meta
            .with_members(|members| members.group(lane.number()).cloned());
        record.is_some_and(|record| {
            self.step(lane, &record).is_some() || begins_otherwise(&record, &lane.group.members())
        })
    }

    fn step(&self, lane: &Lane, record: &GroupRecord) -> Option<Step> {
        let look = Look {
            target: &record.members,
            members: &lane.group.members(),
            reach: self.reach(&lane.group)?,
        };
        look.step()
    }

    /// Must follow a metadata read barrier: acting on a stale record would undo a newer change.
    async fn converge_lane(&self, lane: &Lane) {
        let number = lane.number();
        let record = self.meta.with_members(|members| members.group(number).cloned());
        let Some(record) = record else { return };
        let Some(step) = self.step(lane, &record) else {
            return self.note_founders(&record, &lane.group.members()).await;
        };
        tracing::debug!(group = number, ?step, "changing group membership");
        if let Err(error) = self.take(&lane.group, step).await {
            tracing::info!(group = number, %error, "group membership change was not confirmed");
        }
    }

    /// Records a memory group's current members as its founders. The group is bootstrapped again after all its voters have
    /// restarted, and they may differ from the original ones.
    async fn note_founders(&self, record: &GroupRecord, members: &Membership) {
        if !begins_otherwise(record, members) {
            return;
        }
        let change = MetaCommand::ChangeGroup {
            from: record.clone(),
            to: GroupRecord {
                founders: record.members.clone(),
                ..record.clone()
            },
        };
        if let Err(error) = self.change_names(&change).await {
            tracing::debug!(group = record.id, %error, "failed to record the group's bootstrap members");
        }
    }
}

fn begins_otherwise(record: &GroupRecord, members: &Membership) -> bool {
    let is_settled = members.is_committed && !members.is_changing && members.voters == record.members;
    record.kept == Kept::Memory && is_settled && record.founders != record.members
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A model group, as its leader sees it, that applies each step at once.
    struct Group {
        members: Membership,
        leader: u64,
    }

    impl Group {
        fn new(voters: &BTreeSet<u64>, leader: u64) -> Self {
            let members = Membership {
                voters: voters.clone(),
                coming: voters.clone(),
                addresses: voters.iter().map(|id| (*id, String::new())).collect(),
                is_committed: true,
                ..Membership::default()
            };
            Self { members, leader }
        }

        fn step(&self, target: &BTreeSet<u64>, up: &BTreeSet<u64>) -> Option<Step> {
            let look = Look {
                target,
                members: &self.members,
                reach: Reach {
                    own: self.leader,
                    is_connected: |id| up.contains(&id),
                    is_near: |id| up.contains(&id),
                },
            };
            look.step()
        }

        fn take(&mut self, step: Step, up: &BTreeSet<u64>) {
            match step {
                Step::Add(id) => {
                    self.members.learners.insert(id);
                    self.members.addresses.insert(id, String::new());
                }
                Step::SetVoters(voters) => {
                    let there = |voters: &BTreeSet<u64>| voters.intersection(up).count() * 2 > voters.len();
                    assert!(
                        there(&voters) && there(&self.members.voters),
                        "a quorum would be lost"
                    );
                    assert!(voters.contains(&self.leader), "the leader left without an heir");
                    for id in self.members.voters.difference(&voters) {
                        self.members.addresses.remove(id);
                    }
                    self.members.learners.retain(|id| !voters.contains(id));
                    self.members.coming.clone_from(&voters);
                    self.members.voters = voters;
                }
                Step::HandOver(to) => {
                    assert!(self.members.voters.contains(&to) && up.contains(&to));
                    self.leader = to;
                }
                Step::Drop(ids) => {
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
    fn the_only_voter_hands_over_before_it_leaves() {
        let (mut group, target, up) = (Group::new(&set(&[1]), 1), set(&[2]), set(&[1, 2]));
        let mut taken = Vec::new();
        while let Some(step) = group.step(&target, &up) {
            taken.push(step.clone());
            group.take(step, &up);
        }
        assert_eq!(
            taken,
            [
                Step::Add(2),
                Step::SetVoters(set(&[1, 2])),
                Step::HandOver(2),
                Step::SetVoters(set(&[2]))
            ]
        );
    }

    #[test]
    fn nobody_leaves_before_who_comes_is_there() {
        let mut group = Group::new(&set(&[1, 2, 3]), 1);
        let target = set(&[1, 2, 4]);
        assert_eq!(group.step(&target, &set(&[1, 2])), None, "4 is not there");
        group.take(Step::Add(4), &set(&[1, 2, 4]));
        assert_eq!(group.step(&target, &set(&[1, 2])), None, "4 is gone again");
        assert_eq!(
            group.step(&target, &set(&[1, 2, 4])),
            Some(Step::SetVoters(target))
        );
    }

    #[test]
    fn a_change_that_was_begun_is_ended() {
        let mut group = Group::new(&set(&[1, 2, 3]), 1);
        group.members.is_changing = true;
        group.members.coming = set(&[1, 2, 4]);
        let up = set(&[1, 2, 3, 4]);
        assert_eq!(
            group.step(&set(&[1, 2, 3]), &up),
            Some(Step::SetVoters(set(&[1, 2, 4])))
        );
    }

    proptest! {
        /// For any old and new members, leader and minority outage, the group converges if it can, and never loses its quorum.
        #[test]
        fn a_group_becomes_what_its_record_says(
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
                group.take(step, &up);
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
