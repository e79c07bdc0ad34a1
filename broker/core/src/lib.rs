//! The hot core: accounts, subjects, interest, fan-out, outbound buffers and limits.
//!
//! Owns the way of a message from a publishing connection to every subscription that wants it, on any worker of this
//! node: shared-nothing workers (one thread each), lock-free batches between them, byte bounds everywhere. Another node
//! is one more place for a batch ([`Peer`]); what carries it there is not known here. The core must never know a
//! protocol (a front gives it an [`Encoder`] and a [`ConnIo`]), a transport, a disk, or a configuration file.
//!
//! On the path of a subject that was seen before there is no lock and no allocation a message
//! (`tests/no_allocation.rs` counts).

pub mod account;
pub mod address;
pub mod auth;
pub mod budget;
pub mod config;
mod conn;
pub mod counters;
mod deliver;
mod inbox;
mod inject;
pub mod interest;
mod message;
mod node;
mod outbound;
mod peers;
mod permissions;
pub mod pools;
pub mod reserved;
mod restricted;
mod route;
mod routes;
pub mod subject;
mod subscription;
mod sync;
mod tap;
mod witness;
mod worker;

pub use conn::{Conn, ConnIo, Cut, Encoder, LONG_SUBJECT_BYTES, Picked, Traffic};
pub use deliver::{Forbidden, Publisher};
pub use inject::{Gate, Injected, Injection};
pub use interest::{MAX_PEERS, MAX_WORKERS};
pub use message::{Entry, Run, Span};
pub use node::Node;
pub use outbound::{BufferPool, MAX_SLICES, Outbound};
pub use peers::{
    Arrival, ForwardError, Forwarded, Peer, PeerError, PeerMessage, PeerOrigin, PeerRun, PeerTraffic, Wanted,
};

pub use subscription::Subscription;
pub use tap::{Collector, Source, Tap, TapId, TapInterest};
pub use witness::{Missed, Witness};
pub use worker::{SubscribeError, Worker};
