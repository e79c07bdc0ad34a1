//! Connection code shared by the frontends that consume from queues: AMQP and STOMP.
//!
//! Owns a connection's consumers, with their flow control and acknowledgements. Rules that hold without a connection belong in
//! [`mainstem_queues`]. This crate must not depend on a wire codec or on a protocol's frontend.

pub mod consumers;
mod fence;
mod reader;
mod unconfirmed;

pub use reader::{MAX_ASKED, Reader};
