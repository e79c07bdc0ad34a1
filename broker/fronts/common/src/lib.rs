//! Code shared by all protocol frontends.
//!
//! Owns a client's connection on its worker (reads, writes, limits, closing), each frontend's per-worker state, the mapping of
//! other protocols' names to subjects, and the admin endpoint. A frontend supplies a [`Session`], its sans-I/O protocol
//! implementation. This crate must not know about any protocol, the disk or message routing.

pub mod accept;

pub mod census;
mod connection;
pub mod desk;
pub mod embedded;
mod local;
pub mod login;
pub mod ports;
pub mod serving;
mod session;
mod step;
mod timers;

pub use accept::Accepting;
pub use connection::{Connection, Facts};
pub use local::{Local, Pair, conn as local_conn};
pub use mainstem_core::address;
pub use session::{Close, Ended, Front, Hearing, Open, Progress, Session};
pub use step::{Step, Then};
pub use timers::Timers;
