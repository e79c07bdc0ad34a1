//! State shared between the components of one group.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, OnceLock};

use mainstem_storage::{GroupId, StorageError};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use crate::quiescence::Quiescence;
use crate::read_ahead::ReadAhead;
use crate::retention::FollowerRetention;
use crate::types::NodeId;

/// One group's log positions, notifications and fatal error.
#[derive(Debug, SendSync)]
pub struct Shared {
    group: GroupId,
    /// Next entry to apply.
    applied: AtomicU64,
    applied_changed: Notify,
    /// Next entry to commit.
    committed: AtomicU64,
    /// Wakes the watchdog.
    watchdog: OnceLock<SyncSender<()>>,
    /// The log operations other than appends, such as votes and purges, that were started and that have completed.
    pub started_writes: AtomicU64,
    pub completed_writes: AtomicU64,
    /// Append requests that this follower has received and not yet answered.
    pub unanswered_appends: AtomicU64,
    /// The retention floor: the first index retained for other replicas.
    retention_floor: AtomicU64,
    /// The index below which openraft has been asked to purge.
    purge_target: AtomicU64,
    pub is_stalled: AtomicBool,
    /// End index (exclusive) of a leader's snapshot that fits on disk only if this replica is discarded first; 0 if there is
    /// none.
    pub superseded_by: AtomicU64,
    /// The first index of the append that was last deferred for lack of space.
    pub deferred_index: AtomicU64,
    /// Progress of the snapshot that this node is sending.
    pub snapshot_sent_bytes: AtomicU64,
    /// Log retention for followers, used while this node is the leader.
    pub followers: FollowerRetention,
    pub quiescence: Quiescence,
    pub read_ahead: ReadAhead,
    /// Term and node ID of the leader that created the last applied entry.
    applied_leader: Mutex<Option<(u64, NodeId)>>,
    applied_leader_notify: Arc<Notify>,
    failure: OnceLock<StorageError>,
    /// Notified when a snapshot and purge are due.
    pub snapshot_due: Notify,
}

impl Shared {
    pub fn new(group: GroupId) -> Shared {
        Shared {
            group,
            applied: AtomicU64::new(0),
            applied_changed: Notify::new(),
            committed: AtomicU64::new(0),
            watchdog: OnceLock::new(),
            started_writes: AtomicU64::new(0),
            completed_writes: AtomicU64::new(0),
            unanswered_appends: AtomicU64::new(0),
            retention_floor: AtomicU64::new(0),
            purge_target: AtomicU64::new(0),
            is_stalled: AtomicBool::new(false),
            superseded_by: AtomicU64::new(0),
            deferred_index: AtomicU64::new(0),
            snapshot_sent_bytes: AtomicU64::new(0),
            followers: FollowerRetention::default(),
            quiescence: Quiescence::default(),
            read_ahead: ReadAhead::default(),
            applied_leader: Mutex::new(None),
            applied_leader_notify: Arc::new(Notify::new()),
            failure: OnceLock::new(),
            snapshot_due: Notify::new(),
        }
    }

    pub fn set_applied(&self, next: u64) {
        self.applied.store(next, Ordering::Release);
        self.applied_changed.notify_waiters();
    }

    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Waits until the entry is applied.
    pub async fn wait_applied(&self, index: u64) {
        loop {
            let changed = self.applied_changed.notified();
            if self.applied() > index {
                return;
            }
            changed.await;
        }
    }

    pub fn set_applied_leader(&self, term: u64, node: NodeId) {
        *self.applied_leader.lock() = Some((term, node));
        self.applied_leader_notify.notify_waiters();
    }

    pub fn applied_leader(&self) -> Option<(u64, NodeId)> {
        *self.applied_leader.lock()
    }

    /// Completes the next time an entry from a different leader is applied, counting from this call.
    pub fn applied_leader_changed(&self) -> OwnedNotified {
        self.applied_leader_notify.clone().notified_owned()
    }

    pub fn set_committed(&self, next: u64) {
        self.committed.store(next, Ordering::Release);
        self.wake_watchdog();
    }

    pub fn wake_watchdog(&self) {
        if let Some(signal) = self.watchdog.get() {
            // A full channel already holds a signal.
            let _ = signal.try_send(());
        }
    }

    pub fn set_watchdog(&self, signal: SyncSender<()>) {
        self.watchdog.get_or_init(|| signal);
    }

    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    pub fn raise_purge_target(&self, next: u64) {
        self.purge_target.fetch_max(next, Ordering::Release);
    }

    pub fn purge_target(&self) -> u64 {
        self.purge_target.load(Ordering::Acquire)
    }

    pub fn set_retention_floor(&self, next: u64) {
        self.retention_floor.store(next, Ordering::Release);
    }

    pub fn retention_floor(&self) -> u64 {
        self.retention_floor.load(Ordering::Acquire)
    }

    /// Records a fatal error and converts it for openraft. Only the first error is kept and logged.
    pub fn fail(&self, error: StorageError) -> std::io::Error {
        if self.failure.set(error.clone()).is_ok() {
            tracing::error!(group = self.group.0, %error, "stopping group after a fatal error");
        }
        std::io::Error::other(error)
    }

    pub fn failure(&self) -> Option<&StorageError> {
        self.failure.get()
    }
}
