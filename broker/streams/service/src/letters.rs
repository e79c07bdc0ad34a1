//! Queue policies, and the dead letters that the engine passes to the frontend for dead-lettering.

use bytes::Bytes;
use mainstem_record::Origin;

use crate::engine::{Desk, Key};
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
    /// If set, dead messages stay in the stream until [`StreamEvents::dead_letters`](crate::StreamEvents::dead_letters) has
    /// settled them. Otherwise they are removed immediately.
    pub keeps_dead: bool,
    /// Time without readers or requests after which the queue is reported to
    /// [`StreamEvents::on_queue_unused`](crate::StreamEvents::on_queue_unused).
    pub unused_ns: Option<u64>,
    /// Whether the queue has a single active consumer.
    pub is_single: bool,
}

/// The reason that a message is dead-lettered or dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// A client rejected it.
    Rejected,
    Expired,
    /// The queue exceeded its length limit.
    TooMany,
    /// It reached the delivery limit.
    TooOften,
}

/// A dead message with its contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    pub seq: u64,
    pub cause: Cause,
    pub origin: Origin,
    pub subject: Bytes,
    pub headers: Bytes,
    pub properties: Bytes,
    pub payload: Bytes,
}

/// An ordered batch of one queue's dead messages. Those not settled when it is dropped are offered again later, possibly by
/// another leader, so the receiver must deduplicate by stream and sequence.
pub struct DeadLetters {
    stream: StreamRef,
    letters: Vec<DeadLetter>,
    settled: Vec<u64>,
    back: (Desk, Key),
}

impl DeadLetters {
    pub(crate) fn new(stream: StreamRef, letters: Vec<DeadLetter>, back: (Desk, Key)) -> Self {
        Self {
            stream,
            letters,
            settled: Vec::new(),
            back,
        }
    }

    pub fn stream(&self) -> &StreamRef {
        &self.stream
    }

    pub fn letters(&self) -> &[DeadLetter] {
        &self.letters
    }

    /// Allows the message to leave the queue, because it is stored elsewhere or has no destination.
    pub fn settle(&mut self, seq: u64) {
        self.settled.push(seq);
    }
}

impl Drop for DeadLetters {
    fn drop(&mut self) {
        let (desk, key) = &self.back;
        let (key, settled) = (*key, std::mem::take(&mut self.settled));
        desk.run(move |engine| engine.letters_are_back(key, &settled));
    }
}
