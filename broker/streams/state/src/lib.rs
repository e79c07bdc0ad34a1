//! The replicated state machines of streams: the effect of applying a log entry.
//!
//! Owns the state machines of data groups and of the metadata group, the encoding of their rows, counter totals and the format
//! of backup archives. Applying is deterministic, so this crate must not read a clock, spawn a task or use the network. It must
//! not depend on the stream service or know a protocol.

pub mod backup;
pub mod counter;
pub mod keys;
pub mod machine;
pub mod meta;
pub mod outcomes;
pub mod watches;

use mainstem_storage::StorageError;
use mainstem_streams_model::error::Error;
use mainstem_streams_model::{command, config, error, format_version, matching, timed};

/// Maps a storage error to the error that clients see.
pub fn from_storage(error: StorageError) -> Error {
    match error {
        StorageError::Full { .. } => Error::InsufficientResources,
        // The data is intact, and a repeated read can find it in memory.
        StorageError::NotCached => Error::NotAvailable,
        other => Error::StoreBroken(other.to_string().into()),
    }
}
