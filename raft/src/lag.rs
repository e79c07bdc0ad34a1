//! A bound on what the log keeps for replicas that lag.
//!
//! What is applied and dead could be cleaned away, if no replica needed it as a part of the log. Each node looks at how much
//! that is, of all its groups together, since they share one disk. Beyond the bound it gives up those for which most is kept:
//! they get a snapshot. All nodes decide alike, and of each group its leader's word counts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_storage::{GroupId, LogStore};
use openraft::async_runtime::watch::WatchReceiver;

use crate::floor::{floor, followers};
use crate::groups::Options;
use crate::inbound::Member;
use crate::network::Network;
use crate::role;
use crate::types::NodeId;
use crate::wire::Beat;

/// Time between two looks. A leader that is new has heard of all that are well by the second one.
const LOOK: Duration = Duration::from_secs(1);

/// What of one group's log is kept for each of its replicas, most first. `None`: for any of them, where another node leads.
type Kept<T> = BTreeMap<GroupId, Vec<Of<T>>>;
/// What is kept for one replica.
type Of<T> = (Option<NodeId>, T);
/// Replicas by group, as in [`Kept`].
type Replicas = BTreeSet<(GroupId, Option<NodeId>)>;

/// Looks at the groups of a network until that is gone, or the log.
pub fn watch(network: &Arc<Network>, log: &Arc<dyn LogStore>, options: Options) {
    let mut watch = Watch {
        network: Arc::downgrade(network),
        log: Arc::downgrade(log),
        options,
        before: Replicas::default(),
        let_go: Replicas::default(),
        asked: BTreeMap::new(),
        told: BTreeMap::new(),
    };
    tokio::spawn(async move {
        while watch.look().await {
            tokio::time::sleep(LOOK).await;
        }
    });
}

struct Watch {
    network: Weak<Network>,
    log: Weak<dyn LogStore>,
    options: Options,
    /// For whom too much was kept at the last look.
    before: Replicas,
    /// Those for whom nothing is kept since the last look.
    let_go: Replicas,
    /// Up to where each group was told to purge its log.
    asked: BTreeMap<GroupId, u64>,
    /// The floor that others were told of each group.
    told: BTreeMap<GroupId, u64>,
}

impl Watch {
    /// `false`: there is nothing more to look at.
    async fn look(&mut self) -> bool {
        let (Some(network), Some(log)) = (self.network.upgrade(), self.log.upgrade()) else {
            return false;
        };
        let members = network.members();
        let now = excess(&log, &members, self.options.max_lag_bytes).await;
        let let_go: Replicas = self.before.intersection(&now).copied().collect();
        self.before = now;
        for (group, member) in members.iter() {
            let of_group = let_go.iter().filter(|(of, _)| of == group);
            let ids: BTreeSet<NodeId> = of_group.filter_map(|(_, id)| *id).collect();
            let is_new = |id: &&NodeId| !self.let_go.contains(&(*group, Some(**id)));
            for id in ids.iter().filter(is_new) {
                tracing::warn!(
                    group = group.0,
                    replica = id,
                    "log retention limit reached for a lagging replica (`cluster.max_lag`): it will be sent \
                     a snapshot"
                );
            }
            member.shared.followers.let_go(ids);
            self.purge(&*log, *group, member);
            self.tell(&network, *group, member);
        }
        self.let_go = let_go;
        self.asked.retain(|group, _| members.contains_key(group));
        self.told.retain(|group, _| members.contains_key(group));
        true
    }

    /// Tells other replicas the floor where this node leads. The heartbeats that do so are left out while entries flow.
    fn tell(&mut self, network: &Network, group: GroupId, member: &Member) {
        let server = member.raft.server_metrics().borrow_watched().clone();
        let floor = floor(&member.raft, &member.shared);
        // It is a sign of life: a leader that has fallen silent gives none.
        let leads = role::look(&member.raft, &member.shared).0.leads;
        if !leads || self.told.insert(group, floor) == Some(floor) {
            return;
        }
        let beat = Beat {
            group,
            vote: server.vote,
            prev: None,
            commit: None,
            floor,
        };
        let own = *member.raft.node_id();
        for (id, _) in server.membership_config.nodes().filter(|(id, _)| **id != own) {
            let (beats, beat) = (network.beats(*id), beat.clone());
            // Who does not hear it now hears the next one.
            tokio::spawn(async move { drop(beats.beat(beat, LOOK, false).await) });
        }
    }

    /// Has a group purge its log where the floor has risen by far. Else it does so when enough was applied, which may never
    /// be.
    fn purge(&mut self, log: &dyn LogStore, group: GroupId, member: &Member) {
        let asked = self.asked.entry(group).or_default();
        let from = log.bounds(group).first.max(*asked);
        let to = floor(&member.raft, &member.shared).min(member.shared.applied());
        if log.bytes(group, from..to) >= 2 * self.options.snapshot_bytes {
            *asked = to;
            member.shared.snapshot_due.notify_one();
        }
    }
}

/// For whom too much is kept.
async fn excess(log: &Arc<dyn LogStore>, members: &BTreeMap<GroupId, Member>, max_bytes: u64) -> Replicas {
    let kept: Kept<Range<u64>> = members
        .iter()
        .map(|(group, member)| (*group, kept(&**log, *group, member)))
        .collect();
    let all = measure(&kept, |group, range| log.bytes(group, range));
    if max_bytes == 0 || total(&all) <= max_bytes {
        return Replicas::default();
    }
    let log = log.clone();
    #[allow(clippy::disallowed_methods, reason = "one at a time for the node")]
    let dead =
        tokio::task::spawn_blocking(move || measure(&kept, |group, range| log.dead_bytes(group, range)));
    // An error: the runtime ends.
    dead.await
        .map_or_else(|_| Replicas::default(), |dead| give_up(dead, max_bytes))
}

/// The entries that are kept for each replica of a group.
fn kept(log: &dyn LogStore, group: GroupId, member: &Member) -> Vec<Of<Range<u64>>> {
    let applied = member.shared.applied();
    match followers(&member.raft, &member.shared) {
        Some(followers) => followers
            .iter()
            .map(|follower| (Some(follower.id), follower.counts_from..applied))
            .collect(),
        None => {
            let first = log.bounds(group).first.max(member.shared.floor());
            vec![(None, first..applied)]
        }
    }
}

/// How many bytes each of some ranges has, most first.
fn measure(kept: &Kept<Range<u64>>, bytes: impl Fn(GroupId, Range<u64>) -> u64) -> Kept<u64> {
    let mut all = Kept::new();
    for (group, replicas) in kept {
        let of_replica = |(id, range): &Of<Range<u64>>| match range.is_empty() {
            true => (*id, 0),
            false => (*id, bytes(*group, range.clone())),
        };
        let mut measured: Vec<_> = replicas.iter().map(of_replica).collect();
        measured.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        all.insert(*group, measured);
    }
    all
}

/// What is kept for a replica is kept for all that lag less.
fn most(replicas: &[Of<u64>]) -> u64 {
    replicas.first().map_or(0, |(_, bytes)| *bytes)
}

fn total(kept: &Kept<u64>) -> u64 {
    kept.values().map(|replicas| most(replicas)).sum()
}

/// Whom to give up so that no more than `max_bytes` are kept: always the one for which most is.
fn give_up(mut kept: Kept<u64>, max_bytes: u64) -> Replicas {
    let mut given_up = Replicas::default();
    while total(&kept) > max_bytes {
        let largest = kept.iter_mut().max_by_key(|(_, replicas)| most(replicas));
        let Some((group, replicas)) = largest else { break };
        let (id, _) = replicas.remove(0);
        given_up.insert((*group, id));
    }
    given_up
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: GroupId = GroupId(1);
    const B: GroupId = GroupId(2);
    const C: GroupId = GroupId(3);

    fn kept(groups: &[(GroupId, &[Of<u64>])]) -> Kept<u64> {
        groups
            .iter()
            .map(|(group, replicas)| (*group, replicas.to_vec()))
            .collect()
    }

    #[test]
    fn the_largest_go_first_and_no_more_than_must() {
        let all = kept(&[
            (A, &[(Some(3), 50), (Some(4), 5), (Some(2), 0)]),
            (B, &[(Some(3), 30), (Some(2), 1)]),
            (C, &[(None, 40)]),
        ]);
        assert_eq!(give_up(all.clone(), 120), [].into());
        assert_eq!(give_up(all.clone(), 119), [(A, Some(3))].into());
        // What another node leads is that one's to decide, and taken as decided.
        assert_eq!(give_up(all.clone(), 74), [(A, Some(3)), (C, None)].into());
        let most = [(A, Some(3)), (A, Some(4)), (B, Some(3)), (C, None)];
        assert_eq!(give_up(all, 1), most.into());
    }

    #[test]
    fn what_two_replicas_lack_counts_once() {
        let both = kept(&[(A, &[(Some(3), 50), (Some(4), 50), (Some(2), 0)])]);
        assert_eq!(give_up(both.clone(), 50), [].into());
        assert_eq!(give_up(both, 49), [(A, Some(3)), (A, Some(4))].into());
    }

    #[test]
    fn ranges_are_measured_and_ordered() {
        let ranges = BTreeMap::from([(
            A,
            vec![(Some(2), 90..100), (Some(3), 200..200), (Some(4), 0..100)],
        )]);
        let measured = measure(&ranges, |_, range| range.end - range.start);
        assert_eq!(measured[&A], [(Some(4), 100), (Some(2), 10), (Some(3), 0)]);
        assert_eq!(total(&measured), 100);
    }
}
