//! Reading partitions.

pub(crate) mod fetch;
pub(crate) mod offsets;
