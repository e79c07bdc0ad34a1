//! The STOMP front: 1.0, 1.1 and 1.2 on the hot core and on replicated queues.
//!
//! Owns sessions, subscriptions, receipts and transactions. `/topic/a.b` is the subject `a.b`, live, so clients of other
//! protocols see the same messages. `/queue/q` is a work-queue stream with one consumer, whose deliveries belong to the
//! connections that got them. It must never know another front, or a disk.
//!
//! Reference: <https://stomp.github.io/stomp-specification-1.2.html>; destinations and headers are those of RabbitMQ's adapter.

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
