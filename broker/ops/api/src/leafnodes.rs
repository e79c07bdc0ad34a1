//! The admin API's types for leaf node connections.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A leaf link of one node, or a remote of that node that has no link.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LeafLink {
    /// The other side's server name, or the name of a remote without a link.
    pub name: String,
    pub node: String,
    /// The link's connection ID on `node`.
    pub id: Option<u64>,
    /// The local account.
    pub account: String,
    /// The other side's role, `hub` or `leaf`; null without a link.
    pub role: Option<String>,
    /// The name of the configured remote, if this node initiates the link.
    pub remote: Option<String>,
    /// The user that the other side logged in as.
    pub user: Option<String>,
    /// The other side's JetStream domain.
    pub domain: Option<String>,
    /// The other side's address, or the URL of the latest attempt.
    pub address: String,
    /// The link's state: `connected`, `connecting` or `disabled`.
    pub state: String,
    /// When the link entered its state, in RFC 3339.
    pub since: String,
    /// Why the remote is not connected, or a connected link's conflict over a JetStream domain.
    pub error: Option<String>,
    pub tls: bool,
    /// The round-trip time, once it is measured.
    pub rtt_ms: Option<f64>,
    /// The number of filters that the other side has subscribed to.
    pub subscriptions: u64,
    pub in_messages: u64,
    pub in_bytes: u64,
    pub out_messages: u64,
    pub out_bytes: u64,
    /// Bytes waiting to be written to the link.
    pub pending_bytes: u64,
}
