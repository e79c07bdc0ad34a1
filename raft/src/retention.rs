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
pub struct FollowerRetention(Mutex<RetentionState>);

#[derive(Debug, Default)]
struct RetentionState {
    /// Followers for which the log is no longer retained.
    abandoned: BTreeSet<NodeId>,
    /// Set on a follower that lacks the disk space to honor the leader's floor.
    ignores_leader_floor: bool,
    /// Entries below this index are damaged or must be erased, so they are retained only for a follower that is catching up
    /// from a snapshot.
    min_floor: u64,
    /// Followers that were sent a snapshot.
    snapshots: BTreeMap<NodeId, SentSnapshot>,
    /// The last time a follower reported that it is waiting for its disk.
    last_disk_wait: Option<TokioInstant>,
}

/// A snapshot that is being sent to a follower, or that the follower has installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SentSnapshot {
    /// Index of the first entry after the snapshot.
    next: u64,
    /// End of the log when the installation finished. Earlier entries do not count toward the follower's lag.
    end: u64,
}

/// Value of `SentSnapshot::end` during the transfer, when no entry counts toward the follower's lag.
const IN_TRANSFER: u64 = u64::MAX;

/// A follower for which the log is retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub id: NodeId,
    /// The first index retained for this follower.
    pub next: u64,
    /// The first index that counts toward this follower's lag.
    pub lag_start: u64,
}

impl Follower {
    pub fn is_receiving_snapshot(&self) -> bool {
        self.lag_start == IN_TRANSFER
    }

    /// Returns `None` if the entries that the follower needs are already purged. `matched` is its next index, if known, and
    /// `first` is the start of the log.
    fn new(id: NodeId, matched: Option<u64>, first: u64, snapshot: SentSnapshot) -> Option<Follower> {
        let next = matched.unwrap_or(first).max(snapshot.next);
        let lag_start = next.max(snapshot.end);
        (next >= first).then_some(Follower { id, next, lag_start })
    }
}

impl FollowerRetention {
    fn lock(&self) -> MutexGuard<'_, RetentionState> {
        self.0.lock()
    }

    /// Replaces the set of followers for which the log is not retained.
    pub fn set_abandoned(&self, ids: BTreeSet<NodeId>) {
        self.lock().abandoned = ids;
    }

    pub fn min_floor(&self) -> u64 {
        self.lock().min_floor
    }

    pub fn raise_min_floor(&self, index: u64) {
        let mut state = self.lock();
        state.min_floor = state.min_floor.max(index);
    }

    pub fn set_ignores_leader_floor(&self, ignores: bool) {
        self.lock().ignores_leader_floor = ignores;
    }

    /// Records that a follower received a heartbeat but could not process it in time, because it is waiting for its disk.
    pub fn record_disk_wait(&self) {
        self.lock().last_disk_wait = Some(TokioInstant::now());
    }

    /// Returns the time of the last [`record_disk_wait`](Self::record_disk_wait).
    pub fn last_disk_wait(&self) -> Option<TokioInstant> {
        self.lock().last_disk_wait
    }

    /// Records the start of a snapshot transfer, and retains the log from index `next` until the follower catches up. Dropping
    /// the guard before the installation finishes cancels the retention.
    pub fn begin_snapshot_transfer(&self, id: NodeId, next: u64) -> SnapshotTransfer<'_> {
        let end = IN_TRANSFER;
        self.lock().snapshots.insert(id, SentSnapshot { next, end });
        SnapshotTransfer { followers: self, id }
    }
}

/// Guard for a snapshot transfer in progress.
#[must_use = "it ends when it is dropped"]
pub struct SnapshotTransfer<'a> {
    followers: &'a FollowerRetention,
    id: NodeId,
}

impl SnapshotTransfer<'_> {
    /// Records that the follower has installed the snapshot. `end` is the leader's current next log index.
    pub fn mark_installed(self, end: u64) {
        if let Some(snapshot) = self.followers.lock().snapshots.get_mut(&self.id) {
            snapshot.end = end;
        }
    }
}

impl Drop for SnapshotTransfer<'_> {
    fn drop(&mut self) {
        let mut followers = self.followers.lock();
        if followers
            .snapshots
            .get(&self.id)
            .is_some_and(|snapshot| snapshot.end == IN_TRANSFER)
        {
            followers.snapshots.remove(&self.id);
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
        let snapshot = inner.snapshots.get(id).copied().unwrap_or_default();
        let matched = matched.map(|matched| matched.index + 1);
        Follower::new(*id, matched, first, snapshot)
    });
    Some(followers.collect())
}

/// Returns the first index retained for other replicas, as far as this node knows. Purging stops there.
pub fn retention_floor(raft: &Raft, shared: &Shared) -> u64 {
    let Some(followers) = followers(raft, shared) else {
        // A follower uses the floor from the leader's heartbeats.
        let inner = shared.followers.lock();
        return if inner.ignores_leader_floor {
            u64::MAX
        } else {
            shared.retention_floor().max(inner.min_floor)
        };
    };
    let inner = shared.followers.lock();
    let retained_for = followers
        .iter()
        .filter(|follower| !inner.abandoned.contains(&follower.id));
    let floor = retained_for
        .map(|follower| {
            if follower.next < follower.lag_start {
                follower.next
            } else {
                follower.next.max(inner.min_floor)
            }
        })
        .min()
        .unwrap_or(u64::MAX);
    shared.set_retention_floor(floor);
    floor
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retained(matched: Option<u64>, first: u64, followers: &FollowerRetention) -> Option<(u64, u64)> {
        let snapshot = followers.lock().snapshots.get(&4).copied().unwrap_or_default();
        let follower = Follower::new(4, matched, first, snapshot);
        follower.map(|follower| (follower.next, follower.lag_start))
    }

    #[test]
    fn log_is_retained_from_the_followers_next_index() {
        let followers = FollowerRetention::default();
        assert_eq!(retained(Some(70), 50, &followers), Some((70, 70)));
        assert_eq!(retained(Some(50), 50, &followers), Some((50, 50)));
        // A follower that has not responded yet may be up to date.
        assert_eq!(retained(None, 50, &followers), Some((50, 50)));
        // The follower's next entry is purged, so it needs a snapshot regardless.
        assert_eq!(retained(Some(49), 50, &followers), None);
    }

    #[test]
    fn log_after_a_snapshot_is_retained_until_the_follower_catches_up() {
        let followers = FollowerRetention::default();
        let transfer = followers.begin_snapshot_transfer(4, 60);
        for matched in [None, Some(10)] {
            assert_eq!(retained(matched, 55, &followers), Some((60, IN_TRANSFER)));
        }
        transfer.mark_installed(200);
        // The matched index is updated only some time after the installation.
        assert_eq!(retained(Some(10), 55, &followers), Some((60, 200)));
        assert_eq!(retained(Some(120), 60, &followers), Some((120, 200)));
        assert_eq!(retained(Some(230), 60, &followers), Some((230, 230)));
        // The follower falls behind the start of the log again.
        assert_eq!(retained(Some(230), 240, &followers), None);
    }

    #[test]
    fn failed_snapshot_transfer_retains_nothing() {
        let followers = FollowerRetention::default();
        drop(followers.begin_snapshot_transfer(4, 60));
        assert_eq!(retained(Some(10), 55, &followers), None);
        let second = followers.begin_snapshot_transfer(4, 90);
        assert_eq!(retained(Some(10), 55, &followers), Some((90, IN_TRANSFER)));
        drop(second);
    }
}
