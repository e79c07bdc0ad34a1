//! Automatic leadership transfers: to each group's preferred leader, and away from a node that should not lead or is stopping.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_raft::{Eligibility, Group, MemberError};
use tokio::time::Instant;

use super::step::MembershipStep;
use super::{CONTROL_INTERVAL, Controller};
use crate::Streams;
use crate::meta::{GroupRecord, Members};

/// Time that a stopping node waits for its leadership transfers.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before retrying a failed leadership transfer for balancing.
const BALANCE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Delay before retrying an urgent leadership transfer that failed. Each attempt pauses the Raft group.
const URGENT_RETRY_DELAY: Duration = Duration::from_secs(3);

/// A connected voter that could take over a group. The fields rank candidates, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// Whether the node answers heartbeats too slowly, or its replica is being removed.
    is_unreliable: bool,
    eligibility: Eligibility,
    is_departing: bool,
    /// Whether the node's log lags by so many bytes that a leadership transfer may be slow.
    is_behind: bool,
}

/// Picks the best leader candidate. Ties are broken by group number, so that a node's groups are spread over the other nodes.
fn best_candidate(group: u32, mut candidates: Vec<(Candidate, u64)>) -> Option<(Candidate, u64)> {
    let best = candidates.iter().min()?.0;
    candidates.retain(|(candidate, _)| *candidate == best);
    candidates.get(group as usize % candidates.len()).copied()
}

/// A leader for each group, by group number.
pub(super) type Leaders = BTreeMap<u32, u64>;

/// Assigns leaders round-robin by group number. The result is balanced only among groups with the same active members.
fn leaders_in_turn(members: &Members) -> Leaders {
    let leader_of = |group: &Arc<GroupRecord>| {
        let active = || group.members.iter().copied().filter(|id| members.is_active(*id));
        let leader = active().nth(group.id as usize % active().count().max(1))?;
        Some((group.id, leader))
    };
    members.groups().filter_map(leader_of).collect()
}

/// Balances the result of [`leaders_in_turn`]: reassigns a group to any member that leads at least two fewer groups of the same
/// persistence mode and size. Each reassignment reduces the imbalance, so the loop terminates.
pub(super) fn even_leaders(members: &Members) -> Leaders {
    let mut leaders = leaders_in_turn(members);
    let sizes = 2..members.active().count();
    let groups = || members.groups().filter(|group| sizes.contains(&group.replicas));
    let key = |group: &GroupRecord, node: u64| (group.durability as u8, group.replicas, node);
    let mut counts: BTreeMap<(u8, usize, u64), usize> = BTreeMap::new();
    for group in groups() {
        if let Some(leader) = leaders.get(&group.id) {
            *counts.entry(key(group, *leader)).or_default() += 1;
        }
    }
    let mut is_settled = false;
    while !is_settled {
        is_settled = true;
        for group in groups() {
            let count = |node: u64| counts.get(&key(group, node)).copied().unwrap_or(0);
            let active = group.members.iter().copied().filter(|id| members.is_active(*id));
            if let Some(leader) = leaders.get_mut(&group.id)
                && let Some(to) = active.min_by_key(|id| count(*id))
                && count(to) + 2 <= count(*leader)
            {
                *counts.entry(key(group, *leader)).or_default() -= 1;
                *counts.entry(key(group, to)).or_default() += 1;
                *leader = to;
                is_settled = false;
            }
        }
    }
    leaders
}

impl Controller {
    /// Returns the node that should lead each group in a healthy cluster. Do not call it while holding the metadata lock.
    pub(super) fn preferred_leaders(&self) -> Leaders {
        self.meta.with_members(even_leaders)
    }

    /// Returns how well a node is suited to lead. Every choice of a leader, or of a group for a stream, consults it.
    pub(super) fn eligibility(&self, node: u64) -> Eligibility {
        let service = self.service();
        service.map_or(Eligibility::Eligible, |service| service.groups.eligibility(node))
    }

    /// Whether the node is reachable, has a working disk with space, and is not in maintenance.
    pub(super) fn may_lead(&self, node: u64) -> bool {
        let is_connected = self.peers.as_ref().is_some_and(|peers| peers.is_connected(node));
        (node == self.node_id() || is_connected) && self.eligibility(node) == Eligibility::Eligible
    }

    /// Whether this node is stalled. It then relies only on peers that have just tested their disks.
    pub(super) fn is_stalled(&self) -> bool {
        self.eligibility(self.node_id()) == Eligibility::Stalled
    }

    fn has_working_disk(&self, peer: u64) -> bool {
        self.service()
            .is_ok_and(|service| service.groups.has_working_disk(peer))
    }

    /// Whether most of these nodes have just shown this stalled node that their disks work.
    pub(super) fn have_working_majority(&self, nodes: impl ExactSizeIterator<Item = u64>) -> bool {
        let half = nodes.len() / 2;
        nodes.filter(|id| self.has_working_disk(*id)).count() > half
    }

    fn led_groups(&self) -> Vec<Arc<Group>> {
        let mut groups = self
            .service()
            .map(|service| service.local_groups())
            .unwrap_or_default();
        // A leader whose apply has stalled since its election holds the group without serving it.
        let holds = |group: &Group| self.is_stalled() && group.leader() == Some(self.node_id());
        groups.retain(|group| group.is_leader() || holds(group));
        groups
    }

    /// Picks the next leader of a group that this node leads, among the voters that have caught up.
    fn successor(&self, group: &Group) -> Option<(Candidate, u64)> {
        let health = self.member_health(group)?;
        let number = group.id().0;
        let candidate = |id: u64| {
            let (is_staying, is_active) = self.meta.with_members(|members| {
                // The metadata group has no placement record, so all its voters count as staying.
                let is_staying = members
                    .group(number)
                    .is_none_or(|record| record.members.contains(&id));
                (is_staying, members.is_active(id))
            });
            let candidate = Candidate {
                is_unreliable: !is_staying || !group.is_responsive(id),
                eligibility: self.eligibility(id),
                is_departing: !is_active,
                is_behind: !group.can_take_over(id),
            };
            (candidate, id)
        };
        let voters = group.members().voters;
        let voters = voters.iter().copied();
        // A stalled node cannot vote. Without a majority of working disks, the group would lose a slow leader and elect none.
        let is_stalled = self.is_stalled();
        if is_stalled && !self.have_working_majority(voters.clone()) {
            return None;
        }
        let ready = voters.filter(|id| {
            *id != health.own_id && health.is_ready(*id) && (!is_stalled || self.has_working_disk(*id))
        });
        best_candidate(number, ready.map(candidate).collect())
    }

    /// Transfers each group that this node leads to a caught-up voter, so that shutdown causes no elections.
    pub(crate) async fn transfer_all_leadership(&self) {
        let groups = self.led_groups();
        let transfers = groups.iter().map(|group| async move {
            if let Some((_, to)) = self.successor(group)
                && let Err(error) = self.transfer_leadership(group, to).await
            {
                tracing::debug!(group = group.id().0, to, %error, "leadership transfer failed");
            }
        });
        // Groups that are not transferred in time hold an election.
        let _ = tokio::time::timeout(SHUTDOWN_TRANSFER_TIMEOUT, join_all(transfers)).await;
    }

    /// Transfers each group, even a pinned one, to a node better suited to lead, if any. Returns false if a transfer failed.
    async fn hand_over(&self) -> bool {
        let own = self.eligibility(self.node_id());
        let groups = self.led_groups();
        let transfers = groups.iter().filter_map(|group| {
            let (candidate, to) = self.successor(group)?;
            let transfer = self.execute_membership_step(group, MembershipStep::HandOver(to));
            (!candidate.is_unreliable && candidate.eligibility < own).then_some(transfer)
        });
        let outcomes = join_all(transfers.collect::<Vec<_>>()).await;
        // A stalled node does not see its successor: it first has to store the new term.
        let is_unseen = |error: &MemberError| own == Eligibility::Stalled && *error == MemberError::Unknown;
        let errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let failed = errors.filter(|error| !is_unseen(error)).count();
        if !outcomes.is_empty() {
            let reason = match own {
                Eligibility::Full => "cannot store messages",
                Eligibility::Stalled => "has stalled",
                Eligibility::Eligible | Eligibility::InMaintenance => "is in maintenance",
            };
            let groups = outcomes.len() - failed;
            tracing::info!(groups, failed, "handed over leadership: this node {reason}");
        }
        failed == 0
    }

    /// Transfers groups to their preferred leaders, if those are eligible and caught up. `not_before` delays the retry of failed
    /// transfers.
    pub(super) async fn balance_leaders(&self, not_before: &mut BTreeMap<u32, Instant>) {
        // While this node should not lead, `hand_over` transfers its groups. Balancing too would start competing transfers.
        if !self.may_lead(self.node_id()) {
            return;
        }
        let preferred = self.preferred_leaders();
        let replicas = self.replicas.all();
        let leading = replicas.iter().filter(|replica| replica.is_leader());
        for replica in leading.filter(|replica| !self.pinned_leaders.is_pinned(replica.number())) {
            let number = replica.number();
            if not_before.get(&number).is_some_and(|time| *time > Instant::now()) {
                continue;
            }
            let mut target = self.balancing_target(&replica.group, &preferred);
            let may_transfer = target.is_some() || !replica.readers.tier().has_working_bucket();
            if may_transfer && self.needs_bucket(replica) {
                target = self.leader_with_bucket(replica, target).await;
                if target.is_none() {
                    not_before.insert(number, Instant::now() + CONTROL_INTERVAL);
                }
            }
            let Some(to) = target else { continue };
            if let Err(error) = self.transfer_leadership(&replica.group, to).await {
                tracing::info!(group = number, to, %error, "leadership transfer failed");
                // Retry sooner after startup: in a new cluster, one node tends to win the first election of every group.
                let delay = if self.started_recently() {
                    URGENT_RETRY_DELAY
                } else {
                    BALANCE_RETRY_DELAY
                };
                not_before.insert(number, Instant::now() + delay);
            }
        }
    }

    /// Returns the group's preferred leader, if it is another node and can take over now.
    fn balancing_target(&self, group: &Group, leaders: &Leaders) -> Option<u64> {
        let voters = group.members().voters;
        let preferred = self.meta.with_members(|members| {
            let record = members.group(group.id().0)?;
            // While the membership changes, the preferred leader may change too.
            let is_joining = |id: &u64| members.is_active(*id) && !voters.contains(id);
            let preferred = leaders.get(&record.id).copied();
            preferred.filter(|id| record.members.contains(id) && !record.members.iter().any(is_joining))
        })?;
        self.can_take_over(group, preferred).then_some(preferred)
    }

    /// Whether another node can lead the group now. One that responds too slowly cannot: it may have lost leadership for that reason.
    pub(super) fn can_take_over(&self, group: &Group, node: u64) -> bool {
        node != self.node_id()
            && self.may_lead(node)
            && self
                .member_health(group)
                .is_some_and(|health| health.is_ready(node))
            && group.is_responsive(node)
            && group.can_take_over(node)
    }
}

/// Hands over this node's groups for as long as it should not lead. This is not part of the controller loop, which may be waiting
/// for the very disk that is full or hung.
pub(super) async fn hand_over_while_ineligible(streams: Weak<Streams>) {
    while let Some(ineligible) = streams.upgrade().map(|service| service.groups.until_ineligible()) {
        ineligible.await;
        let Some(service) = streams.upgrade() else { return };
        let delay = if service.controller.hand_over().await {
            CONTROL_INTERVAL
        } else {
            URGENT_RETRY_DELAY
        };
        drop(service);
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(eligibility: Eligibility) -> Candidate {
        Candidate {
            is_unreliable: false,
            eligibility,
            is_departing: false,
            is_behind: false,
        }
    }

    fn pick(group: u32, candidates: &[Candidate]) -> Option<u64> {
        let numbered = candidates.iter().copied().zip(1..).collect();
        best_candidate(group, numbered).map(|(_, id)| id)
    }

    #[test]
    fn equal_candidates_take_turns() {
        let both = [candidate(Eligibility::Eligible); 2];
        assert_eq!([18, 21].map(|group| pick(group, &both)), [Some(1), Some(2)]);
        assert_eq!(pick(18, &[]), None);
    }

    #[test]
    fn node_in_maintenance_ranks_between_an_eligible_and_a_full_one() {
        let all = [
            Eligibility::Full,
            Eligibility::InMaintenance,
            Eligibility::Eligible,
        ]
        .map(candidate);
        assert_eq!(pick(18, &all), Some(3));
        assert_eq!(pick(18, &all[..2]), Some(2));
    }
}
