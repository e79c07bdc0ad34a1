//! The state machine trait that a group's owner implements.

use std::any::Any;

use bytes::Bytes;
use mainstem_storage::{Batch, StorageError};

/// The result of applying an entry, returned to its proposer.
pub type Reply = Box<dyn Any + Send + Sync>;

/// A replicated state machine: the same entries in the same order give the same state on every replica.
///
/// Changes stay in memory until [`checkpoint`](Machine::checkpoint) emits them as rows. After a crash the machine is opened from
/// an earlier checkpoint, and the log is replayed from there.
///
/// Every row key starts with the group ID (`u32`, big-endian) and a nonzero byte. Zero is reserved for this crate.
pub trait Machine: Send + Sync + 'static {
    /// Applies one entry, whose proposed bytes are `data`. Must not depend on clocks, randomness or node-local configuration.
    ///
    /// An error, such as corrupt state, is fatal: the group stops and reports it. While damaged log entries are being repaired,
    /// the call is repeated instead. The machine must then resume the entry, or fail again.
    fn apply(&self, index: u64, data: &Bytes) -> Result<Reply, StorageError>;

    /// Adds all rows changed since the last checkpoint to the batch. They must not be read from the state store until
    /// [`written`](Machine::written), which is the next call.
    ///
    /// On an error the batch is discarded and the group stops, because a partial checkpoint would not match the log.
    fn checkpoint(&self, batch: &mut Batch) -> Result<(), StorageError>;

    /// Called once the last checkpoint's rows are readable from the state store. Their in-memory copies may now be dropped.
    fn written(&self);

    /// Approximate number of bytes that [`checkpoint`](Machine::checkpoint) would write.
    fn dirty_bytes(&self) -> usize;

    /// Called after a snapshot has replaced all rows. The machine must reload its in-memory state from the state store. Anything
    /// read from it earlier is invalid.
    fn restored(&self) -> Result<(), StorageError> {
        Err(StorageError::Io(
            "this state machine does not support installing snapshots".into(),
        ))
    }
}
