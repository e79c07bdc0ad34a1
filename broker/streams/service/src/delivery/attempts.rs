//! Decides which deliveries count towards a delivery limit: only those that end unsuccessfully because of the client.
//!
//! A message's delivery count is incremented on delivery. The delivery is *charged*, and stays counted, if the client fails to
//! process the message or asks for another attempt. Otherwise the count is decremented again, and the message is marked as
//! redelivered if a client may have received it.

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;
use super::queue::QueueConsumer;

/// The reason that a delivery has ended without settling its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryEnd {
    /// The client reported a failure, disconnected, or did not respond within the ack wait.
    Failed,
    /// The client asked for another attempt, without reporting a failure.
    Returned,
    /// The client returned the message without processing it.
    Released,
    /// The broker lost track of the delivery, or cancelled it. A client may have received the message.
    Interrupted,
    /// The message reached no client.
    Unsent,
}

impl DeliveryEnd {
    pub(super) fn is_charged(self) -> bool {
        match self {
            Self::Failed | Self::Returned => true,
            Self::Released | Self::Interrupted | Self::Unsent => false,
        }
    }
}

/// What the engine knows about a message's latest delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryState {
    /// The message may not have been sent: a previous leader made the delivery, or a share consumer's reader is still loading it.
    Unconfirmed,
    Sent,
    /// The delivery has ended, and the message's delivery count is final until its next delivery.
    Ended,
}

impl DeliveryState {
    /// Returns the outcome of a delivery in this state if the client does not respond.
    pub(super) fn end_without_response(self) -> DeliveryEnd {
        match self {
            Self::Sent => DeliveryEnd::Failed,
            Self::Unconfirmed | Self::Ended => DeliveryEnd::Interrupted,
        }
    }
}

/// The bit that marks [`DeliveryState::Ended`] in a replicated delivery count, since format version 8. Share consumers omit the
/// bit, because they replicate only deliveries that have ended.
pub(super) const ENDED_FLAG: u32 = 1 << 30;

impl Consumer {
    /// Ends a message's latest delivery, and corrects its delivery count. Does nothing if that delivery has ended already.
    pub(super) fn end_attempt(&mut self, seq: u64, end: DeliveryEnd) {
        if !self.pending.mark_ended(seq) || end.is_charged() {
            return;
        }
        self.pending.decrement_delivery_count(seq);
        // Only a redelivery may arrive out of order, so an unsent queue message is marked as redelivered if another reader has
        // received a later message.
        let keeps_order = |queue: &QueueConsumer| !queue.owners.is_overtaken(seq);
        if end != DeliveryEnd::Unsent || !self.kind.queue().is_some_and(keeps_order) {
            self.pending.mark_redelivered(seq);
        }
    }

    /// Whether a ready message is marked as redelivered because a client may have received it, even if its delivery count is 0.
    #[inline]
    pub(super) fn is_marked_redelivered(&self, seq: u64) -> bool {
        self.pending.is_marked_redelivered(seq)
            || (seq <= self.reservation.maybe_delivered && self.pending.get(seq).is_none())
    }
}

impl ConsumerEngine {
    /// Ends a delivery, and requeues its message immediately or after the queue's retry delay. At the delivery limit, the message
    /// is abandoned or dead-lettered instead.
    pub(super) fn end_delivery(&mut self, key: ConsumerKey, seq: u64, end: DeliveryEnd) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(state) = consumer.pending.get(seq).map(|unacked| unacked.state) else {
            return;
        };
        if consumer.is_dead(seq) || (state == DeliveryState::Ended && !end.is_charged()) {
            return;
        }
        // The retry delay grows with the delivery count, so compute it while the count still includes this delivery.
        let delay_ns = consumer.retry_delay_ns(seq, end, self.now);
        consumer.end_attempt(seq, end);
        match delay_ns {
            Some(delay_ns) => self.delay_retry(key, seq, delay_ns),
            None => {
                self.defer_redelivery(key, seq, 0);
                self.requeue(key, seq);
            }
        }
    }

    /// Handles the end of a message's ack wait or retry delay.
    pub(super) fn on_ack_deadline(&mut self, key: ConsumerKey, seq: u64) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let Some(unacked) = consumer.pending.get(seq) else {
            return;
        };
        // A queue detects a disconnected reader directly. Other consumers see only the ack timeout, which may have been caused by
        // a node that dropped its clients.
        let delivered_at = unacked.delivered_at(consumer.ack_wait_ns(unacked.count));
        let may_be_lost =
            !consumer.is_queue() && self.parts.registry.disconnects().may_have_lost(delivered_at);
        match unacked.state {
            DeliveryState::Ended => self.requeue(key, seq),
            _ if may_be_lost => self.end_delivery(key, seq, DeliveryEnd::Interrupted),
            state => self.end_delivery(key, seq, state.end_without_response()),
        }
    }
}
