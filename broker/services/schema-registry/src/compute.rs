//! Threads for parsing, comparing and converting, which can take long and need large stacks. They start on first use.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::{Code, Error};

type Job = Box<dyn FnOnce() + Send>;

static THREADS: AtomicUsize = AtomicUsize::new(2);

static JOBS: LazyLock<mpsc::Sender<Job>> = LazyLock::new(|| {
    let threads = THREADS.load(Ordering::Relaxed);
    let (sender, receiver) = mpsc::channel::<Job>(threads);
    let receiver = Arc::new(Mutex::new(receiver));
    for number in 0..threads {
        let receiver = Arc::clone(&receiver);
        let jobs = std::iter::from_fn(move || receiver.lock().blocking_recv());
        let builder = thread::Builder::new()
            .name(format!("schema-{number}"))
            .stack_size(mainstem_schema::STACK_SIZE);
        // If no thread starts, the channel closes and every call fails.
        let _ = builder.spawn(|| jobs.for_each(|job| drop(catch_unwind(AssertUnwindSafe(job)))));
    }
    sender
});

/// Sets the number of threads. Has no effect after the first job.
pub fn set_compute_threads(threads: usize) {
    THREADS.store(threads.max(1), Ordering::Relaxed);
}

/// Runs a job off the async runtime. Callers wait for a free thread, and a job is skipped if its caller was cancelled.
pub async fn compute<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let (sender, result) = oneshot::channel();
    let job: Job = Box::new(move || {
        if !sender.is_closed() {
            let _ = sender.send(job());
        }
    });
    drop(JOBS.send(job).await);
    result
        .await
        .map_err(|_| Code::Store.with_message("Internal error while processing a schema"))
}
