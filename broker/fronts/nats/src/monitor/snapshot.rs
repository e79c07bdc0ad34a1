//! Plain-data snapshots from which the monitoring responses are built. They hold no references to live state.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use super::sharing::Sharing;
use crate::config::NatsConfig;
use crate::leaf::{LeafConfig, LinkSnapshot, RemoteSnapshot};

/// The state of a server at one point in time.
#[derive(Clone, Debug)]
pub struct ServerSnapshot {
    pub server_id: String,
    pub server_name: String,
    /// The nats-server version reported in INFO (2.14.x).
    pub version: String,
    pub git_commit: Option<String>,
    /// The build toolchain, reported as `go` in INFO.
    pub toolchain: String,
    /// Host and port reported in INFO.
    pub host: String,
    pub port: u16,
    pub ip: Option<String>,
    pub auth_required: bool,
    pub connect_urls: Vec<String>,
    pub ws_connect_urls: Vec<String>,
    /// The current configuration.
    pub nats: NatsConfig,
    /// Limit on a connection's unwritten output.
    pub max_pending_bytes: usize,
    pub monitoring: MonitoringAddress,
    pub start: SystemTime,
    pub now: SystemTime,
    pub usage: ResourceUsage,
    pub connections: usize,
    /// Connections accepted since startup.
    pub total_connections: u64,
    pub traffic: Traffic,
    pub slow_consumers: u64,
    pub stale_connections: u64,
    /// Number of times that a slow subscriber stalled a publisher.
    pub stalled_clients: u64,
    pub subscriptions: usize,
    pub config_load_time: SystemTime,
    /// `sha256:` and the digest of the configuration file; empty without one.
    pub config_digest: String,
    pub tags: Vec<String>,
    pub metadata: BTreeMap<String, String>,
    pub system_account: Option<String>,
    /// Expiry of the client listener's certificate.
    pub tls_cert_not_after: Option<SystemTime>,
    /// `None` if JetStream is disabled.
    pub jetstream: Option<front_jetstream::JetStreamVarz>,
    /// `None` on a standalone node.
    pub cluster: Option<ClusterSnapshot>,
    pub leaf: LeafSnapshot,
}

/// This node's leaf links and remotes.
#[derive(Clone, Debug, Default)]
pub struct LeafSnapshot {
    pub config: Arc<LeafConfig>,
    /// The bound address of the leaf port.
    pub addr: Option<SocketAddr>,
    pub links: Vec<LinkSnapshot>,
    pub remotes: Vec<RemoteSnapshot>,
    /// Includes closed links. It is also part of the server's traffic.
    pub traffic: Traffic,
    pub counts: LeafCounts,
}

/// The values of [`LeafCounters`](crate::leaf::LeafCounters), with the drops of all accounts.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeafCounts {
    pub connects: u64,
    pub refused: u64,
    pub slow_consumers: u64,
    pub stale: u64,
    pub loops: u64,
    pub dropped_full: u64,
    pub dropped_oversized: u64,
    pub dropped_denied: u64,
    pub discarded_bytes: u64,
}

impl ServerSnapshot {
    /// The traffic without that of leaf links.
    #[must_use]
    pub fn client_traffic(&self) -> Traffic {
        let all = &self.traffic;
        let leaf = &self.leaf.traffic;
        Traffic {
            in_messages: all.in_messages.saturating_sub(leaf.in_messages),
            in_bytes: all.in_bytes.saturating_sub(leaf.in_bytes),
            out_messages: all.out_messages.saturating_sub(leaf.out_messages),
            out_bytes: all.out_bytes.saturating_sub(leaf.out_bytes),
        }
    }
}

/// This node's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSnapshot {
    pub name: String,
    /// The address at which peers reach this node.
    pub host: String,
    pub port: u16,
    /// `host:port` of the configured peers.
    pub urls: Vec<String>,
    pub routes: Vec<RouteSnapshot>,
}

impl ClusterSnapshot {
    /// The routes that are up.
    pub fn connected(&self) -> impl Iterator<Item = &RouteSnapshot> {
        self.routes.iter().filter(|route| route.is_up)
    }

    /// Total traffic to and from all peers.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.routes.iter().fold(Traffic::default(), |all, route| Traffic {
            in_messages: all.in_messages + route.traffic.in_messages,
            in_bytes: all.in_bytes + route.traffic.in_bytes,
            out_messages: all.out_messages + route.traffic.out_messages,
            out_bytes: all.out_bytes + route.traffic.out_bytes,
        })
    }
}

/// The link to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteSnapshot {
    pub rid: u64,
    pub remote_id: String,
    pub remote_name: String,
    /// Whether its address is in the configuration.
    pub is_configured: bool,
    pub ip: String,
    pub port: u16,
    /// Whether the link is established and carries messages.
    pub is_up: bool,
    pub start: Option<SystemTime>,
    pub last_activity: Option<SystemTime>,
    pub rtt: Option<Duration>,
    pub pending_bytes: u64,
    /// Traffic on the link; the `in_*` fields count messages received from the peer.
    pub traffic: Traffic,
    /// Number of dropped messages that were destined for the peer.
    pub dropped: u64,
    /// Number of filters and queue groups that the peer subscribes to.
    pub subscriptions: u64,
}

/// The address of the monitoring listener.
#[derive(Clone, Debug, Default)]
pub struct MonitoringAddress {
    pub host: String,
    pub port: u16,
    pub tls: bool,
    pub base_path: String,
}

/// The process's memory and CPU usage.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResourceUsage {
    pub resident_bytes: u64,
    /// Percent of one core.
    pub cpu_percent: f64,
    pub cores: usize,
    /// Threads that serve connections.
    pub workers: usize,
}

/// Message and byte counts. Bytes include headers and payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// From clients to the server.
    pub in_messages: u64,
    pub in_bytes: u64,
    /// From the server to clients.
    pub out_messages: u64,
    pub out_bytes: u64,
}

/// A connection, open or closed.
#[derive(Clone, Debug)]
pub struct ConnSnapshot {
    pub cid: u64,
    pub kind: ClientKind,
    pub ip: String,
    pub port: u16,
    pub start: SystemTime,
    /// Time of the last command or message.
    pub last_activity: SystemTime,
    /// `None` while the connection is open.
    pub end: Option<CloseInfo>,
    /// Round-trip time of the last PING, or `None` if not measured yet.
    pub rtt: Option<Duration>,
    /// Bytes waiting to be written.
    pub pending_bytes: usize,
    pub traffic: Traffic,
    /// Number of times that its publishes were stalled.
    pub stalls: u64,
    /// Number of subscriptions, now or at the time of closing.
    pub subscription_count: usize,
    /// The connection's subscriptions, filled in only if the query needs them.
    pub subscriptions: Vec<SubSnapshot>,
    /// `name`, `lang` and `version` come from CONNECT, and are empty if it omitted them.
    pub name: String,
    pub lang: String,
    pub version: String,
    pub tls: Option<TlsSnapshot>,
    /// The NKey or user name from CONNECT, or `[REDACTED]` for a token. Set even if authentication failed.
    pub authorized_user: Option<String>,
    /// `None` if the connection never joined an account.
    pub account: Option<String>,
    /// Client id of an MQTT connection.
    pub mqtt_client: Option<String>,
}

/// The client's protocol and transport.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientKind {
    #[default]
    Nats,
    Websocket,
    /// Another protocol, by its name.
    Other(&'static str),
}

/// The time and reason of a connection's close.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloseInfo {
    pub at: SystemTime,
    /// nats-server's name for the reason, such as `Client Closed` or `Slow Consumer (Pending Bytes)`.
    pub reason: &'static str,
}

/// A connection's TLS parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSnapshot {
    /// `1.2` or `1.3`.
    pub version: String,
    /// The cipher suite's IANA name.
    pub cipher_suite: String,
    /// Whether the handshake preceded INFO.
    pub handshake_first: bool,
    pub peer_certificates: Vec<PeerCertificate>,
}

/// A certificate presented by a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCertificate {
    /// Distinguished name.
    pub subject: String,
    /// SHA-256 of the public key and of the certificate, in hex.
    pub spki_sha256: String,
    pub cert_sha256: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubSnapshot {
    pub account: String,
    pub subject: String,
    pub queue: Option<String>,
    pub sid: String,
    /// Number of messages delivered.
    pub messages: u64,
    /// The auto-unsubscribe limit set by UNSUB, if any.
    pub max: Option<u64>,
    pub cid: u64,
}

#[derive(Clone, Debug)]
pub struct AccountSnapshot {
    pub name: String,
    /// Time of creation or last change.
    pub updated: SystemTime,
    pub is_system: bool,
    pub jetstream: bool,
    pub connections: usize,
    /// Traffic of the account's clients; the `in_*` fields count their publishes.
    pub traffic: Traffic,
    pub leaf_links: usize,
    /// The part of `traffic` that belongs to the current leaf links.
    pub leaf_traffic: Traffic,
    pub slow_consumers: u64,
    pub interest: InterestSnapshot,
    pub sharing: Sharing,
    pub jwt: Option<AccountJwtSnapshot>,
}

/// The JWT of an account in operator mode.
#[derive(Clone, Debug)]
pub struct AccountJwtSnapshot {
    pub text: String,
    pub issuer: String,
    pub name: String,
    pub is_expired: bool,
}

/// An account's subscription and route cache statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct InterestSnapshot {
    pub subscriptions: usize,
    /// Number of subjects in the route cache.
    pub cached: usize,
    /// Subscriptions added and removed since startup.
    pub inserts: u64,
    pub removes: u64,
    /// Route lookups, and how many of them hit the cache.
    pub matches: u64,
    pub cache_hits: u64,
    /// The largest number of subscriptions matching one cached subject, and the sum over all cached subjects.
    pub max_fanout: usize,
    pub total_fanout: usize,
}
