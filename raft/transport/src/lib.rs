//! Bytes between the nodes of a cluster.
//!
//! Owns connections: one TCP connection and one bidirectional gRPC stream for each peer and each [`Service`], so that a
//! large transfer never delays a heartbeat. Each node dials its peers for what it sends; answers come back on the same
//! stream. What waits is bounded in bytes, a call times out when it makes no progress, and a peer that hangs holds up nobody
//! else. Only it and `mainstem-rpc` use tonic. It must never know what the bytes mean.

mod accept;
mod answers;
mod calls;
mod dial;
mod error;
mod inbound;
mod incoming;
mod login;
mod network;
mod outbox;
mod peer;
mod rpc;
mod said;
mod tls;
mod transport;
mod unmet;
mod watched;
mod witness;

pub use answers::Answer;
pub use error::{CallError, SendError};
pub use login::Login;
pub use mainstem_rpc::cluster::Hello;
pub use mainstem_rpc::{Body, MAX_BODY_BYTES};
pub use network::{Network, Wire};
pub use peer::{LaneStatus, PeerStatus};
pub use tls::{Tls, TlsError};
pub use transport::{Options, Transport};
pub use unmet::MeetError;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;

/// A node's number. Never used again for another node.
pub type NodeId = u64;

/// The version of the protocol between nodes. A node of another one is refused.
const PROTOCOL: u32 = 1;

/// The level of a node that says none.
const FIRST_LEVEL: u32 = 1;

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Service {
    /// Entries of logs.
    Append = 1,
    /// Heartbeats, votes and what else must not wait.
    Beat = 2,
    /// State of groups as a whole.
    Snapshot = 3,
    /// Messages for subscribers.
    Live = 4,
    /// Requests of the streams service.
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

    fn place(self) -> usize {
        self as usize - 1
    }
}

/// Who takes what comes in for a service. None of its methods may block: they run where the peer's stream is read.
pub trait Handler: Send + Sync + 'static {
    /// Something that wants no answer. In the order in which the peer sent it, together with requests.
    fn message(&self, from: NodeId, body: Bytes);

    /// Something that wants an answer, which may be given later, from anywhere, in any order.
    fn request(&self, from: NodeId, body: Bytes, answer: Answer);

    /// This node's stream to the peer for this service is ready.
    fn up(&self, _peer: NodeId) {}

    /// It is not ready any more. What was sent and not answered may have arrived, or not.
    fn down(&self, _peer: NodeId) {}
}
