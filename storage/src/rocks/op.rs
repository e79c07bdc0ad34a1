//! Operations queued for the log writer.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use crossbeam::channel::Sender;

use crate::group::Group;
use crate::integrity::Damage;
use crate::log::{Completion, Entry, Note, StorageError};
use crate::segment_index::Run;

/// An operation for the log writer.
pub enum Op {
    Append {
        group: Arc<Group>,
        first: u64,
        entries: Vec<Bytes>,
        done: Option<Completion>,
    },
    Truncate {
        group: Arc<Group>,
        from: u64,
        done: Completion,
    },
    Purge {
        group: Arc<Group>,
        first: u64,
        note: Bytes,
        done: Completion,
    },
    Note {
        group: Arc<Group>,
        note: Note,
        /// `None` removes the note.
        value: Option<Bytes>,
        /// `None` defers the write until the next batch.
        done: Option<Completion>,
    },
    Reset {
        group: Arc<Group>,
        next: u64,
        note: Bytes,
        done: Completion,
    },
    Restore {
        group: Arc<Group>,
        entries: Vec<Entry>,
        done: Completion,
    },
    Sync {
        done: Completion,
    },
    /// Updates the segment index for the runs that the cleaner has copied or found dead.
    Relocate {
        moved: Vec<Relocation>,
        done: Completion,
    },
    /// Updates the segment index for damaged entries that have been written again.
    Replace {
        replacement: Box<Replacement>,
        done: Completion,
    },
    /// Closes the active segment. With `clears_wal`, it also waits for the flush and empties all WAL files.
    CloseSegment {
        clears_wal: bool,
        done: Completion,
    },
}

pub struct Replacement {
    pub group: Arc<Group>,
    pub damage: Damage,
    /// `None` if none of the entries is needed.
    pub to: Option<Run>,
}

/// Queues an operation for the writer, if there is one, and waits until it has completed.
pub fn call(ops: Option<&Sender<Op>>, op: impl FnOnce(Completion) -> Op) -> Result<(), StorageError> {
    let (done, finished) = mpsc::sync_channel(1);
    // The receiver is waiting below, so this cannot fail.
    let op = op(Box::new(move |result| drop(done.send(result))));
    let result = ops
        .and_then(|ops| ops.send(op).ok())
        .and_then(|()| finished.recv().ok());
    result.unwrap_or_else(|| Err(StorageError::Io("log writer has stopped".into())))
}

/// A run that the cleaner has copied or dropped.
pub struct Relocation {
    pub group: Arc<Group>,
    /// The group's newest pin number when liveness was checked. The relocation is skipped if a newer pin was taken since.
    pub pin: u64,
    pub from: Run,
    /// `None` if the run was entirely dead.
    pub to: Option<Run>,
}

impl Op {
    pub fn bytes(&self) -> usize {
        match self {
            Op::Append { entries, .. } => entries.iter().map(Bytes::len).sum(),
            Op::Restore { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
            _ => 64,
        }
    }

    /// Whether the operation reads the database, and so cannot share a batch with earlier operations.
    pub fn needs_own_batch(&self) -> bool {
        matches!(
            self,
            Op::Truncate { .. }
                | Op::Reset { .. }
                | Op::Relocate { .. }
                | Op::Replace { .. }
                | Op::CloseSegment { .. }
        )
    }

    /// Whether the operation waits for the next batch instead of triggering a write.
    pub fn is_deferrable(&self) -> bool {
        matches!(self, Op::Note { done: None, .. })
    }

    /// Whether the operation has a row that must be durable when it completes, other than frames.
    pub fn needs_synced_rows(&self) -> bool {
        !matches!(self, Op::Append { .. } | Op::Restore { .. } | Op::Sync { .. }) && !self.is_deferrable()
    }

    /// Returns the operation's completion callback, if it has one.
    pub fn into_done(self) -> Option<Completion> {
        match self {
            Op::Append { done, .. } | Op::Note { done, .. } => done,
            Op::Truncate { done, .. }
            | Op::Purge { done, .. }
            | Op::Reset { done, .. }
            | Op::Restore { done, .. }
            | Op::Sync { done }
            | Op::Replace { done, .. }
            | Op::CloseSegment { done, .. }
            | Op::Relocate { done, .. } => Some(done),
        }
    }
}
