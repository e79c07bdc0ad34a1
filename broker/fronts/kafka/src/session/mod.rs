//! Consumer groups and their committed offsets.

pub(crate) mod groups;
pub(crate) mod offset_fetch;
