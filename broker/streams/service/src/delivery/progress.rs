//! Replicates consumer progress in batches, with one proposal in flight at a time.

use std::collections::BTreeSet;
use std::future::Future;
use std::ops::Bound;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::attempts::ENDED_FLAG;
use super::consumer::{Consumer, InfoRequest, ProgressDelta};
use super::input::ConsumerKey;
use super::{ConsumerEngine, Timer};
use crate::command::{Command, Outcome, Progress};
use crate::error::Error;
use crate::proposer::ChunkResult;

/// Approximate maximum size of a progress proposal.
const MAX_PROPOSAL_BYTES: usize = 48 << 10;

/// Delay before proposing progress that no client is waiting for.
const LAZY_PROPOSAL_DELAY_NS: u64 = 250_000_000;

/// Time for which proposals and the affected consumers' deliveries pause after a failed proposal.
const RETRY_DELAY_NS: u64 = 250_000_000;

/// Maximum acks per consumer that are forwarded to the next leader. The same limit applies to queue readers' ownership claims on
/// unacknowledged messages. Any excess is lost, and the affected messages are redelivered.
const MAX_FORWARDED_ACKS: usize = 65_536;

/// The progress proposal in flight.
pub(super) struct Proposal {
    response: oneshot::Receiver<ChunkResult>,
    consumers: Vec<ProposedProgress>,
}

struct ProposedProgress {
    key: ConsumerKey,
    account: std::sync::Arc<str>,
    delta: ProgressDelta,
    is_reset: bool,
}

impl ConsumerEngine {
    /// Returns the stream sequences of the consumer's acknowledged messages whose acks are not committed yet.
    pub(super) fn uncommitted_acks(&self, key: ConsumerKey) -> impl Iterator<Item = u64> {
        let in_flight = self.proposal.iter().flat_map(|proposal| &proposal.consumers);
        let in_flight = in_flight
            .filter(move |proposed| proposed.key == key)
            .map(|proposed| &proposed.delta);
        let delta = in_flight.chain(self.consumers.get(&key).map(|consumer| &consumer.delta));
        delta
            .flat_map(|delta| &delta.acked)
            .flat_map(|&(first, last)| first..=last)
    }

    /// Handles the outcome of the progress proposal in flight, and starts the next proposal.
    pub(super) fn poll_progress(&mut self, cx: &mut Context<'_>) {
        loop {
            if let Some(proposal) = &mut self.proposal {
                let Poll::Ready(response) = Pin::new(&mut proposal.response).poll(cx) else {
                    return;
                };
                self.finish_proposal(response.ok().and_then(Result::ok));
            }
            if !self.propose(false) {
                return;
            }
        }
    }

    /// Proposes all consumer progress, whether urgent or not.
    pub(super) fn flush_progress(&mut self) {
        if self.proposal.is_none() {
            self.propose(true);
        } else {
            self.timers
                .set_no_later(Timer::Progress, self.now + LAZY_PROPOSAL_DELAY_NS);
        }
    }

    /// Responds to an info request once all acks that its response reflects are committed.
    pub(super) fn respond_when_committed(&mut self, key: ConsumerKey, request: InfoRequest) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return request.respond();
        };
        let takes_acks = consumer.takes_acks();
        if consumer.delta.moves_floor(takes_acks) {
            consumer.delta.info_requests.push(request);
            self.dirty.insert(key);
            return;
        }
        let mut in_flight = self
            .proposal
            .iter_mut()
            .flat_map(|proposal| &mut proposal.consumers);
        match in_flight.find(|proposed| proposed.key == key && proposed.delta.moves_floor(takes_acks)) {
            Some(proposed) => proposed.delta.info_requests.push(request),
            None => request.respond(),
        }
    }

    /// Proposes the consumers' unproposed progress. Unless `force` is set, proposes only if some progress is urgent. Returns
    /// whether a proposal was made.
    pub(super) fn propose(&mut self, force: bool) -> bool {
        // Progress is urgent for a stream that is moving out, because the move waits for the commit.
        let urgent = |key: &ConsumerKey| {
            let consumer = self.consumers.get(key);
            self.leaving_streams.contains(&key.0)
                || consumer.is_some_and(|consumer| {
                    // In a queue that rejects publishes when full, a committed delivery frees capacity.
                    consumer.delta.is_urgent()
                        || consumer.reset.is_some()
                        || (consumer.is_queue() && consumer.handle.stream().refuses_new())
                })
        };
        if self.proposal.is_some() || self.dirty.is_empty() {
            return false;
        }
        if self.now < self.progress_not_before {
            self.timers
                .set_no_later(Timer::Progress, self.progress_not_before);
            return false;
        }
        if !force && !self.dirty.iter().any(urgent) {
            self.timers
                .set_no_later(Timer::Progress, self.now + LAZY_PROPOSAL_DELAY_NS);
            return false;
        }
        self.has_format_8 = self.has_format_8 || (self.parts.format_version)() >= 8;
        let mut commands = Vec::new();
        let mut ends = Vec::new();
        let mut consumers = Vec::new();
        while commands.len() < MAX_PROPOSAL_BYTES
            && let Some(key) = pop_next(&mut self.dirty, self.last_proposed)
        {
            self.last_proposed = Some(key);
            let Some(consumer) = self.consumers.get_mut(&key) else {
                continue;
            };
            let mut delta = std::mem::take(&mut consumer.delta);
            if !self.has_format_8 {
                for pending in delta.pending.values_mut() {
                    pending.delivery_count &= !ENDED_FLAG;
                }
            }
            progress_command(consumer, &delta).encode(&mut commands);
            ends.push(commands.len() as u32);
            let account = consumer.handle.stream().account();
            consumers.push(ProposedProgress {
                key,
                account: account.clone(),
                delta,
                is_reset: false,
            });
            if let Some(reset) = &consumer.reset {
                Command::ResetConsumer {
                    stream: key.0,
                    consumer: key.1,
                    start_seq: reset.start_seq,
                }
                .encode(&mut commands);
                ends.push(commands.len() as u32);
                consumers.push(ProposedProgress {
                    key,
                    account: account.clone(),
                    delta: ProgressDelta::default(),
                    is_reset: true,
                });
            }
        }
        if ends.is_empty() {
            return false;
        }
        let response = self
            .parts
            .proposals
            .submit_encoded(commands, ends, self.parts.term);
        self.proposal = Some(Proposal { response, consumers });
        true
    }

    /// Completes the proposal in flight. `outcomes` is `None` if the proposal is not known to have committed.
    fn finish_proposal(&mut self, outcomes: Option<Vec<Outcome>>) {
        let Some(proposal) = self.proposal.take() else {
            return;
        };
        let Some(outcomes) = outcomes else {
            return self.retry_progress(proposal.consumers);
        };
        let mut outcomes = outcomes.into_iter();
        let is_moving =
            |_: &ProposedProgress| matches!(outcomes.next(), Some(Outcome::Refused(Error::Moving)));
        let (without_effect, consumers): (Vec<_>, Vec<_>) =
            proposal.consumers.into_iter().partition(is_moving);
        if !without_effect.is_empty() {
            self.retry_progress(without_effect);
        }
        for ProposedProgress {
            key,
            account,
            delta,
            is_reset,
        } in consumers
        {
            if is_reset {
                self.finish_reset(key);
            }
            let replies = delta.confirmations.into_iter().map(|(_, reply)| reply);
            for reply in replies.chain(delta.requeue_confirmations) {
                self.parts.events.on_ack_committed(&account, reply);
            }
            delta.info_requests.into_iter().for_each(InfoRequest::respond);
            for reply in delta.settlements {
                // The requester may have stopped waiting.
                let _ = reply.send(Ok(()));
            }
            if let Some(priorities) = self
                .consumers
                .get_mut(&key)
                .and_then(|active| active.kind.priorities_mut())
            {
                priorities.on_removed(&delta.acked);
            }
            let dead = self
                .consumers
                .get_mut(&key)
                .and_then(|active| active.kind.dead_letters_mut());
            if dead.is_some_and(|dead| dead.on_removed(&delta.acked) | dead.on_removed(&delta.deleted)) {
                self.make_ready(key);
            }
            if delta.reserve == 0 {
                continue;
            }
            if let Some(consumer) = self.consumers.get_mut(&key) {
                // Do not restore a sequence reservation that was released in the meantime; none of its messages were delivered.
                let reserved = delta.reserve.min(consumer.reservation.requested);
                consumer.reservation.committed = consumer.reservation.committed.max(reserved);
                self.make_ready(key);
            }
        }
    }

    /// Schedules the progress of a failed proposal to be proposed again. The retry is harmless if the proposal did commit after
    /// all.
    fn retry_progress(&mut self, consumers: Vec<ProposedProgress>) {
        self.progress_not_before = self.now + RETRY_DELAY_NS;
        self.timers
            .set_no_later(Timer::Progress, self.progress_not_before);
        for ProposedProgress { key, delta, .. } in consumers {
            if let Some(consumer) = self.consumers.get_mut(&key) {
                consumer.reservation.requested = consumer.reservation.committed;
                consumer.pace.not_before = self.now + RETRY_DELAY_NS;
                consumer.delta.merge_older(delta);
                self.dirty.insert(key);
            }
            self.arm_timer(key);
        }
    }

    /// Ends all waiting pull requests with a shutdown status, so that clients send them again.
    pub(crate) fn end_all_requests(&mut self) {
        for consumer in self.consumers.values_mut() {
            for request in consumer.waiting.requests.drain(..) {
                let status = request.shutdown_status();
                self.parts
                    .events
                    .send_status(&request.to, &consumer.handle, &status);
            }
        }
    }

    /// Handles the loss of leadership. Puts uncommitted acks, queue readers' ownership claims and the unfulfilled part of waiting
    /// pull requests back into the engine's inbox, from which they are forwarded to the new leader.
    pub(super) fn step_down(mut self) {
        if let Some(proposal) = self.proposal.take() {
            self.retry_progress(proposal.consumers);
        }
        // The readers of share consumers are not forwarded: they get an error, and contact the new leader themselves.
        self.consumers.retain(|_, consumer| !consumer.is_share());
        for consumer in self.consumers.values_mut() {
            let delta = std::mem::take(&mut consumer.delta);
            for ack in delta
                .into_acks(consumer.config.ack_policy)
                .take(MAX_FORWARDED_ACKS)
            {
                self.parts.inbox.ack(consumer.key.0, consumer.handle.name(), ack);
            }
            let stream = consumer.handle.stream();
            let name = consumer.handle.name();
            if let Some(queue) = consumer.kind.queue() {
                let claims = queue.owners.claims(&consumer.pending).take(MAX_FORWARDED_ACKS);
                for ack in claims.chain(queue.dead_letters.rejection_acks()) {
                    self.parts.inbox.ack(consumer.key.0, name, ack);
                }
            }
            let standby = consumer
                .kind
                .queue_mut()
                .into_iter()
                .flat_map(|queue| queue.take_standby());
            for request in consumer.waiting.requests.drain(..).chain(standby) {
                self.parts.inbox.pull(stream, name, request.remainder(self.now));
            }
        }
    }

    /// Shuts the engine down: ends waiting pull requests and commits all consumer progress.
    pub(super) async fn finish(mut self) {
        self.end_all_requests();
        for consumer in self.consumers.values_mut() {
            if consumer.release_reservation() {
                self.dirty.insert(consumer.key);
            }
        }
        loop {
            if let Some(proposal) = &mut self.proposal {
                let response = Pin::new(&mut proposal.response).await;
                self.finish_proposal(response.ok().and_then(Result::ok));
            }
            if !self.propose(true) {
                break;
            }
        }
        // Drop queued input, which closes the response channels of its senders.
        while self.parts.inbox.queue().pop().is_some() {}
    }
}

/// Pops the next key after `last`, wrapping around, so that no consumer starves when proposals are full.
fn pop_next(dirty: &mut BTreeSet<ConsumerKey>, last: Option<ConsumerKey>) -> Option<ConsumerKey> {
    let after_last = last.and_then(|last| {
        dirty
            .range((Bound::Excluded(last), Bound::Unbounded))
            .next()
            .copied()
    });
    let next = after_last.or_else(|| dirty.first().copied())?;
    dirty.take(&next)
}

fn progress_command(consumer: &Consumer, delta: &ProgressDelta) -> Command {
    Command::Progress(Progress {
        stream: consumer.key.0,
        consumer: consumer.key.1,
        delivered: consumer.delivered,
        reserved: delta.reserve.max(consumer.reservation.committed),
        pending: delta.pending.values().cloned().collect(),
        acked: [&delta.acked[..], &delta.deleted].concat(),
        abandoned: delta.abandoned.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ConsumerId, StreamId};

    #[test]
    fn always_dirty_consumer_does_not_starve_others() {
        let key = |number| (StreamId(1), ConsumerId(number));
        let mut dirty = BTreeSet::from([key(1), key(2), key(3)]);
        let mut last = None;
        let mut turns = Vec::new();
        for _ in 0..4 {
            last = pop_next(&mut dirty, last);
            turns.extend(last.map(|(_, consumer)| consumer.0));
            dirty.insert(key(1));
        }
        assert_eq!(turns, [1, 2, 3, 1]);
    }
}
