//! Producer requests.

pub(crate) mod produce;
pub(crate) mod transactions;
