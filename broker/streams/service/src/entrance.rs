//! Where publishes to a stream go in.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use crossbeam::sync::{ShardedLock, ShardedLockReadGuard};

use crate::proposer::Door;

/// What all entrances of a node share: while one of them changes, nothing is on its way in.
#[derive(Default)]
pub(crate) struct Gate {
    passing: ShardedLock<()>,
    /// How often an entrance changed.
    changes: AtomicU64,
}

/// The door that publishes go in by.
pub(crate) struct Entrance {
    gate: Arc<Gate>,
    door: ArcSwap<Door>,
}

/// When a door was looked up.
pub(crate) struct Moment<G = Arc<Gate>> {
    gate: G,
    changes: u64,
}

impl Gate {
    fn pass(&self) -> ShardedLockReadGuard<'_, ()> {
        // Nothing is in the lock that a panic could leave half done.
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

    /// The door now.
    pub(crate) fn door(&self) -> Guard<Arc<Door>> {
        self.door.load()
    }

    /// The door, and when it was the one: it may be another one when publishes are handed over.
    pub(crate) fn look(&self) -> (Guard<Arc<Door>>, Moment<&Arc<Gate>>) {
        let _passing = self.gate.pass();
        let (gate, changes) = (&self.gate, self.gate.changes.load(Ordering::SeqCst));
        (self.door(), Moment { gate, changes })
    }

    /// Goes in. Whoever changes the door waits meanwhile: `publish` must not wait.
    pub(crate) fn enter<R>(&self, publish: impl FnOnce(&Door) -> R) -> R {
        let _passing = self.gate.pass();
        publish(&self.door())
    }

    /// Publishes go in by `door` from now on. `hand_over` takes there what waits at the one before; nobody publishes
    /// meanwhile, so it must not wait.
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

    /// No entrance changes before the answer is dropped.
    pub(crate) fn pass(&self) -> ShardedLockReadGuard<'_, ()> {
        self.gate.pass()
    }

    /// No entrance has changed since.
    pub(crate) fn is_now(&self) -> bool {
        self.gate.changes.load(Ordering::SeqCst) == self.changes
    }
}
