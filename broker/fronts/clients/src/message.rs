//! Received messages, and the bounded buffer in which they wait.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Map, Value};

const BUFFER_BYTES: usize = 8 << 20;
/// A buffer's size limit while the process holds more than [`PROCESS_SOFT_LIMIT_BYTES`] of received messages.
const SMALL_BUFFER_BYTES: usize = 16 << 10;
const PROCESS_SOFT_LIMIT_BYTES: usize = 256 << 20;

/// While the process holds more than this, live messages are dropped instead of buffered.
const MAX_PROCESS_BYTES: usize = 2 * PROCESS_SOFT_LIMIT_BYTES;

static HELD_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The size of all received messages that the process still holds.
pub fn held_bytes() -> usize {
    HELD_BYTES.load(Relaxed)
}

/// Returns the number of message bytes that one buffer may currently hold.
pub fn buffer_limit() -> usize {
    if held_bytes() > PROCESS_SOFT_LIMIT_BYTES {
        SMALL_BUFFER_BYTES
    } else {
        BUFFER_BYTES
    }
}

pub type Headers = Vec<(String, String)>;

#[derive(Clone, Debug, Default)]
pub struct Message {
    /// The subject, topic, routing key or destination.
    pub address: String,
    /// The subject whose permissions apply; `None` for a queue's message.
    pub subject: Option<Vec<u8>>,
    pub reply: Option<String>,
    pub headers: Headers,
    /// The protocol's own fields.
    pub properties: Map<String, Value>,
    pub payload: Bytes,
    /// The delivery tag, if the message must be acknowledged or rejected.
    pub tag: Option<u64>,
    /// The message's stream sequence, if it comes from a stream.
    pub sequence: Option<u64>,
    pub redelivered: bool,
    pub(crate) charge: MemoryCharge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Ack,
    Requeue,
    /// Requeue a message that no application has failed to process. The delivery does not count towards a delivery limit.
    Release,
    /// Do not deliver the message again. A queue dead-letters it.
    Reject,
}

#[derive(Debug, Default)]
pub(crate) struct MemoryCharge(usize);

impl MemoryCharge {
    fn new(bytes: usize) -> Self {
        HELD_BYTES.fetch_add(bytes, Relaxed);
        Self(bytes)
    }
}

impl Clone for MemoryCharge {
    fn clone(&self) -> Self {
        Self::new(self.0)
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        HELD_BYTES.fetch_sub(self.0, Relaxed);
    }
}

impl Message {
    /// Approximate memory use.
    pub fn size_bytes(&self) -> usize {
        let headers: usize = self
            .headers
            .iter()
            .map(|(name, value)| 64 + name.len() + value.len())
            .sum();
        let properties: usize = self
            .properties
            .values()
            .map(|value| 128 + value.as_str().map_or(0, str::len))
            .sum();
        size_of::<Self>() + 2 * self.address.len() + headers + properties + self.payload.len()
    }

    /// Counts the message against the process-wide limit until it is dropped.
    pub(crate) fn charge(&mut self) {
        self.charge = MemoryCharge::new(self.size_bytes());
    }

    pub(crate) fn set_property(&mut self, name: &str, value: Option<impl Into<Value>>) {
        self.properties
            .extend(value.map(|value| (name.to_owned(), value.into())));
    }
}

/// A client's unread messages. When it is full, live messages are dropped; the client's delivery window bounds stored ones.
#[derive(Default)]
pub struct Inbox(Mutex<Unread>);

#[derive(Default)]
struct Unread {
    messages: VecDeque<Message>,
    bytes: usize,
    stored_bytes: usize,
    has_gap: bool,
}

fn stored_bytes(message: &Message) -> usize {
    message.tag.or(message.sequence).map_or(0, |_| message.charge.0)
}

impl Inbox {
    pub(crate) fn push(&self, mut message: Message) {
        message.charge();
        let mut unread = self.0.lock();
        if stored_bytes(&message) == 0 && (unread.bytes >= buffer_limit() || held_bytes() > MAX_PROCESS_BYTES)
        {
            unread.has_gap = true;
            return;
        }
        unread.bytes += message.charge.0;
        unread.stored_bytes += stored_bytes(&message);
        unread.messages.push_back(message);
    }

    pub fn pop(&self) -> Option<Message> {
        self.pop_if(|_| true)
    }

    pub fn pop_if(&self, is_wanted: impl FnOnce(&Message) -> bool) -> Option<Message> {
        let mut unread = self.0.lock();
        unread.messages.front().filter(|next| is_wanted(next))?;
        let message = unread.messages.pop_front()?;
        unread.bytes -= message.charge.0;
        unread.stored_bytes -= stored_bytes(&message);
        if unread.messages.is_empty() {
            unread.messages = VecDeque::new();
        }
        Some(message)
    }

    pub fn count(&self) -> usize {
        self.0.lock().messages.len()
    }

    /// Whether the client should stop receiving until some messages are read.
    pub fn is_full(&self) -> bool {
        self.0.lock().stored_bytes >= buffer_limit()
    }

    pub(crate) fn note_gap(&self) {
        self.0.lock().has_gap = true;
    }

    /// Whether messages were missed since the last call.
    pub fn take_gap(&self) -> bool {
        std::mem::take(&mut self.0.lock().has_gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_inbox_drops_only_live_messages() {
        let inbox = Inbox::default();
        let payload = Bytes::from(vec![0; BUFFER_BYTES]);
        for tag in [None, None, Some(1)] {
            inbox.push(Message {
                payload: payload.clone(),
                tag,
                ..Message::default()
            });
        }
        assert!(inbox.is_full() && inbox.take_gap() && !inbox.take_gap());
        assert_eq!(
            std::iter::from_fn(|| Some(inbox.pop()?.tag)).collect::<Vec<_>>(),
            [None, Some(1)]
        );
        assert!(!inbox.is_full());
    }
}
