//! The addresses of AMQP 1.0 links and messages, in both of RabbitMQ's versions.

use mainstem_core::address::dotted_to_subject;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use wire_amqp::MAX_SHORT_STRING_BYTES;

use crate::reply;

const TOPIC_EXCHANGE: &str = "amq.topic";
/// The bytes that are escaped in a path segment: all but the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Queue {
        name: Box<str>,
        /// Whether a missing queue is created.
        is_declaring: bool,
    },
    Exchange {
        name: Box<str>,
        /// `None` if each message's `subject` is its routing key.
        key: Option<Box<str>>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid address {address:?}: {reason}")]
pub struct InvalidAddress {
    address: String,
    reason: &'static str,
}

/// Escapes a name for use as one segment of a path.
pub fn encode_segment(name: &[u8]) -> String {
    percent_encode(name, RESERVED).to_string()
}

/// Reverses [`encode_segment`]. `None` if the result is not UTF-8.
pub fn decode_segment(segment: &str) -> Option<Box<str>> {
    Some(percent_decode_str(segment).decode_utf8().ok()?.into())
}

impl Address {
    /// Parses an address. A bare name is a topic if `is_topic` is set, and otherwise a queue.
    ///
    /// # Errors
    /// The address has no known form, or a name in it is empty or too long.
    pub fn parse(text: &str, is_topic: bool) -> Result<Self, InvalidAddress> {
        let invalid = |reason| InvalidAddress {
            address: text.chars().take(MAX_SHORT_STRING_BYTES).collect(),
            reason,
        };
        let address = Self::parse_path(text, is_topic).ok_or_else(|| {
            invalid("expected /queues/QUEUE, /exchanges/EXCHANGE/KEY, /topic/KEY or the name of a queue")
        })?;
        let (name, key) = match &address {
            Self::Queue { name, .. } => (name, ""),
            Self::Exchange { name, key } => (name, key.as_deref().unwrap_or_default()),
        };
        if name.is_empty() {
            return Err(invalid("the name is empty"));
        }
        if name.len().max(key.len()) > MAX_SHORT_STRING_BYTES {
            return Err(invalid("names and keys are limited to 255 bytes"));
        }
        Ok(address)
    }

    fn parse_path(text: &str, is_topic: bool) -> Option<Self> {
        let queue = |name: Box<str>, is_declaring: bool| Self::Queue {
            is_declaring: is_declaring && !name.starts_with("amq."),
            name,
        };
        // Version 1 escapes only slashes.
        let unescape = |name: &str| name.replace("%2F", "/").into_boxed_str();
        let Some(path) = text.strip_prefix('/') else {
            return Some(if is_topic {
                Self::topic(text)
            } else {
                queue(text.into(), true)
            });
        };
        let (kind, rest) = path.split_once('/')?;
        let (first, second) = match rest.split_once('/') {
            Some((first, second)) => (first, Some(second)),
            None => (rest, None),
        };
        Some(match (kind, first, second) {
            ("queues", name, None) => queue(decode_segment(name)?, false),
            ("exchanges", name, key) => Self::Exchange {
                name: decode_segment(name)?,
                key: Some(decode_segment(key.unwrap_or_default())?),
            },
            ("queue", ..) => queue(unescape(rest), true),
            ("amq", "queue", Some(name)) => queue(unescape(name), false),
            ("topic", ..) => Self::topic(&unescape(rest)),
            ("exchange", name, key) => Self::Exchange {
                name: unescape(name),
                key: key.map(unescape),
            },
            _ => return None,
        })
    }

    fn topic(key: &str) -> Self {
        Self::Exchange {
            name: TOPIC_EXCHANGE.into(),
            key: Some(key.into()),
        }
    }

    /// The address of a queue.
    pub fn of_queue(name: &[u8]) -> String {
        format!("/queues/{}", encode_segment(name))
    }

    /// The address of a routing key of `amq.topic`.
    pub fn of_topic(key: &[u8]) -> String {
        format!("/exchanges/{TOPIC_EXCHANGE}/{}", encode_segment(key))
    }

    /// Converts the `reply_to` of AMQP 0-9-1 to an address.
    pub(super) fn of_reply_key(key: &[u8]) -> String {
        match reply::topic_key(key) {
            Some(topic) => Self::of_topic(&topic),
            None => Self::of_queue(key),
        }
    }

    /// Converts the address to a `reply_to` of AMQP 0-9-1, which cannot name an exchange other than `amq.topic`.
    pub(super) fn to_reply_key(&self) -> Option<Vec<u8>> {
        match self {
            Self::Queue { name, .. } => Some(name.as_bytes().to_vec()),
            Self::Exchange { name, key: Some(key) } if &**name == TOPIC_EXCHANGE => {
                let mut subject = Vec::new();
                dotted_to_subject(key.as_bytes(), &mut subject);
                Some(reply::wrap_subject(&subject))
            }
            Self::Exchange { .. } => None,
        }
    }
}
