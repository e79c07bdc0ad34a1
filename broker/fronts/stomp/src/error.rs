//! Reasons for closing a connection, and the ERROR frames that report them.

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::Arc;

use front_common::{Close, CommonClose};
use front_queues::publish::PublishError;
use mainstem_core::budget::Exhausted;
use mainstem_core::limits::Limit;
use mainstem_queues::{ArgumentError, Inequivalent};
use mainstem_selector::SelectorError;
use mainstem_streams::error::Error;
use wire_stomp::{Frame, ProtocolError};

/// Maximum size of the offending frame's excerpt in an ERROR.
const MAX_EXCERPT_BYTES: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    Ended(CommonClose),
    /// The client sent DISCONNECT.
    Disconnected,
    /// The socket stayed unwritable past the write deadline.
    WriteDeadline,
    /// The client accepts none of the supported protocol versions.
    UnknownVersion,
    ErrorFrame(Arc<ErrorFrame>),
}

/// The contents of an ERROR frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorFrame {
    pub(crate) kind: Kind,
    pub(crate) message: Cow<'static, str>,
    /// The `receipt` header of the offending frame.
    pub(crate) receipt: Option<Box<str>>,
    /// The offending frame's command and headers.
    pub(crate) frame: String,
}

/// Category of an error, which selects the WebSocket close code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Stopping,
    Protocol,
    TooLong,
    Refused,
}

/// The reason for rejecting a frame. Every rejection closes the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Selector(#[from] SelectorError),
    #[error(
        "unknown destination {0:?}: must start with /topic/, /queue/, /amq/queue/, /exchange/ or /reply-queue/"
    )]
    UnknownDestination(String),
    #[error("permission denied for {0:?}")]
    Forbidden(String),
    #[error("the destination {0:?} {1}")]
    Destination(String, &'static str),
    #[error("queue {0:?} not found")]
    NoQueue(String),
    #[error("queue {0:?} was deleted: subscription cancelled")]
    Deleted(String),
    #[error("the name {0:?} is in use by a queue that is not a subscription to this topic")]
    OtherQueue(String),
    #[error(transparent)]
    Argument(#[from] ArgumentError),
    #[error(transparent)]
    Inequivalent(Box<Inequivalent>),
    #[error(transparent)]
    Exchange(#[from] mainstem_exchanges::Refusal),
    #[error("{0}")]
    Session(Cow<'static, str>),
    #[error("queue is unavailable: {0}")]
    Streams(Error),
}

impl Refusal {
    pub(crate) fn session(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::Session(reason.into())
    }

    pub(crate) fn no_queues() -> Self {
        Self::session("queues are unavailable: streams are disabled (streams.enabled)")
    }

    /// Converts this rejection of `frame` into the reason for closing the connection.
    pub(crate) fn into_close_reason(self, frame: &Frame<'_>) -> CloseReason {
        let kind = match self {
            Self::Protocol(_) | Self::Selector(_) => Kind::Protocol,
            _ => Kind::Refused,
        };
        CloseReason::ErrorFrame(Arc::new(ErrorFrame {
            kind,
            message: self.to_string().into(),
            receipt: frame.receipt().map(|receipt| (&*receipt).into()),
            frame: frame_excerpt(frame),
        }))
    }
}

impl From<PublishError> for Refusal {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Unavailable => Self::no_queues(),
            PublishError::Exchange(refusal) => Self::Exchange(refusal),
            error => Self::session(error.to_string()),
        }
    }
}

/// Renders a frame's command and headers for an ERROR body. Returns nothing for CONNECT, which contains credentials.
fn frame_excerpt(frame: &Frame<'_>) -> String {
    if matches!(frame.command.name(), "CONNECT" | "STOMP") {
        return String::new();
    }
    let mut text = format!("{}\n", frame.command);
    for (name, value) in frame.headers.iter() {
        if text.len() + name.len() + value.len() < MAX_EXCERPT_BYTES {
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "{name}:{value}");
        }
    }
    text
}

impl CloseReason {
    pub(crate) fn with_error(
        kind: Kind,
        message: impl Into<Cow<'static, str>>,
        receipt: Option<Box<str>>,
    ) -> Self {
        Self::ErrorFrame(Arc::new(ErrorFrame {
            kind,
            message: message.into(),
            receipt,
            frame: String::new(),
        }))
    }

    pub(crate) fn refused(message: impl Into<Cow<'static, str>>) -> Self {
        Self::with_error(Kind::Refused, message, None)
    }

    /// Returns a description for the log.
    pub fn description(&self) -> &str {
        match self {
            Self::Ended(CommonClose::Closed) => "closed by the client",
            Self::Ended(CommonClose::Read(reason) | CommonClose::Write(reason)) => reason,
            Self::Ended(CommonClose::SlowConsumer { .. }) => {
                "pending bytes limit exceeded (limits.max_pending or limits.output_budget)"
            }
            Self::Disconnected => "disconnected",
            Self::WriteDeadline => "write timed out (stomp.write_deadline)",
            Self::UnknownVersion => "unsupported protocol version",
            Self::ErrorFrame(error_frame) => &error_frame.message,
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
        Self::refused(error.to_string())
    }
}

impl From<ProtocolError> for CloseReason {
    fn from(error: ProtocolError) -> Self {
        let kind = match error {
            ProtocolError::FrameTooLong { .. } => {
                Limit::StompFrame.report(&error);
                Kind::TooLong
            }
            ProtocolError::LineTooLong { .. } => {
                Limit::StompHeader.report(&error);
                Kind::Protocol
            }
            ProtocolError::TooManyHeaders { .. } => {
                Limit::StompHeaders.report(&error);
                Kind::Protocol
            }
            _ => Kind::Protocol,
        };
        Self::with_error(kind, error.to_string(), None)
    }
}

impl Close for CloseReason {
    fn expects_client_to_read(&self) -> bool {
        matches!(
            self,
            Self::ErrorFrame(_) | Self::UnknownVersion | Self::Disconnected
        )
    }

    fn is_slow_consumer(&self) -> bool {
        matches!(
            self,
            Self::Ended(CommonClose::SlowConsumer { .. }) | Self::WriteDeadline
        )
    }

    fn websocket_close(&self) -> (u16, &'static str) {
        match self {
            Self::Ended(_) | Self::Disconnected => (1000, ""),
            Self::WriteDeadline => (1008, "slow consumer"),
            Self::UnknownVersion => (1002, "unsupported protocol version"),
            Self::ErrorFrame(error_frame) => match error_frame.kind {
                Kind::Stopping => (1001, "server is shutting down"),
                Kind::Protocol => (1002, "protocol error"),
                Kind::TooLong => (1009, "frame too long"),
                Kind::Refused => (1008, "refused"),
            },
        }
    }
}
