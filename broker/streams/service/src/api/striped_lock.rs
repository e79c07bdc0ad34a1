//! Serializes changes to a stream, by name.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Number of locks that names are hashed to.
const STRIPES: usize = 64;

/// Async locks for stream and consumer changes, striped by account and stream name.
pub(crate) struct StripedLock(Vec<Semaphore>);

impl StripedLock {
    pub(crate) fn new() -> Self {
        Self((0..STRIPES).map(|_| Semaphore::new(1)).collect())
    }

    /// Locks a stream's stripe until the permit is dropped.
    pub(crate) async fn lock(&self, account: &str, stream: &str) -> Option<SemaphorePermit<'_>> {
        let stripe = FixedState::default().hash_one((account, stream)) as usize % STRIPES;
        // The semaphore is never closed.
        self.0[stripe].acquire().await.ok()
    }
}
