//! Subscriptions, deliveries and acknowledgements.

pub(crate) mod acks;
pub(crate) mod deliver;
pub(crate) mod encoder;
pub(crate) mod selectors;
pub(crate) mod subscribe;
