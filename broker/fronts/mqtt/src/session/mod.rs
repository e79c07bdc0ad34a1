//! A connected client's state, and the writes of its session record.

pub(crate) mod bridge_store;
pub(crate) mod client;
pub(crate) mod departure;
pub(crate) mod persistence;
mod retry;
