//! The values that all spans of a message copy from it: its `tracestate`, ID and Kafka key.

use std::borrow::Cow;
use std::sync::Arc;

use super::client::is_usable_state;
use super::span::bounded;
use super::{TRACESTATE, peek_settings};

/// The header that holds the publisher's message ID.
pub const MESSAGE_ID: &str = "message-id";
/// JetStream's deduplication ID, which identifies a message that has no [`MESSAGE_ID`].
pub const NATS_MESSAGE_ID: &str = "Nats-Msg-Id";
/// The header that holds a Kafka record's key in other protocols.
pub const KAFKA_KEY: &str = "Kafka-Key";

/// A message's labels. Each is empty if the message lacks it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Labels {
    pub(super) state: String,
    pub(super) id: String,
    pub(super) key: String,
}

impl Labels {
    /// Reads the labels from a message's headers. Returns `None` if it has none.
    pub(super) fn read<'a>(headers: impl Iterator<Item = (&'a [u8], impl AsRef<[u8]>)>) -> Option<Arc<Self>> {
        let mut state = Vec::new();
        let mut id = None;
        let mut nats_id = None;
        let mut key = None;
        for (name, value) in headers {
            let value = value.as_ref();
            if name.eq_ignore_ascii_case(TRACESTATE.as_bytes()) {
                // W3C Trace Context allows the list to be split over several headers.
                if !state.is_empty() {
                    state.push(b',');
                }
                state.extend_from_slice(value.trim_ascii());
            } else if name.eq_ignore_ascii_case(MESSAGE_ID.as_bytes()) {
                id.get_or_insert_with(|| text(value));
            } else if name == NATS_MESSAGE_ID.as_bytes() {
                nats_id.get_or_insert_with(|| text(value));
            } else if name == KAFKA_KEY.as_bytes() && peek_settings().record_keys {
                key.get_or_insert_with(|| text(value));
            }
        }
        if !is_usable_state(&state) {
            state = Vec::new();
        }
        let labels = Self {
            state: String::from_utf8(state).unwrap_or_default(),
            id: id.or(nats_id).unwrap_or_default(),
            key: key.unwrap_or_default(),
        };
        if labels == Self::default() {
            None
        } else {
            Some(Arc::new(labels))
        }
    }

    /// Like [`read`](Self::read), from a NATS header block.
    pub(super) fn from_block(block: &[u8]) -> Option<Arc<Self>> {
        let lines = block.split(|byte| *byte == b'\n').skip(1);
        Self::read(lines.filter_map(|line| {
            let colon = memchr::memchr(b':', line)?;
            Some((&line[..colon], decode(&line[colon + 1..])))
        }))
    }
}

/// The text of an ID or key. The conventions leave out a value that has no canonical text, so a binary one gives none.
fn text(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) if !text.contains('\0') => bounded(value),
        _ => String::new(),
    }
}

/// Decodes a header line after its colon. Two or three leading spaces mark a value that the broker has percent-encoded.
fn decode(padded: &[u8]) -> Cow<'_, [u8]> {
    let padding = padded.iter().take_while(|byte| **byte == b' ').count();
    let mut rest = padded.trim_ascii();
    if !matches!(padding, 2 | 3) || !rest.contains(&b'%') {
        return rest.into();
    }
    let mut decoded = Vec::with_capacity(rest.len());
    while let [byte, tail @ ..] = rest {
        if let [b'%', high, low, tail @ ..] = rest
            && let [Some(high), Some(low)] = [high, low].map(|digit| char::from(*digit).to_digit(16))
        {
            decoded.push((high * 16 + low) as u8);
            rest = tail;
        } else {
            decoded.push(*byte);
            rest = tail;
        }
    }
    decoded.into()
}
