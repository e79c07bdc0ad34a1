//! Emits a tracing span when a sampled delivery is acknowledged, or reaches its delivery limit.
//!
//! Trace contexts are kept only in the leader's memory, so a new leader emits no spans for the previous leader's deliveries.

use std::collections::BTreeMap;

use mainstem_core::telemetry::{DropReason, MessageTrace, Number, Operation, SpanBuilder, Text};

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;
use crate::config::AckPolicy;
use crate::dead_letters::DeadLetterCause;
use crate::events::Delivery;
use crate::kind::StreamKind;
use crate::types::{Ack, AckKind};

/// Maximum sampled deliveries that a consumer tracks for tracing. Above the limit, the oldest message gets no further span.
const MAX_TRACED_DELIVERIES: usize = 4096;

/// A consumer's unacknowledged sampled messages by sequence, each with its trace context and delivery count.
pub(super) type TracedDeliveries = BTreeMap<u64, (MessageTrace, u64)>;

impl Consumer {
    /// Remembers the sampled deliveries that a client will acknowledge.
    pub(super) fn remember_sampled(&mut self, deliveries: &[Delivery<'_>]) {
        if !matches!(self.config.ack_policy, AckPolicy::Explicit | AckPolicy::All) {
            return;
        }
        for delivery in deliveries {
            let Some(context) = MessageTrace::sampled(delivery.headers) else {
                continue;
            };
            self.traced
                .insert(delivery.stream_seq, (context, delivery.delivered));
            // Count a dropped span only if the evicted message is still pending: it may have been purged or deleted.
            if self.traced.len() > MAX_TRACED_DELIVERIES
                && let Some((seq, _)) = self.traced.pop_first()
                && self.pending.get(seq).is_some()
            {
                DropReason::FanOut.report(1);
            }
        }
    }

    /// Drops the trace contexts of the messages that an acknowledgement of `seq` covers.
    #[inline]
    pub(super) fn forget_sampled(&mut self, seq: u64) {
        if self.traced.is_empty() {
            return;
        }
        if self.config.ack_policy == AckPolicy::All {
            self.traced = self.traced.split_off(&seq);
        }
        self.traced.remove(&seq);
    }

    /// The trace context of a sampled message's last delivery, if this leader made that delivery.
    pub(super) fn last_delivery(&self, seq: u64) -> Option<MessageTrace> {
        let (context, count) = self.traced.get(&seq)?;
        Some(self.delivery_context(context, seq, *count))
    }

    /// Emits the span of a message that has reached its delivery limit and has no dead-letter destination.
    pub(super) fn trace_exhausted(&mut self, seq: u64) {
        if let Some((context, count)) = self.traced.remove(&seq)
            && let Some(span) = self.settling_span(Operation::DeadLetter, seq, &context, count)
        {
            span.lost(DeadLetterCause::DeliveryLimit.reason())
                .text(Text::Outcome, "dropped")
                .finish();
        }
    }

    fn delivery_context(&self, context: &MessageTrace, seq: u64, count: u64) -> MessageTrace {
        let commit = self.handle.stream().commit_context(context, seq);
        commit.delivery(self.handle.name(), count)
    }

    fn settling_span(
        &self,
        operation: Operation,
        seq: u64,
        context: &MessageTrace,
        count: u64,
    ) -> Option<SpanBuilder> {
        let stream = self.handle.stream();
        let span = stream.span(operation, &self.delivery_context(context, seq, count), seq)?;
        // Omit the consumer's name for queues and MQTT shared subscriptions, whose consumers are internal.
        let consumer = match stream.kind() {
            StreamKind::Plain | StreamKind::Partition => &**self.handle.name(),
            StreamKind::Queue | StreamKind::Internal => "",
        };
        Some(
            span.text(Text::Subscription, consumer)
                .number(Number::DeliveryCount, count),
        )
    }
}

impl ConsumerEngine {
    /// Emits a span for each sampled message that `ack` is about to settle. An acknowledgement with no effect gets no span.
    pub(super) fn trace_ack(&self, key: ConsumerKey, ack: &Ack) {
        let Some(consumer) = self
            .consumers
            .get(&key)
            .filter(|consumer| !consumer.traced.is_empty())
        else {
            return;
        };
        let operation = match ack.kind {
            AckKind::Ack | AckKind::Next(_) if !self.is_owned_by_other(key, ack) => Operation::Ack,
            AckKind::Term { .. } if !self.is_owned_by_other(key, ack) => Operation::Reject,
            AckKind::Nak { .. } | AckKind::Return | AckKind::Release if self.is_from_owner(key, ack) => {
                Operation::Nack
            }
            _ => return,
        };
        if ack.stream_seq >= consumer.next_seq {
            return;
        }
        let is_cumulative = consumer.config.ack_policy == AckPolicy::All && operation != Operation::Nack;
        let first = if is_cumulative { 0 } else { ack.stream_seq };
        for (&seq, &(ref context, last_count)) in consumer.traced.range(first..=ack.stream_seq) {
            let unacked = consumer.pending.get(seq).filter(|_| !consumer.is_dead(seq));
            if unacked.is_none_or(|unacked| operation == Operation::Nack && unacked.is_queued()) {
                continue;
            }
            // A late acknowledgement refers to an earlier delivery attempt, so attach its span to that attempt.
            let (operation, count) = if seq != ack.stream_seq {
                (Operation::Ack, last_count)
            } else if (1..last_count).contains(&ack.delivered) {
                (operation, ack.delivered)
            } else {
                (operation, last_count)
            };
            if let Some(span) = consumer.settling_span(operation, seq, context, count) {
                span.finish();
            }
        }
    }
}
