//! The admin API's types for storage scrubs, corruption reports and unreadable messages.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::U64;

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct ScrubReport {
    /// The scrub status of each node that answered, sorted by node name.
    pub nodes: Vec<NodeScrub>,
    /// Nodes that did not answer.
    pub missing: Vec<String>,
    /// Always empty. The command line of 0.1.0 requires the field.
    pub unsupported: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct NodeScrub {
    pub id: U64,
    pub name: String,
    /// The store rejects writes, for a reason that is in the node's log.
    pub read_only: bool,
    pub integrity: Integrity,
    /// The streams that have unreadable messages on this node. At most 100 are listed.
    pub unreadable: Vec<UnreadableStream>,
}

/// The state of one node's stored data, for all accounts.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Integrity {
    pub scrubbing: bool,
    /// The approximate progress of the current or last scrub.
    pub verified_bytes: u64,
    pub total_bytes: u64,
    /// When the last complete scrub ended.
    pub scrub_completed: Option<String>,
    /// When the next scrub is due, or when the running scrub was due.
    pub scrub_due: Option<String>,
    /// Damaged log ranges since the node started.
    pub damage_found: u64,
    pub damage_repaired: u64,
    pub damage_outstanding: u64,
    pub pending_erasures: u64,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct UnreadableStream {
    pub account: String,
    pub stream: String,
    /// The sequences of the unreadable messages. At most 1,024 ranges are listed.
    pub sequences: Vec<SequenceRange>,
    /// Whether the messages are lost: every other replica has answered, and none has a good copy.
    pub lost: bool,
}

/// An inclusive range of stream sequences.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
pub struct SequenceRange {
    pub first: U64,
    pub last: U64,
}

/// A stream with lost messages, named as in a scrub report.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AcceptLoss {
    pub account: String,
    pub stream: String,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct AcceptedLoss {
    pub deleted: Vec<SequenceRange>,
}
