//! The Kafka frontend: connections, SASL, request versions and response limits, on top of [`mainstem_topics`].
//!
//! A Kafka client only receives responses, so each connection is a standalone task that the core's workers do not manage.
//! `acks=1` means the same as `acks=all`: fsynced on a majority.

mod admin;
pub mod config;
mod connection;
mod consume;
mod error;
mod front;
mod listener;
mod publish;
mod serve;
mod session;
mod share;
#[cfg(test)]
mod tests;

pub use admin::metrics::register;
pub use front::Front;
pub use mainstem_topics::records::compact_batch;
pub use mainstem_topics::routes::TopicRoutes;
pub use serve::External;
