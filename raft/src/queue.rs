//! Enqueues a request immediately and lets the caller await its result later.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// A future that has been polled once.
pub enum Begun<T> {
    Done(T),
    Waits(Pin<Box<dyn Future<Output = T> + Send>>),
}

/// Polls a future once. For a future that sends to openraft, this reserves its position in the channel even if the channel is
/// full, so requests are handled in call order.
pub fn begin<T>(future: impl Future<Output = T> + Send + 'static) -> Begun<T> {
    // Without `unconstrained`, a task that has exhausted its tokio budget would yield before reserving a position.
    let mut future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(tokio::task::unconstrained(future));
    match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Begun::Done(value),
        Poll::Pending => Begun::Waits(future),
    }
}

impl<T: Send + 'static> Begun<T> {
    /// Passes the result to `callback`: immediately if it is ready, otherwise from a new task.
    pub fn then(self, use_it: impl FnOnce(T) + Send + 'static) {
        match self {
            Begun::Done(value) => use_it(value),
            Begun::Waits(future) => drop(tokio::spawn(async move { use_it(future.await) })),
        }
    }

    pub async fn wait(self) -> T {
        match self {
            Begun::Done(value) => value,
            Begun::Waits(future) => future.await,
        }
    }
}
