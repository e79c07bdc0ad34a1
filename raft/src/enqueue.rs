//! Enqueues a request immediately and lets the caller await its result later.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// A future that has been polled once.
pub enum Enqueued<T> {
    Ready(T),
    Pending(Pin<Box<dyn Future<Output = T> + Send>>),
}

/// Polls a future once. For a future that sends to openraft, this reserves its position in the channel even if the channel is
/// full, so requests are handled in call order.
pub fn enqueue_now<T>(future: impl Future<Output = T> + Send + 'static) -> Enqueued<T> {
    // Without `unconstrained`, a task that has exhausted its tokio budget would yield before reserving a position.
    let mut future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(tokio::task::unconstrained(future));
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Enqueued::Ready(value),
        Poll::Pending => Enqueued::Pending(future),
    }
}

impl<T: Send + 'static> Enqueued<T> {
    /// Passes the result to `callback`: immediately if it is ready, otherwise from a new task.
    pub fn then(self, callback: impl FnOnce(T) + Send + 'static) {
        match self {
            Enqueued::Ready(value) => callback(value),
            Enqueued::Pending(future) => drop(tokio::spawn(async move { callback(future.await) })),
        }
    }

    pub async fn wait(self) -> T {
        match self {
            Enqueued::Ready(value) => value,
            Enqueued::Pending(future) => future.await,
        }
    }
}
