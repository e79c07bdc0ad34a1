//! The requests of share groups.

pub(crate) mod groups;
pub(crate) mod records;
pub(crate) mod session;
