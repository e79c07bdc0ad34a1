//! Stops and starts the consumers of streams that move between groups.

use std::sync::Arc;
use std::time::Duration;

use super::activation::must_be_active;
use super::input::ConsumerKey;
use super::{ConsumerEngine, Timer};
use crate::command::{ConsumerId, StreamId};
use crate::events::reply_no_consumer;
use crate::handle::{ConsumerRef, StreamRef};
use crate::types::{ConsumerInput, PullRequest};

/// Delay before retrying a pull request for a moving stream.
const RETRY_DELAY: Duration = Duration::from_millis(50);

impl ConsumerEngine {
    /// Prepares a stream to move to another group: stops its deliveries and proposes its consumers' progress. Waiting pull
    /// requests are retried on whichever group holds the stream at the time of the retry.
    pub(crate) fn begin_move_out(&mut self, stream: StreamId) {
        self.leaving_streams.insert(stream);
        for key in self.active_consumer_keys(stream) {
            self.retry_waiting_pulls(key);
            if let Some(consumer) = self.consumers.get_mut(&key)
                && (consumer.release_reservation() || !consumer.delta.is_empty())
            {
                self.dirty.insert(key);
            }
        }
        self.flush_progress();
    }

    /// Whether all progress of the stream's consumers is committed.
    pub(crate) fn is_progress_committed(&self, stream: StreamId) -> bool {
        let has_uncommitted = |key: &ConsumerKey| {
            self.consumers
                .get(key)
                .is_some_and(|consumer| !consumer.delta.is_empty())
        };
        self.proposal.is_none() && !self.active_consumer_keys(stream).iter().any(has_uncommitted)
    }

    /// Resumes a stream's deliveries after its move to another group was aborted.
    pub(crate) fn cancel_move_out(&mut self, stream: StreamId) {
        if self.leaving_streams.remove(&stream) {
            for key in self.active_consumer_keys(stream) {
                self.tick(key);
            }
        }
    }

    pub(super) fn is_leaving(&self, stream: StreamId) -> bool {
        !self.leaving_streams.is_empty() && self.leaving_streams.contains(&stream)
    }

    /// Deactivates the consumers of a stream that this group does not serve: the stream is frozen for a move out, or is still
    /// being moved in.
    pub(super) fn on_stream_unavailable(&mut self, stream: StreamId) {
        self.leaving_streams.remove(&stream);
        self.timers.set(Timer::Expire(stream), None);
        for key in self.active_consumer_keys(stream) {
            self.retry_waiting_pulls(key);
            self.deactivate(key);
        }
    }

    /// Activates the consumers that must run without a client request, once this group serves the stream.
    pub(crate) fn on_stream_available(&mut self, stream: StreamId) {
        self.cancel_move_out(stream);
        let ids: Vec<ConsumerId> = self.parts.machine.with(|view| {
            let state = view.stream(stream).into_iter();
            let consumers = state.flat_map(|state| state.consumers());
            consumers.map(|consumer| consumer.id).collect()
        });
        self.activate_required(stream, &ids);
    }

    /// Applies the configuration of created or updated consumers, and activates those that must run. If a previous leader handled
    /// the create or update request, the stream service may not notify this engine.
    pub(super) fn on_consumers_configured(&mut self, stream: StreamId, ids: &[ConsumerId]) {
        for id in ids {
            self.reconfigure((stream, *id));
        }
        self.activate_required(stream, ids);
    }

    /// Activates the consumers in `ids` that must run without a client request.
    fn activate_required(&mut self, stream: StreamId, ids: &[ConsumerId]) {
        let required: Vec<ConsumerId> = self.parts.machine.with(|view| {
            let state = view.stream(stream);
            let known = ids.iter().filter_map(|id| state?.consumer(*id));
            known.filter(must_be_active).map(|consumer| consumer.id).collect()
        });
        for id in required {
            self.activate((stream, id));
        }
    }

    /// Retries a pull request for a moving stream after a short delay, on whichever group then holds the stream.
    pub(super) fn defer_pull(&self, stream: &StreamRef, name: &str, request: PullRequest) {
        self.retry_pull_later(ConsumerRef::new(stream.clone(), name.into()), request);
    }

    fn retry_pull_later(&self, consumer: ConsumerRef, request: PullRequest) {
        let events = Arc::clone(&self.parts.events);
        let registry = Arc::clone(&self.parts.registry);
        let request = PullRequest {
            expires_ns: match request.expires_ns {
                0 => 0,
                left_ns => left_ns.saturating_sub(RETRY_DELAY.as_nanos() as u64).max(1),
            },
            ..request
        };
        tokio::spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            if registry.by_id(consumer.stream().id()).is_some() {
                events.forward_to_leader(&consumer, ConsumerInput::Pull(request));
            } else {
                reply_no_consumer(&*events, &consumer, request.reply, request.requester);
            }
        });
    }

    /// Whether the stream is moving into or out of this group, or has left before this node's metadata shows the move.
    pub(super) fn is_moving(&self, stream: StreamId) -> bool {
        let is_resident = self
            .parts
            .machine
            .with(|view| view.stream(stream).map(|state| state.is_resident()));
        match is_resident {
            Some(is_resident) => !is_resident || self.is_leaving(stream),
            None => self.parts.route.has_peers() && self.stream(stream).is_some(),
        }
    }

    fn active_consumer_keys(&self, stream: StreamId) -> Vec<ConsumerKey> {
        self.by_stream
            .get(&stream)
            .into_iter()
            .flatten()
            .copied()
            .collect()
    }

    pub(super) fn retry_waiting_pulls(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let handle = consumer.handle.clone();
        for request in std::mem::take(&mut consumer.waiting.requests) {
            self.retry_pull_later(handle.clone(), request.remainder(self.now));
        }
    }
}
