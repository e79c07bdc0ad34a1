//! Asynchronous work that pauses a session's commands until it completes.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use mainstem_core::Conn;

use crate::{Connection, Session};

/// Runs on the connection's worker when a [`Step`] completes.
pub type Continuation<S> = Box<dyn FnOnce(&Connection<S>, &Rc<Conn>) -> Result<(), <S as Session>::Close>>;

/// Asynchronous work that pauses the connection's frames until it completes.
pub struct Step<S: Session>(Pin<Box<dyn Future<Output = Continuation<S>>>>);

impl<S: Session> Step<S> {
    pub fn new(step: impl Future<Output = Continuation<S>> + 'static) -> Self {
        Self(Box::pin(step))
    }

    /// Lets the worker's other connections run before `then`.
    pub fn next_turn(then: Continuation<S>) -> Self {
        Self::new(async move {
            tokio::task::yield_now().await;
            then
        })
    }
}

impl<S: Session> Connection<S> {
    /// Implements [`Session::poll_resume`] for a session that keeps its step in `slot`. `flush` runs after a step's continuation.
    pub fn poll_step(
        &self,
        conn: &Rc<Conn>,
        cx: &mut Context<'_>,
        slot: impl FnOnce(&mut S) -> &mut Option<Step<S>>,
        flush: impl FnOnce(),
    ) -> Poll<()> {
        let then = {
            let mut session = self.session.borrow_mut();
            let slot = slot(&mut session);
            let Some(step) = slot else {
                // There is no step, so the session is paused for another reason. The code that ends that pause wakes the
                // connection.
                return if session.is_paused() {
                    Poll::Pending
                } else {
                    Poll::Ready(())
                };
            };
            let then = ready!(step.0.as_mut().poll(cx));
            *slot = None;
            then
        };
        if let Err(reason) = then(self, conn) {
            self.close(reason);
        }
        flush();
        self.local.worker.finish_batch();
        Poll::Ready(())
    }
}
