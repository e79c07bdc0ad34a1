//! The routing core: accounts, subjects, interest, fan-out, outbound buffers and limits.
//!
//! It carries a message from the publishing connection to every matching subscription on this node. Workers are shared-nothing
//! threads that exchange batches without locks, and all buffers are bounded. Another node is just one more destination for a
//! batch ([`Peer`]). The core must not depend on a protocol (frontends supply an [`Encoder`] and a [`ConnIo`]), a transport,
//! the disk or configuration files.
//!
//! Routing a cached subject takes no lock and no allocation per message; `tests/no_allocation.rs` checks the latter.

pub mod account;
pub mod address;
pub mod auth;
mod backlog;
pub mod budget;
pub mod client_events;
pub mod config;
mod conn;
pub mod counters;
pub mod credit;
mod deliver;
pub mod domain;
pub mod imports;
mod inbox;
mod inject;
pub mod interest;
pub mod leaf;
pub mod limits;
mod message;
pub mod meter;
mod node;
mod outbound;
pub mod output_budget;
mod parked;
mod peers;
mod permissions;
pub mod pools;
pub mod profile;
pub mod quota;
pub mod reserved;
mod restricted;
pub mod retry;
mod route;
mod route_cache;
pub mod subject;
mod subscription;
mod tap;
pub mod telemetry;
mod trace;
pub mod transform;
mod worker;

pub use backlog::SMALL_BATCH_BYTES;
pub use conn::{Conn, ConnIo, DisconnectReason, Encoder, LONG_SUBJECT_BYTES, RunSelection, Traffic};
pub use deliver::{Forbidden, Publisher};
pub use inject::{BackpressureGate, Injection, InjectionResult};
pub use interest::{MAX_PEERS, MAX_WORKERS};
pub use message::{Entry, Run, Span};
pub use node::Node;
pub use outbound::{BufferPool, MAX_SLICES, Outbound};
pub use output_budget::{OutputBudget, OutputReservation, Standing};
pub use peers::{
    ForwardError, ForwardReceiver, InboundBatch, Peer, PeerError, PeerInterest, PeerMessage, PeerOrigin,
    PeerRun, PeerTraffic,
};

pub use subscription::Subscription;
pub use tap::{Collector, ImportContext, Source, Tap, TapId, TapInterest};
pub use trace::{MessageTracer, SkipReason};
pub use worker::{SubscribeError, Worker};
