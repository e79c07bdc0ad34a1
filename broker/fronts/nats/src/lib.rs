//! The NATS frontend: the client protocol of nats-server 2.14, on the routing core.
//!
//! Owns sessions, the NATS side of authentication (nonce, CONNECT), INFO, and nats-server-compatible errors and monitoring
//! JSON. The JetStream API is in `front-jetstream`. This crate must not know about other frontends, the disk or message
//! routing.
//!
//! Deliberate deviations:
//! - A subscription to `a.>` is refused where only `a.*` is allowed (nats-server lets it pass).
//! - `SUB` and `UNSUB` of a server-internal kind (routes, leaf nodes, gateways) are unknown operations.
//! - Sizes are delivered in canonical form (see `wire-nats`).

mod collect;
mod collect_leaf;
pub mod config;
mod connect;
mod connection;
mod encoder;
mod error;
mod front;
mod handshake;
mod info;
mod inspect;
pub mod leaf;
mod message_trace;
pub mod monitor;
mod ops;
mod quote;
mod serve;
mod session;
pub mod system;
mod trace;

pub use collect::Collector;
pub use connection::Local;
pub use error::CloseReason;
pub use front::{ConnectUrls, Front, ListenAddrs, NATS_VERSION};
pub use serve::{BoundListeners, Serving, StartError, bind};
