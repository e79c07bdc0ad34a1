//! Connection code shared by the frontends that have queues: AMQP and STOMP.
//!
//! Owns a frontend's shared state, its reload and shutdown, the publish path, and a connection's consumers, with their flow
//! control and acknowledgements. A frontend implements [`Protocol`], [`publish::PublishHost`] and [`consumers::ConsumerHost`].
//! Rules that hold without a connection belong in [`mainstem_queues`]. This crate must not know a protocol's frames or depend on
//! its frontend. Like exchanges and queues, it uses the message properties and reply codes of [`wire_amqp`].

pub mod amqp;
pub mod consumers;
mod fence;
mod front;
pub mod publish;
mod reader;
mod serve;
mod unconfirmed;

pub use front::{Counts, Front, count};
pub use reader::{MAX_PULL_BATCH, Reader};
pub use serve::{Protocol, recheck};
