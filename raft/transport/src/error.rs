//! Why a call has no answer.

use crate::{MeetError, NodeId};

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// It was not sent: the peer has no part in it.
    #[error("not connected")]
    Unreachable,
    /// It was sent, and the connection ended or the peer gave no answer. What became of it is not known.
    #[error("response was lost")]
    Lost,
    /// There was no answer in time. It may have arrived, or not.
    #[error("request timed out")]
    TimedOut,
    /// It was not sent: as much waits for the peer as may wait.
    #[error("send queue for the peer is full")]
    Full,
    /// It was not sent: it is larger than [`MAX_BODY_BYTES`](crate::MAX_BODY_BYTES).
    #[error("the message is too large")]
    TooLarge,
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("not connected")]
    Unreachable,
    /// As much waits for the peer as may wait.
    #[error("send queue for the peer is full")]
    Full,
    /// It is larger than [`MAX_BODY_BYTES`](crate::MAX_BODY_BYTES).
    #[error("the message is too large")]
    TooLarge,
}

impl From<SendError> for CallError {
    fn from(error: SendError) -> CallError {
        match error {
            SendError::Unreachable => CallError::Unreachable,
            SendError::Full => CallError::Full,
            SendError::TooLarge => CallError::TooLarge,
        }
    }
}

/// Why there is no stream to a peer.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error(transparent)]
    Meet(#[from] MeetError),
    #[error("{}", .0.message())]
    Status(#[from] tonic::Status),
    #[error("peer timed out")]
    Slow,
    #[error("peer closed the stream")]
    Ended,
    #[error("peer sent no handshake")]
    NoGreeting,
    #[error("peer uses protocol version {0}, but this node uses {ours}", ours = crate::PROTOCOL)]
    Protocol(u32),
    #[error("peer belongs to cluster `{theirs}`, but this node belongs to `{ours}`")]
    Cluster { theirs: String, ours: String },
    #[error("peer has the same ID as this node ({0})")]
    Same(NodeId),
    #[error("peer supports format version {theirs}, but the cluster uses format version {used}: upgrade it")]
    Level { theirs: u32, used: u32 },
    #[error("address belongs to a different node ({found})")]
    Other { found: NodeId },
    #[error("the node was removed from the cluster")]
    Gone,
    #[error("no handler for service {0}")]
    Service(u32),
}
