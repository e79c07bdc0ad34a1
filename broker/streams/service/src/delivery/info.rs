//! Consumer info, and other requests from the stream service to the engine.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::ConsumerEngine;
use super::activation::{is_recent, restore_consumer};
use super::consumer::{Consumer, InfoRequest};
use super::input::ConsumerKey;
use super::picks::count_undelivered;
use crate::command::{SeqPair, StreamId};
use crate::machine::{CacheMiss, MissHistory, View};
use crate::types::{ConsumerInfo, SeqInfo};

impl ConsumerEngine {
    /// Activates a consumer and returns its info. A newly created push consumer is described as it was before its first
    /// delivery.
    pub(crate) fn activate_and_describe(
        &mut self,
        key: ConsumerKey,
    ) -> oneshot::Receiver<Option<ConsumerInfo>> {
        self.activate(key);
        // Reserve its first deliveries here too: the consumer may already have been active without a reservation.
        self.reserve_ahead(key);
        self.touch_queue(key);
        let wall_ns = self.parts.clock.wall_ns();
        let first = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.initial_info.take());
        match first.filter(|info| is_recent(info.created_ns, wall_ns)) {
            Some(info) => {
                let (reply, response) = oneshot::channel();
                self.respond_with_info(key, Some(*info), reply);
                response
            }
            None => self.describe(key),
        }
    }

    /// Returns the consumer's info once the acks that it reflects are committed, so that no later response is behind it. `None`
    /// if the consumer does not exist. If the commit fails, the sender is dropped.
    pub(crate) fn describe(&mut self, key: ConsumerKey) -> oneshot::Receiver<Option<ConsumerInfo>> {
        let (reply, response) = oneshot::channel();
        self.describe_to(key, reply, MissHistory::default());
        response
    }

    pub(super) fn describe_to(
        &mut self,
        key: ConsumerKey,
        reply: oneshot::Sender<Option<ConsumerInfo>>,
        mut misses: MissHistory,
    ) {
        let (info, missed) = self.build_info(key, false);
        let Some(missed) = missed else {
            return self.respond_with_info(key, info, reply);
        };
        match misses.record(&missed) {
            Some(ahead_bytes) => self.read_then((missed, ahead_bytes), move |engine| {
                engine.describe_to(key, reply, misses);
            }),
            None => {
                let info = self.info(key);
                self.respond_with_info(key, info, reply);
            }
        }
    }

    fn respond_with_info(
        &mut self,
        key: ConsumerKey,
        info: Option<ConsumerInfo>,
        reply: oneshot::Sender<Option<ConsumerInfo>>,
    ) {
        match info {
            Some(info) => self.respond_when_committed(key, InfoRequest { reply, info }),
            None => drop(reply.send(None)),
        }
    }

    /// Whether the consumer's deliver subject has a subscriber.
    pub(crate) fn is_bound(&mut self, key: ConsumerKey) -> bool {
        let push = self
            .consumers
            .get(&key)
            .and_then(|consumer| consumer.push.as_ref());
        push.is_some_and(|push| self.parts.events.has_interest(&push.to.account, &push.to.subject))
    }

    /// Applies a stream's updated configuration to its active consumers.
    pub(super) fn on_stream_reconfigured(&mut self, stream: StreamId) {
        let machine = Arc::clone(&self.parts.machine);
        let retention = machine.with(|view| Some(view.stream(stream)?.config.retention));
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            if let (Some(consumer), Some(retention)) = (self.consumers.get_mut(&key), retention) {
                consumer.retention = retention;
            }
            self.load_queue_policy(key);
        }
        self.recheck_stream(stream);
    }

    /// Returns a consumer's info, whether it is active or not. May block on disk. `None` if it does not exist.
    pub(crate) fn info(&mut self, key: ConsumerKey) -> Option<ConsumerInfo> {
        self.build_info(key, true).0
    }

    /// Builds a consumer's info. Unless `may_block` is set, reports a cache miss instead of reading from disk.
    fn build_info(&mut self, key: ConsumerKey, may_block: bool) -> (Option<ConsumerInfo>, Option<CacheMiss>) {
        let Some(handle) = self.stream(key.0) else {
            return (None, None);
        };
        let machine = Arc::clone(&self.parts.machine);
        let with_view = |with_view: &mut dyn FnMut(&mut View) -> Option<ConsumerInfo>| {
            if may_block {
                (machine.with(with_view), None)
            } else {
                machine.read_cached(with_view)
            }
        };
        let stream = Arc::clone(handle.name());
        self.expire_requests(key);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            let times = (self.now_ns, self.parts.clock.wall_ns());
            let events = &*self.parts.events;
            return with_view(&mut |view| {
                let mut consumer = restore_consumer(view, events, (key, handle.clone()), times).ok()??;
                consumer_info(view, &mut consumer, Arc::clone(&stream))
            });
        };
        consumer.waiting.drop_unsubscribed(&*self.parts.events);
        let (mut info, missed) = with_view(&mut |view| consumer_info(view, consumer, Arc::clone(&stream)));
        if let Some(info) = &mut info {
            info.push_bound = self.is_bound(key);
        }
        (info, missed)
    }
}

fn consumer_info(view: &mut View, consumer: &mut Consumer, stream: Arc<str>) -> Option<ConsumerInfo> {
    let seq = |pair: SeqPair, last_active_ns| SeqInfo {
        consumer: pair.consumer,
        stream: pair.stream,
        last_active_ns,
    };
    Some(ConsumerInfo {
        stream,
        name: Arc::clone(consumer.handle.name()),
        created_ns: consumer.created_ns,
        config: (*consumer.config).clone(),
        delivered: seq(consumer.delivered, consumer.activity.delivered_ns),
        ack_floor: seq(consumer.ack_floor, consumer.activity.acked_ns),
        num_ack_pending: consumer.pending.len(),
        num_redelivered: match consumer.max_deliver() {
            Some(1) => 0,
            _ => consumer.pending.redelivered_count() + consumer.exhausted.len(),
        },
        num_waiting: consumer.waiting.len(),
        num_returned: consumer.pending.queued(),
        readers: reader_inboxes(consumer),
        num_pending: count_undelivered(view, consumer).ok()?,
        push_bound: false,
        pinned: consumer.pin.as_ref().map(|pin| pin.client.clone()),
        cluster: None,
    })
}

fn reader_inboxes(consumer: &Consumer) -> Vec<Bytes> {
    let Some(owners) = &consumer.owners else {
        return Vec::new();
    };
    let waiting = consumer
        .waiting
        .requests
        .iter()
        .map(|request| &request.to.subject);
    let standby = consumer
        .single_active
        .iter()
        .flat_map(|single_active| &single_active.standby);
    let standby = standby.map(|request| &request.to.subject);
    waiting.chain(standby).chain(owners.inboxes()).cloned().collect()
}
