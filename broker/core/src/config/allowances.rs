//! The sizes of caches and buffers that have no setting.
//!
//! Memory belongs to the process, so these are process-wide. The memory plan lowers them at startup, before any of them is read.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Commands that wait to be proposed, over all Raft groups.
pub static PENDING_WRITES: Allowance = Allowance::new(1 << 30);
/// Messages that sources have received over leaf links, and that wait to be stored.
pub static LEAF_SOURCES: Allowance = Allowance::new(256 << 20);
/// Messages of atomic batches that are not committed yet.
pub static ATOMIC_BATCHES: Allowance = Allowance::new(256 << 20);
/// The bodies of queued and running JetStream API requests.
pub static API_REQUESTS: Allowance = Allowance::new(64 << 20);
pub static KAFKA_FETCH_SESSIONS: Allowance = Allowance::new(64 << 20);
/// Parsed schemas.
pub static SCHEMA_CACHE: Allowance = Allowance::new(128 << 20);
/// The samples for the console's charts.
pub static HISTORY: Allowance = Allowance::new(36 << 20);
/// The unchanged subjects that each Raft group caches.
pub static SUBJECTS_PER_GROUP: Allowance = Allowance::new(25 << 20);
/// The empty output buffers that each worker keeps.
pub static BUFFER_POOL_PER_WORKER: Allowance = Allowance::new(8 << 20);

/// A limit in bytes, and the use that its owner reports. The owner enforces the limit.
#[derive(Debug)]
pub struct Allowance {
    limit: AtomicUsize,
    used: AtomicUsize,
}

impl Allowance {
    const fn new(limit: usize) -> Self {
        Self {
            limit: AtomicUsize::new(limit),
            used: AtomicUsize::new(0),
        }
    }

    #[inline]
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    pub fn lower_to(&self, bytes: usize) {
        self.limit.fetch_min(bytes, Relaxed);
    }

    #[inline]
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Records that one owner's use has changed from `before` to `after` bytes.
    #[inline]
    pub fn record(&self, before: usize, after: usize) {
        if before != after {
            self.used.fetch_add(after.wrapping_sub(before), Relaxed);
        }
    }
}
