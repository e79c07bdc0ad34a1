//! What all fronts share.
//!
//! Owns the connection of a client on its worker (reading, writing, bounds, the farewell), a front's part of each worker, how
//! names of other protocols become subjects, and how operators ask. A front brings a [`Session`], which is its protocol without IO. This
//! crate must never know a protocol, a disk, or how messages find their recipients.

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
