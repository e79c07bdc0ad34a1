//! Consumer info, and other requests from the stream service to the engine.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::ConsumerEngine;
use super::activation::{is_recent, restore_consumer};
use super::consumer::{Consumer, InfoRequest};
use super::input::ConsumerKey;
use super::picks::count_undelivered;
use super::reading::DiskRead;
use crate::command::{SeqPair, StreamId};
use crate::instants::WallTime;
use crate::machine::{CacheMiss, MissHistory, View};
use crate::types::{ConsumerInfo, SeqInfo};

/// The reason that a consumer's info is requested.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The info is for the response to a consumer create request. `requested_at` is the wall-clock time at which the engine
    /// received the request.
    Creation {
        requested_at: WallTime,
    },
    Request,
    Monitoring,
}

/// The slowest kind of read allowed while the state machine is locked. A read that would be slower is reported as a cache miss.
#[derive(Clone, Copy)]
enum Reads {
    Cache,
    Disk,
}

impl ConsumerEngine {
    /// Activates a consumer and returns its info. A newly created push consumer is described as it was before its first
    /// delivery.
    pub(crate) fn activate_and_describe(
        &mut self,
        key: ConsumerKey,
    ) -> oneshot::Receiver<Option<ConsumerInfo>> {
        self.activate(key);
        // Reserve sequences for the consumer's first deliveries, because the consumer may already have been active without a
        // reservation.
        self.reserve_ahead(key);
        self.touch_queue(key);
        let (reply, response) = oneshot::channel();
        let requested_at = self.parts.clock.wall();
        self.describe_for(
            Purpose::Creation { requested_at },
            key,
            reply,
            MissHistory::default(),
        );
        response
    }

    /// Saves a new push consumer's info before it starts delivering, so that the create response shows the full backlog. Returns
    /// `false` if the info needs a long index scan; the consumer is served when the scan ends.
    pub(super) fn save_initial_info(&mut self, key: ConsumerKey) -> bool {
        if self
            .consumers
            .get(&key)
            .is_none_or(|consumer| !consumer.kind.needs_initial_info())
        {
            return true;
        }
        let (info, missed) = self.build_info(key, Reads::Disk);
        if let Some(missed) = missed
            && let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(ahead_bytes) = consumer.read.misses.get_or_insert_default().record(&missed)
        {
            self.read_for(key, DiskRead::State(missed, ahead_bytes));
            return false;
        }
        if let Some(stream) = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.kind.stream_mut())
        {
            stream.initial_info = info.map(Box::new);
            stream.needs_initial_info = false;
        }
        true
    }

    /// Returns the consumer's info once the acks that the info reflects are committed, so that no later response shows less
    /// progress. Yields `None` if the consumer does not exist. If the commit fails, the channel's sender is dropped.
    pub(crate) fn describe(&mut self, key: ConsumerKey) -> oneshot::Receiver<Option<ConsumerInfo>> {
        let (reply, response) = oneshot::channel();
        self.describe_to(key, reply, MissHistory::default());
        response
    }

    /// Returns the consumer's info for monitoring. Unlike [`describe`](Self::describe), does not wait for acks to commit. May
    /// block on disk.
    pub(crate) fn inspect(&mut self, key: ConsumerKey) -> oneshot::Receiver<Option<ConsumerInfo>> {
        let (reply, response) = oneshot::channel();
        self.describe_for(Purpose::Monitoring, key, reply, MissHistory::default());
        response
    }

    pub(super) fn describe_to(
        &mut self,
        key: ConsumerKey,
        reply: oneshot::Sender<Option<ConsumerInfo>>,
        misses: MissHistory,
    ) {
        self.describe_for(Purpose::Request, key, reply, misses);
    }

    fn describe_for(
        &mut self,
        purpose: Purpose,
        key: ConsumerKey,
        reply: oneshot::Sender<Option<ConsumerInfo>>,
        mut misses: MissHistory,
    ) {
        if let Purpose::Creation { requested_at } = purpose
            && let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(info) = consumer
                .kind
                .stream_mut()
                .and_then(|stream| stream.initial_info.take())
            && is_recent(info.created_ns, requested_at)
        {
            return self.respond_with_info(key, Some(*info), reply);
        }
        let reads = if purpose == Purpose::Monitoring || misses.needs_disk() {
            Reads::Disk
        } else {
            Reads::Cache
        };
        let (info, missed) = self.build_info(key, reads);
        if let Some(missed) = missed {
            // If repeated reads do not resolve the cache miss, dropping `reply` fails the request.
            if let Some(ahead_bytes) = misses.record(&missed) {
                self.read_then((missed, ahead_bytes), move |engine| {
                    engine.describe_for(purpose, key, reply, misses);
                });
            }
            return;
        }
        if matches!(purpose, Purpose::Creation { .. })
            && let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(stream) = consumer.kind.stream_mut()
        {
            stream.needs_initial_info = false;
        }
        if purpose == Purpose::Monitoring {
            drop(reply.send(info));
        } else {
            self.respond_with_info(key, info, reply);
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
            // The consumers of a moving stream still exist. Dropping `reply` fails the request with an error that can be retried.
            None if self.is_moving(key.0) => {}
            None => drop(reply.send(None)),
        }
    }

    /// Whether the consumer's deliver subject has a subscriber.
    pub(crate) fn is_bound(&mut self, key: ConsumerKey) -> bool {
        let push = self.consumers.get(&key).and_then(|consumer| consumer.kind.push());
        push.is_some_and(|push| push.has_subscriber(&*self.parts.events))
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

    /// Builds the info of an active or inactive consumer. The info is `None` if the consumer does not exist, or if a cache miss
    /// is returned.
    fn build_info(&mut self, key: ConsumerKey, reads: Reads) -> (Option<ConsumerInfo>, Option<CacheMiss>) {
        let Some(handle) = self.stream(key.0) else {
            return (None, None);
        };
        let machine = Arc::clone(&self.parts.machine);
        let with_view = |with_view: &mut dyn FnMut(&mut View) -> Option<ConsumerInfo>| match reads {
            Reads::Cache => machine.read_cached(with_view),
            Reads::Disk => machine.read_without_long_scans(with_view),
        };
        let stream = Arc::clone(handle.name());
        self.expire_requests(key);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            let times = self.times();
            let events = &*self.parts.events;
            return with_view(&mut |view| {
                let mut consumer = restore_consumer(view, events, (key, handle.clone()), times).ok()??;
                consumer_info(view, &mut consumer, Arc::clone(&stream))
            });
        };
        consumer.waiting.drop_unsubscribed(&*self.parts.events);
        if let Some(queue) = consumer.kind.queue_mut() {
            queue
                .owners
                .prune_idle(consumer.handle.stream().account(), &*self.parts.events);
        }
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
        num_delayed: consumer.pending.delayed().len(),
        readers: consumer.reader_inboxes(),
        num_pending: count_undelivered(view, consumer).ok()?,
        push_bound: false,
        pinned: consumer.kind.pinned_client().cloned(),
        cluster: None,
    })
}
