//! Subscriptions, and the delivery of live, stored and retained messages.

pub(crate) mod backlog;
pub(crate) mod claims;
pub(crate) mod credit;
pub(crate) mod deliveries;
pub(crate) mod encoder;
pub(crate) mod feed;
pub(crate) mod filter_index;
pub(crate) mod message;
pub(crate) mod outbox;
pub(crate) mod overlap;
pub(crate) mod pulls;
pub(crate) mod redelivery;
pub(crate) mod retained;
pub(crate) mod shared;
pub(crate) mod spans;
pub(crate) mod subscribe;
