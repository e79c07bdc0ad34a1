//! The node's own files in the data directory, and recovery when the directory is damaged.

pub(super) mod admission_files;
pub(super) mod damage;
pub(super) mod identity;
pub mod peer_file;
pub(super) mod quarantine;
pub(super) mod rebuild;
pub mod recover;
pub(super) mod removed;
