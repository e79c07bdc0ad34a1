//! The overview: traffic, nodes, replication and alarms.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Integrity, Protocol, U64};

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Overview {
    /// The cluster's name. Empty on a standalone node.
    pub cluster: String,
    /// The node that answered.
    pub node: String,
    pub version: String,
    /// Present if the node that answered runs an unoptimized build.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build_warning: Option<String>,
    pub totals: Totals,
    /// The fields of `totals` that may be too low, because a node or a leader did not answer.
    pub partial_totals: Vec<String>,
    pub nodes: Vec<Node>,
    pub replication: Replication,
    /// The current alarms, most severe first.
    pub alarms: Vec<Alarm>,
    /// Nodes that did not answer.
    pub missing: Vec<String>,
}

/// The account's resource and message totals. Stored messages are counted once, without replicas or the broker's own state.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Totals {
    pub connections: u64,
    pub streams: u64,
    pub topics: u64,
    pub queues: u64,
    pub buckets: u64,
    pub messages: u64,
    pub bytes: u64,
    /// The part of `messages` that is in queues.
    pub queue_messages: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Node {
    pub id: U64,
    pub name: String,
    /// The address at which other nodes reach this node.
    pub address: String,
    pub zone: Option<String>,
    /// The node's state: `active`, `maintenance`, `draining`, `leaving`, or `no-streams`.
    pub state: String,
    pub online: bool,
    pub metadata_leader: bool,
    /// The node's statistics; null if it did not answer.
    pub stats: Option<NodeStats>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct NodeStats {
    pub version: String,
    /// When the node started. Its counters count from this time.
    pub started: String,
    /// The node's clock when it read its counters, for computing rates from two readings.
    pub time_ms: u64,
    pub protocols: BTreeMap<Protocol, Traffic>,
    pub cpu_seconds: f64,
    pub cores: usize,
    pub memory_bytes: u64,
    /// The machine's memory or the cgroup's limit, at the start.
    pub max_memory_bytes: u64,
    pub open_files: u64,
    pub max_open_files: Option<u64>,
    pub disk_free_bytes: u64,
    /// The number of Raft groups that have a replica on this node.
    pub groups: usize,
    pub groups_led: usize,
    /// The node's scrub and damage status. Null if the node has no streams.
    pub integrity: Option<Integrity>,
    /// The node's requests to the tiered storage bucket, by operation: `put`, `get`, `delete` or `list`. Omitted without a bucket.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tier_requests: BTreeMap<String, TierRequests>,
}

/// Counters of one kind of request to the tiered storage bucket.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TierRequests {
    pub requests: u64,
    pub errors: u64,
    /// The bytes that successful requests transferred.
    pub bytes: u64,
}

/// Client traffic counters. `in` is what clients sent.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Traffic {
    pub connections: u64,
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// The health of the cluster's Raft groups.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Replication {
    pub groups: usize,
    /// Raft groups with a leader and all replicas online.
    pub healthy: usize,
    /// Raft groups that work, but have a replica offline.
    pub degraded: usize,
    /// Raft groups that have no leader, or cannot commit.
    pub unavailable: usize,
    /// The lag of the slowest online replica, in log entries.
    pub max_lag: u64,
    /// Streams with fewer replicas than they should have.
    pub under_replicated: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Critical,
    Warning,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Alarm {
    pub severity: Severity,
    /// A stable identifier, such as `node_down`, `no_quorum` or `disk_full`.
    pub kind: String,
    pub node: Option<String>,
    pub message: String,
}
