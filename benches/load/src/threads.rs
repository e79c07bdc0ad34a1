//! Helpers for the threads of a run.

use std::thread::{self, ScopedJoinHandle};

use anyhow::{Result, anyhow};

use crate::poll::sleep;
use crate::progress::PROGRESS_INTERVAL;

/// Joins `threads`, calling `show` periodically while they run.
///
/// # Errors
/// A thread failed or panicked.
pub fn join_all<T>(threads: Vec<ScopedJoinHandle<'_, Result<T>>>, show: impl Fn()) -> Result<Vec<T>> {
    while threads.iter().any(|thread| !thread.is_finished()) {
        sleep(PROGRESS_INTERVAL);
        show();
    }
    threads
        .into_iter()
        .map(|thread| {
            thread
                .join()
                .map_err(|_| anyhow!("a thread panicked"))
                .and_then(|result| result)
        })
        .collect()
}

/// Number of sockets per thread. Senders and receivers each get half as many threads as there are cores, because the broker
/// needs CPU too.
#[must_use]
pub fn sockets_per_thread(sockets: usize) -> usize {
    let threads = thread::available_parallelism()
        .map_or(1, |cores| cores.get() / 2)
        .max(1);
    sockets.div_ceil(threads).max(1)
}
