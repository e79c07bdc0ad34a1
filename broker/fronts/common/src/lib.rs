//! Code shared by all protocol frontends.
//!
//! Owns a client's connection on its worker (reads, writes, limits, closing), each frontend's per-worker state, the mapping of
//! other protocols' names to subjects, and the admin endpoint. A frontend supplies a [`Session`], its sans-I/O protocol
//! implementation. This crate must not know about any protocol, the disk or message routing.

pub mod accept;

pub mod admin_endpoint;
mod connection;
pub mod connection_registry;
pub mod embedded;
pub mod events;
mod local;
pub mod login;
pub mod port;
pub mod ports;
pub mod responses;
pub mod serving;
mod session;
mod step;
mod timers;

pub use connection::{Connection, ConnectionInfo};
pub use local::{ConnectionPair, Local, conn as local_conn};
pub use mainstem_core::address;
pub use session::{Close, CommonClose, ConnectionCount, Front, InputDrain, Progress, Session};
pub use step::{Continuation, Step};
pub use timers::Timers;
