//! Connection code shared by the frontends that consume from queues: AMQP and STOMP.
//!
//! Owns a frontend's shared state, its reload and shutdown, and a connection's consumers, with their flow control and
//! acknowledgements. A frontend implements [`Protocol`] and [`consumers::ConsumerHost`]. Rules that hold without a connection
//! belong in [`mainstem_queues`]. This crate must not depend on a wire codec or on a protocol's frontend.

pub mod consumers;
mod fence;
mod front;
mod reader;
mod serve;
mod unconfirmed;

pub use front::{Counts, Front, count};
pub use reader::{MAX_PULL_BATCH, Reader};
pub use serve::{Protocol, recheck};
