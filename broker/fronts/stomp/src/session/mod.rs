//! A client's transactions and destinations.

pub(crate) mod client;
pub(crate) mod destination;
pub(crate) mod exchanges;
pub(crate) mod queue;
pub(crate) mod transactions;
