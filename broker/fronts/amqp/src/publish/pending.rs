//! Tracks pending outcomes. A publish is confirmed when all its queues have stored it, and a transaction when all its operations
//! are done.

use front_queues::publish::Pending;

/// Maximum number of publishes without an outcome. At the limit, the socket is not read.
const MAX_PENDING: usize = 16_384;
/// Maximum approximate total size of the publishes without an outcome. At the limit, the socket is not read.
const MAX_PENDING_BYTES: usize = 16 << 20;

/// The operation that completes once all its outcomes have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PendingKind {
    /// A publish, with its sequence number on the channel.
    Confirm(u64),
    Commit,
}

pub(crate) struct Operation {
    pub(crate) channel: u16,
    pub(crate) kind: PendingKind,
}

/// A connection's pending operations.
#[derive(Default)]
pub(crate) struct PendingOperations {
    pub(crate) operations: Pending<Operation>,
    /// The ID of the latest commit. Only one can be pending, because it pauses the connection.
    last_commit: Option<u64>,
}

impl PendingOperations {
    /// Registers an operation that needs `parts` outcomes, and returns its ID.
    pub(crate) fn register(&mut self, channel: u16, kind: PendingKind, parts: usize, bytes: usize) -> u64 {
        let id = self
            .operations
            .register(Operation { channel, kind }, parts, bytes);
        if kind == PendingKind::Commit {
            self.last_commit = Some(id);
        }
        id
    }

    /// Drops the pending operations of a closed channel.
    pub(crate) fn remove_channel(&mut self, channel: u16) {
        self.operations
            .remove_where(|operation| operation.channel == channel);
    }

    /// Whether the connection's next frames must wait.
    pub(crate) fn should_pause(&self) -> bool {
        self.last_commit
            .is_some_and(|id| self.operations.get(id).is_some())
            || self.operations.len() >= MAX_PENDING
            || self.operations.bytes() >= MAX_PENDING_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_pauses_the_connection_until_its_last_outcome() {
        let mut pending = PendingOperations::default();
        pending.register(1, PendingKind::Confirm(7), 1, 1);
        assert!(!pending.should_pause());
        let commit = pending.register(2, PendingKind::Commit, 2, 0);
        for _ in 0..2 {
            assert!(pending.should_pause());
            pending.operations.record_outcome(commit, false);
        }
        assert!(!pending.should_pause());
    }

    #[test]
    fn closing_a_channel_releases_its_pending_operations() {
        let mut pending = PendingOperations::default();
        let number = pending.register(1, PendingKind::Confirm(1), 1, MAX_PENDING_BYTES);
        pending.register(1, PendingKind::Commit, 1, 0);
        assert!(pending.should_pause());
        pending.remove_channel(1);
        assert!(!pending.should_pause());
        assert!(pending.operations.record_outcome(number, false).is_none());
    }
}
