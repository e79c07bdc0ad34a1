//! Flushes the state store on a blocking thread.

use std::sync::Arc;

use mainstem_storage::{StateStore, StorageError};

use crate::coalesce::Coalescer;

/// Flushes the state store. Callers that arrive during a flush share the next one.
#[derive(Clone)]
pub struct Flusher {
    state: Arc<dyn StateStore>,
    flushes: Arc<Coalescer<Result<(), StorageError>>>,
}

impl Flusher {
    pub fn new(state: Arc<dyn StateStore>) -> Flusher {
        Flusher {
            state,
            flushes: Coalescer::new(),
        }
    }

    /// Returns once all earlier writes are durable.
    pub async fn flush(&self) -> Result<(), StorageError> {
        let task_failed = || Err(StorageError::Io("flush task failed".into()));
        let state = self.state.clone();
        let flush = move || {
            let state = state.clone();
            #[allow(clippy::disallowed_methods, reason = "one at a time for the node")]
            let flushed = tokio::task::spawn_blocking(move || state.flush());
            async move { flushed.await.unwrap_or_else(|_| task_failed()) }
        };
        self.flushes.join(flush).await.unwrap_or_else(task_failed)
    }
}
