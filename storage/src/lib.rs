//! A node's log and state on RocksDB.
//!
//! Owns the data folder: the log of every group (`log`, `cold`), the rows that are worked out from it (`state`), the
//! watermark that tells a log that lost its end, the lock that keeps a second process out, and the cleaning that frees
//! space. It is the only crate that names rocksdb. It must never know Raft, streams, subjects or a protocol: entries,
//! notes and rows are bytes to it.

mod cache;
mod directory;
pub mod doctor;
pub mod env;
mod files;
mod folder;
mod frame;
mod group;
mod inspect;
pub mod log;
pub mod metrics;
mod options;
mod pins;
mod rocks;
pub mod sim;
mod space;
mod staging;
pub mod state;
mod store;
mod watermark;

pub use env::{Clock, Disk, Env, Free};
pub use files::open_files;
pub use folder::{has_store, is_unreadable};
pub use inspect::{CheckGroup, Mismatch};
pub use log::{
    Bounds, Cleaned, Done, Entry, GroupId, Kept, LiveEntries, Liveness, LogStore, Note, Room, StorageError,
};
pub use options::Options;
pub use pins::{Pin, Pins};
pub use rocks::salvage::LostRows;
pub use state::{Batch, Replacement, Rows, StateStore, scan};
pub use store::Storage;
