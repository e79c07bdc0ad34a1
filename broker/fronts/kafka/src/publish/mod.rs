//! Requests of producers.

pub(crate) mod produce;
pub(crate) mod transactions;
