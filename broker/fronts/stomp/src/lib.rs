//! The STOMP frontend: versions 1.0, 1.1 and 1.2, on the in-memory routing core and on replicated queues.
//!
//! Owns sessions, subscriptions, receipts and transactions. `/topic/a.b` is the live subject `a.b`, so clients of other
//! protocols see the same messages. `/queue/q` is a work-queue stream with one consumer, and each delivery belongs to the
//! connection that received it. This crate must not depend on another frontend or access the disk.
//!
//! Reference: <https://stomp.github.io/stomp-specification-1.2.html>; destinations and headers follow RabbitMQ's STOMP plugin.

mod admin;
pub mod config;
mod connection;
mod consume;
mod error;
mod front;
mod publish;
mod session;

pub use admin::metrics::register;
pub use connection::Local;
pub use consume::selectors::selector_of;
pub use error::CloseReason;
pub use front::Front;
pub use publish::outcomes::published;
