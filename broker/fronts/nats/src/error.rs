//! Close reasons, with nats-server's names and error texts.

use mainstem_core::auth::AuthError;
use mainstem_core::budget::Exhausted;
use wire_nats::ProtocolError;

/// Why a connection was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloseReason {
    ClientClosed,
    AuthenticationTimeout,
    AuthenticationViolation,
    /// The client sent an unknown operation or invalid arguments.
    Protocol(ProtocolError),
    /// The argument of CONNECT or INFO was not a JSON object.
    BadJson(String),
    /// The client sent `-ERR`.
    ClientError(String),
    BadProtocolVersion,
    NoRespondersWithoutHeaders,
    MaxConnections,
    MaxAccountConnections,
    /// A reload lowered the account's limit below the connection's subscription count.
    MaxSubscriptions,
    SlowConsumerPending {
        pending_bytes: usize,
    },
    SlowConsumerDeadline,
    StaleConnection,
    Write(String),
    Read(String),
    ServerShutdown,
    /// The client connected to a node that was removed from its cluster, is in maintenance, or is full.
    OutOfService,
    /// A reload revoked the user's credentials.
    CredentialsChanged,
    /// The client's token has expired.
    AuthenticationExpired,
    /// The JWT of the client's account has expired, or was deleted.
    AccountExpired,
    /// The account has revoked the client's JWT.
    Revoked,
    /// An operator closed the connection.
    Kicked,
}

impl CloseReason {
    /// The reason for closing a client that was admitted earlier.
    pub(crate) fn of_lost_access(error: AuthError) -> Self {
        match error {
            AuthError::ConnectionLimit => Self::MaxAccountConnections,
            AuthError::Expired | AuthError::UserExpired => Self::AuthenticationExpired,
            AuthError::AccountExpired => Self::AccountExpired,
            AuthError::Revoked => Self::Revoked,
            _ => Self::CredentialsChanged,
        }
    }

    /// Text of the `-ERR` sent before closing, if any.
    pub fn client_text(&self) -> Option<&'static str> {
        Some(match self {
            Self::AuthenticationTimeout => "Authentication Timeout",
            Self::AuthenticationViolation => "Authorization Violation",
            Self::Protocol(error) => return error.client_text(),
            Self::BadProtocolVersion => "invalid client protocol",
            Self::NoRespondersWithoutHeaders => "no responders requires headers support",
            Self::MaxConnections => "maximum connections exceeded",
            Self::MaxAccountConnections => "maximum account active connections exceeded",
            Self::MaxSubscriptions => "maximum subscriptions exceeded",
            Self::StaleConnection => "Stale Connection",
            Self::OutOfService => "server is out of service",
            Self::CredentialsChanged => "Authorization Violation",
            Self::AuthenticationExpired => "User Authentication Expired",
            Self::AccountExpired => "Account Authentication Expired",
            Self::Revoked => "User Authentication Revoked",
            _ => return None,
        })
    }

    /// nats-server's name for the reason, as shown by `/connz?state=closed`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::ClientClosed => "Client Closed",
            Self::AuthenticationTimeout => "Authentication Timeout",
            Self::AuthenticationViolation => "Authentication Failure",
            Self::Protocol(ProtocolError::ControlLine) => "Maximum Control Line Exceeded",
            Self::Protocol(ProtocolError::Payload { .. }) => "Maximum Message Payload Exceeded",
            Self::Protocol(_) | Self::BadJson(_) => "Protocol Violation",
            Self::ClientError(_) => "Parse Error",
            Self::BadProtocolVersion => "Bad Client Protocol Version",
            Self::NoRespondersWithoutHeaders => "No Responders Requires Headers",
            Self::MaxConnections => "Maximum Connections Exceeded",
            Self::MaxAccountConnections => "Maximum Account Connections Exceeded",
            Self::MaxSubscriptions => "Maximum Subscriptions Exceeded",
            Self::SlowConsumerPending { .. } => "Slow Consumer (Pending Bytes)",
            Self::SlowConsumerDeadline => "Slow Consumer (Write Deadline)",
            Self::StaleConnection => "Stale Connection",
            Self::Write(_) => "Write Error",
            Self::Read(_) => "Read Error",
            Self::ServerShutdown => "Server Shutdown",
            Self::OutOfService => "Server Out Of Service",
            Self::CredentialsChanged | Self::Revoked => "Credentials Revoked",
            Self::AuthenticationExpired | Self::AccountExpired => "Authentication Expired",
            Self::Kicked => "Kicked",
        }
    }

    /// Whether the client is still connected and reading, so that a final message can reach it.
    pub fn can_notify_client(&self) -> bool {
        let is_disconnected = matches!(self, Self::ClientClosed | Self::Read(_) | Self::Write(_));
        !is_disconnected && !self.is_slow_consumer()
    }

    pub fn is_slow_consumer(&self) -> bool {
        matches!(
            self,
            Self::SlowConsumerPending { .. } | Self::SlowConsumerDeadline
        )
    }

    /// WebSocket's close code (RFC 6455, section 7.4.1), as nats-server chooses it.
    pub fn websocket_code(&self) -> u16 {
        match self {
            Self::ClientClosed => 1000,
            Self::AuthenticationTimeout
            | Self::AuthenticationViolation
            | Self::SlowConsumerPending { .. }
            | Self::SlowConsumerDeadline
            | Self::MaxAccountConnections
            | Self::MaxConnections
            | Self::MaxSubscriptions
            | Self::StaleConnection
            | Self::CredentialsChanged
            | Self::AuthenticationExpired
            | Self::AccountExpired
            | Self::Revoked
            | Self::Kicked => 1008,
            Self::Protocol(ProtocolError::Payload { .. }) => 1009,
            Self::Protocol(ProtocolError::ControlLine) => 1009,
            Self::Protocol(_) | Self::BadJson(_) | Self::ClientError(_) | Self::BadProtocolVersion => 1002,
            Self::ServerShutdown | Self::OutOfService => 1001,
            _ => 1011,
        }
    }
}

impl From<Exhausted> for CloseReason {
    fn from(_: Exhausted) -> Self {
        // Report exhausted memory as a stale connection: clients reconnect after that error, but stop for good after an unknown
        // one.
        Self::StaleConnection
    }
}

impl From<ProtocolError> for CloseReason {
    fn from(error: ProtocolError) -> Self {
        Self::Protocol(error)
    }
}
