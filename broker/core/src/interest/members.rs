//! Member counts of queue groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::places::Places;

/// The member count of one queue group on one filter, on one worker or peer.
#[derive(Default)]
pub struct Members {
    count: AtomicU32,
    /// Peers that already have a change notification queued, and so need no further one.
    told: AtomicU64,
}

impl Members {
    pub(super) fn new(count: u32) -> Arc<Self> {
        Arc::new(Self {
            count: AtomicU32::new(count),
            told: AtomicU64::new(0),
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
    pub(crate) fn to_tell(&self, peers: Places) -> Places {
        peers & !self.told.fetch_or(peers, Ordering::AcqRel)
    }

    /// Records that a peer's notification was dequeued. A count read after this reflects all earlier changes, and later ones
    /// notify again.
    pub(crate) fn is_telling(&self, peer: Places) {
        self.told.fetch_and(!peer, Ordering::AcqRel);
    }
}
