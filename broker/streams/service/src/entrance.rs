//! Directs a stream's publishes to a proposal queue, and redirects them in order when the stream moves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use crossbeam::sync::{ShardedLock, ShardedLockReadGuard};

use crate::proposer::Door;

/// Node-wide lock that publishers hold shared, and that a redirect holds exclusively, so that no publish is being submitted
/// during it.
#[derive(Default)]
pub(crate) struct Gate {
    passing: ShardedLock<()>,
    /// Number of redirects so far.
    changes: AtomicU64,
}

/// A stream's current proposal queue.
pub(crate) struct Entrance {
    gate: Arc<Gate>,
    door: ArcSwap<Door>,
}

/// The redirect count at the time of a queue lookup. Detects whether the result may be stale.
pub(crate) struct Moment<G = Arc<Gate>> {
    gate: G,
    changes: u64,
}

impl Gate {
    fn pass(&self) -> ShardedLockReadGuard<'_, ()> {
        // The lock guards no data, so poisoning is harmless.
        self.passing
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl Entrance {
    pub(crate) fn new(gate: Arc<Gate>, door: Arc<Door>) -> Self {
        Self {
            gate,
            door: ArcSwap::new(door),
        }
    }

    /// The current proposal queue, without taking the lock.
    pub(crate) fn door(&self) -> Guard<Arc<Door>> {
        self.door.load()
    }

    /// Returns the current proposal queue and the epoch of this lookup. The stream may be redirected before the caller submits.
    pub(crate) fn look(&self) -> (Guard<Arc<Door>>, Moment<&Arc<Gate>>) {
        let _passing = self.gate.pass();
        let (gate, changes) = (&self.gate, self.gate.changes.load(Ordering::SeqCst));
        (self.door(), Moment { gate, changes })
    }

    /// Calls `publish` with the current proposal queue. Redirects wait meanwhile, so `publish` must not block.
    pub(crate) fn enter<R>(&self, publish: impl FnOnce(&Door) -> R) -> R {
        let _passing = self.gate.pass();
        publish(&self.door())
    }

    /// Redirects publishes to `proposals`. `transfer` first moves the waiting publishes there; all publishers wait meanwhile, so
    /// it must not block.
    pub(crate) fn change(&self, door: &Arc<Door>, hand_over: impl FnOnce(&Door)) {
        let _alone = self
            .gate
            .passing
            .write()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        hand_over(door);
        self.gate.changes.fetch_add(1, Ordering::SeqCst);
        self.door.store(Arc::clone(door));
    }
}

impl Moment<&Arc<Gate>> {
    pub(crate) fn keep(self) -> Moment {
        Moment {
            gate: Arc::clone(self.gate),
            changes: self.changes,
        }
    }
}

impl Moment {
    pub(crate) fn is_same(&self, other: &Moment<&Arc<Gate>>) -> bool {
        Arc::ptr_eq(&self.gate, other.gate) && self.changes == other.changes
    }

    /// Blocks all redirects until the guard is dropped.
    pub(crate) fn pass(&self) -> ShardedLockReadGuard<'_, ()> {
        self.gate.pass()
    }

    /// Whether no stream has been redirected since.
    pub(crate) fn is_now(&self) -> bool {
        self.gate.changes.load(Ordering::SeqCst) == self.changes
    }
}
