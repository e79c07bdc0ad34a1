//! A client's reader of a queue: pulls as many messages as the client can accept, and forwards its acknowledgements.
//!
//! When the reader closes, its unacknowledged messages are requeued immediately.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_queues::inboxes::is_consumer_inbox;
use mainstem_queues::{Backend, CONSUMER, DeliveryId, Presence, QueueDeclaration, Queues, StreamCursor};
use mainstem_streams::{AckKind, ConsumerInput, LeaderLocation, PullRequest, StreamRef, Streams, Window};

use crate::consumers::{Delivery, ReaderOptions};
use crate::fence::Fence;

/// Maximum messages in one pull request.
pub const MAX_PULL_BATCH: u32 = 256;
/// A pull request is repeated after this long, in case it was lost.
const PULL_REPEAT_INTERVAL: Duration = Duration::from_secs(10);
/// Extra lifetime of a pull request beyond its repeat interval. A reader without a pending request does not count as a consumer.
const PULL_OVERLAP: Duration = Duration::from_secs(1);
/// Interval for renewing the claims on unacknowledged messages, well within the consumer's acknowledgement timeout.
const CLAIM_RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// The value of [`Reader::requested`] while the queue has no consumer.
const SUSPENDED: u32 = u32::MAX;
/// The acknowledgement that requeues a delivery that is stale or surplus after a leader change. It marks the message as redelivered
/// although the client never got it, because the message may now be duplicated or reordered, and only redeliveries are allowed to be.
const REQUEUE_STALE: AckKind = AckKind::Release;

/// A drain whose end the leader has yet to report. The reader requests nothing else meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingDrain {
    /// Withdraws credit that the client has taken back, ends an overrun, or announces a reader without credit.
    WithoutCredit,
    /// Takes the messages that are ready, as the client has asked.
    ForClient,
}

pub struct Reader {
    /// The client's declaration, which is re-checked against its permissions after a reload.
    declaration: QueueDeclaration,
    pub(crate) auto_ack: bool,
    stream: StreamRef,
    inbox: Bytes,
    /// Maximum unacknowledged messages.
    prefetch: u32,
    /// The highest prefetch so far, since a pull request made under an earlier, higher prefetch may still be served.
    max_prefetch: u32,
    is_withdrawn: bool,
    /// The broker is disconnecting the client through no fault of its own, so its unacknowledged messages have not failed.
    pub(crate) is_interrupted: bool,
    /// The client could not take a delivery. All others are requeued too until a drain has ended, so that none overtakes it.
    pub(crate) is_overrun: bool,
    /// Whether the last demand was [`Demand::Held`](crate::consumers::Demand::Held).
    pub(crate) is_held: bool,
    claims_renewed_at: Instant,
    /// Delivery numbers, each with a time by which it had been delivered. Used for the consumer timeout.
    delivered_by: VecDeque<(u64, Instant)>,
    /// The queue's leader at the last tick.
    leader: LeaderLocation,
    /// Messages requested but not yet received. Resetting it to 0 when in doubt is safe, because the leader does not count a
    /// request twice.
    requested: u32,
    drain: Option<PendingDrain>,
    /// Whether the leader has had a request since the reader started, or since the leader changed.
    is_known_to_leader: bool,
    /// The consumer sequence of the last delivery received.
    last_consumer_seq: u64,
    requested_at: Instant,
    last_number: u64,
    /// The highest delivery number claimed with the leader so far, and the highest to claim on the next tick.
    claimed_up_to: u64,
    next_claim_up_to: u64,
    /// The client's unacknowledged messages, by delivery number.
    unacked: BTreeMap<u64, DeliveryId>,
    /// Deliveries withheld from the client, each with the acknowledgement to send for it.
    withheld: Vec<(DeliveryId, AckKind)>,
    /// Set for a stream queue, where an acknowledgement only grants credit.
    cursor: Option<StreamCursor>,
    pub(crate) fence: Fence,
    _presence: Option<Arc<Presence>>,
}

impl Reader {
    /// Creates a reader. The caller must already be subscribed to `inbox`.
    pub(crate) fn new(
        backend: &Backend,
        declaration: QueueDeclaration,
        stream: StreamRef,
        inbox: Bytes,
        options: &ReaderOptions<'_>,
    ) -> Self {
        let cursor = backend.queues.is_stream_queue(&stream).then(|| {
            StreamCursor::start(
                &backend.runtime,
                (&backend.streams, &backend.node),
                (stream.clone(), inbox.clone()),
                options.offset,
                options.filter.cloned().unwrap_or_default(),
            )
        });
        Self {
            _presence: is_consumer_inbox(&inbox).then(|| backend.queues.presence(&stream)),
            declaration,
            auto_ack: options.auto_ack,
            leader: backend.streams.cluster().leader_location(&stream),
            stream,
            inbox,
            prefetch: options.prefetch,
            max_prefetch: options.prefetch,
            is_withdrawn: false,
            is_interrupted: false,
            is_overrun: false,
            is_held: false,
            claims_renewed_at: Instant::now(),
            delivered_by: VecDeque::new(),
            requested: 0,
            drain: None,
            is_known_to_leader: false,
            last_consumer_seq: 0,
            requested_at: Instant::now(),
            last_number: 0,
            claimed_up_to: 0,
            next_claim_up_to: 0,
            unacked: BTreeMap::new(),
            withheld: Vec::new(),
            cursor,
            fence: Fence::default(),
        }
    }

    pub fn declaration(&self) -> &QueueDeclaration {
        &self.declaration
    }

    pub fn is_stream_queue(&self) -> bool {
        self.cursor.is_some()
    }

    pub fn stream(&self) -> &StreamRef {
        &self.stream
    }

    /// Whether the queue is deleted, according to this node's metadata, or its account has lost streams. Polling is needed
    /// because a queue notifies only the readers that have a pending request.
    pub(crate) fn is_queue_gone(&self, streams: &Streams) -> bool {
        streams.by_id(self.stream.id()).is_none() || !self.stream.is_enabled()
    }

    pub(crate) fn inbox(&self) -> &Bytes {
        &self.inbox
    }

    pub fn unacked_count(&self) -> usize {
        self.unacked.len()
    }

    /// Handles a delivery. `is_wanted`: the client can accept it. Returns its delivery number if it is to be sent to the client.
    pub fn on_delivery(&mut self, delivery: &Delivery<'_>, is_wanted: bool) -> Option<u64> {
        let delivery_id = delivery.delivery_id;
        if self.is_stream_queue() {
            return is_wanted.then(|| self.accept(delivery_id));
        }
        if !self.fence.admits(delivery_id.leadership, Instant::now) {
            // The former leader's handover named this client as the message's owner, so requeue it unless the client has it.
            if self.unacked.values().all(|known| known.seq != delivery_id.seq) {
                self.withheld.push((delivery_id, REQUEUE_STALE));
            }
        } else if delivery.is_acknowledged {
            self.withhold(delivery_id, AckKind::Ack);
        } else if delivery.is_redelivery && self.replace_if_unacked(delivery_id) {
            // The client already has the message, but the previous leader did not pass that on.
            self.record_receipt(delivery_id);
        } else if !is_wanted || self.is_overrun || self.is_withdrawn {
            self.is_overrun = is_consumer_inbox(&self.inbox);
            self.withhold(delivery_id, AckKind::Unseen);
        } else if self.unacked.len() < self.max_prefetch as usize {
            return Some(self.accept(delivery_id));
        } else {
            // Two leaders have both served the same request.
            self.withhold(delivery_id, REQUEUE_STALE);
        }
        None
    }

    fn record_receipt(&mut self, delivery_id: DeliveryId) {
        self.requested = self.requested.saturating_sub(1);
        self.last_consumer_seq = delivery_id.consumer_seq;
    }

    fn accept(&mut self, delivery_id: DeliveryId) -> u64 {
        self.record_receipt(delivery_id);
        self.last_number += 1;
        self.unacked.insert(self.last_number, delivery_id);
        self.last_number
    }

    /// Withholds a delivery from the client, and queues `kind` as its acknowledgement.
    pub fn withhold(&mut self, delivery_id: DeliveryId, kind: AckKind) {
        self.record_receipt(delivery_id);
        self.withheld.push((delivery_id, kind));
    }

    /// Settles a message for the client, at the next [`pump`](crate::consumers::pump) or when the reader closes.
    pub fn settle_later(&mut self, number: u64, kind: AckKind) {
        if let Some(delivery_id) = self.unacked.remove(&number) {
            self.withheld.push((delivery_id, kind));
        }
    }

    /// Whether the latest delivery is this one, and goes back to the queue without being counted.
    pub(crate) fn is_unseen(&self, delivery_id: DeliveryId) -> bool {
        self.withheld.last() == Some(&(delivery_id, AckKind::Unseen))
    }

    /// If the client already has this message, records the new delivery in place of the old one and returns true.
    fn replace_if_unacked(&mut self, delivery_id: DeliveryId) -> bool {
        let Some((&number, known)) = self
            .unacked
            .iter_mut()
            .find(|(_, known)| known.seq == delivery_id.seq)
        else {
            return false;
        };
        *known = delivery_id;
        self.claimed_up_to = self.claimed_up_to.min(number - 1);
        true
    }

    pub(crate) fn request_ended(&mut self) {
        self.requested = 0;
        self.drain.take_if(|drain| *drain == PendingDrain::ForClient);
    }

    /// Handles the end of a drain. Returns whether the client had asked for it.
    pub(crate) fn on_drained(&mut self) -> bool {
        if self.drain.is_some() && !self.is_stream_queue() {
            self.requested = 0;
            self.is_overrun = false;
        }
        self.drain.take() == Some(PendingDrain::ForClient)
    }

    /// Called when the queue's consumer is missing. Suspends pull requests until [`request_ended`](Self::request_ended), or
    /// until the request goes stale.
    pub(crate) fn on_no_consumer(&mut self) {
        self.requested = SUSPENDED;
        self.is_overrun = false;
        self.drain = None;
        self.requested_at = Instant::now();
    }

    /// Removes a message that the client has settled.
    pub(crate) fn remove(&mut self, number: u64) -> Option<DeliveryId> {
        self.unacked.remove(&number)
    }

    /// Removes all messages up to and including `number`.
    pub(crate) fn remove_up_to(&mut self, number: u64) -> Vec<DeliveryId> {
        let later = self.unacked.split_off(&number.saturating_add(1));
        std::mem::replace(&mut self.unacked, later)
            .into_values()
            .collect()
    }

    pub(crate) fn send_ack(
        &self,
        streams: &Streams,
        delivery_id: DeliveryId,
        kind: AckKind,
        reply: Option<Bytes>,
    ) {
        if !self.is_stream_queue() {
            delivery_id.acknowledge(streams, &self.stream, kind, reply);
        }
    }

    /// Sends the acknowledgements for withheld deliveries.
    pub(crate) fn ack_withheld(&mut self, streams: &Streams) {
        for (delivery_id, kind) in std::mem::take(&mut self.withheld) {
            // `Unseen` and `Release` do not raise the delivery count, so the leader needs the reply subject to tell which
            // reader it comes from. The suffix `.0` is safe because no confirmation uses the number 0.
            let owner = matches!(kind, AckKind::Unseen | AckKind::Release)
                .then(|| [&self.inbox[..], b".0"].concat().into());
            self.send_ack(streams, delivery_id, kind, owner);
        }
    }

    /// Acknowledges all of the client's unacknowledged messages.
    pub fn acknowledge_all(&mut self, streams: &Streams) {
        for delivery_id in std::mem::take(&mut self.unacked).into_values() {
            self.send_ack(streams, delivery_id, AckKind::Ack, None);
        }
    }

    /// Requeues all of the client's unacknowledged messages.
    fn requeue_all(&self, streams: &Streams) {
        let kind = if self.is_interrupted {
            AckKind::Release
        } else {
            AckKind::Nak { delay_ns: 0 }
        };
        for &delivery_id in self.unacked.values() {
            self.send_ack(streams, delivery_id, kind.clone(), None);
        }
    }

    /// The limit on unacknowledged messages; 0 if the client acknowledges none.
    pub fn prefetch(&self) -> u32 {
        if self.auto_ack { 0 } else { self.prefetch }
    }

    pub fn set_prefetch(&mut self, prefetch: u32) {
        (self.prefetch, self.max_prefetch) = (prefetch, self.max_prefetch.max(prefetch));
    }

    /// Stops consuming. The client keeps its unacknowledged messages, and deliveries in flight are requeued.
    pub(crate) fn withdraw(&mut self, streams: &Streams) {
        if !std::mem::replace(&mut self.is_withdrawn, true) && !self.is_stream_queue() {
            self.close_window(streams, self.last_consumer_seq);
        }
    }

    fn close_window(&self, streams: &Streams, seen: u64) {
        let request = PullRequest {
            batch: 1,
            expires_ns: 1,
            reply: self.inbox.clone(),
            window: Some(Window {
                seen,
                credit: 0,
                is_drain: false,
            }),
            ..PullRequest::default()
        };
        streams
            .consumers()
            .send(&self.stream, CONSUMER, ConsumerInput::Pull(request));
    }

    /// Closes a reader whose inbox is already unsubscribed. `is_flushed`: all deliveries were written to the client's socket.
    pub fn close(&mut self, backend: &Backend, is_flushed: bool) {
        if self.auto_ack && is_flushed {
            self.acknowledge_all(&backend.streams);
        } else {
            self.requeue_all(&backend.streams);
        }
        self.ack_withheld(&backend.streams);
        self.withdraw(&backend.streams);
        if is_consumer_inbox(&self.inbox) {
            backend.on_consumer_left(&self.stream, self.is_interrupted);
        }
    }

    /// The consumer timeout, if the client has held a message for longer. Call it on every tick.
    pub(crate) fn exceeded_consumer_timeout(&mut self, queues: &Queues) -> Option<Duration> {
        let oldest = *self
            .unacked
            .keys()
            .next()
            .filter(|_| !self.auto_ack && !self.is_stream_queue())?;
        // Keep only the timestamps that cover an unacknowledged message.
        let mut from = oldest;
        self.delivered_by.retain(|&(number, _)| {
            self.unacked
                .range(std::mem::replace(&mut from, number + 1)..)
                .next()
                .is_some_and(|(open, _)| *open <= number)
        });
        if self.unacked.range(from..).next().is_some() {
            self.delivered_by.push_back((self.last_number, Instant::now()));
        }
        let timeout = queues.consumer_timeout(self.stream.account(), self.stream.name())?;
        (self.delivered_by.front()?.1.elapsed() >= timeout).then_some(timeout)
    }

    /// Tops up the pull request to the client's free prefetch capacity, but to at most `limit`.
    pub(crate) fn pull_up_to(&mut self, streams: &Streams, limit: usize) {
        if self.is_overrun && !self.is_stream_queue() {
            // Later messages may still be in flight. The leader answers a drain only after them.
            if self.drain.is_none() || self.is_pull_stale() {
                self.drain = Some(PendingDrain::WithoutCredit);
                self.requested = 0;
                self.send_pull(streams, 0, true);
            }
            return;
        }
        if self.is_pull_stale() && !self.is_stream_queue() {
            self.requested = 0;
        }
        let capacity = self.capacity(limit);
        if capacity == 0 || self.requested > capacity / 2 {
            return;
        }
        if let Some(cursor) = &self.cursor {
            cursor.grant_credit(capacity - self.requested);
            self.requested = capacity;
            return;
        }
        self.send_pull(streams, capacity, false);
    }

    fn capacity(&self, limit: usize) -> u32 {
        (self.prefetch as usize)
            .saturating_sub(self.unacked.len())
            .min(limit)
            .min(MAX_PULL_BATCH as usize) as u32
    }

    /// Like [`pull_up_to`](Self::pull_up_to), for a client that can lower its credit, or drain it.
    pub(crate) fn pull_with_credit(&mut self, streams: &Streams, credit: u32, is_draining: bool) {
        let is_stale = self.is_pull_stale();
        if let Some(cursor) = &self.cursor {
            if is_draining && (self.drain.is_none() || is_stale) {
                cursor.drain();
                self.requested_at = Instant::now();
            }
            self.drain = is_draining.then_some(PendingDrain::ForClient);
            return self.pull_up_to(streams, credit as usize);
        }
        if (self.drain.is_some() || self.requested == SUSPENDED) && !is_stale {
            return;
        }
        let capacity = self.capacity(credit as usize);
        let must_announce = credit == 0 && (is_stale || !self.is_known_to_leader);
        self.drain = if is_draining {
            Some(PendingDrain::ForClient)
        } else if self.requested > credit || must_announce {
            Some(PendingDrain::WithoutCredit)
        } else {
            None
        };
        if self.drain.is_none() {
            return self.pull_up_to(streams, credit as usize);
        }
        // Deliveries that cross a withdrawal all go back to the queue, which keeps their order.
        self.is_overrun = !is_draining;
        self.requested = 0;
        self.send_pull(streams, if is_draining { capacity } else { 0 }, true);
    }

    fn send_pull(&mut self, streams: &Streams, capacity: u32, is_drain: bool) {
        self.is_known_to_leader = true;
        let request = PullRequest {
            batch: u64::from(capacity - self.requested),
            expires_ns: (PULL_REPEAT_INTERVAL + PULL_OVERLAP).as_nanos() as u64,
            reply: self.inbox.clone(),
            window: Some(Window {
                seen: self.last_consumer_seq,
                credit: capacity.into(),
                is_drain,
            }),
            ..PullRequest::default()
        };
        (self.requested, self.requested_at) = (capacity, Instant::now());
        streams
            .consumers()
            .send(&self.stream, CONSUMER, ConsumerInput::Pull(request));
    }

    /// Requests a single message without waiting.
    pub fn pull_one(&mut self, streams: &Streams) {
        let request = PullRequest {
            batch: 1,
            no_wait: true,
            reply: self.inbox.clone(),
            ..PullRequest::default()
        };
        (self.requested, self.requested_at) = (1, Instant::now());
        streams
            .consumers()
            .send(&self.stream, CONSUMER, ConsumerInput::Pull(request));
    }

    /// Whether the pull request is due to be repeated.
    fn is_pull_stale(&self) -> bool {
        self.requested_at.elapsed() >= PULL_REPEAT_INTERVAL
    }

    /// Claims the client's unacknowledged messages with the current leader, and returns whether a new pull request is needed.
    /// Call it twice a second.
    pub(crate) fn sync_with_leader(&mut self, streams: &Streams) -> bool {
        if self.is_stream_queue() {
            return false;
        }
        let leader = streams.cluster().leader_location(&self.stream);
        let before = std::mem::replace(&mut self.leader, leader);
        let has_new_leader = leader != before && leader != LeaderLocation::Unknown;
        let claims_all = has_new_leader || self.claims_renewed_at.elapsed() >= CLAIM_RENEWAL_INTERVAL;
        self.send_claims(streams, claims_all);
        if claims_all {
            self.claims_renewed_at = Instant::now();
        }
        if has_new_leader
            && !self.unacked.is_empty()
            && (self.is_withdrawn || !is_consumer_inbox(&self.inbox))
        {
            // The claims registered this reader as a consumer with the new leader, so undo that.
            self.close_window(streams, u64::MAX);
        }
        if has_new_leader {
            self.requested = 0;
            self.drain = None;
            self.is_known_to_leader = false;
        }
        // The pull request may have been lost.
        has_new_leader || self.is_pull_stale()
    }

    /// Confirms receipt of the messages that have been unacknowledged for a whole tick, because deliveries can be lost between
    /// nodes. With `claim_all`, confirms all of them, as a new leader needs.
    fn send_claims(&mut self, streams: &Streams, claim_all: bool) {
        let (after, up_to) = if claim_all {
            (0, self.last_number)
        } else {
            (self.claimed_up_to, self.next_claim_up_to)
        };
        let due = self
            .unacked
            .range(after + 1..)
            .take_while(|(number, _)| **number <= up_to);
        for (_, delivery_id) in due {
            self.send_ack(streams, *delivery_id, AckKind::Progress, Some(self.inbox.clone()));
        }
        (self.claimed_up_to, self.next_claim_up_to) = (up_to, self.last_number);
    }
}
