//! A client's reader of a queue: pulls as many messages as the client can accept, and forwards its acknowledgements.
//!
//! When the reader closes, its unacknowledged messages are requeued immediately.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_queues::inboxes::is_of_consumer;
use mainstem_queues::{Backend, CONSUMER, Course, Held, Presence, Wish, consumer_timeout};
use mainstem_streams::{AckKind, Place, PullRequest, Said, StreamRef, Streams, Window};

use crate::consumers::Options;
use crate::fence::Fence;

/// Maximum messages in one pull request.
pub const MAX_ASKED: u32 = 256;
/// A pull request is repeated after this long, in case it was lost.
const STANDS: Duration = Duration::from_secs(10);
/// Extra lifetime of a pull request beyond its repeat interval. A reader without a pending request does not count as a consumer.
const OVERLAP: Duration = Duration::from_secs(1);
/// Interval for renewing the claims on unacknowledged messages, well within the consumer's acknowledgement timeout.
const RENEWAL: Duration = Duration::from_secs(300);
/// Requeues a delivery that is stale or surplus after a leader change. It counts as delivered although the client did not get
/// it: the message may be duplicated or reordered, which only a redelivery may be.
const OUT_OF_STEP: AckKind = AckKind::Nak { delay_ns: 0 };

pub struct Reader {
    /// The client's declaration, which is re-checked against its permissions after a reload.
    wish: Wish,
    pub(crate) auto_ack: bool,
    stream: StreamRef,
    inbox: Bytes,
    /// Maximum unacknowledged messages.
    prefetch: u32,
    /// The highest prefetch so far: an earlier request may still be served.
    max_open: u32,
    is_withdrawn: bool,
    /// The client's buffer is full. Deliveries are requeued until the next pull request, which keeps their order.
    pub(crate) is_overrun: bool,
    renewed: Instant,
    /// Delivery numbers, each with a time by which it had been delivered. Used for the consumer timeout.
    delivered_by: VecDeque<(u64, Instant)>,
    /// The queue's leader at the last tick.
    place: Place,
    /// Messages requested but not yet received. Resetting it to 0 when in doubt is safe, because the leader does not count a
    /// request twice.
    asked: u32,
    /// The consumer sequence of the last delivery received.
    seen: u64,
    since: Instant,
    last: u64,
    /// The highest delivery number claimed with the leader so far, and the highest to claim on the next tick.
    told: u64,
    next_told: u64,
    /// The client's unacknowledged messages, by delivery number.
    open: BTreeMap<u64, Held>,
    /// Deliveries withheld from the client, each with the acknowledgement to send for it.
    passed: Vec<(Held, AckKind)>,
    /// Set for a stream queue, where an acknowledgement only grants credit.
    course: Option<Course>,
    pub(crate) fence: Fence,
    _presence: Option<Arc<Presence>>,
}

impl Reader {
    /// The caller must already be subscribed to `inbox`.
    pub(crate) fn new(
        backend: &Backend,
        wish: Wish,
        stream: StreamRef,
        inbox: Bytes,
        options: &Options<'_>,
    ) -> Self {
        let course = backend.queues.is_log(&stream).then(|| {
            Course::begin(
                &backend.runtime,
                (&backend.streams, &backend.node),
                (stream.clone(), inbox.clone()),
                options.offset,
                options.filter.cloned().unwrap_or_default(),
            )
        });
        Self {
            _presence: is_of_consumer(&inbox).then(|| backend.queues.presence(&stream)),
            wish,
            auto_ack: options.auto_ack,
            place: backend.streams.place_of(&stream),
            stream,
            inbox,
            prefetch: options.prefetch,
            max_open: options.prefetch,
            is_withdrawn: false,
            is_overrun: false,
            renewed: Instant::now(),
            delivered_by: VecDeque::new(),
            asked: 0,
            seen: 0,
            since: Instant::now(),
            last: 0,
            told: 0,
            next_told: 0,
            open: BTreeMap::new(),
            passed: Vec::new(),
            course,
            fence: Fence::default(),
        }
    }

    pub fn wish(&self) -> &Wish {
        &self.wish
    }

    pub fn is_of_log(&self) -> bool {
        self.course.is_some()
    }

    pub fn stream(&self) -> &StreamRef {
        &self.stream
    }

    /// Checks this node's metadata, because a deleted queue notifies only the readers that have a pending request.
    pub(crate) fn is_of_deleted(&self, streams: &Streams) -> bool {
        streams.by_id(self.stream.id()).is_none()
    }

    pub(crate) fn inbox(&self) -> &Bytes {
        &self.inbox
    }

    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    /// Handles a delivery. `is_done`: the message was already acknowledged. `is_wanted`: the client can accept it. Returns its
    /// delivery number if it is to be sent to the client.
    pub fn arrived(&mut self, held: Held, is_done: bool, is_wanted: bool) -> Option<u64> {
        if self.is_of_log() {
            return is_wanted.then(|| self.take(held));
        }
        if !self.fence.admits(held.lead, Instant::now) {
            // The former leader's handover named this client as the message's owner, so requeue it unless the client has it.
            if self.open.values().all(|known| known.seq != held.seq) {
                self.passed.push((held, OUT_OF_STEP));
            }
        } else if is_done {
            self.pass(held, AckKind::Ack);
        } else if held.delivered > 1 && self.has(held) {
            // The client already has the message, but the previous leader did not pass that on.
            self.came(held);
        } else if !is_wanted || self.is_overrun || self.is_withdrawn {
            self.pass(held, AckKind::Unseen);
        } else if self.open.len() < self.max_open as usize {
            return Some(self.take(held));
        } else {
            // Two leaders have both served the same request.
            self.pass(held, OUT_OF_STEP);
        }
        None
    }

    fn came(&mut self, held: Held) {
        self.asked = self.asked.saturating_sub(1);
        self.seen = held.consumer_seq;
    }

    fn take(&mut self, held: Held) -> u64 {
        self.came(held);
        self.last += 1;
        self.open.insert(self.last, held);
        self.last
    }

    /// Withholds a delivery from the client, and queues `kind` as its acknowledgement.
    pub fn pass(&mut self, held: Held, kind: AckKind) {
        self.came(held);
        self.passed.push((held, kind));
    }

    /// If the client already has this message, records the new delivery in place of the old one and returns true.
    fn has(&mut self, held: Held) -> bool {
        let Some((&number, known)) = self.open.iter_mut().find(|(_, known)| known.seq == held.seq) else {
            return false;
        };
        *known = held;
        self.told = self.told.min(number - 1);
        true
    }

    pub(crate) fn request_ended(&mut self) {
        self.asked = 0;
    }

    /// Called when the queue's consumer is missing. Suspends pull requests until [`request_ended`](Self::request_ended), or
    /// until the request goes stale.
    pub(crate) fn has_no_consumer(&mut self) {
        self.asked = u32::MAX;
        self.since = Instant::now();
    }

    /// Removes a message that the client has settled.
    pub(crate) fn remove(&mut self, number: u64) -> Option<Held> {
        self.open.remove(&number)
    }

    /// Removes all messages up to and including `number`.
    pub(crate) fn remove_up_to(&mut self, number: u64) -> Vec<Held> {
        let later = self.open.split_off(&number.saturating_add(1));
        std::mem::replace(&mut self.open, later).into_values().collect()
    }

    pub(crate) fn say(&self, streams: &Streams, held: Held, kind: AckKind, reply: Option<Bytes>) {
        if !self.is_of_log() {
            held.say(streams, &self.stream, kind, reply);
        }
    }

    /// Sends the acknowledgements for withheld deliveries.
    pub(crate) fn say_passed(&mut self, streams: &Streams) {
        for (held, kind) in std::mem::take(&mut self.passed) {
            // The next delivery has the same count, so the reply subject identifies the owner of this one. No confirmation uses
            // the number 0.
            let owner = (kind == AckKind::Unseen).then(|| [&self.inbox[..], b".0"].concat().into());
            self.say(streams, held, kind, owner);
        }
    }

    /// Acknowledges all of the client's unacknowledged messages.
    pub fn acknowledge_all(&mut self, streams: &Streams) {
        for held in std::mem::take(&mut self.open).into_values() {
            self.say(streams, held, AckKind::Ack, None);
        }
    }

    /// Requeues all of the client's unacknowledged messages.
    pub fn give_back(&self, streams: &Streams) {
        for &held in self.open.values() {
            self.say(streams, held, AckKind::Nak { delay_ns: 0 }, None);
        }
    }

    /// The limit on unacknowledged messages; 0 if the client acknowledges none.
    pub fn prefetch(&self) -> u32 {
        if self.auto_ack { 0 } else { self.prefetch }
    }

    pub fn set_prefetch(&mut self, prefetch: u32) {
        (self.prefetch, self.max_open) = (prefetch, self.max_open.max(prefetch));
    }

    /// Stops consuming. The client keeps its unacknowledged messages, and deliveries in flight are requeued.
    pub(crate) fn withdraw(&mut self, streams: &Streams) {
        if !std::mem::replace(&mut self.is_withdrawn, true) && !self.is_of_log() {
            self.close_window(streams, self.seen);
        }
    }

    fn close_window(&self, streams: &Streams, seen: u64) {
        let request = PullRequest {
            batch: 1,
            expires_ns: 1,
            reply: self.inbox.clone(),
            window: Some(Window { seen, room: 0 }),
            ..PullRequest::default()
        };
        streams.say(&self.stream, CONSUMER, Said::Pull(request));
    }

    /// Closes a reader whose inbox is already unsubscribed. `is_flushed`: all deliveries were written to the client's socket.
    pub fn close(&mut self, backend: &Backend, is_flushed: bool) {
        match self.auto_ack && is_flushed {
            true => self.acknowledge_all(&backend.streams),
            false => self.give_back(&backend.streams),
        }
        self.say_passed(&backend.streams);
        self.withdraw(&backend.streams);
        if is_of_consumer(&self.inbox) {
            backend.consumer_left(&self.stream);
        }
    }

    /// The consumer timeout, if the client has held a message for longer. Call it on every tick.
    pub(crate) fn timed_out(&mut self, streams: &Streams) -> Option<Duration> {
        let oldest = *self
            .open
            .keys()
            .next()
            .filter(|_| !self.auto_ack && !self.is_of_log())?;
        // Keep only the timestamps that cover an unacknowledged message.
        let mut from = oldest;
        self.delivered_by.retain(|&(number, _)| {
            self.open
                .range(std::mem::replace(&mut from, number + 1)..)
                .next()
                .is_some_and(|(open, _)| *open <= number)
        });
        if self.open.range(from..).next().is_some() {
            self.delivered_by.push_back((self.last, Instant::now()));
        }
        let timeout = consumer_timeout(
            &streams
                .config(self.stream.account(), self.stream.name())?
                .metadata,
        );
        (self.delivered_by.front()?.1.elapsed() >= timeout).then_some(timeout)
    }

    /// Tops up the pull request to the client's free prefetch capacity, but to at most `limit`.
    pub(crate) fn ask_up_to(&mut self, streams: &Streams, most: usize) {
        self.is_overrun = false;
        self.course.iter().for_each(Course::resume);
        if self.is_stale() && !self.is_of_log() {
            self.asked = 0;
        }
        let room = (self.prefetch as usize)
            .saturating_sub(self.open.len())
            .min(most)
            .min(MAX_ASKED as usize) as u32;
        if room == 0 || self.asked > room / 2 {
            return;
        }
        if let Some(course) = &self.course {
            course.take(room - self.asked);
            self.asked = room;
            return;
        }
        let request = PullRequest {
            batch: u64::from(room - self.asked),
            expires_ns: (STANDS + OVERLAP).as_nanos() as u64,
            reply: self.inbox.clone(),
            window: Some(Window {
                seen: self.seen,
                room: room.into(),
            }),
            ..PullRequest::default()
        };
        (self.asked, self.since) = (room, Instant::now());
        streams.say(&self.stream, CONSUMER, Said::Pull(request));
    }

    /// Requests a single message without waiting.
    pub fn ask_once(&mut self, streams: &Streams) {
        let request = PullRequest {
            batch: 1,
            no_wait: true,
            reply: self.inbox.clone(),
            ..PullRequest::default()
        };
        (self.asked, self.since) = (1, Instant::now());
        streams.say(&self.stream, CONSUMER, Said::Pull(request));
    }

    /// Whether the pull request is due to be repeated.
    fn is_stale(&self) -> bool {
        self.since.elapsed() >= STANDS
    }

    /// Call it twice a second. Claims the client's messages with the current leader, and returns whether a new pull request is
    /// needed.
    pub(crate) fn follow(&mut self, streams: &Streams) -> bool {
        if self.is_of_log() {
            return false;
        }
        let place = streams.place_of(&self.stream);
        let before = std::mem::replace(&mut self.place, place);
        let is_another = place != before && place != Place::Nowhere;
        let claims_all = is_another || self.renewed.elapsed() >= RENEWAL;
        self.tell(streams, claims_all);
        if claims_all {
            self.renewed = Instant::now();
        }
        if is_another && !self.open.is_empty() && (self.is_withdrawn || !is_of_consumer(&self.inbox)) {
            // The claims registered this reader as a consumer with the new leader, so undo that.
            self.close_window(streams, u64::MAX);
        }
        if is_another {
            self.asked = 0;
        }
        // The pull request may have been lost.
        is_another || self.is_stale()
    }

    /// Confirms receipt of the messages that have been unacknowledged for a whole tick, because deliveries can be lost between
    /// nodes. With `claim_all`, confirms all of them, as a new leader needs.
    fn tell(&mut self, streams: &Streams, is_new: bool) {
        let (after, up_to) = match is_new {
            true => (0, self.last),
            false => (self.told, self.next_told),
        };
        let came = self
            .open
            .range(after + 1..)
            .take_while(|(number, _)| **number <= up_to);
        for (_, held) in came {
            self.say(streams, *held, AckKind::Progress, Some(self.inbox.clone()));
        }
        (self.told, self.next_told) = (up_to, self.last);
    }
}
