//! The AMQP 0-9-1 front, with RabbitMQ's extensions, on replicated queues.
//!
//! Owns connections, channels, consumers, confirms and transactions. A queue is a work-queue stream with one consumer, whose
//! deliveries belong to the channels that got them, and the same queue as STOMP's `/queue/NAME`. It must never know another front, or
//! a disk.
//!
//! Reference: <https://www.rabbitmq.com/amqp-0-9-1-reference>. Where the text and RabbitMQ differ, RabbitMQ is right.

mod acks;
mod awaited;
mod blocked;
mod channel;
mod client;
pub mod config;
mod confirms;
mod connection;
mod consume;
mod delayed;
mod departures;
mod encoder;
mod error;
mod exchanges;
mod front;
mod get;
mod handshake;
mod leave;
mod login;
mod memo;
mod methods;
mod metrics;
mod operate;
mod outcomes;
mod presence;
mod publish;
mod queue;
mod reader;
mod replies;
mod rights;
mod route;
mod serve;
mod session;
mod store;
mod timers;
mod topic;
mod transactions;

pub use connection::Local;
pub use error::CloseReason;
pub use front::Front;
pub use metrics::register;
pub use outcomes::published;
pub use store::Store;
