//! Member counts of queue groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::destinations::Destinations;

/// The member count of one queue group on one filter, on one worker or peer.
#[derive(Default)]
pub struct Members {
    count: AtomicU32,
    /// Peers that already have a change notification queued, and so need no further one.
    notified: AtomicU64,
}

impl Members {
    pub(super) fn new(count: u32) -> Arc<Self> {
        Arc::new(Self {
            count: AtomicU32::new(count),
            notified: AtomicU64::new(0),
        })
    }

    #[inline]
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, count: u32) {
        self.count.store(count, Ordering::Relaxed);
    }

    pub(crate) fn add(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove(&self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Marks `peers` as notified of a change, and returns those that were not already.
    pub(crate) fn mark_notified(&self, peers: Destinations) -> Destinations {
        peers & !self.notified.fetch_or(peers, Ordering::AcqRel)
    }

    /// Records that a peer's notification was dequeued. A count read after this reflects all earlier changes, and later ones
    /// notify again.
    pub(crate) fn clear_notified(&self, peer: Destinations) {
        self.notified.fetch_and(!peer, Ordering::AcqRel);
    }
}
