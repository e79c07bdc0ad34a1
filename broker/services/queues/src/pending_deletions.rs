//! Tracks queues that may be about to be deleted because a consumer or connection on this node has left.
//!
//! Deletion happens shortly after the client gets its response. A redeclaration in between must wait for it; otherwise the
//! client would get the doomed queue and lose everything that it published there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep};

/// Maximum wait for pending deletions, and the polling interval.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Account, queue and sequence number. Each deletion has two keys: one with its queue, and one without for account-wide waits.
type DeletionKey = (Box<str>, Option<Box<str>>, u64);

#[derive(Default)]
pub struct PendingDeletions {
    next_number: AtomicU64,
    pending: Mutex<BTreeSet<DeletionKey>>,
}

/// Marks a deletion as pending until dropped.
pub struct PendingDeletion {
    deletions: Arc<PendingDeletions>,
    keys: [DeletionKey; 2],
}

impl PendingDeletions {
    pub fn begin(self: &Arc<Self>, account: &str, queue: &str) -> PendingDeletion {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let keys = [Some(queue.into()), None].map(|queue| (account.into(), queue, number));
        self.lock().extend(keys.clone());
        PendingDeletion {
            deletions: Arc::clone(self),
            keys,
        }
    }

    /// Waits for the deletions already pending for `queue`, or for the whole account if `None`.
    pub async fn wait(&self, account: &str, queue: Option<&str>) {
        let key = |number| -> DeletionKey { (account.into(), queue.map(Into::into), number) };
        let begun = key(0)..key(self.next_number.load(Ordering::Relaxed));
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.lock().range(begun.clone()).next().is_some() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<DeletionKey>> {
        self.pending.lock()
    }
}

impl Drop for PendingDeletion {
    fn drop(&mut self) {
        let mut pending = self.deletions.lock();
        for key in &self.keys {
            pending.remove(key);
        }
    }
}
