//! Received messages, and the bounded buffer in which they wait.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::{OutputBudget, OutputReservation};
use parking_lot::Mutex;
use serde_json::{Map, Value};

const BUFFER_BYTES: usize = 8 << 20;
const SMALL_BUFFER_BYTES: usize = 16 << 10;

/// Returns the number of message bytes that one buffer may currently hold: an eighth of what the budget can take before it is full.
pub fn buffer_limit(budget: &OutputBudget) -> usize {
    let room = (budget.limit() / 4 * 3).saturating_sub(budget.used());
    (room / 8).clamp(SMALL_BUFFER_BYTES, BUFFER_BYTES)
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

/// A message's share of the output budget. Clones of a message share it, as they share the payload.
#[derive(Clone, Default)]
pub(crate) struct MemoryCharge(Option<Arc<OutputReservation>>);

impl MemoryCharge {
    fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |reservation| reservation.bytes())
    }
}

impl std::fmt::Debug for MemoryCharge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.bytes().fmt(f)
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

    pub(crate) fn set_property(&mut self, name: &str, value: Option<impl Into<Value>>) {
        self.properties
            .extend(value.map(|value| (name.to_owned(), value.into())));
    }
}

/// A client's unread messages. When it is full, live messages are dropped; the client's delivery window bounds stored ones.
pub struct Inbox {
    budget: Arc<OutputBudget>,
    unread: Mutex<Unread>,
}

#[derive(Default)]
struct Unread {
    messages: VecDeque<Message>,
    bytes: usize,
    stored_bytes: usize,
    has_gap: bool,
}

fn is_stored(message: &Message) -> bool {
    message.tag.or(message.sequence).is_some()
}

fn stored_bytes(message: &Message) -> usize {
    if is_stored(message) {
        message.charge.bytes()
    } else {
        0
    }
}

impl Inbox {
    pub(crate) fn new(budget: &Arc<OutputBudget>) -> Self {
        Self {
            budget: Arc::clone(budget),
            unread: Mutex::default(),
        }
    }

    pub fn budget(&self) -> &Arc<OutputBudget> {
        &self.budget
    }

    /// Counts a message against the output budget until it is dropped.
    pub(crate) fn charge(&self, message: &mut Message) {
        message.charge = MemoryCharge(Some(Arc::new(self.budget.reserve(message.size_bytes()))));
    }

    pub(crate) fn push(&self, mut message: Message) {
        let mut unread = self.unread.lock();
        let is_small = unread.bytes + message.size_bytes() <= SMALL_BUFFER_BYTES;
        let has_room = is_small || (unread.bytes < buffer_limit(&self.budget) && !self.budget.is_exhausted());
        if !has_room && !is_stored(&message) {
            unread.has_gap = true;
            return;
        }
        self.charge(&mut message);
        unread.bytes += message.charge.bytes();
        unread.stored_bytes += stored_bytes(&message);
        unread.messages.push_back(message);
    }

    pub fn pop(&self) -> Option<Message> {
        self.pop_if(|_| true)
    }

    pub fn pop_if(&self, is_wanted: impl FnOnce(&Message) -> bool) -> Option<Message> {
        let mut unread = self.unread.lock();
        unread.messages.front().filter(|next| is_wanted(next))?;
        let message = unread.messages.pop_front()?;
        unread.bytes -= message.charge.bytes();
        unread.stored_bytes -= stored_bytes(&message);
        if unread.messages.is_empty() {
            unread.messages = VecDeque::new();
        }
        Some(message)
    }

    pub fn count(&self) -> usize {
        self.unread.lock().messages.len()
    }

    /// Whether the client should stop receiving until some messages are read.
    pub fn is_full(&self) -> bool {
        self.unread.lock().stored_bytes >= buffer_limit(&self.budget)
    }

    /// Drops the live messages, unless they take little memory.
    pub fn drop_live_backlog(&self) {
        let mut unread = self.unread.lock();
        if unread.bytes - unread.stored_bytes > SMALL_BUFFER_BYTES {
            unread.messages.retain(is_stored);
            unread.bytes = unread.stored_bytes;
            unread.has_gap = true;
        }
    }

    pub(crate) fn note_gap(&self) {
        self.unread.lock().has_gap = true;
    }

    /// Whether messages were missed since the last call.
    pub fn take_gap(&self) -> bool {
        std::mem::take(&mut self.unread.lock().has_gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_inbox_drops_only_live_messages() {
        let inbox = Inbox::new(&OutputBudget::new(1 << 30));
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
