//! Channels, transactions, and the queues and exchanges that a client declares.

pub(crate) mod channel;
pub(crate) mod client;

pub(crate) mod exchanges;
pub(crate) mod queue;
pub(crate) mod transactions;
