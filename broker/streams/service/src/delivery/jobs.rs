//! Proposes the steps of a Raft group's *jobs*: message removals that are too large for one log entry.
//!
//! One step is in flight at a time, round-robin over the streams, so other commands never wait for more than one step.

use std::sync::Arc;
use std::task::Context;

use super::ConsumerEngine;
use crate::command::{Command, StreamId};
use crate::machine::View;
use crate::proposer::ProposalQueue;

/// Delay before the next removal step is proposed, after a proposal failed.
const RETRY_NS: u64 = 250_000_000;

impl ConsumerEngine {
    pub(super) fn poll_jobs(&mut self, cx: &mut Context<'_>) {
        let has_jobs = |view: &mut View| view.next_to_advance(StreamId::default()).is_some();
        if self.jobs.is_none() && self.parts.machine.with(has_jobs) {
            self.jobs = Some(Box::pin(self.run_jobs()));
        }
        if self
            .jobs
            .as_mut()
            .is_some_and(|jobs| jobs.as_mut().poll(cx).is_ready())
        {
            self.jobs = None;
        }
    }

    /// Returns a future that proposes removal steps until no stream of the group has an unfinished removal.
    fn run_jobs(&self) -> impl Future<Output = ()> + Send + use<> {
        let machine = Arc::clone(&self.parts.machine);
        let proposals = Arc::clone(&self.parts.proposals);
        let clock = Arc::clone(&self.parts.clock);
        let term = self.parts.term;
        async move {
            let mut last = StreamId::default();
            while let Some(stream) = machine.with(|view| view.next_to_advance(last)) {
                last = stream;
                let reply = proposals.submit_in_term(&Command::AdvanceJobs { stream }, term);
                if let Err(error) = ProposalQueue::outcome(reply).await {
                    tracing::debug!(stream = stream.0, %error, "removal of messages is delayed");
                    clock.sleep_until(clock.steady() + RETRY_NS).await;
                }
            }
        }
    }
}
