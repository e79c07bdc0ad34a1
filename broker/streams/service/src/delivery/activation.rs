//! Activates consumers by building their runtime state from the replicated state.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstem_storage::StorageError;

use super::attempts::{DeliveryEnd, DeliveryState, ENDED_FLAG};
use super::changes::RemovalReason;
use super::consumer::{Consumer, ConsumerKind, Pace, ProgressDelta, Reservation};
use super::input::ConsumerKey;
use super::pending::PendingAcks;
use super::queue::owners::{is_owned, queue_consumer};
use super::queue::priorities::Priorities;
use super::queue::selectors::has_skipped_messages;
use super::reading::ReadState;
use super::spans::TracedDeliveries;
use super::stream::StreamConsumer;
use super::stream::initial_messages::restore_initial_messages;
use super::stream::push::Push;
use super::{ConsumerEngine, Timer, waiting};
use crate::command::StreamId;
use crate::config::{AckPolicy, ConsumerConfig, share_group_of};
use crate::events::{StreamEvents, Target};
use crate::handle::{ConsumerRef, StreamRef};
use crate::instants::{Now, SteadyTime, WallTime};
use crate::machine::{ConsumerState, StreamState, View};
use crate::matching::Filters;

/// Delay between the activations of two queues on a new leader, to spread the load.
const QUEUE_ACTIVATION_INTERVAL_NS: u64 = 200_000;
/// Delay before another attempt to activate a consumer whose stream is not in the registry.
const HIDDEN_RETRY_NS: u64 = 1_000_000_000;

impl ConsumerEngine {
    /// Activates the consumers that must run without a client request, and starts the streams' expiry timers.
    pub(super) fn start(&mut self) {
        let machine = Arc::clone(&self.parts.machine);
        let events = Arc::clone(&self.parts.events);
        let (keys, expiry_timers, queues) = machine.with(|view| {
            let mut keys = Vec::new();
            let mut expiry_timers = Vec::new();
            let mut queues = Vec::new();
            self.parts.clock.record_stored(view.last_timestamp_ns());
            for stream in view.streams().filter(|stream| stream.is_resident()) {
                self.time.record_stream(stream.last_ns);
                if stream.config.has_message_deadlines() {
                    expiry_timers.push(Timer::Deadline(stream.id));
                } else if stream.config.max_age_ns > 0 {
                    expiry_timers.push(Timer::Expire(stream.id));
                }
                let required = stream.consumers().filter(must_be_active);
                keys.extend(required.map(|consumer| (stream.id, consumer.id)));
                let expires = || events.queues().queue_policy(&stream.config).unused_ns.is_some();
                let queue = queue_consumer(stream).filter(|_| stream.msgs > 0 || expires());
                queues.extend(queue.map(|consumer| (stream.id, consumer)));
            }
            (keys, expiry_timers, queues)
        });
        for key in keys {
            self.activate(key);
        }
        for timer in expiry_timers {
            self.timers.set_no_later(timer, self.now);
        }
        // Activate queues even without clients, because queues and their messages can expire. Stagger the activations, since
        // there may be many queues.
        for (index, key) in queues.into_iter().enumerate() {
            let at = self.now + index as u64 * QUEUE_ACTIVATION_INTERVAL_NS;
            self.timers.set_no_later(Timer::Consumer(key), at);
        }
    }

    /// Finds a consumer by name and activates it. `None` if it does not exist, or belongs to a share group.
    pub(super) fn activate_by_name(&mut self, stream: StreamId, name: &str) -> Option<ConsumerKey> {
        if share_group_of(name).is_some() {
            return None;
        }
        self.activate_any_by_name(stream, name)
    }

    /// Finds a consumer by name and activates it. Unlike [`activate_by_name`](Self::activate_by_name), also finds the consumers
    /// of share groups.
    pub(super) fn activate_any_by_name(&mut self, stream: StreamId, name: &str) -> Option<ConsumerKey> {
        // The lookup allocates, because the map's tuple key owns the name.
        if let Some(key) = self.keys_by_name.get(&(stream, Box::from(name))) {
            return Some(*key);
        }
        let machine = Arc::clone(&self.parts.machine);
        let id = machine.with(|view| {
            let state = view.stream(stream).filter(|state| state.is_resident())?;
            state.consumer_named(name).map(|consumer| consumer.id)
        })?;
        self.activate((stream, id))
    }

    /// Activates a consumer that is expected to deliver soon.
    pub(super) fn activate(&mut self, key: ConsumerKey) -> Option<ConsumerKey> {
        self.ensure_active(key, true)
    }

    /// Activates a consumer unless it is already active. With `expects_delivery`, also reserves the stream sequences of its first
    /// deliveries.
    pub(super) fn ensure_active(&mut self, key: ConsumerKey, expects_delivery: bool) -> Option<ConsumerKey> {
        if self.consumers.contains_key(&key) {
            return Some(key);
        }
        let Some(handle) = self.stream(key.0) else {
            // A stream is not in the registry while it is being restored, and its Raft group is not notified when the restore
            // ends. Retry the activation, so that the consumer's timers start after the restore.
            let exists = |view: &mut View| {
                view.stream(key.0)
                    .is_some_and(|stream| stream.is_resident() && stream.consumer(key.1).is_some())
            };
            if self.parts.machine.with(exists) {
                self.timers
                    .set_no_later(Timer::Consumer(key), self.now + HIDDEN_RETRY_NS);
            }
            return None;
        };
        let times = self.times();
        let events = &*self.parts.events;
        let restored = self
            .parts
            .machine
            .with(|view| restore_consumer(view, events, (key, handle), times));
        let mut consumer = restored.unwrap_or_else(|error| {
            tracing::error!(stream = key.0.0, consumer = key.1.0, %error, "cannot restore consumer");
            None
        })?;
        if let Some(stream) = consumer.kind.stream_mut() {
            stream.needs_initial_info = stream.push.is_some()
                && consumer.delivered.consumer == 0
                && is_recent(consumer.created_ns, times.wall);
        }
        let has_pending = !consumer.pending.is_empty();
        let name = Box::from(&**consumer.handle.name());
        self.keys_by_name.insert((key.0, name), key);
        self.by_stream.entry(key.0).or_default().insert(key);
        self.consumers.insert(key, Box::new(consumer));
        self.load_queue_policy(key);
        if has_pending {
            // Pending messages may have been removed while the consumer was inactive.
            self.recheck_consumer(key, RemovalReason::Removed);
        } else if expects_delivery {
            self.reserve_ahead(key);
        }
        self.check_interest(key);
        self.save_initial_info(key);
        self.tick(key);
        Some(key)
    }

    /// Reserves a consumer's first stream sequences for delivery before any request arrives. Skipped if acks are pending: the
    /// next request may be far off, and after a crash reserved messages are marked as redelivered.
    pub(super) fn reserve_ahead(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && consumer.pending.is_empty()
            && let Some(up_to) = consumer.next_reservation(None)
        {
            consumer.delta.reserve = up_to;
            consumer.reservation.requested = up_to;
            self.dirty.insert(key);
        }
    }

    /// Applies a consumer's updated configuration to its runtime state.
    pub(crate) fn reconfigure(&mut self, key: ConsumerKey) {
        let machine = Arc::clone(&self.parts.machine);
        let config = machine.with(|view| Some(Arc::clone(&view.stream(key.0)?.consumer(key.1)?.config)));
        let (Some(config), Some(consumer)) = (config, self.consumers.get_mut(&key)) else {
            return;
        };
        if Arc::ptr_eq(&config, &consumer.config) {
            return;
        }
        let filters = Filters::new(config.filters());
        let filters_changed = std::mem::replace(&mut consumer.filters, filters) != consumer.filters;
        if filters_changed && consumer.has_unacked() {
            self.refiltered.insert(key);
        }
        consumer.cached_count = None;
        let mut redeliver = Vec::new();
        if let Some(stream) = consumer.kind.stream_mut() {
            stream.initial_info = None;
            stream.needs_initial_info = false;
            if config.deliver_subject != consumer.config.deliver_subject
                || config.deliver_group != consumer.config.deliver_group
            {
                stream.push = new_push_state(&consumer.handle, &config, self.now);
                redeliver = consumer.pending.sequences().collect();
            }
        }
        if config.pause_until_ns != consumer.config.pause_until_ns {
            consumer.is_paused = config.pause_until_ns > self.parts.clock.wall_ns();
        }
        consumer.configure(config);
        consumer.last_used = self.now;
        if filters_changed && let Err(error) = machine.with(|view| restore_initial_messages(view, consumer)) {
            tracing::error!(consumer = ?consumer.handle, %error, "cannot determine the consumer's initial messages after a filter change");
        }
        // Redeliver pending messages, since the subscriber of the new deliver subject has none of them.
        for seq in redeliver {
            self.end_delivery(key, seq, DeliveryEnd::Interrupted);
        }
        self.tick(key);
    }
}

/// Whether the consumer is so new that its create request may still be in progress.
pub(super) fn is_recent(created_ns: u64, wall: WallTime) -> bool {
    const RECENT_NS: u64 = 10_000_000_000;
    wall.as_ns().abs_diff(created_ns) < RECENT_NS
}

/// Whether the consumer must run without a client request: it is a push consumer, or has an inactivity threshold, a pause,
/// pending acks or sequences that a previous leader reserved for delivery. Such a reservation must be loaded immediately, so that
/// messages stored later are not mistaken for possible deliveries of the previous leader.
pub(super) fn must_be_active(consumer: &&ConsumerState) -> bool {
    consumer.config.is_push()
        || consumer.config.inactive_threshold_ns > 0
        || consumer.config.pause_until_ns > 0
        || !consumer.pending.is_empty()
        || consumer.reserved > consumer.delivered.stream
}

/// Builds a consumer's runtime state from the replicated state. Deactivating and restoring a consumer never changes which
/// messages it receives.
pub(super) fn restore_consumer(
    view: &mut View,
    events: &dyn StreamEvents,
    (key, stream): (ConsumerKey, StreamRef),
    now: Now,
) -> Result<Option<Consumer>, StorageError> {
    let Some(stream_state) = view.stream(key.0).filter(|stream| stream.is_resident()) else {
        return Ok(None);
    };
    let Some(state) = stream_state.consumer(key.1) else {
        return Ok(None);
    };
    let handle = ConsumerRef::new(stream, Arc::clone(&state.name));
    let mut consumer = consumer_from_state(key, handle, state, stream_state, now.steady);
    consumer.is_paused = state.config.pause_until_ns > now.wall.as_ns();
    if consumer.is_share() {
        consumer.restore_share(state, now);
        return Ok(Some(consumer));
    }
    if let Some(queue) = consumer.kind.queue_mut() {
        queue.priorities = Priorities::for_stream(events, stream_state);
    }
    let lead_ns = WallTime::from_ns(view.last_timestamp_ns()).ns_since(now.wall);
    restore_pending(&mut consumer, state, now, lead_ns);
    if consumer.is_queue()
        && consumer.kind.priorities().is_none()
        && has_skipped_messages(view, &consumer)?
        && let Some(queue) = consumer.kind.queue_mut()
    {
        queue.priorities = Some(Box::default());
    }
    if consumer.kind.priorities().is_some() && consumer.reservation.committed <= consumer.delivered.stream {
        // No reservation of future deliveries is outstanding, so the previous leader's deliveries are known exactly.
        consumer.reservation.maybe_delivered = 0;
    }
    restore_initial_messages(view, &mut consumer)?;
    Ok(Some(consumer))
}

fn consumer_from_state(
    key: ConsumerKey,
    handle: ConsumerRef,
    state: &ConsumerState,
    stream: &StreamState,
    now: SteadyTime,
) -> Consumer {
    let takes_acks = state.config.ack_policy != AckPolicy::None;
    let kind = if state.config.is_share() {
        ConsumerKind::Share(Box::default())
    } else if is_owned(&state.config) && !state.config.is_push() {
        ConsumerKind::Queue(Box::default())
    } else {
        ConsumerKind::Stream(StreamConsumer {
            push: new_push_state(&handle, &state.config, now),
            ..StreamConsumer::default()
        })
    };
    Consumer {
        key,
        kind,
        handle,
        filters: state.filters.clone(),
        config: Arc::clone(&state.config),
        retention: stream.config.retention,
        created_ns: state.created_ns,
        next_seq: state.delivered.stream + 1,
        delivered: state.delivered,
        ack_floor: state.ack_floor,
        reservation: Reservation {
            committed: state.reserved,
            requested: state.reserved,
            maybe_delivered: if takes_acks {
                state.reserved.min(stream.last_seq)
            } else {
                0
            },
        },
        cached_count: None,
        pending: PendingAcks::default(),
        traced: TracedDeliveries::new(),
        waiting: waiting::PullQueue::default(),
        reset: None,
        is_paused: false,
        pace: Pace::default(),
        delta: ProgressDelta::default(),
        last_used: now,
        activity: state.activity,
        exhausted: BTreeSet::new(),
        is_ready: false,
        read: ReadState::default(),
    }
}

fn new_push_state(handle: &ConsumerRef, config: &ConsumerConfig, now: SteadyTime) -> Option<Push> {
    config.is_push().then(|| {
        let to = Target {
            account: handle.stream().account().clone(),
            subject: config.deliver_subject.as_bytes().to_vec().into(),
        };
        Push::new(to, config, now)
    })
}

/// Restores unacknowledged deliveries with their remaining ack wait. `lead_ns` is how far the Raft group's replicated time is
/// ahead of the wall clock; the lead lasts until the replicated time is rewound.
fn restore_pending(consumer: &mut Consumer, state: &ConsumerState, now: Now, lead_ns: u64) {
    if let Some(queue) = consumer.kind.queue_mut() {
        consumer.pending.keep_order();
        queue.owners.await_claims(now.steady);
    }
    for pending in state.pending.values() {
        let seq = pending.stream_seq;
        let count = u64::from(pending.delivery_count & !ENDED_FLAG);
        let stored = WallTime::from_ns(pending.delivered_ns);
        let rewound = (stored - lead_ns).max(now.wall);
        let deadline = now.steady_at(stored.min(rewound) + consumer.ack_wait_ns(count));
        consumer
            .pending
            .record_delivery(seq, pending.consumer_seq, count, deadline);
        if let Some(annotations) = &pending.annotations {
            consumer.pending.annotate(seq, Arc::clone(annotations));
        }
        if count == 0 {
            // The previous leader may have delivered the message again without replicating the delivery.
            consumer.pending.mark_redelivered(seq);
        }
        if count > 0 && pending.delivery_count & ENDED_FLAG == 0 {
            consumer.pending.set_state(seq, DeliveryState::Unconfirmed);
        } else {
            consumer.pending.set_state(seq, DeliveryState::Ended);
            if deadline > now.steady && consumer.is_queue() {
                consumer.pending.mark_delayed(seq);
            }
        }
    }
}
