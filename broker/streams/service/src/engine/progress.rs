//! Replicates consumer progress in batches, with one proposal in flight at a time.

use std::collections::BTreeSet;
use std::future::Future;
use std::ops::Bound;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::consumer::{Asked, Consumer, News};
use super::input::Key;
use super::{Engine, Timer};
use crate::command::{Command, Outcome, Progress};
use crate::error::Error;
use crate::proposer::Answer;

/// Approximate maximum size of a progress proposal.
const PROPOSAL_BYTES: usize = 48 << 10;

/// Delay before proposing progress that no client is waiting for.
const LAZY_NS: u64 = 250_000_000;

/// Time for which proposals and the affected consumers' deliveries pause after a failed proposal.
const FAILED_NS: u64 = 250_000_000;

/// Maximum acks, and claims, per consumer that are forwarded to the next leader. The rest are lost, and their messages are
/// redelivered.
const ACKS_BACK: usize = 65_536;

/// The progress proposal in flight.
pub(super) struct Proposal {
    answer: oneshot::Receiver<Answer>,
    consumers: Vec<Proposed>,
}

struct Proposed {
    key: Key,
    account: std::sync::Arc<str>,
    news: News,
    is_reset: bool,
}

impl Engine {
    /// Sequences that the consumer has acknowledged, but whose acks are not committed yet.
    pub(super) fn done_uncommitted(&self, key: Key) -> impl Iterator<Item = u64> {
        let in_flight = self.proposal.iter().flat_map(|proposal| &proposal.consumers);
        let in_flight = in_flight.filter(move |of| of.key == key).map(|of| &of.news);
        let news = in_flight.chain(self.consumers.get(&key).map(|consumer| &consumer.news));
        news.flat_map(|news| &news.done)
            .flat_map(|&(first, last)| first..=last)
    }

    /// Handles the outcome of the proposal in flight, and starts the next one.
    pub(super) fn poll_progress(&mut self, cx: &mut Context<'_>) {
        loop {
            if let Some(proposal) = &mut self.proposal {
                let Poll::Ready(answer) = Pin::new(&mut proposal.answer).poll(cx) else {
                    return;
                };
                self.settle(answer.ok().and_then(Result::ok));
            }
            if !self.propose(false) {
                return;
            }
        }
    }

    /// Proposes all progress, including the non-urgent.
    pub(super) fn flush_progress(&mut self) {
        if self.proposal.is_none() {
            self.propose(true);
        } else {
            self.timers.no_later(Timer::Progress, self.now_ns + LAZY_NS);
        }
    }

    /// Responds to an info request once all acks that its response reflects are committed.
    pub(super) fn tell_when_committed(&mut self, key: Key, asked: Asked) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return asked.answer();
        };
        let takes_acks = consumer.takes_acks();
        if consumer.news.moves_floor(takes_acks) {
            consumer.news.asked.push(asked);
            self.dirty.insert(key);
            return;
        }
        let mut in_flight = self
            .proposal
            .iter_mut()
            .flat_map(|proposal| &mut proposal.consumers);
        match in_flight.find(|proposed| proposed.key == key && proposed.news.moves_floor(takes_acks)) {
            Some(proposed) => proposed.news.asked.push(asked),
            None => asked.answer(),
        }
    }

    /// Proposes the progress of dirty consumers. Unless `force` is set, does so only if some of it is urgent. Returns whether a
    /// proposal was made.
    pub(super) fn propose(&mut self, lazy: bool) -> bool {
        // Progress is urgent for a stream that is moving out, because the move waits for it.
        let urgent = |key: &Key| {
            let consumer = self.consumers.get(key);
            self.leaving.contains(&key.0)
                || consumer.is_some_and(|consumer| {
                    // In a queue that rejects publishes when full, a committed delivery frees capacity.
                    consumer.news.is_urgent()
                        || consumer.reset.is_some()
                        || (consumer.owners.is_some() && consumer.handle.stream().refuses_new())
                })
        };
        if self.proposal.is_some() || self.dirty.is_empty() {
            return false;
        }
        if self.now_ns < self.progress_not_before_ns {
            self.timers.no_later(Timer::Progress, self.progress_not_before_ns);
            return false;
        }
        if !lazy && !self.dirty.iter().any(urgent) {
            self.timers.no_later(Timer::Progress, self.now_ns + LAZY_NS);
            return false;
        }
        let (mut commands, mut ends, mut consumers) = (Vec::new(), Vec::new(), Vec::new());
        while commands.len() < PROPOSAL_BYTES
            && let Some(key) = pop_next(&mut self.dirty, self.last_proposed)
        {
            self.last_proposed = Some(key);
            let Some(consumer) = self.consumers.get_mut(&key) else {
                continue;
            };
            let news = std::mem::take(&mut consumer.news);
            progress(consumer, &news).encode(&mut commands);
            ends.push(commands.len() as u32);
            let account = consumer.handle.stream().account();
            consumers.push(Proposed {
                key,
                account: account.clone(),
                news,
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
                consumers.push(Proposed {
                    key,
                    account: account.clone(),
                    news: News::default(),
                    is_reset: true,
                });
            }
        }
        if ends.is_empty() {
            return false;
        }
        let answer = self.parts.door.submit_encoded(commands, ends, self.parts.term);
        self.proposal = Some(Proposal { answer, consumers });
        true
    }

    /// Completes the proposal in flight. `outcomes` is `None` if it is not known to have committed.
    fn settle(&mut self, outcomes: Option<Vec<Outcome>>) {
        let Some(proposal) = self.proposal.take() else {
            return;
        };
        let Some(outcomes) = outcomes else {
            return self.take_back(proposal.consumers);
        };
        let mut outcomes = outcomes.into_iter();
        let is_moving = |_: &Proposed| matches!(outcomes.next(), Some(Outcome::Refused(Error::Moving)));
        let (without_effect, consumers): (Vec<_>, Vec<_>) =
            proposal.consumers.into_iter().partition(is_moving);
        if !without_effect.is_empty() {
            self.take_back(without_effect);
        }
        for Proposed {
            key,
            account,
            news,
            is_reset,
        } in consumers
        {
            if is_reset {
                self.finish_reset(key);
            }
            for (_, reply) in news.confirm {
                self.parts.outlet.confirmed(&account, reply);
            }
            news.asked.into_iter().for_each(Asked::answer);
            if let Some(ranks) = self.consumers.get_mut(&key).and_then(|of| of.ranks.as_mut()) {
                ranks.are_gone(&news.done);
            }
            let dead = self.consumers.get_mut(&key).and_then(|of| of.dead.as_mut());
            if dead.is_some_and(|dead| dead.are_gone(&news.done) | dead.are_gone(&news.gone)) {
                self.make_ready(key);
            }
            if news.reserve == 0 {
                continue;
            }
            if let Some(consumer) = self.consumers.get_mut(&key) {
                // Do not restore a reservation that was released in the meantime; none of it was delivered.
                let reserved = news.reserve.min(consumer.reserving);
                consumer.reserved = consumer.reserved.max(reserved);
                self.make_ready(key);
            }
        }
    }

    /// Schedules the progress of a failed proposal to be proposed again. This is harmless if it did commit after all.
    fn take_back(&mut self, consumers: Vec<Proposed>) {
        self.progress_not_before_ns = self.now_ns + FAILED_NS;
        self.timers.no_later(Timer::Progress, self.progress_not_before_ns);
        for Proposed { key, news, .. } in consumers {
            if let Some(consumer) = self.consumers.get_mut(&key) {
                consumer.reserving = consumer.reserved;
                consumer.pace.not_before_ns = self.now_ns + FAILED_NS;
                consumer.news.put_before(news);
                self.dirty.insert(key);
            }
            self.arm(key);
        }
    }

    /// Ends all waiting pull requests with a shutdown status, so that clients send them again.
    pub(crate) fn end_all_requests(&mut self) {
        for consumer in self.consumers.values_mut() {
            for request in consumer.waiting.requests.drain(..) {
                let status = request.shutdown();
                self.parts.outlet.status(&request.to, &consumer.handle, &status);
            }
        }
    }

    /// Handles the loss of leadership. Returns uncommitted acks, claims and the remaining demand of waiting pulls to the inbox,
    /// from which they are forwarded to the new leader.
    pub(super) fn resign(mut self) {
        if let Some(proposal) = self.proposal.take() {
            self.take_back(proposal.consumers);
        }
        for consumer in self.consumers.values_mut() {
            let news = std::mem::take(&mut consumer.news);
            for ack in news.acks(consumer.config.ack_policy).take(ACKS_BACK) {
                self.parts.desk.ack(consumer.key.0, consumer.handle.name(), ack);
            }
            let (stream, name) = (consumer.handle.stream(), consumer.handle.name());
            let claims = consumer
                .owners
                .iter()
                .flat_map(|owners| owners.claims(&consumer.pending));
            for claim in claims.take(ACKS_BACK) {
                self.parts.desk.ack(consumer.key.0, name, claim);
            }
            for rejected in consumer.dead.iter().flat_map(|dead| dead.rejected()) {
                self.parts.desk.ack(consumer.key.0, name, rejected);
            }
            let standby = consumer
                .single
                .iter_mut()
                .flat_map(|single| single.standby.drain(..));
            for request in consumer.waiting.requests.drain(..).chain(standby) {
                self.parts.desk.pull(stream, name, request.rest(self.now_ns));
            }
        }
    }

    /// Shuts down: ends waiting requests and commits all progress.
    pub(super) async fn finish(mut self) {
        self.end_all_requests();
        for consumer in self.consumers.values_mut() {
            if consumer.takes_back_reserved() {
                self.dirty.insert(consumer.key);
            }
        }
        loop {
            if let Some(proposal) = &mut self.proposal {
                let answer = Pin::new(&mut proposal.answer).await;
                self.settle(answer.ok().and_then(Result::ok));
            }
            if !self.propose(true) {
                break;
            }
        }
        // Drop queued input, which closes the response channels of its senders.
        while self.parts.desk.queue().pop().is_some() {}
    }
}

/// Pops the next key after `last`, wrapping around, so that no consumer starves when proposals are full.
fn pop_next(dirty: &mut BTreeSet<Key>, last: Option<Key>) -> Option<Key> {
    let behind = last.and_then(|last| {
        dirty
            .range((Bound::Excluded(last), Bound::Unbounded))
            .next()
            .copied()
    });
    let next = behind.or_else(|| dirty.first().copied())?;
    dirty.take(&next)
}

fn progress(consumer: &Consumer, news: &News) -> Command {
    Command::Progress(Progress {
        stream: consumer.key.0,
        consumer: consumer.key.1,
        delivered: consumer.delivered,
        reserved: news.reserve.max(consumer.reserved),
        pending: news.pending.values().copied().collect(),
        done: [&news.done[..], &news.gone].concat(),
        given_up: news.given_up.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{ConsumerId, StreamId};

    #[test]
    fn who_always_has_news_keeps_nobody_waiting() {
        let key = |number| (StreamId(1), ConsumerId(number));
        let mut dirty = BTreeSet::from([key(1), key(2), key(3)]);
        let (mut last, mut turns) = (None, Vec::new());
        for _ in 0..4 {
            last = pop_next(&mut dirty, last);
            turns.extend(last.map(|(_, consumer)| consumer.0));
            dirty.insert(key(1));
        }
        assert_eq!(turns, [1, 2, 3, 1]);
    }
}
