//! The AMQP 0-9-1 frontend, with RabbitMQ's extensions, on replicated queues.
//!
//! Owns connections, channels, consumers, confirms and transactions. A queue is a work-queue stream with one consumer, whose
//! deliveries belong to the channels that received them. It is the same queue as STOMP's `/queue/NAME`. This crate also owns
//! the port and the listings of [`front_amqp10`]. It must not depend on another frontend, or access the disk directly.
//!
//! Reference: <https://www.rabbitmq.com/amqp-0-9-1-reference>. Where the specification and RabbitMQ differ, this follows
//! RabbitMQ.

mod admin;
mod connection;
mod consume;
mod error;
mod front;
mod publish;
mod session;

pub use admin::metrics::register;
pub use connection::Local;
pub use error::CloseReason;
pub use front::Front;
pub use front_queues::amqp::config;
pub use publish::outcomes::published;
