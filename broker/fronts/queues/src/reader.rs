//! Somebody who reads a queue: it asks the queue's consumer for as many messages as a client takes, and says what became of them.
//! What the client has not acknowledged when it goes is another one's at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_queues::inboxes::is_of_consumer;
use mainstem_queues::{Backend, CONSUMER, Course, Held, Presence, Wish, consumer_timeout};
use mainstem_streams::{AckKind, Place, PullRequest, Said, StreamRef, Streams, Window};

use crate::consumers::Options;
use crate::fence::Fence;

/// Messages that are asked for at once.
pub const MAX_ASKED: u32 = 256;
/// How long a request for messages stands; then it is made again, as it may be lost.
const STANDS: Duration = Duration::from_secs(10);
/// It ends only so long after that: a reader without a request is no consumer.
const OVERLAP: Duration = Duration::from_secs(1);
/// How often claims are renewed, well within the consumer's acknowledgement timeout.
const RENEWAL: Duration = Duration::from_secs(300);
/// What is said of a delivery that two leaders have got out of step. It counts although the client did not get it: the message may be
/// under way once more, or come behind later ones, and only a redelivery may do that.
const OUT_OF_STEP: AckKind = AckKind::Nak { delay_ns: 0 };

pub struct Reader {
    /// What the client asked for, which it must remain permitted to consume.
    wish: Wish,
    pub(crate) auto_ack: bool,
    stream: StreamRef,
    inbox: Bytes,
    /// Messages that the client takes without acknowledging them.
    prefetch: u32,
    /// The highest prefetch so far: an earlier request may still be served.
    max_open: u32,
    is_withdrawn: bool,
    /// Its client's buffer is full. Deliveries are requeued until it asks again, which keeps their order.
    pub(crate) is_overrun: bool,
    renewed: Instant,
    /// Message numbers, each with a time by which it had been delivered.
    delivered_by: VecDeque<(u64, Instant)>,
    /// Which node leads the queue, as far as it was told what is here.
    place: Place,
    /// Messages that were asked for and did not come. 0 where that is not known: the leader counts no request twice.
    asked: u32,
    /// The consumer's sequence of the last delivery that came.
    seen: u64,
    since: Instant,
    last: u64,
    /// The queue was told that what has numbers up to this came; up to the second one it is told next.
    told: u64,
    next_told: u64,
    /// What the client has, by numbers in the order in which it got it.
    open: BTreeMap<u64, Held>,
    /// What the client does not get, and what becomes of it.
    passed: Vec<(Held, AckKind)>,
    /// Its way through a queue that keeps what is read: what is acknowledged makes room, and nothing else.
    course: Option<Course>,
    pub(crate) fence: Fence,
    _presence: Option<Arc<Presence>>,
}

impl Reader {
    /// Whoever reads listens at the inbox already.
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

    /// What was read stays.
    pub fn is_of_log(&self) -> bool {
        self.course.is_some()
    }

    pub fn stream(&self) -> &StreamRef {
        &self.stream
    }

    /// As far as this node has heard. A queue tells only those readers that wait for a message.
    pub(crate) fn is_of_deleted(&self, streams: &Streams) -> bool {
        streams.by_id(self.stream.id()).is_none()
    }

    pub(crate) fn inbox(&self) -> &Bytes {
        &self.inbox
    }

    /// Messages that the client has.
    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    /// A message came. `is_done`: nobody is to get it any more. `is_wanted`: the client takes it. Gives the number that it has for
    /// the client, if it is given to it.
    pub fn arrived(&mut self, held: Held, is_done: bool, is_wanted: bool) -> Option<u64> {
        if self.is_of_log() {
            return is_wanted.then(|| self.take(held));
        }
        if !self.fence.admits(held.lead, Instant::now) {
            // Who has handed over has named this client as its owner.
            if self.open.values().all(|known| known.seq != held.seq) {
                self.passed.push((held, OUT_OF_STEP));
            }
        } else if is_done {
            self.pass(held, AckKind::Ack);
        } else if held.delivered > 1 && self.has(held) {
            // The client is at work on it, and the leader before this one did not tell.
            self.came(held);
        } else if !is_wanted || self.is_overrun || self.is_withdrawn {
            self.pass(held, AckKind::Unseen);
        } else if self.open.len() < self.max_open as usize {
            return Some(self.take(held));
        } else {
            // Two leaders have sent what one was asked for.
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

    /// A message came that the client does not get.
    pub fn pass(&mut self, held: Held, kind: AckKind) {
        self.came(held);
        self.passed.push((held, kind));
    }

    /// The client has the message already. It is known as this delivery from now on.
    fn has(&mut self, held: Held) -> bool {
        let Some((&number, known)) = self.open.iter_mut().find(|(_, known)| known.seq == held.seq) else {
            return false;
        };
        *known = held;
        self.told = self.told.min(number - 1);
        true
    }

    /// The request for messages is over.
    pub(crate) fn request_ended(&mut self) {
        self.asked = 0;
    }

    /// There is no consumer: nothing is asked for until [`request_ended`](Self::request_ended), or for a while.
    pub(crate) fn has_no_consumer(&mut self) {
        self.asked = u32::MAX;
        self.since = Instant::now();
    }

    /// The client is done with a message.
    pub(crate) fn remove(&mut self, number: u64) -> Option<Held> {
        self.open.remove(&number)
    }

    /// The same with all before it.
    pub(crate) fn remove_up_to(&mut self, number: u64) -> Vec<Held> {
        let later = self.open.split_off(&number.saturating_add(1));
        std::mem::replace(&mut self.open, later).into_values().collect()
    }

    pub(crate) fn say(&self, streams: &Streams, held: Held, kind: AckKind, reply: Option<Bytes>) {
        if !self.is_of_log() {
            held.say(streams, &self.stream, kind, reply);
        }
    }

    /// Says what became of messages that the client did not get.
    pub(crate) fn say_passed(&mut self, streams: &Streams) {
        for (held, kind) in std::mem::take(&mut self.passed) {
            // The next delivery has the same count, so the inbox tells whose this was. No confirmation has the number 0.
            let owner = (kind == AckKind::Unseen).then(|| [&self.inbox[..], b".0"].concat().into());
            self.say(streams, held, kind, owner);
        }
    }

    /// Acknowledges all that the client has.
    pub fn acknowledge_all(&mut self, streams: &Streams) {
        for held in std::mem::take(&mut self.open).into_values() {
            self.say(streams, held, AckKind::Ack, None);
        }
    }

    /// Somebody else may have all that the client has.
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

    /// Stops consuming. The client keeps what it has, and what is on its way is requeued.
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

    /// Ends a reader whose inbox is unsubscribed. `is_flushed`: the client's socket has taken all deliveries.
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
        // Only marks that cover an open message are kept.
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

    /// Asks for more if the client takes more than was asked for, and `most` at most.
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

    /// Asks for one message, if there is one now.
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

    /// Its request for messages does not stand any more.
    fn is_stale(&self) -> bool {
        self.since.elapsed() >= STANDS
    }

    /// To be called twice a second: says what the client has to those who may not know. True: more is to be asked for.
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
            // Its claims have made it a consumer to the new leader.
            self.close_window(streams, u64::MAX);
        }
        if is_another {
            self.asked = 0;
        }
        // Its request may have been lost.
        is_another || self.is_stale()
    }

    /// Says of what the client has for a while that it came: deliveries may be lost between nodes. `is_new`: the leader knows of
    /// none.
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
