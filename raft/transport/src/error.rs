//! Errors of calls, sends and stream setup.

use crate::identity::OtherCluster;
use crate::{NodeId, PeerConnectError};

/// The reason that a call has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent, because the stream is not connected.
    #[error("not connected")]
    Unreachable,
    /// The request was sent, but the connection closed or the peer dropped it. Its outcome is unknown.
    #[error("response was lost")]
    Lost,
    /// No response arrived in time. The request may or may not have been delivered.
    #[error("request timed out")]
    TimedOut,
    /// The request was not sent, because the peer's queue is full.
    #[error("send queue for the peer is full")]
    Full,
    /// The request was not sent, because it exceeds [`MAX_BODY_BYTES`](crate::MAX_BODY_BYTES).
    #[error("the message is too large")]
    TooLarge,
}

/// The reason that a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("not connected")]
    Unreachable,
    #[error("send queue for the peer is full")]
    Full,
    /// The body exceeds [`MAX_BODY_BYTES`](crate::MAX_BODY_BYTES).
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

/// The reason that a stream could not be opened, or was closed.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error(transparent)]
    Connect(#[from] PeerConnectError),
    #[error("{}", .0.message())]
    Status(#[from] tonic::Status),
    #[error("peer timed out")]
    TimedOut,
    #[error("peer closed the stream")]
    Ended,
    #[error("peer sent no handshake")]
    NoGreeting,
    #[error("peer uses protocol version {0}, but this node uses {ours}", ours = crate::PROTOCOL_VERSION)]
    Protocol(u32),
    #[error("peer belongs to cluster `{theirs}`, but this node belongs to `{ours}`")]
    Cluster { theirs: String, ours: String },
    #[error(transparent)]
    OtherCluster(#[from] OtherCluster),
    #[error("the cluster ID or the need for the secret changed")]
    Disallowed,
    #[error("peer has the same ID as this node ({0})")]
    SameNodeId(NodeId),
    #[error("peer supports format version {theirs}, but the cluster uses format version {used}: upgrade it")]
    FormatVersion { theirs: u32, used: u32 },
    #[error(
        "a release with format version {0} cannot share a cluster with one that requires {min}: upgrade all nodes to release \
         0.1.0 first, or stop all nodes and upgrade them together",
        min = crate::MIN_FORMAT_VERSION
    )]
    UnsupportedFormat(u32),
    #[error("address belongs to a different node ({found})")]
    WrongNode { found: NodeId },
    #[error("the node was removed from the cluster")]
    Removed,
    #[error("no handler for service {0}")]
    Service(u32),
}
