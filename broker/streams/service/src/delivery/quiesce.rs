//! Quiesces the consumer engine before a leadership transfer: the engine stops processing input and delivering, and commits all
//! progress. The next leader then knows exactly what was delivered and acknowledged, and delivers nothing twice.

use std::sync::Arc;
use std::task::Context;

use super::ConsumerEngine;
use super::input::EngineInbox;

/// An engine's quiescence state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Quiescence {
    #[default]
    Running,
    Requested,
    /// The engine has stopped delivering, and all consumer progress is committed.
    Quiesced,
}

/// Keeps the engine quiesced until dropped.
pub(crate) struct QuiesceGuard(EngineInbox);

impl Drop for QuiesceGuard {
    fn drop(&mut self) {
        self.0.quiescence.send_replace(Quiescence::Running);
        self.0.wake();
    }
}

impl EngineInbox {
    /// Requests that the engine quiesce.
    pub(crate) fn quiesce(&self) -> QuiesceGuard {
        self.quiescence.send_replace(Quiescence::Requested);
        self.wake();
        QuiesceGuard(self.clone())
    }

    pub(super) fn is_quiescing(&self) -> bool {
        *self.quiescence.borrow() != Quiescence::Running
    }

    fn mark_quiesced(&self) {
        let complete = |state: &mut Quiescence| {
            let is_requested = *state == Quiescence::Requested;
            if is_requested {
                *state = Quiescence::Quiesced;
            }
            is_requested
        };
        self.quiescence.send_if_modified(complete);
    }
}

impl QuiesceGuard {
    /// Waits until all of the engine's progress is committed.
    pub(crate) async fn quiesced(&self) {
        let mut state = Arc::clone(&self.0.quiescence).subscribe();
        // Cannot fail: `self` keeps the sender alive.
        let _ = state.wait_for(|state| *state == Quiescence::Quiesced).await;
    }
}

impl ConsumerEngine {
    /// Runs one event loop iteration of a quiescing engine: releases reserved sequences and commits consumer progress.
    pub(super) fn poll_quiesce(&mut self, cx: &mut Context<'_>) {
        for consumer in self.consumers.values_mut() {
            if consumer.release_reservation() {
                self.dirty.insert(consumer.key);
            }
        }
        self.poll_progress(cx);
        while self.proposal.is_none() && self.propose(true) {
            self.poll_progress(cx);
        }
        if self.proposal.is_none() {
            self.parts.inbox.mark_quiesced();
        }
    }
}
