//! A node's log and state on RocksDB.
//!
//! This crate owns the data directory: the log of all groups (`log`, `blobs`, `cold`), the rows derived from it (`state`), the watermark
//! that detects a truncated log, the lock that excludes other processes, and the cleaner that reclaims space. It is the only
//! crate that uses rocksdb. It must not depend on Raft, streams, subjects or any protocol: entries, notes and rows are opaque
//! bytes.

mod blob;
mod cache;
mod data_dir;
pub mod doctor;
pub mod env;
mod files;
mod frame;
mod group;
mod inspect;
mod integrity;
pub mod log;
pub mod metrics;
mod options;
mod pins;
mod rocks;
mod segment_index;
pub mod sim;
mod space;
mod staging;
pub mod state;
mod store;
mod watermark;

pub use data_dir::{DirLock, create_data_dir, has_store, is_unreadable, lock_data_dir};
pub use env::{Clock, Disk, DiskFree, Env};
pub use files::open_files;
pub use group::MEMORY_ENTRY_OVERHEAD_BYTES;
pub use inspect::{CheckGroup, Mismatch, RepairableEnd};
pub use integrity::{Damage, DamageCounts, Integrity, ScrubStatus};
pub use log::{
    Blocking, Bounds, CleanStats, Completion, Durability, Entry, FreeSpace, GroupId, LiveEntries, Liveness,
    LogStore, Note, StorageError, Wanted,
};
pub use options::Options;
pub use pins::{Pin, Pins};
pub use rocks::salvage::LostRows;
pub use state::{Batch, RowReplacement, Rows, StateStore, scan};
pub use store::Storage;
