//! Metrics, `/amqpz`, and connections as the administration service lists them.

mod amqpz;
mod census;
pub(crate) mod metrics;
pub(crate) mod totals;

pub(crate) use amqpz::handler;
