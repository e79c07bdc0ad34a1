//! Consumer info, and other requests from the stream service to the engine.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Engine;
use super::active::{is_recent, restore};
use super::consumer::{Asked, Consumer};
use super::input::Key;
use super::picks::count_all;
use crate::command::{SeqPair, StreamId};
use crate::machine::{Missed, Misses, View};
use crate::types::{ConsumerInfo, SeqInfo};

impl Engine {
    /// Activates a consumer and returns its info. A newly created push consumer is described as it was before its first
    /// delivery.
    pub(crate) fn take_into_use(&mut self, key: Key) -> oneshot::Receiver<Option<ConsumerInfo>> {
        self.activate(key);
        // It may already have been active without a reservation.
        self.reserve_ahead(key);
        self.is_asked_for(key);
        let wall_ns = self.parts.clock.wall_ns();
        let first = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.first.take());
        match first.filter(|info| is_recent(info.created_ns, wall_ns)) {
            Some(info) => {
                let (tell, answer) = oneshot::channel();
                self.tell(key, Some(*info), tell);
                answer
            }
            None => self.describe(key),
        }
    }

    /// Returns the consumer's info once the acks that it reflects are committed, so that no later response is behind it. `None`
    /// if the consumer does not exist. If the commit fails, the sender is dropped.
    pub(crate) fn describe(&mut self, key: Key) -> oneshot::Receiver<Option<ConsumerInfo>> {
        let (tell, answer) = oneshot::channel();
        self.describe_to(key, tell, Misses::default());
        answer
    }

    pub(super) fn describe_to(
        &mut self,
        key: Key,
        tell: oneshot::Sender<Option<ConsumerInfo>>,
        mut misses: Misses,
    ) {
        let (info, missed) = self.look_at(key, false);
        let Some(missed) = missed else {
            return self.tell(key, info, tell);
        };
        match misses.note(&missed) {
            Some(ahead_bytes) => self.read_then((missed, ahead_bytes), move |engine| {
                engine.describe_to(key, tell, misses);
            }),
            None => {
                let info = self.info(key);
                self.tell(key, info, tell);
            }
        }
    }

    fn tell(&mut self, key: Key, info: Option<ConsumerInfo>, tell: oneshot::Sender<Option<ConsumerInfo>>) {
        match info {
            Some(info) => self.tell_when_committed(key, Asked { tell, info }),
            None => drop(tell.send(None)),
        }
    }

    /// Whether the consumer's deliver subject has a subscriber.
    pub(crate) fn is_bound(&mut self, key: Key) -> bool {
        let push = self
            .consumers
            .get(&key)
            .and_then(|consumer| consumer.push.as_ref());
        push.is_some_and(|push| self.parts.outlet.has_interest(&push.to.account, &push.to.subject))
    }

    /// Applies a stream's updated configuration to its active consumers.
    pub(super) fn stream_reconfigured(&mut self, stream: StreamId) {
        let machine = Arc::clone(&self.parts.machine);
        let retention = machine.with(|view| Some(view.stream(stream)?.config.retention));
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            if let (Some(consumer), Some(retention)) = (self.consumers.get_mut(&key), retention) {
                consumer.retention = retention;
            }
            self.set_policy(key);
        }
        self.recheck(stream);
    }

    /// Returns a consumer's info, whether it is active or not. May block on disk. `None` if it does not exist.
    pub(crate) fn info(&mut self, key: Key) -> Option<ConsumerInfo> {
        self.look_at(key, true).0
    }

    /// Builds a consumer's info. Unless `may_block` is set, reports a cache miss instead of reading from disk.
    fn look_at(&mut self, key: Key, waits: bool) -> (Option<ConsumerInfo>, Option<Missed>) {
        let Some(handle) = self.stream(key.0) else {
            return (None, None);
        };
        let machine = Arc::clone(&self.parts.machine);
        let look = |look: &mut dyn FnMut(&mut View) -> Option<ConsumerInfo>| match waits {
            true => (machine.with(look), None),
            false => machine.glance(look),
        };
        let stream = Arc::clone(handle.name());
        self.end_requests(key);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            let times = (self.now_ns, self.parts.clock.wall_ns());
            let outlet = &*self.parts.outlet;
            return look(&mut |view| {
                let mut consumer = restore(view, outlet, (key, handle.clone()), times).ok()??;
                in_use(view, &mut consumer, Arc::clone(&stream))
            });
        };
        consumer.waiting.drop_deaf(&*self.parts.outlet);
        let (mut info, missed) = look(&mut |view| in_use(view, consumer, Arc::clone(&stream)));
        if let Some(info) = &mut info {
            info.push_bound = self.is_bound(key);
        }
        (info, missed)
    }
}

fn in_use(view: &mut View, consumer: &mut Consumer, stream: Arc<str>) -> Option<ConsumerInfo> {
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
        ack_floor: seq(consumer.floor, consumer.activity.acked_ns),
        num_ack_pending: consumer.pending.len(),
        num_redelivered: match consumer.max_deliver() {
            Some(1) => 0,
            _ => consumer.pending.redelivered() + consumer.exhausted.len(),
        },
        num_waiting: consumer.waiting.len(),
        num_returned: consumer.pending.queued(),
        readers: readers(consumer),
        num_pending: count_all(view, consumer).ok()?,
        push_bound: false,
        pinned: consumer.pin.as_ref().map(|pin| pin.client.clone()),
        cluster: None,
    })
}

fn readers(consumer: &Consumer) -> Vec<Bytes> {
    let Some(owners) = &consumer.owners else {
        return Vec::new();
    };
    let waiting = consumer
        .waiting
        .requests
        .iter()
        .map(|request| &request.to.subject);
    let standby = consumer.single.iter().flat_map(|single| &single.standby);
    let standby = standby.map(|request| &request.to.subject);
    waiting.chain(standby).chain(owners.inboxes()).cloned().collect()
}
