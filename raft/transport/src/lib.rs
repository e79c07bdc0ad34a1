//! RPC transport between the nodes of a cluster.
//!
//! Each peer and [`Service`] gets its own TCP connection and bidirectional gRPC stream, so that a large transfer never delays a
//! heartbeat. A node dials its peers to send requests, and responses return on the same stream. Queues are limited in bytes, a
//! call times out when it makes no progress, and a hung peer does not block the others. Only this crate and `mainstem-rpc` use
//! tonic. Payloads are opaque to it.

mod accept;
mod admission;
mod calls;
mod diagnose;
mod dial;
mod error;
mod identity;
mod inbound;
mod incoming;
mod liveness;
mod log_throttle;
mod login;
mod network;
pub mod node_names;
mod outbox;
mod peer;
mod responses;
mod rpc;
mod sniff;
mod tls;
mod transport;

pub use admission::AdmissionRules;
pub use diagnose::PeerConnectError;
pub use error::{CallError, SendError};
pub use identity::{ClusterId, FIRST_FORMAT_WITH_ID, Identity};
pub use login::{Login, Secret};
pub use mainstem_rpc::cluster::Hello;
pub use mainstem_rpc::{Body, MAX_BODY_BYTES};
pub use network::{Network, Wire};
pub use peer::{PeerStatus, StreamStatus};
pub use responses::Responder;
pub use tls::{Tls, TlsError};
pub use transport::{Options, Transport};

use async_recursion::async_recursion as boxed;
use bytes::Bytes;

/// A node's ID. It is never reused for another node.
pub type NodeId = u64;

/// Version of the protocol between nodes. Peers with a different version are refused.
const PROTOCOL_VERSION: u32 = 1;

/// The format version assumed for a node that announces none.
const FIRST_FORMAT_VERSION: u32 = 1;
/// The oldest format version that a peer may have. Features up to this version are used without a check.
pub const MIN_FORMAT_VERSION: u32 = 7;

/// The purpose of a stream. Each peer has one stream per service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Service {
    /// Raft log entries.
    Append = 1,
    /// Heartbeats, votes and other latency-sensitive requests.
    Beat = 2,
    /// Raft snapshots.
    Snapshot = 3,
    /// Live messages for subscribers.
    Live = 4,
    /// Requests between nodes from the streams layer (JetStream), as opposed to Raft's own.
    Ask = 5,
}

impl Service {
    pub const ALL: [Service; 5] = [
        Service::Append,
        Service::Beat,
        Service::Snapshot,
        Service::Live,
        Service::Ask,
    ];

    fn from_number(number: u32) -> Option<Service> {
        Service::ALL.into_iter().find(|service| *service as u32 == number)
    }

    fn index(self) -> usize {
        self as usize - 1
    }
}

/// Receives a service's incoming traffic. The methods run on the task that reads the peer's stream, so they must not block.
pub trait Handler: Send + Sync + 'static {
    /// Handles a one-way message. Messages and requests arrive in the order in which the peer sent them.
    fn message(&self, from: NodeId, body: Bytes);

    /// Handles a request. The response may be sent later, from any task and in any order.
    fn request(&self, from: NodeId, body: Bytes, responder: Responder);

    /// Called when this node's outgoing stream to the peer is connected.
    fn on_connected(&self, _peer: NodeId) {}

    /// Called when this node's outgoing stream to the peer is closed. Requests without a response may or may not have been
    /// delivered.
    fn on_disconnected(&self, _peer: NodeId) {}
}
