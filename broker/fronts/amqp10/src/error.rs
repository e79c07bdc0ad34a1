//! The errors that end a delivery, link, session or connection.

use std::borrow::Cow;

use front_common::{Close, CommonClose};
use mainstem_core::budget::Exhausted;
use mainstem_message::amqp10::InvalidAddress;
use mainstem_queues::operations::OperationError;
use wire_amqp::ReplyCode;
use wire_amqp10::{DecodeError, Error, Map, Symbol, condition};

/// Maximum length of an error description sent to a client. Longer descriptions are truncated, so that an error frame fits the
/// smallest `max-frame-size` that a client may request.
const MAX_DESCRIPTION_BYTES: usize = 400;

/// An AMQP error condition and description. The error's handler decides whether to end a delivery, link, session or connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{condition}: {description:?}")]
pub struct Refusal {
    pub(crate) condition: &'static str,
    pub(crate) description: Cow<'static, str>,
}

impl Refusal {
    pub(crate) fn new(condition: &'static str, description: impl Into<Cow<'static, str>>) -> Self {
        Self {
            condition,
            description: description.into(),
        }
    }

    pub(crate) fn invalid(description: impl Into<Cow<'static, str>>) -> Self {
        Self::new(condition::INVALID_FIELD, description)
    }

    pub(crate) fn unsupported(feature: &str) -> Self {
        Self::new(condition::NOT_IMPLEMENTED, format!("not supported: {feature}"))
    }

    pub(crate) fn not_open() -> Self {
        Self::new(condition::ILLEGAL_STATE, "the connection is not open")
    }

    pub(crate) fn to_error(&self) -> Error<'_> {
        let end = self.description.floor_char_boundary(MAX_DESCRIPTION_BYTES);
        Error {
            condition: Symbol(self.condition),
            description: Some(&self.description[..end]),
            info: Map::default(),
        }
    }
}

impl From<OperationError> for Refusal {
    fn from(error: OperationError) -> Self {
        let condition = match error.code {
            _ if error.cause.as_deref().is_some_and(mainstem_routing::is_transient) => {
                condition::INTERNAL_ERROR
            }
            ReplyCode::NOT_FOUND => condition::NOT_FOUND,
            ReplyCode::ACCESS_REFUSED => condition::UNAUTHORIZED_ACCESS,
            ReplyCode::RESOURCE_LOCKED => condition::RESOURCE_LOCKED,
            ReplyCode::PRECONDITION_FAILED => condition::PRECONDITION_FAILED,
            ReplyCode::NOT_IMPLEMENTED => condition::NOT_IMPLEMENTED,
            ReplyCode::NOT_ALLOWED => condition::RESOURCE_LIMIT_EXCEEDED,
            _ => condition::INTERNAL_ERROR,
        };
        Self::new(condition, error.text)
    }
}

impl From<DecodeError> for Refusal {
    fn from(error: DecodeError) -> Self {
        Self::new(condition::DECODE_ERROR, error.to_string())
    }
}

impl From<InvalidAddress> for Refusal {
    fn from(error: InvalidAddress) -> Self {
        Self::invalid(error.to_string())
    }
}

/// Why a connection was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    Ended(CommonClose),
    /// The client sent `close`.
    Closed,
    /// The client did not read its output within the write deadline.
    WriteDeadline,
    /// The handshake failed at a stage where `close` cannot be sent yet. Holds the reason for the failure.
    Refused(&'static str),
    Error(Refusal),
    /// Another connection has the client's container ID, and both have requested sole use of that ID.
    ContainerInUse,
}

impl CloseReason {
    pub(crate) fn error(condition: &'static str, description: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(Refusal::new(condition, description))
    }

    /// Describes the close reason for logs.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Ended(CommonClose::Closed) => "client unexpectedly closed the connection".to_owned(),
            Self::Ended(CommonClose::Read(text) | CommonClose::Write(text)) => text.clone(),
            Self::Ended(CommonClose::SlowConsumer { .. }) => {
                "pending bytes limit exceeded (limits.max_pending or limits.output_budget)".to_owned()
            }
            Self::Closed => "closed by the client".to_owned(),
            Self::WriteDeadline => "write timed out (amqp.write_deadline)".to_owned(),
            Self::Refused(reason) => (*reason).to_owned(),
            Self::Error(refusal) => refusal.to_string(),
            Self::ContainerInUse => "another connection has this container ID (JMS client ID)".to_owned(),
        }
    }
}

impl From<Refusal> for CloseReason {
    fn from(refusal: Refusal) -> Self {
        Self::Error(refusal)
    }
}

impl From<CommonClose> for CloseReason {
    fn from(ended: CommonClose) -> Self {
        Self::Ended(ended)
    }
}

impl From<Exhausted> for CloseReason {
    fn from(error: Exhausted) -> Self {
        Self::error(condition::RESOURCE_LIMIT_EXCEEDED, error.to_string())
    }
}

impl Close for CloseReason {
    fn expects_client_to_read(&self) -> bool {
        !matches!(self, Self::Ended(_) | Self::WriteDeadline)
    }

    fn is_slow_consumer(&self) -> bool {
        matches!(
            self,
            Self::Ended(CommonClose::SlowConsumer { .. }) | Self::WriteDeadline
        )
    }

    fn websocket_close(&self) -> (u16, &'static str) {
        (1000, "")
    }
}
