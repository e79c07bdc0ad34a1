//! Serializes changes to a stream, by name.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Number of locks that names are hashed to.
const PLACES: usize = 64;

/// Async locks for stream and consumer changes, striped by account and stream name.
pub(crate) struct Turns(Vec<Semaphore>);

impl Turns {
    pub(crate) fn new() -> Self {
        Self((0..PLACES).map(|_| Semaphore::new(1)).collect())
    }

    /// Locks a stream's stripe until the permit is dropped.
    pub(crate) async fn of(&self, account: &str, stream: &str) -> Option<SemaphorePermit<'_>> {
        let place = FixedState::default().hash_one((account, stream)) as usize % PLACES;
        // The semaphore is never closed.
        self.0[place].acquire().await.ok()
    }
}
