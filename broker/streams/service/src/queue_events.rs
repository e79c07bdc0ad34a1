//! Callbacks from the stream service to the queue service, which knows what a queue's settings, inboxes and headers mean.

use std::sync::Arc;

use crate::config::StreamConfig;
use crate::dead_letters::{DeadLetterCause, DeadLetters, QueuePolicy};
use crate::handle::ConsumerRef;

/// Describes queues to the stream service, and receives their events. Called from the service's tasks, so methods must not block.
pub trait QueueEvents {
    /// The queue policy for this stream, if it is a queue.
    fn queue_policy(&self, _stream: &StreamConfig) -> QueuePolicy {
        QueuePolicy::default()
    }

    /// The subjects of a queue's priorities except the lowest, highest first. Empty for a plain FIFO queue.
    fn priority_subjects(&self, _stream: &StreamConfig) -> Vec<Box<str>> {
        Vec::new()
    }

    /// The consumer priority of the queue reader at this inbox. Lower priorities get only the messages that higher ones have no
    /// credit for.
    fn reader_priority(&self, _inbox: &[u8]) -> i64 {
        0
    }

    /// The selector of the queue reader at this inbox; `None` if it takes all messages. Rejected messages stay for other readers.
    fn selector(&self, _inbox: &[u8]) -> Option<Selector> {
        None
    }

    /// The per-message TTL in these headers, if any.
    fn message_ttl_ns(&self, _headers: &[u8]) -> Option<u64> {
        None
    }

    /// Reports how many messages of a queue died, and why.
    fn on_dead_messages(&self, _queue: &ConsumerRef, _cause: DeadLetterCause, _count: u64) {}

    /// Reports that a queue has been unused for its [timeout](QueuePolicy::unused_ns).
    fn on_queue_unused(&self, _queue: &ConsumerRef) {}

    /// Takes the dead messages of a queue that has a [dead-letter target](QueuePolicy::has_dead_letter_target).
    fn dead_letters(&self, letters: DeadLetters) {
        drop(letters);
    }
}

/// Queues without limits, priorities, selectors or dead letters.
pub(crate) struct PlainQueues;

impl QueueEvents for PlainQueues {}

/// A predicate on a message's header block that selects the messages for a queue reader.
#[derive(Clone)]
pub struct Selector(Arc<HeaderPredicate>);

type HeaderPredicate = dyn Fn(&[u8]) -> bool + Send + Sync;

impl Selector {
    pub fn new(selects: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(selects))
    }

    pub fn selects(&self, headers: &[u8]) -> bool {
        (self.0)(headers)
    }
}

impl std::fmt::Debug for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Selector")
    }
}
