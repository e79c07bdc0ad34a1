//! Errors from starting a group and from proposing.

use mainstem_storage::StorageError;

/// The reason that a proposal has no reply.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. The proposal will not take effect.
    #[error("this node is not the leader of the group")]
    NotLeader,
    /// The store is read-only. Nothing was appended, and nothing will take effect.
    #[error(transparent)]
    Refused(StorageError),
    /// The group has stopped. Nothing was appended, and nothing will take effect.
    #[error("the group has stopped")]
    Stopped,
    /// The proposal was submitted, but its outcome is unknown: it may still take effect.
    #[error("the outcome is unknown")]
    Unknown,
}

/// The reason that a group failed to start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state has applied entries that the log does not contain.
    #[error(
        "the state of group {group} is at entry {applied}, but its log ends at {last}: the log is truncated"
    )]
    LogTruncated { group: u32, applied: u64, last: u64 },
    /// The state needs entries that have been purged from the log.
    #[error(
        "the state of group {group} needs entry {applied}, but its log begins at {first}: the state is stale"
    )]
    StaleState { group: u32, applied: u64, first: u64 },
    /// The log lacks entries that this node acknowledged to the group's leader.
    #[error(
        "the log of group {group} ends at entry {last}, but this node had acknowledged entry \
         {acknowledged}: the data directory was rolled back or the log is truncated"
    )]
    RolledBack {
        group: u32,
        acknowledged: u64,
        last: u64,
    },
    /// The group's stored data cannot be decoded.
    #[error("group {group}: {reason}")]
    Invalid { group: u32, reason: String },
    #[error("group {group}: {reason}")]
    Raft { group: u32, reason: String },
}
