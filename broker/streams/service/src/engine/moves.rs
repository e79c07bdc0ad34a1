//! Streams that leave the group, and streams that came to it.

use std::sync::Arc;
use std::time::Duration;

use super::active::is_at_work;
use super::input::Key;
use super::{Engine, Timer};
use crate::command::{ConsumerId, StreamId};
use crate::handle::{ConsumerRef, StreamRef};
use crate::types::{PullRequest, Said};

/// Time after which a request for a stream that moves is looked at again.
const AGAIN: Duration = Duration::from_millis(50);

impl Engine {
    /// The stream is about to leave: nothing more is delivered, and what is known of its consumers is committed. Who waits
    /// does so where it is then.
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

    /// All that is known of the stream's consumers is committed.
    pub(crate) fn has_said_all(&self, stream: StreamId) -> bool {
        let has_news = |key: &Key| {
            self.consumers
                .get(key)
                .is_some_and(|consumer| !consumer.news.is_empty())
        };
        self.proposal.is_none() && !self.keys_of(stream).iter().any(has_news)
    }

    /// It does not leave.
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

    /// The stream is not here any more, or not yet: another group's engine goes on.
    pub(super) fn stream_left(&mut self, stream: StreamId) {
        self.leaving.remove(&stream);
        self.timers.set(Timer::Expire(stream), None);
        for key in self.keys_of(stream) {
            self.end_pulls(key);
            self.drop_consumer(key);
        }
    }

    /// The stream is here, and its name is known: consumers that need no client are at work.
    pub(crate) fn stream_came(&mut self, stream: StreamId) {
        self.stay(stream);
        let ids: Vec<ConsumerId> = self.parts.machine.with(|view| {
            let state = view.stream(stream).into_iter();
            let consumers = state.flat_map(|state| state.consumers());
            consumers.map(|consumer| consumer.id).collect()
        });
        self.take_up(stream, &ids);
    }

    /// Consumers that are new, or have another configuration. Who asked for that may have done so at another node, which led the
    /// group before.
    pub(super) fn consumers_configured(&mut self, stream: StreamId, ids: &[ConsumerId]) {
        for id in ids {
            self.reconfigure((stream, *id));
        }
        self.take_up(stream, ids);
    }

    /// Takes those into use that need no client to be at work.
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

    /// A request for a stream that moves comes again in a moment, and finds where it is by then.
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

    /// The stream is in the machine, and on its way.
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
