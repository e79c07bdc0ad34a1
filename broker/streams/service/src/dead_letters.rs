//! Queue policies, and the dead letters that the engine passes to the frontend for dead-lettering.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::telemetry::{MessageTrace, reason};
use mainstem_record::Origin;

use crate::delivery::{ConsumerKey, EngineInbox};
use crate::handle::StreamRef;

/// A queue's limits and its handling of dead messages. Applies to consumers with [delivery ownership](crate::OWNED_KEY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueuePolicy {
    /// Ready messages older than this expire.
    pub max_age_ns: Option<u64>,
    /// Maximum number of ready messages. Beyond it, messages are dropped from the head.
    pub max_msgs: Option<u64>,
    /// Maximum accounted size of the ready messages.
    pub max_bytes: Option<u64>,
    /// Maximum deliveries per message.
    pub max_deliver: Option<u64>,
    /// If set, dead messages stay in the stream until [`QueueEvents::dead_letters`](crate::QueueEvents::dead_letters) has
    /// settled them. Otherwise they are removed immediately.
    pub has_dead_letter_target: bool,
    /// Time without readers or requests after which the queue is reported to
    /// [`QueueEvents::on_queue_unused`](crate::QueueEvents::on_queue_unused).
    pub unused_ns: Option<u64>,
    /// Whether the queue has a single active consumer.
    pub is_single_active: bool,
    /// If set, the queue is served in stream order, which is cheaper, until it holds messages of different priorities.
    pub has_implicit_priorities: bool,
    pub delayed_retry: Option<DelayedRetry>,
}

/// Holds a requeued message back for `min_ns` times its deliveries, but at most for `max_ns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedRetry {
    /// Whether the delay applies after a nak, and after the loss of the message's reader.
    pub delays_failed: bool,
    /// Whether the delay applies after [`AckKind::Return`](crate::AckKind::Return).
    pub delays_returned: bool,
    pub min_ns: u64,
    pub max_ns: u64,
}

/// The reason that a message is dead-lettered or dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeadLetterCause {
    /// A client rejected the message.
    Rejected,
    Expired,
    /// The queue exceeded its length limit.
    MaxLength,
    /// The message reached the delivery limit.
    DeliveryLimit,
}

impl DeadLetterCause {
    /// RabbitMQ's name for it, as in `x-death`.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Rejected => reason::REJECTED,
            Self::Expired => reason::EXPIRED,
            Self::MaxLength => reason::MAX_LENGTH,
            Self::DeliveryLimit => "delivery_limit",
        }
    }
}

/// A dead message with its contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    pub seq: u64,
    pub cause: DeadLetterCause,
    pub origin: Origin,
    pub subject: Bytes,
    pub headers: Bytes,
    pub properties: Bytes,
    pub payload: Bytes,
    /// What the queue's readers have [added](crate::AckKind::Annotated) to the message.
    pub annotations: Option<Arc<[u8]>>,
}

/// An ordered batch of one queue's dead messages. Those not settled when it is dropped are offered again later, possibly by
/// another leader, so the receiver must deduplicate by stream and sequence.
pub struct DeadLetters {
    stream: StreamRef,
    letters: Vec<DeadLetter>,
    /// The last deliveries of the sampled letters, by sequence.
    deliveries: Vec<(u64, MessageTrace)>,
    settled: Vec<u64>,
    reply_to: (EngineInbox, ConsumerKey),
}

impl DeadLetters {
    pub(crate) fn new(
        stream: StreamRef,
        letters: Vec<DeadLetter>,
        deliveries: Vec<(u64, MessageTrace)>,
        reply_to: (EngineInbox, ConsumerKey),
    ) -> Self {
        Self {
            stream,
            letters,
            deliveries,
            settled: Vec::new(),
            reply_to,
        }
    }

    pub fn stream(&self) -> &StreamRef {
        &self.stream
    }

    pub fn letters(&self) -> &[DeadLetter] {
        &self.letters
    }

    /// The context of a sampled letter's last delivery, if this leader made one.
    pub fn last_delivery(&self, seq: u64) -> Option<MessageTrace> {
        let (_, delivery) = self.deliveries.iter().find(|(delivered, _)| *delivered == seq)?;
        Some(delivery.clone())
    }

    /// Allows the message to leave the queue, because it is stored elsewhere or has no destination.
    pub fn settle(&mut self, seq: u64) {
        self.settled.push(seq);
    }
}

impl Drop for DeadLetters {
    fn drop(&mut self) {
        let (inbox, key) = &self.reply_to;
        let key = *key;
        let settled = std::mem::take(&mut self.settled);
        inbox.run(move |engine| engine.on_dead_letters_complete(key, &settled));
    }
}
