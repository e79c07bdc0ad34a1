//! The node's own files in the data directory, and recovery when the directory is damaged.

pub(super) mod aside;
pub(super) mod damage;
pub(super) mod identity;
pub mod recover;
pub mod remembered;
