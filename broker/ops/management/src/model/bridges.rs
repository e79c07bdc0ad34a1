//! MQTT bridges.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct Bridge {
    pub name: String,
    /// The peer's host and port.
    pub address: String,
    pub account: String,
    /// Its client ID at the peer.
    pub client_id: String,
    /// `connecting`, `connected`, `waiting` (to retry), `given_up`, or `elsewhere` if no node that answered runs it.
    pub state: String,
    /// The node that runs it.
    pub node: Option<String>,
    /// When it entered its state, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Why it is not connected.
    pub error: Option<String>,
    /// QoS 1 and 2 messages that the peer has not acknowledged; null if they cannot be counted now.
    pub waiting: Option<u64>,
    /// From the peer.
    #[serde(rename = "in")]
    pub inward: BridgeCounts,
    /// To the peer.
    #[serde(rename = "out")]
    pub outward: BridgeCounts,
    pub connections: u64,
    pub failures: u64,
    pub refused_filters: Vec<RefusedFilter>,
}

/// The messages of one direction, since the node started.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct BridgeCounts {
    pub messages: u64,
    /// Too large for the receiver, expired, or QoS 0 while its send buffer was full.
    pub dropped: u64,
    /// Rejected by the receiver.
    pub refused: u64,
    pub undeliverable: u64,
    /// The receiver is full, and messages wait at their sender.
    pub stalled: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct RefusedFilter {
    pub filter: String,
    /// The broker that refuses it.
    pub by: String,
    pub reason: String,
}
