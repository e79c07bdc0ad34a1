//! This node's use of the metadata group: locating streams, applying remote changes, and activating format versions.

pub(crate) mod cluster;
pub(crate) mod cluster_id;
mod describe;
mod directory;
pub(crate) mod enforce;
pub(crate) mod format_version;
mod formation;
mod metadata_sync;
pub(crate) mod reconcile;
pub(crate) mod replication;
