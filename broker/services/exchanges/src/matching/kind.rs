//! Exchange types and their arguments.

use std::borrow::Cow;

use thiserror::Error;
use wire_amqp::{Table, Value};

use crate::matching::headers::{Rule, encode_condition};
use crate::matching::ring::parse_weight;
use crate::matching::{BindingError, Message};

/// The delayed-message exchange type. It routes as the type in `x-delayed-type`, and its messages may request a delay.
pub const DELAYED: &str = "x-delayed-message";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Direct,
    Fanout,
    Topic,
    Headers,
    ConsistentHash(HashOn),
}

/// The value that a consistent-hash exchange hashes. A missing value counts as empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashOn {
    RoutingKey,
    Header(Box<str>),
    MessageId,
    CorrelationId,
    Timestamp,
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum KindError {
    #[error("unknown exchange type")]
    Unknown,
    #[error("x-delayed-type is not a valid exchange type")]
    Delayed,
    #[error("hash-header and hash-property are mutually exclusive")]
    HeaderAndProperty,
    #[error("hash-header must be a string")]
    Header,
    #[error("hash-property must be message_id, correlation_id or timestamp")]
    Property,
}

impl Kind {
    /// Parses the type and arguments of an `exchange.declare`.
    ///
    /// # Errors
    /// The type is unknown, or its arguments are invalid.
    pub fn parse(name: &str, arguments: &Table<'_>) -> Result<Self, KindError> {
        match name {
            "direct" => Ok(Self::Direct),
            "fanout" => Ok(Self::Fanout),
            "topic" => Ok(Self::Topic),
            "headers" => Ok(Self::Headers),
            // A delayed exchange routes as its underlying type; the publisher implements the delay.
            DELAYED => match arguments
                .get("x-delayed-type")
                .and_then(|kind| Some(kind.text()?.to_owned()))
            {
                Some(kind) if kind != DELAYED => {
                    Self::parse(&kind, arguments).map_err(|_| KindError::Delayed)
                }
                _ => Err(KindError::Delayed),
            },
            "x-consistent-hash" => HashOn::parse(arguments).map(Self::ConsistentHash),
            _ => Err(KindError::Unknown),
        }
    }

    /// Validates a binding for this exchange type.
    ///
    /// # Errors
    /// As [`Exchanges::bind`](crate::Exchanges::bind).
    pub fn check_binding(&self, key: &[u8], arguments: &Table<'_>) -> Result<(), BindingError> {
        match self {
            Self::Direct | Self::Fanout => Ok(()),
            Self::Topic => crate::matching::topic::check_key(key),
            Self::Headers => Rule::new(arguments).map(drop),
            Self::ConsistentHash(_) => parse_weight(key).map(drop),
        }
    }
}

impl HashOn {
    fn parse(arguments: &Table<'_>) -> Result<Self, KindError> {
        match (arguments.get("hash-header"), arguments.get("hash-property")) {
            (None, None) => Ok(Self::RoutingKey),
            (Some(_), Some(_)) => Err(KindError::HeaderAndProperty),
            (Some(header), None) => match header.text() {
                Some(name) => Ok(Self::Header(name.into())),
                None => Err(KindError::Header),
            },
            (None, Some(Value::Text(b"message_id"))) => Ok(Self::MessageId),
            (None, Some(Value::Text(b"correlation_id"))) => Ok(Self::CorrelationId),
            (None, Some(Value::Text(b"timestamp"))) => Ok(Self::Timestamp),
            (None, Some(_)) => Err(KindError::Property),
        }
    }

    pub(crate) fn read<'a>(&self, message: &Message<'a>) -> Cow<'a, [u8]> {
        let properties = message.properties;
        let bytes = match self {
            Self::RoutingKey => message.keys.first().copied(),
            Self::MessageId => properties.message_id.map(|id| id.0),
            Self::CorrelationId => properties.correlation_id.map(|id| id.0),
            Self::Timestamp => return properties.timestamp.unwrap_or(0).to_be_bytes().to_vec().into(),
            Self::Header(name) => {
                let value = properties.headers.and_then(|headers| headers.get(name));
                return value
                    .map_or(Vec::new(), |value| encode_condition(b"", value).into())
                    .into();
            }
        };
        bytes.unwrap_or_default().into()
    }
}
