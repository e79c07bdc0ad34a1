//! Handles acknowledgements and flow control responses from clients.

use std::hash::BuildHasher;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use mainstem_core::telemetry;

use super::ConsumerEngine;
use super::attempts::DeliveryEnd;
use super::consumer::Consumer;
use super::input::ConsumerKey;
use crate::command::StreamId;
use crate::config::AckPolicy;
use crate::events::{Advisory, reply_no_consumer};
use crate::handle::{ConsumerRef, StreamRef};
use crate::types::{Ack, AckKind};

impl ConsumerEngine {
    pub(super) fn ack(&mut self, stream: StreamId, name: &str, mut ack: Ack) {
        let Some(key) = self
            .activate_by_name(stream, name)
            .filter(|key| self.takes_acks(*key))
        else {
            // Send no response while the stream is moving; the client retries.
            if self.is_moving(stream) {
                return;
            }
            if let (Some(reply), Some(stream)) = (ack.reply, self.stream(stream)) {
                self.reply_no_consumer(&stream, name, reply, ack.requester);
            }
            return;
        };
        let changes_message = matches!(ack.kind, AckKind::Release | AckKind::Annotated { .. });
        if let AckKind::Annotated { kind, annotations } = &ack.kind {
            self.annotate(key, &ack, Arc::clone(annotations));
            ack.kind = AckKind::clone(kind);
        }
        if changes_message && matches!(ack.kind, AckKind::Release | AckKind::Nak { .. }) {
            self.confirm_requeue_after_commit(key, ack.reply.take());
        }
        if matches!(ack.kind, AckKind::Ack | AckKind::Next(_)) {
            self.sample_ack(key, &ack);
        }
        if telemetry::is_enabled() {
            self.trace_ack(key, &ack);
        }
        match ack.kind {
            AckKind::Ack | AckKind::Term { .. } | AckKind::Next(_) if self.is_owned_by_other(key, &ack) => {}
            AckKind::Ack => self.acknowledge(key, ack.stream_seq, ack.reply),
            AckKind::Unknown | AckKind::Annotated { .. } => self.confirm_immediately(key, ack.reply),
            AckKind::Nak { .. } | AckKind::Return | AckKind::Release | AckKind::Unseen
                if !self.is_from_owner(key, &ack) =>
            {
                self.confirm_immediately(key, ack.reply);
            }
            AckKind::Unseen => {
                self.end_delivery(key, ack.stream_seq, DeliveryEnd::Unsent);
                self.confirm_immediately(key, ack.reply);
            }
            AckKind::Release => self.end_delivery(key, ack.stream_seq, DeliveryEnd::Released),
            AckKind::Nak { delay_ns } => {
                self.nak(key, &ack, delay_ns);
                self.confirm_immediately(key, ack.reply);
            }
            AckKind::Return => {
                self.nak(key, &ack, 0);
                self.confirm_immediately(key, ack.reply);
            }
            AckKind::Progress if self.claim(key, &ack) => {}
            AckKind::Progress => {
                self.extend_ack_wait(key, ack.stream_seq);
                self.confirm_immediately(key, ack.reply);
            }
            AckKind::Term { ref reason } => {
                let reason = reason.clone();
                self.announce_terminated(key, &ack, reason);
                if !self.reject(key, &ack) {
                    self.acknowledge(key, ack.stream_seq, ack.reply);
                }
            }
            AckKind::Next(mut request) => {
                request.requester = ack.requester;
                self.acknowledge(key, ack.stream_seq, None);
                self.handle_pull(key, request);
            }
        }
        let queue = self
            .consumers
            .get(&key)
            .and_then(|consumer| consumer.kind.queue());
        if queue.is_some_and(|queue| queue.owners.awaits_claims()) {
            self.make_ready(key);
        }
        self.arm_timer(key);
    }

    fn takes_acks(&self, key: ConsumerKey) -> bool {
        let consumer = self.consumers.get(&key);
        consumer.is_some_and(|consumer| consumer.takes_acks())
    }

    pub(super) fn acknowledge(&mut self, key: ConsumerKey, seq: u64, reply: Option<Bytes>) {
        let wall_ns = self.parts.clock.wall_ns();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.last_used = self.now;
        // Ignore an ack for a sequence that this leader never delivered: the ack is invalid, or a previous leader had delivered
        // further.
        if seq >= consumer.next_seq {
            return;
        }
        match consumer.config.ack_policy {
            AckPolicy::All => consumer.exhausted = consumer.exhausted.split_off(&(seq + 1)),
            _ => drop(consumer.exhausted.remove(&seq)),
        }
        consumer.forget_sampled(seq);
        let was_full = consumer.ack_capacity() == 0;
        let acknowledged = match consumer.config.ack_policy {
            AckPolicy::Explicit => ack_one(consumer, seq),
            AckPolicy::All => ack_up_to(consumer, seq),
            AckPolicy::FlowControl => ack_pending_up_to(consumer, seq),
            AckPolicy::None => false,
        };
        if acknowledged {
            consumer.activity.acked_ns = wall_ns;
            consumer.update_ack_floor();
        } else if consumer.config.ack_policy == AckPolicy::Explicit
            && consumer.ack_removes_message()
            && seq <= consumer.delivered.stream
            && self
                .parts
                .machine
                .with(|view| view.is_match(key.0, &consumer.filters, seq))
                .unwrap_or(false)
        {
            // The message is no longer pending (for example, it reached the delivery limit), but the ack still removes it from
            // the stream.
            consumer.mark_acked(seq);
        }
        if let Some(dead) = consumer.kind.dead_letters_mut() {
            dead.mark_unready(seq, None);
            // A client that rejected the message is waiting for its removal to be confirmed.
            let rejected = dead
                .awaiting_dead_letter
                .remove(&seq)
                .and_then(|death| death.reply);
            consumer
                .delta
                .confirmations
                .extend(rejected.map(|reply| (seq, reply)));
        }
        let urgent = !consumer.delta.is_empty();
        match reply {
            // Confirm the ack only once all earlier consumer progress is committed.
            Some(reply) if urgent || self.proposal.is_some() => {
                consumer.delta.confirmations.push((seq, reply))
            }
            Some(reply) => self
                .parts
                .events
                .on_ack_committed(consumer.handle.stream().account(), reply),
            None => {}
        }
        if urgent || !consumer.delta.confirmations.is_empty() {
            self.dirty.insert(key);
        }
        if was_full {
            self.make_ready(key);
        }
    }

    /// Emits an ack latency advisory for the percentage of acks that the consumer's `sample_freq` selects.
    fn sample_ack(&self, key: ConsumerKey, ack: &Ack) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let config = &consumer.config;
        // A delivery count of 0 marks an ack forwarded by the previous leader, which already sampled it.
        let is_forwarded = ack.delivered == 0;
        if is_forwarded || config.sample_freq.is_empty() || config.ack_policy != AckPolicy::Explicit {
            return;
        }
        let Some(unacked) = consumer.pending.get(ack.stream_seq) else {
            return;
        };
        let freq = config
            .sample_freq
            .strip_suffix('%')
            .unwrap_or(&config.sample_freq);
        let percent = freq.parse::<u64>().unwrap_or(0);
        if FixedState::default().hash_one(ack.consumer_seq) % 100 >= percent {
            return;
        }
        let delivered_at = unacked.delivered_at(consumer.ack_wait_ns(unacked.count));
        let handle = &consumer.handle;
        self.parts.events.publish_advisory(
            handle.stream().account(),
            Advisory::Acknowledged {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: ack.stream_seq,
                consumer_seq: ack.consumer_seq,
                deliveries: ack.delivered,
                took_ns: self.now.ns_since(delivered_at),
            },
        );
    }

    fn nak(&mut self, key: ConsumerKey, ack: &Ack, delay_ns: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.last_used = self.now;
        // A queue's messages are requeued in any order, so in a queue a nak at or below the ack floor is not necessarily stale.
        let is_below = !consumer.is_queue() && ack.consumer_seq <= consumer.ack_floor.consumer;
        if is_below || consumer.pending.get(ack.stream_seq).is_none() {
            return;
        }
        let handle = consumer.handle.clone();
        self.parts.events.publish_advisory(
            handle.stream().account(),
            Advisory::Nak {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: ack.stream_seq,
                consumer_seq: ack.consumer_seq,
                deliveries: ack.delivered,
            },
        );
        if delay_ns > 0 {
            consumer.end_attempt(ack.stream_seq, DeliveryEnd::Failed);
            self.defer_redelivery(key, ack.stream_seq, delay_ns);
        } else if ack.kind == AckKind::Return {
            self.end_delivery(key, ack.stream_seq, DeliveryEnd::Returned);
        } else {
            self.end_delivery(key, ack.stream_seq, DeliveryEnd::Failed);
        }
    }

    /// Handles an in-progress ack by restarting the message's ack wait.
    pub(super) fn extend_ack_wait(&mut self, key: ConsumerKey, seq: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.last_used = self.now;
        consumer.pending.confirm(seq);
        if let Some(unacked) = consumer.pending.get(seq) {
            let wait_ns = consumer.ack_wait_ns(unacked.count);
            self.defer_redelivery(key, seq, wait_ns);
        }
    }

    /// Schedules the redelivery of message `seq` for `delay_ns` from now, and replicates the deadline so that it survives a
    /// failover.
    pub(super) fn defer_redelivery(&mut self, key: ConsumerKey, seq: u64, delay_ns: u64) {
        let wall = self.parts.clock.wall();
        if let Some(consumer) = self.consumers.get_mut(&key) {
            let deadline = self.now + delay_ns;
            consumer.pending.set_deadline(seq, deadline);
            consumer.record_deferral(seq, wall + delay_ns);
            self.dirty.insert(key);
        }
    }

    fn announce_terminated(&mut self, key: ConsumerKey, ack: &Ack, reason: String) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let handle = &consumer.handle;
        self.parts.events.publish_advisory(
            handle.stream().account(),
            Advisory::Terminated {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: ack.stream_seq,
                consumer_seq: ack.consumer_seq,
                deliveries: ack.delivered,
                reason,
            },
        );
    }

    /// Confirms an ack whose effect need not be durable, without waiting for a commit.
    fn confirm_immediately(&self, key: ConsumerKey, reply: Option<Bytes>) {
        if let (Some(reply), Some(consumer)) = (reply, self.consumers.get(&key)) {
            self.parts
                .events
                .on_ack_committed(consumer.handle.stream().account(), reply);
        }
    }

    fn confirm_requeue_after_commit(&mut self, key: ConsumerKey, reply: Option<Bytes>) {
        if let (Some(reply), Some(consumer)) = (reply, self.consumers.get_mut(&key)) {
            consumer.delta.requeue_confirmations.push(reply);
            self.dirty.insert(key);
        }
    }

    /// Replies that the consumer does not exist.
    pub(super) fn reply_no_consumer(&self, stream: &StreamRef, name: &str, reply: Bytes, requester: Bytes) {
        let consumer = ConsumerRef::new(stream.clone(), name.into());
        reply_no_consumer(&*self.parts.events, &consumer, reply, requester);
    }

    pub(super) fn flow_control(&mut self, stream: StreamId, name: &str, id: u64, stored_seq: u64) {
        let Some(key) = self.activate_by_name(stream, name) else {
            return;
        };
        let flow = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.kind.push_mut()?.flow.as_mut());
        if flow.is_some_and(|flow| flow.on_response(id)) {
            let consumer = self.consumers.get(&key);
            if consumer.is_some_and(|consumer| consumer.config.ack_policy == AckPolicy::FlowControl) {
                self.acknowledge(key, stored_seq, None);
            }
            self.make_ready(key);
        }
    }
}

/// Acknowledges one message. Returns whether it was pending.
fn ack_one(consumer: &mut Consumer, seq: u64) -> bool {
    let was_pending = consumer.pending.remove(seq).is_some();
    if let Some(queue) = consumer.kind.queue_mut() {
        queue.owners.release(seq);
    }
    if was_pending {
        consumer.mark_acked(seq);
    }
    was_pending
}

/// Acknowledges all messages up to `seq`. Returns whether `seq` was above the ack floor.
fn ack_up_to(consumer: &mut Consumer, seq: u64) -> bool {
    if seq <= consumer.ack_floor.stream {
        return false;
    }
    let first = consumer.ack_floor.stream + 1;
    consumer.pending.remove_range(first..=seq);
    consumer.delta.mark_range_acked(first, seq);
    true
}

/// Acknowledges the pending messages up to `seq` one by one. Unlike a range ack, individual acks do not remove the messages that
/// a work queue holds for other consumers.
fn ack_pending_up_to(consumer: &mut Consumer, seq: u64) -> bool {
    let acknowledged = consumer.pending.remove_range(0..=seq);
    for &seq in &acknowledged {
        consumer.mark_acked(seq);
    }
    !acknowledged.is_empty()
}
