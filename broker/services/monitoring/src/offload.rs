//! Polls endpoints and metric sources on blocking threads.
//!
//! An endpoint or source may wait for a lock that a stuck component holds. On an async runtime thread, that wait would also block
//! the health probes and the endpoints that report the problem.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use tokio::sync::{Notify, Semaphore};

/// Runs futures that may block. A blocked future keeps its permit even after its caller gives up, which bounds the thread count.
pub(crate) struct Offload(Arc<Semaphore>);

impl Offload {
    pub(crate) fn new(slots: usize) -> Self {
        Self(Arc::new(Semaphore::new(slots)))
    }

    /// Waits for a slot, and runs `work`. Returns `None` if it panicked or the runtime is shutting down.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let slot = Arc::clone(&self.0).acquire_owned().await.ok()?;
        let mut work = Box::pin(async move {
            let _slot = slot;
            work.await
        });
        let ready = Arc::new(Ready::default());
        loop {
            let waker = Waker::from(Arc::clone(&ready));
            let poll = move || (work.as_mut().poll(&mut Context::from_waker(&waker)), work);
            #[allow(clippy::disallowed_methods, reason = "one thread for each slot")]
            let polled = tokio::task::spawn_blocking(poll).await;
            match polled.ok()? {
                (Poll::Ready(output), _) => return Some(output),
                (Poll::Pending, unfinished) => work = unfinished,
            }
            ready.0.notified().await;
        }
    }
}

/// Signals that the future can be polled again.
#[derive(Default)]
struct Ready(Notify);

impl Wake for Ready {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
