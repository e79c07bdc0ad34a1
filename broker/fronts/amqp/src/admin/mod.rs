//! Metrics, `/amqpz`, and connection descriptions for the administration service.

mod amqpz;
mod connections;
pub(crate) mod metrics;
pub(crate) mod totals;

pub(crate) use amqpz::handler;
