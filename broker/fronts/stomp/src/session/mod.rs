//! A client's state: destinations, queues, exchanges and transactions.

pub(crate) mod client;
pub(crate) mod destination;
pub(crate) mod exchanges;
pub(crate) mod queue;
pub(crate) mod transactions;
