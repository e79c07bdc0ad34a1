//! From which entry on a group's log is kept for its other replicas.
//!
//! Whoever leads knows how far each of them is, and tells the others the floor with its beats. A replica whose next entry is
//! purged gets a snapshot, so nothing is kept for it until that is under way. Then what follows the snapshot is kept,
//! as far as the disk allows: else it would need another one when it has installed this one.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, LogIdOptionExt, TokioInstant};
use parking_lot::{Mutex, MutexGuard};

use crate::shared::Shared;
use crate::types::{NodeId, Raft};

/// What a leader knows of other replicas beside how far they are.
#[derive(Debug, Default)]
pub struct Followers(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The log is not kept for these.
    let_go: BTreeSet<NodeId>,
    /// This follower has no space for what its leader keeps.
    ignores_leader: bool,
    /// Those that were sent a snapshot.
    rebuilt: BTreeMap<NodeId, Rebuilt>,
    /// When one of them last said that it can not answer for its disk.
    waits_for_disk: Option<TokioInstant>,
}

/// A snapshot that is on its way, or was installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Rebuilt {
    /// The entry that follows it.
    next: u64,
    /// Where the log ended when it was installed: what was appended before is not held against the replica.
    end: u64,
}

/// On its way: nothing is held against the replica.
const UNDER_WAY: u64 = u64::MAX;

/// A replica that the log is kept for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub id: NodeId,
    /// The first entry that is kept for it.
    pub next: u64,
    /// What is kept for it is counted from here.
    pub counts_from: u64,
}

impl Follower {
    pub fn is_receiving_snapshot(&self) -> bool {
        self.counts_from == UNDER_WAY
    }

    /// `None`: nothing is kept for it. `matched` is the entry that it will get next, as far as anything was heard of it; `first`
    /// is where the log begins.
    fn new(id: NodeId, matched: Option<u64>, first: u64, rebuilt: Rebuilt) -> Option<Follower> {
        let next = matched.unwrap_or(first).max(rebuilt.next);
        let counts_from = next.max(rebuilt.end);
        (next >= first).then_some(Follower {
            id,
            next,
            counts_from,
        })
    }
}

impl Followers {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// From now on the log is kept for all but these.
    pub fn let_go(&self, ids: BTreeSet<NodeId>) {
        self.lock().let_go = ids;
    }

    pub fn ignore_leader(&self, ignores: bool) {
        self.lock().ignores_leader = ignores;
    }

    /// One of them hears this node, and can not answer for its disk.
    pub fn note_disk(&self) {
        self.lock().waits_for_disk = Some(TokioInstant::now());
    }

    /// When one of them last did.
    pub fn waits_for_disk(&self) -> Option<TokioInstant> {
        self.lock().waits_for_disk
    }

    /// A snapshot is sent that ends before the entry `next`: what follows it is kept until the replica has it, or this is
    /// dropped before it was installed.
    pub fn rebuild(&self, id: NodeId, next: u64) -> Rebuilding<'_> {
        let end = UNDER_WAY;
        self.lock().rebuilt.insert(id, Rebuilt { next, end });
        Rebuilding { followers: self, id }
    }
}

/// A snapshot that is on its way to a replica.
#[must_use = "it ends when it is dropped"]
pub struct Rebuilding<'a> {
    followers: &'a Followers,
    id: NodeId,
}

impl Rebuilding<'_> {
    /// The replica has installed it; the log ends before the entry `end` by now.
    pub fn installed(self, end: u64) {
        if let Some(rebuilt) = self.followers.lock().rebuilt.get_mut(&self.id) {
            rebuilt.end = end;
        }
    }
}

impl Drop for Rebuilding<'_> {
    fn drop(&mut self) {
        let mut followers = self.followers.lock();
        if followers
            .rebuilt
            .get(&self.id)
            .is_some_and(|rebuilt| rebuilt.end == UNDER_WAY)
        {
            followers.rebuilt.remove(&self.id);
        }
    }
}

/// The replicas that the log is kept for, also those that are let go; `None`: this node does not lead.
pub fn followers(raft: &Raft, shared: &Shared) -> Option<Vec<Follower>> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    let inner = shared.followers.lock();
    let first = metrics.purged.next_index();
    let others = replication.iter().filter(|(id, _)| **id != metrics.id);
    let followers = others.filter_map(|(id, matched)| {
        let rebuilt = inner.rebuilt.get(id).copied().unwrap_or_default();
        let matched = matched.map(|matched| matched.index + 1);
        Follower::new(*id, matched, first, rebuilt)
    });
    Some(followers.collect())
}

/// The first entry that is kept for another replica, as far as this node knows. The log is not purged beyond it.
pub fn floor(raft: &Raft, shared: &Shared) -> u64 {
    let Some(followers) = followers(raft, shared) else {
        // The leader says it, with its heartbeats.
        return if shared.followers.lock().ignores_leader {
            u64::MAX
        } else {
            shared.floor()
        };
    };
    let inner = shared.followers.lock();
    let kept_for = followers
        .iter()
        .filter(|follower| !inner.let_go.contains(&follower.id));
    let floor = kept_for.map(|follower| follower.next).min().unwrap_or(u64::MAX);
    shared.set_floor(floor);
    floor
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(matched: Option<u64>, first: u64, followers: &Followers) -> Option<(u64, u64)> {
        let rebuilt = followers.lock().rebuilt.get(&4).copied().unwrap_or_default();
        let follower = Follower::new(4, matched, first, rebuilt);
        follower.map(|follower| (follower.next, follower.counts_from))
    }

    #[test]
    fn the_log_is_kept_from_what_a_replica_lacks() {
        let followers = Followers::default();
        assert_eq!(kept(Some(70), 50, &followers), Some((70, 70)));
        assert_eq!(kept(Some(50), 50, &followers), Some((50, 50)));
        // It was not heard of yet: it may have all.
        assert_eq!(kept(None, 50, &followers), Some((50, 50)));
        // It needs a snapshot whatever is kept.
        assert_eq!(kept(Some(49), 50, &followers), None);
    }

    #[test]
    fn what_follows_a_snapshot_is_kept_until_the_replica_has_caught_up() {
        let followers = Followers::default();
        let rebuilding = followers.rebuild(4, 60);
        for matched in [None, Some(10)] {
            assert_eq!(kept(matched, 55, &followers), Some((60, UNDER_WAY)));
        }
        rebuilding.installed(200);
        // That it has it is known a moment later.
        assert_eq!(kept(Some(10), 55, &followers), Some((60, 200)));
        assert_eq!(kept(Some(120), 60, &followers), Some((120, 200)));
        assert_eq!(kept(Some(230), 60, &followers), Some((230, 230)));
        // It fell behind again.
        assert_eq!(kept(Some(230), 240, &followers), None);
    }

    #[test]
    fn nothing_is_kept_for_a_snapshot_that_did_not_arrive() {
        let followers = Followers::default();
        drop(followers.rebuild(4, 60));
        assert_eq!(kept(Some(10), 55, &followers), None);
        let second = followers.rebuild(4, 90);
        assert_eq!(kept(Some(10), 55, &followers), Some((90, UNDER_WAY)));
        drop(second);
    }
}
