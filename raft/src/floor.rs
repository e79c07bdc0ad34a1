//! The retention floor: the oldest log index that is retained for a group's other replicas.
//!
//! The leader computes it from the followers' progress and announces it in heartbeats. A replica whose next entry is already
//! purged needs a snapshot, so nothing is retained for it until the transfer starts. From then on the log after the snapshot is
//! retained, as far as disk space allows. Otherwise the replica would need another snapshot right after installing this one.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, LogIdOptionExt, TokioInstant};
use parking_lot::{Mutex, MutexGuard};

use crate::shared::Shared;
use crate::types::{NodeId, Raft};

/// Log retention state for a group's followers, in addition to openraft's replication progress.
#[derive(Debug, Default)]
pub struct Followers(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Followers for which the log is no longer retained.
    let_go: BTreeSet<NodeId>,
    /// Set on a follower that lacks the disk space to honor the leader's floor.
    ignores_leader: bool,
    /// Followers that were sent a snapshot.
    rebuilt: BTreeMap<NodeId, Rebuilt>,
    /// The last time a follower reported that it is waiting for its disk.
    waits_for_disk: Option<TokioInstant>,
}

/// A snapshot that is being sent to a follower, or that the follower has installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Rebuilt {
    /// Index of the first entry after the snapshot.
    next: u64,
    /// End of the log when the installation finished. Earlier entries do not count toward the follower's lag.
    end: u64,
}

/// Value of `SentSnapshot::end` during the transfer, when no entry counts toward the follower's lag.
const UNDER_WAY: u64 = u64::MAX;

/// A follower for which the log is retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub id: NodeId,
    /// The first index retained for this follower.
    pub next: u64,
    /// The first index that counts toward this follower's lag.
    pub counts_from: u64,
}

impl Follower {
    pub fn is_receiving_snapshot(&self) -> bool {
        self.counts_from == UNDER_WAY
    }

    /// Returns `None` if the entries that the follower needs are already purged. `matched` is its next index, if known, and
    /// `first` is the start of the log.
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

    /// Replaces the set of followers for which the log is not retained.
    pub fn let_go(&self, ids: BTreeSet<NodeId>) {
        self.lock().let_go = ids;
    }

    pub fn ignore_leader(&self, ignores: bool) {
        self.lock().ignores_leader = ignores;
    }

    /// Records that a follower received a heartbeat but could not process it in time, because it is waiting for its disk.
    pub fn note_disk(&self) {
        self.lock().waits_for_disk = Some(TokioInstant::now());
    }

    /// Returns the time of the last [`record_disk_wait`](Self::record_disk_wait).
    pub fn waits_for_disk(&self) -> Option<TokioInstant> {
        self.lock().waits_for_disk
    }

    /// Records the start of a snapshot transfer, and retains the log from index `next` until the follower catches up. Dropping
    /// the guard before the installation finishes cancels the retention.
    pub fn rebuild(&self, id: NodeId, next: u64) -> Rebuilding<'_> {
        let end = UNDER_WAY;
        self.lock().rebuilt.insert(id, Rebuilt { next, end });
        Rebuilding { followers: self, id }
    }
}

/// Guard for a snapshot transfer in progress.
#[must_use = "it ends when it is dropped"]
pub struct Rebuilding<'a> {
    followers: &'a Followers,
    id: NodeId,
}

impl Rebuilding<'_> {
    /// Records that the follower has installed the snapshot. `end` is the leader's current next log index.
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

/// Returns the followers that can catch up from the log, including abandoned ones. `None` if this node is not the leader.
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

/// Returns the first index retained for other replicas, as far as this node knows. Purging stops there.
pub fn floor(raft: &Raft, shared: &Shared) -> u64 {
    let Some(followers) = followers(raft, shared) else {
        // A follower uses the floor from the leader's heartbeats.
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
        // A follower that has not responded yet may be up to date.
        assert_eq!(kept(None, 50, &followers), Some((50, 50)));
        // The follower's next entry is purged, so it needs a snapshot regardless.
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
        // The matched index is updated only some time after the installation.
        assert_eq!(kept(Some(10), 55, &followers), Some((60, 200)));
        assert_eq!(kept(Some(120), 60, &followers), Some((120, 200)));
        assert_eq!(kept(Some(230), 60, &followers), Some((230, 230)));
        // The follower falls behind the start of the log again.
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
