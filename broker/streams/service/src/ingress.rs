//! Directs a stream's publishes to a proposal queue, and redirects them in order when the stream moves.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use crossbeam::sync::{ShardedLock, ShardedLockReadGuard};

use crate::proposer::ProposalQueue;

/// Node-wide lock that publishers hold shared, and that a redirect holds exclusively, so that no publish is being submitted
/// during it.
#[derive(Default)]
pub(crate) struct RedirectLock {
    inner: ShardedLock<()>,
    /// Number of redirects so far.
    redirects: AtomicU64,
}

/// A stream's current proposal queue.
pub(crate) struct StreamIngress {
    lock: Arc<RedirectLock>,
    proposals: ArcSwap<ProposalQueue>,
}

/// The redirect count at the time of a queue lookup. Detects whether the result may be stale.
pub(crate) struct RedirectEpoch<G = Arc<RedirectLock>> {
    lock: G,
    redirects: u64,
}

impl RedirectLock {
    fn block_redirects(&self) -> ShardedLockReadGuard<'_, ()> {
        // The lock guards no data, so poisoning is harmless.
        self.inner
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl StreamIngress {
    pub(crate) fn new(lock: Arc<RedirectLock>, proposals: Arc<ProposalQueue>) -> Self {
        Self {
            lock,
            proposals: ArcSwap::new(proposals),
        }
    }

    /// The current proposal queue, without taking the lock.
    pub(crate) fn proposals(&self) -> Guard<Arc<ProposalQueue>> {
        self.proposals.load()
    }

    /// Returns the current proposal queue and the epoch of this lookup. The stream may be redirected before the caller submits.
    pub(crate) fn lookup(&self) -> (Guard<Arc<ProposalQueue>>, RedirectEpoch<&Arc<RedirectLock>>) {
        let _guard = self.lock.block_redirects();
        let lock = &self.lock;
        let redirects = self.lock.redirects.load(Ordering::SeqCst);
        (self.proposals(), RedirectEpoch { lock, redirects })
    }

    /// Calls `publish` with the current proposal queue. Redirects wait meanwhile, so `publish` must not block.
    pub(crate) fn with_proposals<R>(&self, publish: impl FnOnce(&ProposalQueue) -> R) -> R {
        let _guard = self.lock.block_redirects();
        publish(&self.proposals())
    }

    /// Redirects publishes to `proposals`. `transfer` first moves the waiting publishes there; all publishers wait meanwhile, so
    /// it must not block.
    pub(crate) fn redirect(&self, proposals: &Arc<ProposalQueue>, transfer: impl FnOnce(&ProposalQueue)) {
        let _guard = self
            .lock
            .inner
            .write()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        transfer(proposals);
        self.lock.redirects.fetch_add(1, Ordering::SeqCst);
        self.proposals.store(Arc::clone(proposals));
    }
}

impl RedirectEpoch<&Arc<RedirectLock>> {
    pub(crate) fn into_owned(self) -> RedirectEpoch {
        RedirectEpoch {
            lock: Arc::clone(self.lock),
            redirects: self.redirects,
        }
    }
}

impl RedirectEpoch {
    pub(crate) fn is_same(&self, other: &RedirectEpoch<&Arc<RedirectLock>>) -> bool {
        Arc::ptr_eq(&self.lock, other.lock) && self.redirects == other.redirects
    }

    /// Blocks all redirects until the guard is dropped.
    pub(crate) fn block_redirects(&self) -> ShardedLockReadGuard<'_, ()> {
        self.lock.block_redirects()
    }

    /// Whether no stream has been redirected since this epoch was taken.
    pub(crate) fn is_current(&self) -> bool {
        self.lock.redirects.load(Ordering::SeqCst) == self.redirects
    }
}
