//! Chooses the voters of the metadata group: up to five healthy nodes, and an odd number where possible.

use std::collections::BTreeSet;

use mainstem_raft::{Eligibility, Membership};

use super::Controller;
use super::step::{MemberHealth, MembershipStep};
use crate::meta::Members;

const MAX_VOTERS: usize = 5;

/// Maximum membership steps per controller pass.
const MAX_STEPS_PER_PASS: usize = 8;

/// The inputs for choosing the next membership step.
struct VoterPlanner<'a, C, N> {
    nodes: &'a Members,
    members: &'a Membership,
    health: MemberHealth<C, N>,
    eligibility: &'a dyn Fn(u64) -> Eligibility,
}

impl<C: Fn(u64) -> bool, N: Fn(u64) -> bool> VoterPlanner<'_, C, N> {
    fn step(&self) -> Option<MembershipStep> {
        let members = self.members;
        if members.is_changing {
            return Some(MembershipStep::SetVoters(members.target_voters.clone()));
        }
        let is_new = |id: &u64| !members.addresses.contains_key(id) && (self.health.is_connected)(*id);
        if let Some(new) = self.nodes.nodes().map(|node| node.id).find(is_new) {
            return Some(MembershipStep::Add(new));
        }
        let voters = self.target_voters();
        if voters != members.voters {
            let mut successors = voters.intersection(&members.voters).peekable();
            if !voters.contains(&self.health.own_id) && successors.peek().is_some() {
                return successors
                    .copied()
                    .filter(|id| self.health.is_ready(*id))
                    .min_by_key(|id| (self.eligibility)(*id))
                    .map(MembershipStep::HandOver);
            }
            // The leader remains a voter until another voter can take over.
            let mut voters = voters;
            voters.insert(self.health.own_id);
            let is_safe = self.health.has_majority(&voters) && self.health.has_majority(&members.voters);
            return is_safe.then_some(MembershipStep::SetVoters(voters));
        }
        let removed = members.learners.iter().copied();
        // A learner without a node record is not dropped: it is about to announce itself.
        let is_removed = |id: &u64| self.nodes.node(*id).is_some() && !self.nodes.is_member(*id);
        let removed: BTreeSet<u64> = removed.filter(is_removed).collect();
        (!removed.is_empty()).then_some(MembershipStep::Drop(removed))
    }

    /// Returns the target set of voters. A voter stays while it is a cluster member, and a departing one until it can be
    /// replaced.
    fn target_voters(&self) -> BTreeSet<u64> {
        let current = &self.members.voters;
        let is_removed = |id: &u64| self.nodes.node(*id).is_some() && !self.nodes.is_member(*id);
        let mut voters: BTreeSet<u64> = current.iter().copied().filter(|id| !is_removed(id)).collect();
        let eligible = self.members.learners.iter().copied();
        let mut eligible: Vec<u64> = eligible
            .filter(|id| self.nodes.is_active(*id) && self.health.is_ready(*id))
            .collect();
        eligible.reverse();
        let is_leaving = |id: &u64| self.nodes.node(*id).is_some() && !self.nodes.is_active(*id);
        let leaving: Vec<u64> = voters.iter().copied().filter(is_leaving).collect();
        let mut leaving = leaving.into_iter();
        while let Some(id) = leaving.next() {
            let next = eligible.pop();
            // An even count tolerates no more failures than one fewer. Without replacements, two voters leave together or none
            // does.
            if next.is_none() && voters.len() % 2 == 1 {
                let Some(another) = leaving.next() else { break };
                voters.remove(&another);
            }
            voters.remove(&id);
            voters.extend(next);
        }
        let max = self.nodes.active().count().min(MAX_VOTERS);
        let wanted = max.saturating_sub((max + 1) % 2).max(1);
        while voters.len() < wanted {
            let Some(next) = eligible.pop() else { break };
            voters.insert(next);
        }
        // Drop surplus voters: four that bootstrapped together tolerate no more failures than three.
        while voters.len() > wanted.max(3) {
            let others = || voters.iter().rev().filter(|id| **id != self.health.own_id);
            let worst = others().find(|id| is_leaving(id) || !self.health.is_ready(**id));
            let Some(one) = worst.or_else(|| others().next()).copied() else {
                break;
            };
            voters.remove(&one);
        }
        if voters.is_empty() {
            current.clone()
        } else {
            self.spread_voters_over_zones(voters)
        }
    }

    /// Exchanges voters, or keeps only three, if that spreads them better over zones. The leader and current voters are
    /// preferred.
    fn spread_voters_over_zones(&self, voters: BTreeSet<u64>) -> BTreeSet<u64> {
        let nodes = self.nodes;
        let health = &self.health;
        if !nodes.all_have_zones() || nodes.zone_excess(&voters) == 0 {
            return voters;
        }
        let replicas = self.members.addresses.keys().copied();
        let mut candidates: Vec<u64> = replicas
            .filter(|id| voters.contains(id) || (nodes.is_active(*id) && health.is_ready(*id)))
            .collect();
        candidates.sort_by_key(|id| {
            (
                *id != health.own_id,
                !self.members.voters.contains(id),
                !health.is_ready(*id),
            )
        });
        if nodes.are_three_replicas_safer(&candidates, voters.len()) {
            nodes.spread_over_zones(&candidates, 3)
        } else if nodes.can_spread_better(&voters, &candidates) {
            nodes.spread_over_zones(&candidates, voters.len())
        } else {
            voters
        }
    }
}

impl Controller {
    /// On the metadata leader, adds every node to the metadata group and adjusts its voters, a few steps per call.
    pub(super) async fn adjust_metadata_members(&self) {
        for _ in 0..MAX_STEPS_PER_PASS {
            if !self.step_metadata_members().await {
                return;
            }
        }
    }

    /// Takes one membership step. Returns false if there is none, or it failed.
    async fn step_metadata_members(&self) -> bool {
        let Some(health) = self.member_health(&self.meta_group) else {
            return false;
        };
        let members = self.meta_group.members();
        let step = self.meta.with_members(|nodes| {
            let planner = VoterPlanner {
                nodes,
                members: &members,
                health,
                eligibility: &|id| self.eligibility(id),
            };
            planner.step()
        });
        let Some(step) = step else { return false };
        let result = self.execute_membership_step(&self.meta_group, step).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "metadata group membership change was not confirmed");
        }
        result.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{NodeRecord, NodeState};

    fn nodes(ids: &[u64]) -> Members {
        let mut members = Members::default();
        for id in ids {
            members.put_node(NodeRecord {
                id: *id,
                ..NodeRecord::default()
            });
        }
        members
    }

    fn membership(voters: &[u64], learners: &[u64]) -> Membership {
        Membership {
            voters: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
            addresses: voters
                .iter()
                .chain(learners)
                .map(|id| (*id, String::new()))
                .collect(),
            ..Membership::default()
        }
    }

    fn step(nodes: &Members, members: &Membership, down: &[u64]) -> Option<MembershipStep> {
        let planner = VoterPlanner {
            nodes,
            members,
            health: MemberHealth {
                own_id: 1,
                is_connected: |id| !down.contains(&id),
                is_caught_up: |id| !down.contains(&id),
            },
            eligibility: &|_| Eligibility::Eligible,
        };
        planner.step()
    }

    fn voters(ids: &[u64]) -> Option<MembershipStep> {
        Some(MembershipStep::SetVoters(ids.iter().copied().collect()))
    }

    #[test]
    fn voter_count_is_odd() {
        assert_eq!(step(&nodes(&[1]), &membership(&[1], &[]), &[]), None);
        assert_eq!(step(&nodes(&[1, 2]), &membership(&[1], &[2]), &[]), None);
        assert_eq!(
            step(&nodes(&[1, 2, 3]), &membership(&[1], &[2, 3]), &[]),
            voters(&[1, 2, 3])
        );
        assert_eq!(
            step(&nodes(&[1, 2, 3]), &membership(&[1, 2], &[3]), &[]),
            voters(&[1, 2, 3])
        );
        assert_eq!(
            step(&nodes(&[1, 2, 3, 4]), &membership(&[1, 2, 3], &[4]), &[]),
            None
        );
        let four = nodes(&[1, 2, 3, 4]);
        for (down, left) in [(&[][..], [1, 2, 3]), (&[2][..], [1, 3, 4])] {
            assert_eq!(step(&four, &membership(&[1, 2, 3, 4], &[]), down), voters(&left));
        }
        let six = nodes(&[1, 2, 3, 4, 5, 6]);
        assert_eq!(
            step(&six, &membership(&[1, 2, 3], &[4, 5, 6]), &[]),
            voters(&[1, 2, 3, 4, 5])
        );
    }

    #[test]
    fn connected_node_is_added_as_a_learner_first() {
        assert_eq!(
            step(&nodes(&[1, 2]), &membership(&[1], &[]), &[]),
            Some(MembershipStep::Add(2))
        );
        assert_eq!(step(&nodes(&[1, 2]), &membership(&[1], &[]), &[2]), None);
    }

    #[test]
    fn removed_voter_is_replaced() {
        let mut four = nodes(&[1, 2, 3, 4]);
        four.set_state(3, NodeState::Gone);
        let members = membership(&[1, 2, 3], &[4]);
        assert_eq!(step(&four, &members, &[3]), voters(&[1, 2, 4]));
        // No replacement is available, and the remaining voters suffice.
        assert_eq!(step(&four, &members, &[3, 4]), voters(&[1, 2]));
        assert_eq!(
            step(&four, &membership(&[1, 2, 4], &[3]), &[3]),
            Some(MembershipStep::Drop([3].into()))
        );
    }

    #[test]
    fn leaving_leader_transfers_leadership_first() {
        let mut four = nodes(&[1, 2, 3, 4]);
        four.set_state(1, NodeState::Leaving);
        assert_eq!(
            step(&four, &membership(&[1, 2, 3], &[4]), &[]),
            Some(MembershipStep::HandOver(2))
        );
        let mut three = nodes(&[1, 2, 3]);
        three.set_state(1, NodeState::Draining);
        assert_eq!(
            step(&three, &membership(&[1, 2, 3], &[]), &[]),
            None,
            "it votes until it is gone"
        );
    }

    #[test]
    fn draining_nodes_stop_voting() {
        let mut five = nodes(&[1, 2, 3, 4, 5]);
        five.set_state(2, NodeState::Draining);
        let all = membership(&[1, 2, 3, 4, 5], &[]);
        assert_eq!(step(&five, &all, &[]), voters(&[1, 3, 4]));
        five.set_state(3, NodeState::Draining);
        assert_eq!(step(&five, &all, &[]), voters(&[1, 4, 5]));
        let mut three = nodes(&[1, 2, 3]);
        three.set_state(2, NodeState::Draining);
        three.set_state(3, NodeState::Draining);
        assert_eq!(step(&three, &membership(&[1, 2, 3], &[]), &[]), voters(&[1]));
    }

    #[test]
    fn only_voter_leaves_once_it_is_replaced() {
        for state in [NodeState::Leaving, NodeState::Draining] {
            let mut two = nodes(&[1, 2]);
            two.set_state(1, state);
            assert_eq!(step(&two, &membership(&[1], &[2]), &[2]), None);
            assert_eq!(step(&two, &membership(&[1], &[2]), &[]), voters(&[1, 2]));
            assert_eq!(
                step(&two, &membership(&[1, 2], &[]), &[]),
                Some(MembershipStep::HandOver(2))
            );
            two.set_state(1, NodeState::Active);
            two.set_state(2, state);
            assert_eq!(step(&two, &membership(&[1, 2], &[]), &[]), voters(&[1]));
        }
    }

    #[test]
    fn voters_are_spread_over_zones_and_stay_there() {
        let cases: [(&str, &[u64], &[u64]); 4] = [
            ("aabc", &[1, 2, 3], &[1, 3, 4]),
            ("aaabc", &[1, 2, 3, 4, 5], &[1, 4, 5]),
            ("aaabbc", &[1, 2, 3, 4, 5], &[1, 2, 4, 5, 6]),
            ("aaabcb", &[1, 4, 5], &[1, 2, 4, 5, 6]),
        ];
        for (zones, before, after) in cases {
            let mut nodes = Members::default();
            nodes.put_zones(zones);
            let with_voters = |voters: &[u64]| {
                let learners: Vec<u64> = (1..=zones.len() as u64)
                    .filter(|id| !voters.contains(id))
                    .collect();
                membership(voters, &learners)
            };
            assert_eq!(step(&nodes, &with_voters(before), &[]), voters(after), "{zones}");
            for down in [0, 2, 3, 4, 5] {
                assert_eq!(step(&nodes, &with_voters(after), &[down]), None, "{zones}");
            }
        }
    }

    #[test]
    fn no_step_loses_the_quorum() {
        let mut five = nodes(&[1, 2, 3, 4, 5]);
        five.set_state(5, NodeState::Gone);
        let members = membership(&[1, 2, 3, 4, 5], &[]);
        assert_eq!(step(&five, &members, &[3, 4, 5]), None);
        assert_eq!(step(&five, &members, &[5]), voters(&[1, 2, 3]));
    }
}
