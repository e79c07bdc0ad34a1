//! Reasons for closing a connection.

use std::borrow::Cow;
use std::io;

use front_common::events::reason;
use mainstem_core::auth::AuthError;
use mainstem_core::budget::Exhausted;
use mainstem_net::disconnects::Level;
use wire_kafka::Malformed;

/// The reason for closing a connection. The Kafka protocol cannot report it, so it only appears in the log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("closed by the client")]
    Closed,
    #[error("connection error: {0}")]
    Io(#[from] io::Error),
    #[error("write timed out (kafka.write_deadline)")]
    WriteTimeout,
    #[error("idle connection timed out (kafka.idle_timeout)")]
    Idle,
    #[error("authentication timed out (kafka.connect_timeout)")]
    LoginTimeout,
    #[error("request of {length} bytes exceeds the limit of {max_bytes} (see kafka.max_request)")]
    TooLong { length: usize, max_bytes: usize },
    #[error("malformed request: {0}")]
    Malformed(#[from] Malformed),
    #[error("unsupported request: API key {key}, version {version}")]
    UnsupportedRequest { key: i16, version: i16 },
    #[error("unexpected {0} request before authentication")]
    Unauthenticated(&'static str),
    #[error("authentication error")]
    Refused,
    #[error("user was deleted or its credentials changed or were revoked")]
    UserRevoked,
    #[error("the token has expired")]
    TokenExpired,
    #[error("connection limit reached (kafka.max_connections or the account's max_connections)")]
    ConnectionLimit,
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
    #[error(
        "not enough memory for a large request or response (limits.request_budget, limits.output_budget)"
    )]
    NoMemory,
    #[error(
        "the client did not read its response while the node's output memory was low (limits.output_budget)"
    )]
    SlowReader,
    #[error("the user still exceeds its quota")]
    QuotaExceeded,
    #[error("streams are no longer available")]
    NoStreams,
    #[error("closing after a produce request with acks=0 failed with error code {0}")]
    ProduceFailed(i16),
    #[error(
        "a transaction's offsets did not arrive; closing so that the producer looks up the group coordinator again"
    )]
    OffsetsOverdue,
    #[error("no group coordinator is available; closing so that the client looks for it again")]
    NoCoordinator,
    #[error("disconnected by an operator")]
    Kicked,
    #[error("server is shutting down")]
    Stopping,
    #[error("server is out of service")]
    OutOfService,
}

impl CloseReason {
    /// The reason in a disconnect event.
    pub(crate) fn in_event(&self) -> Cow<'static, str> {
        match self {
            Self::Closed => reason::CLIENT_CLOSED.into(),
            Self::Io(_) => reason::READ_ERROR.into(),
            Self::WriteTimeout | Self::SlowReader => reason::WRITE_DEADLINE.into(),
            Self::Refused => reason::AUTHENTICATION_FAILURE.into(),
            Self::TokenExpired => reason::AUTHENTICATION_EXPIRED.into(),
            Self::Kicked => reason::KICKED.into(),
            Self::Stopping => reason::SHUTDOWN.into(),
            other => other.to_string().into(),
        }
    }

    /// The level at which to log this; `None` if the client ended the connection.
    pub(crate) fn log_level(&self) -> Option<Level> {
        match self {
            Self::Closed => None,
            // TLS rejected the input. Other errors mean that the client is gone.
            Self::Io(error) => (error.kind() == io::ErrorKind::InvalidData).then_some(Level::INFO),
            // An authentication failure has already been logged as an error.
            Self::Idle
            | Self::OffsetsOverdue
            | Self::NoCoordinator
            | Self::Kicked
            | Self::Stopping
            | Self::OutOfService
            | Self::NoStreams
            | Self::UserRevoked
            | Self::TokenExpired
            | Self::Refused => Some(Level::INFO),
            // The client reconnects and continues. That is how an `acks=0` producer learns of a new leader.
            Self::ProduceFailed(_) | Self::QuotaExceeded | Self::SlowReader => Some(Level::WARN),
            _ => Some(Level::ERROR),
        }
    }
}

impl From<AuthError> for CloseReason {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::ConnectionLimit => Self::ConnectionLimit,
            _ if error.is_expiry() => Self::TokenExpired,
            _ => Self::UserRevoked,
        }
    }
}
