//! The admin API's types for MQTT bridges.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Bridge {
    pub name: String,
    /// The peer's host and port.
    pub address: String,
    pub account: String,
    /// The client ID with which the bridge connects to its peer.
    pub client_id: String,
    /// The bridge's state: `connecting`, `connected`, `waiting` (to retry), `given_up`, or `elsewhere` if no node that answered
    /// runs it.
    pub state: String,
    /// The node that runs the bridge.
    pub node: Option<String>,
    /// When the bridge entered its state, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Why the bridge is not connected.
    pub error: Option<String>,
    /// QoS 1 and 2 messages that the peer has not acknowledged; null if they cannot be counted now.
    pub waiting: Option<u64>,
    /// Counts of the messages received from the peer.
    #[serde(rename = "in")]
    pub inward: BridgeCounts,
    /// Counts of the messages sent to the peer.
    #[serde(rename = "out")]
    pub outward: BridgeCounts,
    pub connections: u64,
    pub failures: u64,
    pub refused_filters: Vec<RefusedFilter>,
}

/// A bridge's message counts in one direction, since the node started.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct BridgeCounts {
    pub messages: u64,
    /// Messages dropped because they were too large for the receiver, had expired, or had QoS 0 while the send buffer was full.
    pub dropped: u64,
    /// Messages that the receiver rejected.
    pub refused: u64,
    pub undeliverable: u64,
    /// The receiver is full, and messages wait at their sender.
    pub stalled: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct RefusedFilter {
    pub filter: String,
    /// The broker that refuses the filter.
    pub by: String,
    pub reason: String,
}
