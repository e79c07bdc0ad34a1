//! Requests that read partitions and their offsets.

pub(crate) mod fetch;
pub(crate) mod offsets;
