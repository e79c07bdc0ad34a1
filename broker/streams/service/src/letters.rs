//! Messages of queues that nobody takes: what a queue does with them, and how they are handed to whoever keeps them.

use bytes::Bytes;
use mainstem_record::Origin;

use crate::engine::{Desk, Key};
use crate::handle::StreamRef;

/// When messages of a queue are dead: nobody gets them any more. It holds for consumers whose deliveries have
/// [owners](crate::OWNED_KEY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueuePolicy {
    /// A message that waits for longer is dead.
    pub max_age_ns: Option<u64>,
    /// So many may wait. The first of them make room.
    pub max_msgs: Option<u64>,
    /// The same in bytes, as they are accounted for.
    pub max_bytes: Option<u64>,
    /// So often a message is delivered.
    pub max_deliver: Option<u64>,
    /// Dead messages leave the queue when [`Outlet::dead_letters`](crate::Outlet::dead_letters) has settled them; else at once.
    pub keeps_dead: bool,
    /// A queue that nobody reads or asks for is told to [`Outlet::unused`](crate::Outlet::unused) after this time.
    pub unused_ns: Option<u64>,
    /// One client reads it at a time.
    pub is_single: bool,
}

/// Why nobody gets a message any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// A client said so.
    Rejected,
    Expired,
    /// Too many waited behind it.
    TooMany,
    /// It was delivered too often.
    TooOften,
}

/// A dead message.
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

/// Dead messages of one queue, in order. What is not settled when this is dropped comes again after a while, also by another leader:
/// whoever takes them has to know them by stream and sequence.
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

    /// The message is safe elsewhere, or nobody wants it: it may leave the queue.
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
