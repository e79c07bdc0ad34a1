//! Snapshots of links and remotes, for monitoring and administration. They hold no secret.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};

use mainstem_core::Traffic;

/// A snapshot of an established leaf link. The names and subjects in it are supplied by the peer.
#[derive(Clone, Debug)]
pub struct LinkSnapshot {
    /// The connection's ID.
    pub id: u64,
    /// The other side's server name, ID, cluster, JetStream domain and version. Empty where it has none.
    pub name: String,
    pub server_id: String,
    pub cluster: String,
    pub domain: String,
    pub version: String,
    /// A description of the conflict, while another leaf has the JetStream domain of this link's leaf.
    pub domain_conflict: Option<String>,
    /// Whether this node is the leaf.
    pub is_spoke: bool,
    /// The name of the remote, if this node dialed.
    pub remote: Option<String>,
    pub account: String,
    /// The account on the other side.
    pub remote_account: String,
    /// The user that the other side logged in as, if it dialed.
    pub user: Option<String>,
    pub peer: SocketAddr,
    pub is_tls: bool,
    pub is_websocket: bool,
    pub start: SystemTime,
    pub rtt: Option<Duration>,
    pub traffic: Traffic,
    pub pending_bytes: usize,
    /// The number of filters that the other side has subscribed to.
    pub subscriptions: usize,
    /// The subject filters that the peer has subscribed to, if the caller requested them.
    pub subjects: Vec<String>,
}

/// A configured remote of this node.
#[derive(Clone, Debug)]
pub struct RemoteSnapshot {
    /// The remote's name, which is unique within `account`.
    pub name: String,
    pub account: String,
    /// The configured URLs, then the discovered ones.
    pub urls: Vec<String>,
    /// The URL of the current link or, while disconnected, of the latest connection attempt.
    pub url: String,
    pub is_disabled: bool,
    /// The ID of the link, while there is one.
    pub link: Option<u64>,
    /// When the link was established or lost, or else when the remote was added.
    pub since: SystemTime,
    /// Why the latest attempt failed or the latest link ended, and when.
    pub last_error: Option<(SystemTime, String)>,
    /// The numbers of links established and of failed connection attempts.
    pub connects: u64,
    pub failures: u64,
}

/// Totals since the node started, over accepted and dialed links.
#[derive(Debug, Default)]
pub struct LeafCounters {
    pub connects: AtomicU64,
    pub disconnects: AtomicU64,
    /// Accepted connections that never became a link.
    pub refused: AtomicU64,
    /// Links closed because their output exceeded the pending limit or the write deadline.
    pub slow_consumers: AtomicU64,
    /// Links closed because PINGs went unanswered.
    pub stale: AtomicU64,
    pub loops: AtomicU64,
    /// Received messages above `max_payload`. The core counts all other drops, by account.
    pub dropped_oversized: AtomicU64,
    /// Output that was still buffered when its link ended.
    pub discarded_bytes: AtomicU64,
}
