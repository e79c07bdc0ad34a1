//! Operations queued for the log writer.

use std::sync::Arc;

use bytes::Bytes;

use crate::directory::Run;
use crate::group::Group;
use crate::log::{Done, Entry, Note};

/// An operation for the log writer.
pub enum Op {
    Append {
        group: Arc<Group>,
        first: u64,
        entries: Vec<Bytes>,
        done: Option<Done>,
    },
    Truncate {
        group: Arc<Group>,
        from: u64,
        done: Done,
    },
    Purge {
        group: Arc<Group>,
        first: u64,
        note: Bytes,
        done: Done,
    },
    Note {
        group: Arc<Group>,
        note: Note,
        /// `None` removes the note.
        value: Option<Bytes>,
        /// `None` defers the write until the next batch.
        done: Option<Done>,
    },
    Reset {
        group: Arc<Group>,
        next: u64,
        note: Bytes,
        done: Done,
    },
    Restore {
        group: Arc<Group>,
        entries: Vec<Entry>,
        done: Done,
    },
    Sync {
        done: Done,
    },
    /// Records runs that the cleaner has copied or found dead.
    Move {
        moved: Vec<Moved>,
        done: Done,
    },
}

/// A run that the cleaner has copied or dropped.
pub struct Moved {
    pub group: Arc<Group>,
    /// The group's newest pin number when liveness was checked.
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
    pub fn is_alone(&self) -> bool {
        matches!(self, Op::Truncate { .. } | Op::Reset { .. } | Op::Move { .. })
    }

    /// Whether the operation waits for the next batch instead of triggering a write.
    pub fn may_wait(&self) -> bool {
        matches!(self, Op::Note { done: None, .. })
    }

    /// Returns the operation's completion callback, if it has one.
    pub fn into_done(self) -> Option<Done> {
        match self {
            Op::Append { done, .. } | Op::Note { done, .. } => done,
            Op::Truncate { done, .. }
            | Op::Purge { done, .. }
            | Op::Reset { done, .. }
            | Op::Restore { done, .. }
            | Op::Sync { done }
            | Op::Move { done, .. } => Some(done),
        }
    }
}
