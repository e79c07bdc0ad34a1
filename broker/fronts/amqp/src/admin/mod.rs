//! What operators see and do: queues, exchanges and bindings, connections, and figures.
//!
//! [`amqpz`] answers over HTTP for this node. The [`desk`] answers requests of NATS clients (`mainstem queue`, `exchange` and
//! `definitions`) for the whole cluster: queues and exchanges are the same on every node.

mod amqpz;
mod desk;
mod exchanges;
pub(crate) mod metrics;
mod policies;
mod queues;
mod table;
pub(crate) mod totals;

pub(crate) use amqpz::handler;
pub(crate) use desk::{Desk, open};
