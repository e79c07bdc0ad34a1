//! Limits the log that is retained for lagging replicas.
//!
//! Applied, dead entries could be cleaned if no replica still needed them. Each node sums their size over all its groups, which
//! share one disk. Above the limit, it abandons the replicas that retain the most, which then need a snapshot. All nodes use the
//! same rule, and each leader's decision applies to its group.
//!
//! There are two limits: the configured one, and a share of the free space. Disks differ, so a follower applies the second to
//! its own log regardless of the leader's floor.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_storage::{GroupId, LogStore};
use openraft::async_runtime::watch::WatchReceiver;

use crate::groups::Options;
use crate::inbound::Member;
use crate::network::Network;
use crate::retention::{Follower, followers, retention_floor};
use crate::role;
use crate::stall::StallDetector;
use crate::types::NodeId;
use crate::wire::Heartbeat;

/// Interval between checks. A new leader has heard from all healthy followers by its second check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while the log grows and free space is low.
const LOW_SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Log bytes retained for lagging replicas even on a full disk: a healthy follower may be that far behind.
const MIN_LAG_BYTES: u64 = 4 << 20;
/// Smallest purge that is worth the state flush that it requires.
const MIN_PURGE_BYTES: u64 = 256 << 10;

/// Returns the log size that may accumulate before a purge, given the free space.
pub fn purge_threshold(log: &dyn LogStore) -> u64 {
    (log.free_space().free_bytes / 16).max(MIN_PURGE_BYTES)
}

/// The log retained for each replica, by group. Measured sizes are in descending order.
type LagByGroup<T> = BTreeMap<GroupId, Vec<ReplicaLag<T>>>;
/// A replica and the log retained for it. The ID `None` stands for all replicas of a group led by another node.
type ReplicaLag<T> = (Option<NodeId>, T);
/// A set of replicas, identified as in [`ReplicaLag`].
type ReplicaSet = BTreeSet<(GroupId, Option<NodeId>)>;

/// Spawns the task that checks the lag of all groups until the network or the log is dropped.
pub fn spawn_monitor(network: &Arc<Network>, log: &Arc<dyn LogStore>, options: Options) {
    let mut monitor = LagMonitor {
        network: Arc::downgrade(network),
        log: Arc::downgrade(log),
        options,
        over_limit: ReplicaSet::default(),
        abandoned: ReplicaSet::default(),

        announced_floors: BTreeMap::new(),
        stalls: StallDetector::default(),
        applied_index_sum: 0,
    };
    tokio::spawn(async move {
        while let Some(interval) = monitor.check().await {
            tokio::time::sleep(interval).await;
        }
    });
}

struct LagMonitor {
    network: Weak<Network>,
    log: Weak<dyn LogStore>,
    options: Options,
    /// Replicas that were over the limit at the last check.
    over_limit: ReplicaSet,
    /// Replicas for which no log is retained as of the last check.
    abandoned: ReplicaSet,
    /// The retention floor last sent to the followers of each group.
    announced_floors: BTreeMap<GroupId, u64>,
    stalls: StallDetector,
    /// The sum of all applied indexes at the last check.
    applied_index_sum: u64,
}

impl LagMonitor {
    /// Returns the time until the next check, or `None` at shutdown.
    async fn check(&mut self) -> Option<Duration> {
        let network = self.network.upgrade()?;
        let log = self.log.upgrade()?;
        network.announce_eligibility(&*log);
        self.stalls.check(&network);
        let members = network.members();
        let free_bytes = log.free_space().free_bytes;
        let lag = members.iter().map(|(group, member)| {
            (
                *group,
                retained(&*log, *group, member, |follower| follower.lag_start),
            )
        });
        let mut exceeding = replicas_over_limit(&log, lag.collect(), self.options.max_lag_bytes).await;
        let on_disk = members
            .iter()
            .filter(|(_, member)| member.log.durability() != mainstem_storage::Durability::Memory)
            .map(|(group, member)| (*group, retained(&*log, *group, member, |follower| follower.next)));
        // A third of the current free space equals a quarter of the space that would be free without the retained log.
        let no_space =
            replicas_over_limit(&log, on_disk.collect(), (free_bytes / 3).max(MIN_LAG_BYTES)).await;
        exceeding.extend(&no_space);
        exceeding.extend(followers_without_space(&network, &members));
        let abandoned: ReplicaSet = self.over_limit.intersection(&exceeding).copied().collect();
        self.over_limit = exceeding;
        for (group, member) in members.iter() {
            let of_group = abandoned.iter().filter(|(owner, _)| owner == group);
            let ids: BTreeSet<NodeId> = of_group.filter_map(|(_, id)| *id).collect();
            let is_new = |id: &&NodeId| !self.abandoned.contains(&(*group, Some(**id)));
            for id in ids.iter().filter(is_new) {
                tracing::warn!(
                    group = group.0,
                    replica = id,
                    "replica will need a snapshot: its backlog exceeds `cluster.max_lag` or the free disk space"
                );
            }
            // An abandoned replica gets its snapshot only once the log is purged, so purge any amount.
            let min_bytes = if ids.is_empty() {
                (2 * self.options.snapshot_bytes)
                    .min((free_bytes / 4 / members.len() as u64).max(MIN_PURGE_BYTES))
            } else {
                1
            };
            member.shared.followers.set_abandoned(ids);
            member
                .shared
                .followers
                .set_ignores_leader_floor(no_space.contains(&(*group, None)));
            self.purge_if_worthwhile(&*log, *group, member, min_bytes);
            self.announce_floor(&network, *group, member);
        }
        self.abandoned = abandoned;

        self.announced_floors
            .retain(|group, _| members.contains_key(group));
        let applied_index_sum = members.values().map(|member| member.shared.applied()).sum();
        let grows = std::mem::replace(&mut self.applied_index_sum, applied_index_sum) != applied_index_sum;
        Some(if grows && log.free_space().is_low() {
            LOW_SPACE_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        })
    }

    /// Sends a changed retention floor to the followers, if this node is the leader. Regular heartbeats carry it too, but are
    /// skipped while entries are flowing.
    fn announce_floor(&mut self, network: &Network, group: GroupId, member: &Member) {
        let server = member.raft.server_metrics().borrow_watched().clone();
        let floor = retention_floor(&member.raft, &member.shared);
        // The announcement is a heartbeat, so a leader without a quorum must not send it: it would delay elections.
        let leads = role::current(&member.raft, &member.shared).0.leads;
        if !leads || self.announced_floors.insert(group, floor) == Some(floor) {
            return;
        }
        let heartbeat = Heartbeat {
            group,
            vote: server.vote,
            prev: None,
            commit: None,
            retention_floor: floor,
        };
        let own_id = *member.raft.node_id();
        for (id, _) in server.membership_config.nodes().filter(|(id, _)| **id != own_id) {
            let batcher = network.heartbeat_batcher(*id);
            let heartbeat = heartbeat.clone();
            // A follower that misses this gets the floor with a later heartbeat.
            tokio::spawn(async move { batcher.send_heartbeat(heartbeat, CHECK_INTERVAL, false).await });
        }
    }

    /// Triggers a snapshot and purge if at least `min_bytes` can be purged, or an earlier purge is unfinished. Otherwise purges
    /// are triggered only by applying entries, which an idle group never does.
    fn purge_if_worthwhile(&self, log: &dyn LogStore, group: GroupId, member: &Member, min_bytes: u64) {
        let first = log.bounds(group).first;
        let from = first.max(member.shared.purge_target());
        let to = retention_floor(&member.raft, &member.shared).min(member.shared.applied());
        // An openraft leader postpones purging entries that it is replicating. If it steps down meanwhile, only a newer
        // snapshot resumes the purge. The next leader's blank entry makes one possible.
        let is_unfinished = first < from && followers(&member.raft, &member.shared).is_none();
        if is_unfinished || (from < to && log.bytes(group, from..to) >= min_bytes) {
            member.shared.snapshot_due.notify_one();
        }
    }
}

/// Returns the followers that have no space for their backlog, and those further behind, which would prevent the purge.
fn followers_without_space(network: &Network, members: &BTreeMap<GroupId, Member>) -> ReplicaSet {
    let mut found = ReplicaSet::default();
    for (group, member) in members {
        let mut all = followers(&member.raft, &member.shared).unwrap_or_default();
        all.retain(|follower| !follower.is_receiving_snapshot());
        let full = all
            .iter()
            .filter(|follower| network.exceeds_spare_space(follower.id, *group, member, follower.next));
        let last = full.map(|follower| follower.next).max();
        all.retain(|follower| Some(follower.next) <= last);
        found.extend(all.iter().map(|follower| (*group, Some(follower.id))));
    }
    found
}

/// Returns the replicas to abandon so that the dead entries retained fit in `max_bytes`.
async fn replicas_over_limit(
    log: &Arc<dyn LogStore>,
    lags: LagByGroup<Range<u64>>,
    max_bytes: u64,
) -> ReplicaSet {
    let all = measure(&lags, |group, range| log.bytes(group, range));
    if max_bytes == 0 || total_backlog(&all) <= max_bytes {
        return ReplicaSet::default();
    }
    let log = log.clone();
    #[allow(clippy::disallowed_methods, reason = "one at a time for the node")]
    let dead =
        tokio::task::spawn_blocking(move || measure(&lags, |group, range| log.dead_bytes(group, range)));
    // A join error means that the runtime is shutting down.
    dead.await.map_or_else(
        |_| ReplicaSet::default(),
        |dead| select_to_abandon(dead, max_bytes),
    )
}

/// Returns the index range retained for each replica of a group.
fn retained(
    log: &dyn LogStore,
    group: GroupId,
    member: &Member,
    from: fn(&Follower) -> u64,
) -> Vec<ReplicaLag<Range<u64>>> {
    let applied = member.shared.applied();
    match followers(&member.raft, &member.shared) {
        Some(followers) => followers
            .iter()
            .map(|follower| (Some(follower.id), from(follower)..applied))
            .collect(),
        None => {
            let first = log.bounds(group).first.max(member.shared.retention_floor());
            vec![(None, first..applied)]
        }
    }
}

/// Converts each index range to its size in bytes, and sorts each group's replicas by descending size.
fn measure(lags: &LagByGroup<Range<u64>>, bytes: impl Fn(GroupId, Range<u64>) -> u64) -> LagByGroup<u64> {
    let mut all = LagByGroup::new();
    for (group, replicas) in lags {
        let of_replica = |(id, range): &ReplicaLag<Range<u64>>| {
            if range.is_empty() {
                (*id, 0)
            } else {
                (*id, bytes(*group, range.clone()))
            }
        };
        let mut measured: Vec<_> = replicas.iter().map(of_replica).collect();
        measured.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        all.insert(*group, measured);
    }
    all
}

/// Bytes that a group retains: the largest backlog, which includes the smaller ones.
fn max_backlog(replicas: &[ReplicaLag<u64>]) -> u64 {
    replicas.first().map_or(0, |(_, bytes)| *bytes)
}

fn total_backlog(lags: &LagByGroup<u64>) -> u64 {
    lags.values().map(|replicas| max_backlog(replicas)).sum()
}

/// Selects replicas to abandon, largest backlog first, until at most `max_bytes` are retained.
fn select_to_abandon(mut lags: LagByGroup<u64>, max_bytes: u64) -> ReplicaSet {
    let mut abandoned = ReplicaSet::default();
    while total_backlog(&lags) > max_bytes {
        let largest = lags.iter_mut().max_by_key(|(_, replicas)| max_backlog(replicas));
        let Some((group, replicas)) = largest else { break };
        let (id, _) = replicas.remove(0);
        abandoned.insert((*group, id));
    }
    abandoned
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: GroupId = GroupId(1);
    const B: GroupId = GroupId(2);
    const C: GroupId = GroupId(3);

    fn retained(groups: &[(GroupId, &[ReplicaLag<u64>])]) -> LagByGroup<u64> {
        groups
            .iter()
            .map(|(group, replicas)| (*group, replicas.to_vec()))
            .collect()
    }

    #[test]
    fn largest_backlogs_are_abandoned_until_under_the_limit() {
        let all = retained(&[
            (A, &[(Some(3), 50), (Some(4), 5), (Some(2), 0)]),
            (B, &[(Some(3), 30), (Some(2), 1)]),
            (C, &[(None, 40)]),
        ]);
        assert_eq!(select_to_abandon(all.clone(), 120), [].into());
        assert_eq!(select_to_abandon(all.clone(), 119), [(A, Some(3))].into());
        // For a group led by another node, assume that its leader makes the same decision.
        assert_eq!(
            select_to_abandon(all.clone(), 74),
            [(A, Some(3)), (C, None)].into()
        );
        let expected = [(A, Some(3)), (A, Some(4)), (B, Some(3)), (C, None)];
        assert_eq!(select_to_abandon(all, 1), expected.into());
    }

    #[test]
    fn shared_backlog_counts_once() {
        let both = retained(&[(A, &[(Some(3), 50), (Some(4), 50), (Some(2), 0)])]);
        assert_eq!(select_to_abandon(both.clone(), 50), [].into());
        assert_eq!(select_to_abandon(both, 49), [(A, Some(3)), (A, Some(4))].into());
    }

    #[test]
    fn ranges_are_measured_and_ordered() {
        let ranges = BTreeMap::from([(
            A,
            vec![(Some(2), 90..100), (Some(3), 200..200), (Some(4), 0..100)],
        )]);
        let measured = measure(&ranges, |_, range| range.end - range.start);
        assert_eq!(measured[&A], [(Some(4), 100), (Some(2), 10), (Some(3), 0)]);
        assert_eq!(total_backlog(&measured), 100);
    }
}
