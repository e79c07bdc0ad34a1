//! Quiesces the engine before a leadership transfer: it stops processing input and delivering, and commits all progress. The
//! next leader then knows exactly what was delivered and acknowledged, and delivers nothing twice.

use std::sync::Arc;
use std::task::Context;

use super::Engine;
use super::input::Desk;

/// An engine's quiescence state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rest {
    #[default]
    Awake,
    Asked,
    /// All progress is committed.
    Settled,
}

/// Keeps the engine quiesced until dropped.
pub(crate) struct Resting(Desk);

impl Drop for Resting {
    fn drop(&mut self) {
        self.0.rest.send_replace(Rest::Awake);
        self.0.wake();
    }
}

impl Desk {
    /// Requests that the engine quiesce.
    pub(crate) fn rest(&self) -> Resting {
        self.rest.send_replace(Rest::Asked);
        self.wake();
        Resting(self.clone())
    }

    pub(super) fn rests(&self) -> bool {
        *self.rest.borrow() != Rest::Awake
    }

    fn has_settled(&self) {
        let settle = |rest: &mut Rest| {
            let is_asked = *rest == Rest::Asked;
            if is_asked {
                *rest = Rest::Settled;
            }
            is_asked
        };
        self.rest.send_if_modified(settle);
    }
}

impl Resting {
    /// Waits until all of the engine's progress is committed.
    pub(crate) async fn settled(&self) {
        let mut rest = Arc::clone(&self.0.rest).subscribe();
        // Cannot fail: `self` keeps the sender alive.
        let _ = rest.wait_for(|rest| *rest == Rest::Settled).await;
    }
}

impl Engine {
    /// Runs one turn of a quiescing engine: releases reservations and commits progress.
    pub(super) fn poll_rest(&mut self, cx: &mut Context<'_>) {
        for consumer in self.consumers.values_mut() {
            if consumer.takes_back_reserved() {
                self.dirty.insert(consumer.key);
            }
        }
        self.poll_progress(cx);
        while self.proposal.is_none() && self.propose(true) {
            self.poll_progress(cx);
        }
        if self.proposal.is_none() {
            self.parts.desk.has_settled();
        }
    }
}
