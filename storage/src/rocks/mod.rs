//! The RocksDB implementation of the log and state stores.

pub mod alter;
pub mod clean;
pub mod copy;
pub mod db;
pub mod error;
pub mod exclusive;
pub mod frame_builder;
pub mod frame_rows;
pub mod install;
pub mod live;
pub mod log;
pub mod manifest;
pub mod memory;
pub mod meta;
pub mod op;
pub mod pace;
pub mod reader;
pub mod recover;
pub mod reindex;
pub mod retry;
pub mod salvage;
pub mod shared;
pub mod shrink;
pub mod state;
pub mod verify;
pub mod writer;
