//! Why a call has no answer.

use crate::{MeetError, NodeId};

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// It was not sent: the peer has no part in it.
    #[error("there is no connection")]
    Unreachable,
    /// It was sent, and the connection ended or the peer gave no answer. What became of it is not known.
    #[error("the answer was lost")]
    Lost,
    /// There was no answer in time. It may have arrived, or not.
    #[error("there was no answer in time")]
    TimedOut,
    /// It was not sent: as much waits for the peer as may wait.
    #[error("too much waits for the peer")]
    Full,
    /// It was not sent: it is larger than [`MAX_BODY_BYTES`](crate::MAX_BODY_BYTES).
    #[error("the message is too large")]
    TooLarge,
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    #[error("there is no connection")]
    Unreachable,
    /// As much waits for the peer as may wait.
    #[error("too much waits for the peer")]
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
    #[error("it did not answer in time")]
    Slow,
    #[error("it ended the stream")]
    Ended,
    #[error("it did not greet")]
    NoGreeting,
    #[error("its protocol is {0}, and this node's {ours}", ours = crate::PROTOCOL)]
    Protocol(u32),
    #[error("it belongs to cluster `{theirs}`, and this node to `{ours}`")]
    Cluster { theirs: String, ours: String },
    #[error("it has this node's own id, {0}")]
    Same(NodeId),
    #[error(
        "its version understands formats of level {theirs}, and the cluster uses level {used}: upgrade it"
    )]
    Level { theirs: u32, used: u32 },
    #[error("node {found} listens there")]
    Other { found: NodeId },
    #[error("the node was removed from the cluster")]
    Gone,
    #[error("nobody takes service {0} here")]
    Service(u32),
}
