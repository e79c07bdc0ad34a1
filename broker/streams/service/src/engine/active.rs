//! Consumers that come into use: their runtime state, made of what the machine knows.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use mainstem_storage::StorageError;

use super::changes::Gone;
use super::consumer::{Consumer, News, Pace};
use super::input::Key;
use super::owners::{Owners, queue_of};
use super::pending::Pending;
use super::push::Push;
use super::ranks::Ranks;
use super::selecting::has_overtaken;
use super::{Engine, Timer, waiting};
use crate::command::StreamId;
use crate::config::{AckPolicy, ConsumerConfig, DeliverPolicy, ReplayPolicy};
use crate::handle::{ConsumerRef, StreamRef};
use crate::machine::{ConsumerState, StreamState, View};
use crate::matching::Filters;
use crate::outlet::{Outlet, Target};

/// Time between two queues that a new leader looks at.
const QUEUE_NS: u64 = 200_000;

impl Engine {
    /// Takes up the consumers that need no client to be at work, and the streams whose messages have an age.
    pub(super) fn start(&mut self) {
        let machine = Arc::clone(&self.parts.machine);
        let outlet = Arc::clone(&self.parts.outlet);
        let (keys, aging, queues) = machine.with(|view| {
            let (mut keys, mut aging, mut queues) = (Vec::new(), Vec::new(), Vec::new());
            for stream in view.streams().filter(|stream| stream.is_here()) {
                if stream.config.is_timed() {
                    aging.push(Timer::Deadline(stream.id));
                } else if stream.config.max_age_ns > 0 {
                    aging.push(Timer::Expire(stream.id));
                }
                let of_stream = stream.consumers().filter(is_at_work);
                keys.extend(of_stream.map(|consumer| (stream.id, consumer.id)));
                let expires = || outlet.queue_policy(&stream.config).unused_ns.is_some();
                let queue = queue_of(stream).filter(|_| stream.msgs > 0 || expires());
                queues.extend(queue.map(|consumer| (stream.id, consumer)));
            }
            (keys, aging, queues)
        });
        for key in keys {
            self.activate(key);
        }
        for timer in aging {
            self.timers.no_later(timer, self.now_ns);
        }
        // They and their messages may go although nobody looks at them. There may be many.
        for (at, key) in queues.into_iter().enumerate() {
            let at_ns = self.now_ns + at as u64 * QUEUE_NS;
            self.timers.no_later(Timer::Consumer(key), at_ns);
        }
    }

    /// The consumer of that name, taken into use. `None`: there is none.
    pub(super) fn in_use(&mut self, stream: StreamId, name: &str) -> Option<Key> {
        // A key of the map owns its name.
        if let Some(key) = self.names.get(&(stream, Box::from(name))) {
            return Some(*key);
        }
        let machine = Arc::clone(&self.parts.machine);
        let id = machine.with(|view| {
            let state = view.stream(stream).filter(|state| state.is_here())?;
            state.consumer_named(name).map(|consumer| consumer.id)
        })?;
        self.activate((stream, id))
    }

    /// Takes a consumer into use, for somebody who wants messages of it.
    pub(super) fn activate(&mut self, key: Key) -> Option<Key> {
        self.put_in_use(key, true)
    }

    /// Takes a consumer into use. `is_wanted`: its first deliveries are near.
    pub(super) fn put_in_use(&mut self, key: Key, is_wanted: bool) -> Option<Key> {
        if self.consumers.contains_key(&key) {
            return Some(key);
        }
        let handle = self.stream(key.0)?;
        let wall_ns = self.parts.clock.wall_ns();
        let times = (self.now_ns, wall_ns);
        let outlet = &*self.parts.outlet;
        let restored = self
            .parts
            .machine
            .with(|view| restore(view, outlet, (key, handle), times));
        let consumer = restored.unwrap_or_else(|error| {
            tracing::error!(stream = key.0.0, consumer = key.1.0, %error, "cannot restore consumer");
            None
        })?;
        let waits = !consumer.pending.is_empty();
        let name = Box::from(&**consumer.handle.name());
        self.names.insert((key.0, name), key);
        self.by_stream.entry(key.0).or_default().push(key);
        self.consumers.insert(key, Box::new(consumer));
        self.set_policy(key);
        if waits {
            // Nobody told it of what was removed while it was at rest.
            self.recheck_consumer(key, Gone::Removed);
        } else if is_wanted {
            self.reserve_ahead(key);
        }
        self.look_for_interest(key);
        self.note_first(key, wall_ns);
        self.tick(key);
        Some(key)
    }

    /// Who creates a push consumer learns how much there is for it, although that is on its way by then.
    fn note_first(&mut self, key: Key, wall_ns: u64) {
        let is_new = |consumer: &&mut Box<Consumer>| {
            consumer.is_push() && consumer.delivered.consumer == 0 && is_recent(consumer.created_ns, wall_ns)
        };
        if self.consumers.get_mut(&key).filter(is_new).is_some() {
            let info = self.info(key).map(Box::new);
            if let Some(consumer) = self.consumers.get_mut(&key) {
                consumer.first = info;
            }
        }
    }

    /// Reserves the first deliveries before somebody asks for them. Not where some wait to be acknowledged: it may be long until
    /// somebody asks for more, and after a crash what is reserved counts as delivered.
    pub(super) fn reserve_ahead(&mut self, key: Key) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && consumer.pending.is_empty()
            && let Some(up_to) = consumer.reservation(None)
        {
            consumer.news.reserve = up_to;
            consumer.reserving = up_to;
            self.dirty.insert(key);
        }
    }

    /// A consumer's configuration changed.
    pub(crate) fn reconfigure(&mut self, key: Key) {
        let machine = Arc::clone(&self.parts.machine);
        let config = machine.with(|view| Some(Arc::clone(&view.stream(key.0)?.consumer(key.1)?.config)));
        let (Some(config), Some(consumer)) = (config, self.consumers.get_mut(&key)) else {
            return;
        };
        if Arc::ptr_eq(&config, &consumer.config) {
            return;
        }
        let filters = Filters::new(config.filters());
        let is_other = std::mem::replace(&mut consumer.filters, filters) != consumer.filters;
        (consumer.counted, consumer.first) = (None, None);
        let mut again = Vec::new();
        if config.deliver_subject != consumer.config.deliver_subject {
            consumer.push = push_of(&consumer.handle, &config, self.now_ns);
            again = consumer.pending.sequences().collect();
        }
        if config.pause_until_ns != consumer.config.pause_until_ns {
            consumer.is_paused = config.pause_until_ns > self.parts.clock.wall_ns();
        }
        consumer.configure(config);
        consumer.used_ns = self.now_ns;
        if is_other && let Err(error) = machine.with(|view| begin_anew(view, consumer)) {
            tracing::error!(consumer = ?consumer.handle, %error, "cannot determine the consumer's initial messages after a filter change");
        }
        // Who listens now has none of them.
        for seq in again {
            self.again(key, seq);
        }
        self.tick(key);
    }
}

/// It was created so short ago that who did so may still ask for it.
pub(super) fn is_recent(created_ns: u64, wall_ns: u64) -> bool {
    const RECENT_NS: u64 = 10_000_000_000;
    wall_ns.saturating_sub(created_ns) < RECENT_NS
}

/// It needs no client to be at work: it pushes, or has a threshold, or acknowledgements may be late or never come, or an earlier
/// leader reserved something. What comes from now on that one did not deliver, so the consumer is not to be taken up later than now.
pub(super) fn is_at_work(consumer: &&ConsumerState) -> bool {
    consumer.config.is_push()
        || consumer.config.inactive_threshold_ns > 0
        || consumer.config.pause_until_ns > 0
        || !consumer.pending.is_empty()
        || consumer.reserved > consumer.delivered.stream
}

/// Makes the runtime state of what the machine knows. Whether the consumer rested before, and how often, makes no difference to
/// what it gets.
pub(super) fn restore(
    view: &mut View,
    outlet: &dyn Outlet,
    (key, stream): (Key, StreamRef),
    (now_ns, wall_ns): (u64, u64),
) -> Result<Option<Consumer>, StorageError> {
    let Some(held) = view.stream(key.0).filter(|stream| stream.is_here()) else {
        return Ok(None);
    };
    let Some(state) = held.consumer(key.1) else {
        return Ok(None);
    };
    let handle = ConsumerRef::new(stream, Arc::clone(&state.name));
    let mut consumer = of_state(key, handle, state, held, now_ns);
    consumer.is_paused = state.config.pause_until_ns > wall_ns;
    if consumer.owners.is_some() {
        consumer.ranks = Ranks::of_stream(outlet, &held.config);
    }
    restore_pending(&mut consumer, state, now_ns, wall_ns);
    if consumer.owners.is_some() && consumer.ranks.is_none() && has_overtaken(view, &consumer)? {
        consumer.ranks = Some(Box::default());
    }
    if consumer.ranks.is_some() && consumer.reserved <= consumer.delivered.stream {
        // The leader before this one knew what it delivered.
        consumer.uncertain = 0;
    }
    begin_anew(view, &mut consumer)?;
    Ok(Some(consumer))
}

fn of_state(
    key: Key,
    handle: ConsumerRef,
    state: &ConsumerState,
    stream: &StreamState,
    now_ns: u64,
) -> Consumer {
    let takes_acks = state.config.ack_policy != AckPolicy::None;
    Consumer {
        key,
        push: push_of(&handle, &state.config, now_ns),
        handle,
        filters: state.filters.clone(),
        config: Arc::clone(&state.config),
        retention: stream.config.retention,
        created_ns: state.created_ns,
        next_seq: state.delivered.stream + 1,
        delivered: state.delivered,
        floor: state.ack_floor,
        reserved: state.reserved,
        reserving: state.reserved,
        uncertain: match takes_acks {
            true => state.reserved.min(stream.last_seq),
            false => 0,
        },
        counted: None,
        last_per_subject: VecDeque::new(),
        pending: Pending::default(),
        owners: Owners::of_config(&state.config),
        dead: None,
        ranks: None,
        single: None,
        waiting: waiting::Queue::default(),
        pin: None,
        reset: None,
        is_paused: false,
        pace: Pace::default(),
        news: News::default(),
        used_ns: now_ns,
        activity: state.activity,
        exhausted: BTreeSet::new(),
        first: None,
        is_ready: false,
        is_reading: false,
        unpacked: None,
        last_index: 0,
        misses: None,
    }
}

fn push_of(handle: &ConsumerRef, config: &ConsumerConfig, now_ns: u64) -> Option<Push> {
    config.is_push().then(|| {
        let to = Target {
            account: handle.stream().account().clone(),
            subject: config.deliver_subject.as_bytes().to_vec().into(),
        };
        Push::new(to, config.flow_control, now_ns)
    })
}

/// What was delivered before is delivered again when the time that it had then is over.
fn restore_pending(consumer: &mut Consumer, state: &ConsumerState, now_ns: u64, wall_ns: u64) {
    if let Some(owners) = &mut consumer.owners {
        consumer.pending.keep_order();
        owners.await_claims(now_ns);
    }
    for pending in state.pending.values() {
        // What came back unseen may have been delivered since.
        let count = u64::from(pending.count).max(1);
        let end_ns = pending.delivered_ns.saturating_add(consumer.ack_wait_ns(count));
        let left_ns = end_ns.saturating_sub(wall_ns);
        consumer.pending.delivered(
            pending.stream_seq,
            pending.consumer_seq,
            count,
            now_ns.saturating_add(left_ns),
        );
        if pending.count == 0 {
            // No client is known to have had it, so it must not run into the delivery limit.
            consumer.pending.queue(pending.stream_seq);
        }
    }
}

/// What was there when the consumer was made is delivered otherwise than what came since, if it wants that: the last message of
/// each subject alone, or as fast as it was published. Notes what is left of it.
fn begin_anew(view: &mut View, consumer: &mut Consumer) -> Result<(), StorageError> {
    let stream = consumer.key.0;
    // With one message a subject all are the last ones.
    let has_earlier = view
        .stream(stream)
        .is_some_and(|stream| stream.config.max_msgs_per_subject != 1);
    let wants_last = has_earlier && consumer.config.deliver_policy == DeliverPolicy::LastPerSubject;
    let replays = consumer.config.replay_policy == ReplayPolicy::Original;
    if !wants_last && !replays {
        return Ok(());
    }
    let next_seq = consumer.delivered.stream + 1;
    let since = view.seq_at_time(stream, consumer.created_ns)?;
    if next_seq >= since {
        return Ok(());
    }
    if replays {
        consumer.pace.original_up_to = Some(since - 1);
    }
    if wants_last {
        let last = view.last_per_subject(stream, &consumer.filters, since - 1)?;
        let left = last
            .iter()
            .map(|position| position.seq)
            .filter(|&seq| seq >= next_seq);
        consumer.last_per_subject = left.collect();
        consumer.next_seq = since;
    }
    Ok(())
}
