//! The AMQP 1.0 frontend, which uses the queues and exchanges of AMQP 0-9-1.
//!
//! This crate implements connections, sessions, links, RabbitMQ's management link, and JMS subscriptions and transactions. It has
//! no port of its own: the 0-9-1 frontend hands over connections that start with an AMQP 1.0 protocol header. This crate must not
//! depend on another frontend, or access the disk directly.
//!
//! References: OASIS AMQP 1.0, and <https://www.rabbitmq.com/docs/amqp> for addresses, annotations and the management link.

mod admin;
mod connection;
mod consume;
mod error;
mod management;
mod publish;
mod session;
mod transactions;

pub use connection::{ConnectionState, Local, TakeOver, take_over};
pub use consume::selectors::selector_of;
pub use publish::outcomes::published;
