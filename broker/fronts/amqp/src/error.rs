//! Channel errors and close reasons, with RabbitMQ's codes and texts.

use std::sync::Arc;

use front_common::{Close, CommonClose};
use mainstem_core::budget::Exhausted;
use mainstem_queues::operations::OperationError;
use mainstem_routing::is_transient;
use wire_amqp::{MethodId, ProtocolError, ReplyCode};

/// Why a connection was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    Ended(CommonClose),
    /// The client sent `connection.close`.
    Closed,
    /// The client did not read its output within the write deadline.
    WriteDeadline,
    /// The client sent the header of another protocol or version.
    OtherProtocol,
    /// The client speaks AMQP 1.0, whose frontend now has the socket.
    HandedOver,
    /// The handshake failed for this reason, and the socket is closed without `connection.close`.
    Refused(&'static str),
    Exception(Arc<ConnectionException>),
}

/// The contents of `connection.close`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionException {
    pub(crate) refusal: Refusal,
    /// The method that caused the error.
    pub(crate) method: MethodId,
}

/// An AMQP exception. Its code determines whether the channel or the connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code} - {text}")]
pub struct Refusal {
    pub code: ReplyCode,
    pub(crate) text: String,
    /// Whether the queue is unavailable only for now, such as during an election.
    pub(crate) is_transient: bool,
}

impl Refusal {
    pub(crate) fn new(code: ReplyCode, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
            is_transient: false,
        }
    }

    pub(crate) fn not_implemented(feature: &str) -> Self {
        Self::new(ReplyCode::NOT_IMPLEMENTED, feature)
    }

    pub(crate) fn precondition(text: impl Into<String>) -> Self {
        Self::new(ReplyCode::PRECONDITION_FAILED, text)
    }

    pub(crate) fn not_open() -> Self {
        Self::new(ReplyCode::CHANNEL_ERROR, "the connection is not open")
    }

    pub(crate) fn no_queues() -> Self {
        OperationError::queues_disabled().into()
    }

    /// Turns the refusal into a connection error caused by `method`.
    pub(crate) fn close_connection(self, method: MethodId) -> CloseReason {
        CloseReason::Exception(Arc::new(ConnectionException {
            refusal: self,
            method,
        }))
    }
}

impl From<OperationError> for Refusal {
    fn from(error: OperationError) -> Self {
        Self {
            code: error.code,
            text: error.text,
            is_transient: error.cause.as_deref().is_some_and(is_transient),
        }
    }
}

impl CloseReason {
    pub(crate) fn exception(code: ReplyCode, text: impl Into<String>) -> Self {
        Refusal::new(code, text).close_connection(MethodId::NONE)
    }

    /// The text for logs.
    pub fn name(&self) -> String {
        match self {
            Self::Ended(CommonClose::Closed) => "client unexpectedly closed the connection".to_owned(),
            Self::Ended(CommonClose::Read(text) | CommonClose::Write(text)) => text.clone(),
            Self::Ended(CommonClose::SlowConsumer { .. }) => {
                "pending bytes limit exceeded (limits.max_pending or limits.output_budget)".to_owned()
            }
            Self::Closed => "closed by the client".to_owned(),
            Self::WriteDeadline => "write timed out (amqp.write_deadline)".to_owned(),
            Self::OtherProtocol => "unsupported protocol header".to_owned(),
            Self::HandedOver => "handed over to AMQP 1.0".to_owned(),
            Self::Refused(reason) => (*reason).to_owned(),
            Self::Exception(exception) => exception.refusal.to_string(),
        }
    }
}

impl From<CommonClose> for CloseReason {
    fn from(ended: CommonClose) -> Self {
        Self::Ended(ended)
    }
}

impl From<Exhausted> for CloseReason {
    fn from(error: Exhausted) -> Self {
        Self::exception(ReplyCode::RESOURCE_ERROR, error.to_string())
    }
}

impl From<ProtocolError> for CloseReason {
    fn from(error: ProtocolError) -> Self {
        Refusal::new(error.code, error.what).close_connection(error.method)
    }
}

impl Close for CloseReason {
    fn expects_client_to_read(&self) -> bool {
        matches!(self, Self::Exception(_) | Self::OtherProtocol | Self::Closed)
    }

    fn is_slow_consumer(&self) -> bool {
        matches!(
            self,
            Self::Ended(CommonClose::SlowConsumer { .. }) | Self::WriteDeadline
        )
    }

    fn websocket_close(&self) -> (u16, &'static str) {
        // There is no AMQP over WebSocket.
        (1000, "")
    }
}
