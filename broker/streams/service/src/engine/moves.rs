//! Stops and starts the consumers of streams that move between groups.

use std::sync::Arc;
use std::time::Duration;

use super::active::is_at_work;
use super::input::Key;
use super::{Engine, Timer};
use crate::command::{ConsumerId, StreamId};
use crate::handle::{ConsumerRef, StreamRef};
use crate::types::{PullRequest, Said};

/// Delay before retrying a pull request for a moving stream.
const AGAIN: Duration = Duration::from_millis(50);

impl Engine {
    /// Prepares a stream to move out: stops its deliveries and proposes its consumers' progress. Waiting pull requests are
    /// retried wherever the stream is by then.
    pub(crate) fn leave(&mut self, stream: StreamId) {
        self.leaving.insert(stream);
        for key in self.keys_of(stream) {
            self.end_pulls(key);
            if let Some(consumer) = self.consumers.get_mut(&key)
                && (consumer.takes_back_reserved() || !consumer.news.is_empty())
            {
                self.dirty.insert(key);
            }
        }
        self.flush_progress();
    }

    /// Whether all progress of the stream's consumers is committed.
    pub(crate) fn has_said_all(&self, stream: StreamId) -> bool {
        let has_news = |key: &Key| {
            self.consumers
                .get(key)
                .is_some_and(|consumer| !consumer.news.is_empty())
        };
        self.proposal.is_none() && !self.keys_of(stream).iter().any(has_news)
    }

    /// Resumes deliveries after a move was aborted.
    pub(crate) fn stay(&mut self, stream: StreamId) {
        if self.leaving.remove(&stream) {
            for key in self.keys_of(stream) {
                self.tick(key);
            }
        }
    }

    pub(super) fn is_leaving(&self, stream: StreamId) -> bool {
        !self.leaving.is_empty() && self.leaving.contains(&stream)
    }

    /// Deactivates the consumers of a stream that this group does not serve: it is frozen, or still arriving.
    pub(super) fn stream_left(&mut self, stream: StreamId) {
        self.leaving.remove(&stream);
        self.timers.set(Timer::Expire(stream), None);
        for key in self.keys_of(stream) {
            self.end_pulls(key);
            self.drop_consumer(key);
        }
    }

    /// Activates the consumers that must run without a client request, once this group serves the stream.
    pub(crate) fn stream_came(&mut self, stream: StreamId) {
        self.stay(stream);
        let ids: Vec<ConsumerId> = self.parts.machine.with(|view| {
            let state = view.stream(stream).into_iter();
            let consumers = state.flat_map(|state| state.consumers());
            consumers.map(|consumer| consumer.id).collect()
        });
        self.take_up(stream, &ids);
    }

    /// Handles created or updated consumers. The request may have gone to a previous leader, so the service may not notify this
    /// engine.
    pub(super) fn consumers_configured(&mut self, stream: StreamId, ids: &[ConsumerId]) {
        for id in ids {
            self.reconfigure((stream, *id));
        }
        self.take_up(stream, ids);
    }

    /// Activates those of `ids` that must run without a client request.
    fn take_up(&mut self, stream: StreamId, ids: &[ConsumerId]) {
        let at_work: Vec<ConsumerId> = self.parts.machine.with(|view| {
            let state = view.stream(stream);
            let known = ids.iter().filter_map(|id| state?.consumer(*id));
            known.filter(is_at_work).map(|consumer| consumer.id).collect()
        });
        for id in at_work {
            self.activate((stream, id));
        }
    }

    /// Retries a pull request for a moving stream after a short delay, wherever the stream is by then.
    pub(super) fn turn_away(&self, stream: &StreamRef, name: &str, request: PullRequest) {
        self.come_again(ConsumerRef::new(stream.clone(), name.into()), request);
    }

    fn come_again(&self, consumer: ConsumerRef, request: PullRequest) {
        let outlet = Arc::clone(&self.parts.outlet);
        let request = PullRequest {
            expires_ns: match request.expires_ns {
                0 => 0,
                left_ns => left_ns.saturating_sub(AGAIN.as_nanos() as u64).max(1),
            },
            ..request
        };
        tokio::spawn(async move {
            tokio::time::sleep(AGAIN).await;
            outlet.pass_on(&consumer, Said::Pull(request));
        });
    }

    /// Whether the stream is moving into or out of this group.
    pub(super) fn is_on_its_way(&self, stream: StreamId) -> bool {
        let is_away = self
            .parts
            .machine
            .with(|view| view.stream(stream).is_some_and(|state| !state.is_here()));
        is_away || self.is_leaving(stream)
    }

    fn keys_of(&self, stream: StreamId) -> Vec<Key> {
        self.by_stream.get(&stream).cloned().unwrap_or_default()
    }

    pub(super) fn end_pulls(&mut self, key: Key) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let handle = consumer.handle.clone();
        for request in std::mem::take(&mut consumer.waiting.requests) {
            self.come_again(handle.clone(), request.rest(self.now_ns));
        }
    }
}
