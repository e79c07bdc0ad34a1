//! The reasons for closing a leaf connection, during or after its handshake.

use std::fmt;

use front_common::{CommonClose, InputDrain};
use mainstem_core::auth::AuthError;
use mainstem_core::budget::Exhausted;

use crate::error::CloseReason;

/// nats-server recognizes these texts in `-ERR`.
pub(super) const LOOP_ERROR: &str = "Loop detected";
pub(super) const SAME_CLUSTER_ERROR: &str = "remote leafnode has same cluster name";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// A close reason that also applies to client connections.
    Common(CloseReason),
    WrongPort,
    SameCluster,
    /// A routing loop in the named account: the peer's subscription interest includes this node's own interest.
    Loop(String),
    /// A newer link from the same server has replaced this one.
    Duplicate,
    /// The settings agreed in the handshake have changed, or the link's remote was removed from the configuration.
    Reconfigured,
    /// The other side has sent `-ERR`.
    Refused,
}

impl End {
    /// The close reason's name in events. It matches nats-server's name where there is an equivalent.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Common(reason) => reason.name(),
            Self::WrongPort => "Incorrect Port",
            Self::SameCluster => "Cluster Names Identical",
            Self::Loop(_) => "Loop Detected",
            Self::Duplicate => "Duplicate Remote LeafNode Connection",
            Self::Reconfigured => "Configuration Changed",
            Self::Refused => "Refused",
        }
    }

    /// The text of the `-ERR` that precedes the close, if any.
    pub(super) fn error_text(&self) -> Option<String> {
        match self {
            Self::Common(reason) => reason.client_text().map(str::to_owned),
            Self::Reconfigured | Self::Refused => None,
            _ => Some(self.to_string()),
        }
    }

    pub(super) fn is(&self, reason: &CloseReason) -> bool {
        matches!(self, Self::Common(own) if own == reason)
    }

    /// Whether the other side, or the network, has closed the connection.
    pub(super) fn is_disconnect(&self) -> bool {
        matches!(
            self,
            Self::Common(CloseReason::ClientClosed | CloseReason::Read(_) | CloseReason::Write(_))
        )
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Common(CloseReason::ClientClosed) => f.write_str("the other side closed the connection"),
            Self::Common(CloseReason::Protocol(error)) => write!(f, "{}: {error}", self.name()),
            Self::Common(
                CloseReason::Read(cause) | CloseReason::Write(cause) | CloseReason::BadJson(cause),
            ) => {
                write!(f, "{}: {cause}", self.name())
            }
            Self::WrongPort => f.write_str("attempted to connect to leaf node port"),
            Self::SameCluster => f.write_str(SAME_CLUSTER_ERROR),
            Self::Loop(account) => write!(f, "{LOOP_ERROR} for leafnode account={account:?}"),
            _ => f.write_str(self.name()),
        }
    }
}

impl front_common::Close for End {
    fn expects_client_to_read(&self) -> bool {
        !self.is_disconnect() && !self.is_slow_consumer()
    }

    fn is_slow_consumer(&self) -> bool {
        matches!(self, Self::Common(reason) if reason.is_slow_consumer())
    }

    fn input_drain(&self) -> InputDrain {
        // The unread input may say why the other side has closed.
        if matches!(self, Self::Common(CloseReason::Write(_))) {
            InputDrain::UntilPaused
        } else {
            InputDrain::Discard
        }
    }

    fn websocket_close(&self) -> (u16, &'static str) {
        match self {
            Self::Common(reason) => (reason.websocket_code(), reason.name()),
            _ => (mainstem_net::ws::status::POLICY_VIOLATION, self.name()),
        }
    }
}

impl From<CloseReason> for End {
    fn from(reason: CloseReason) -> Self {
        Self::Common(reason)
    }
}

impl From<CommonClose> for End {
    fn from(reason: CommonClose) -> Self {
        Self::Common(reason.into())
    }
}

impl From<Exhausted> for End {
    fn from(reason: Exhausted) -> Self {
        Self::Common(reason.into())
    }
}

impl From<AuthError> for End {
    fn from(error: AuthError) -> Self {
        Self::Common(error.into())
    }
}
