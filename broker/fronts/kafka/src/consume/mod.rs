//! Requests that read partitions and their offsets.

pub(crate) mod activity;
pub(crate) mod fetch;
pub(crate) mod fetch_session;
pub(crate) mod offsets;
