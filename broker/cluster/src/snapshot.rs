//! Peer statistics for monitoring.

use std::time::SystemTime;

use mainstem_core::PeerTraffic;
use mainstem_transport::NodeId;

/// A snapshot of a peer's link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerSnapshot {
    pub id: NodeId,
    /// The name that the peer announced. Empty until it has opened a link.
    pub name: String,
    /// The address passed to [`Cluster::set_peers`](crate::Cluster::set_peers).
    pub address: String,
    /// The outgoing link is open.
    pub is_up: bool,
    /// The times at which the link opened and the peer last responded on it, if ever.
    pub opened_at: Option<SystemTime>,
    pub last_response_at: Option<SystemTime>,
    /// Traffic since the peer was added, with the number of filters and queue groups that it subscribes to, and the messages
    /// dropped because its queue was full.
    pub traffic: PeerTraffic,
    /// Bytes sent that the peer has not yet confirmed as handled.
    pub unacked_bytes: usize,
    /// Round-trip time of the last fence, including the handling of earlier messages. 0 if unknown.
    pub rtt_us: u64,
}
