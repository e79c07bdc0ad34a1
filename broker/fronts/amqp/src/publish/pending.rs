//! Tracks pending outcomes. A publish is confirmed when all its queues have stored it, and a transaction when all its operations
//! are done.

use std::collections::HashMap;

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Completion {
    pub(crate) channel: u16,
    pub(crate) kind: PendingKind,
    pub(crate) is_failed: bool,
}

/// A connection's pending operations. IDs are never reused, because an outcome can arrive after its channel has closed.
#[derive(Default)]
pub(crate) struct PendingOperations {
    entries: HashMap<u64, PendingEntry, foldhash::fast::RandomState>,
    bytes: usize,
    /// Number of transactions being committed.
    commits: usize,
    last_id: u64,
}

struct PendingEntry {
    completion: Completion,
    bytes: usize,
    /// Number of outcomes still expected.
    remaining: usize,
}

impl PendingOperations {
    /// Registers an operation that needs `parts` outcomes, and returns its ID.
    pub(crate) fn register(
        &mut self,
        channel: u16,
        kind: PendingKind,
        (parts, bytes): (usize, usize),
    ) -> u64 {
        self.last_id += 1;
        self.bytes += bytes;
        self.commits += usize::from(kind == PendingKind::Commit);
        let completion = Completion {
            channel,
            kind,
            is_failed: false,
        };
        let entries = PendingEntry {
            completion,
            bytes,
            remaining: parts,
        };
        self.entries.insert(self.last_id, entries);
        self.last_id
    }

    /// Returns an ID without registering an operation.
    pub(crate) fn reserve_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Records an outcome. Returns the completed operation if it was the last.
    pub(crate) fn on_outcome(&mut self, number: u64, is_failed: bool) -> Option<Completion> {
        let entries = self.entries.get_mut(&number)?;
        entries.completion.is_failed |= is_failed;
        entries.remaining = entries.remaining.saturating_sub(1);
        if entries.remaining > 0 {
            return None;
        }
        let entries = self.entries.remove(&number)?;
        self.release(&entries);
        Some(entries.completion)
    }

    fn release(&mut self, entries: &PendingEntry) {
        self.bytes -= entries.bytes;
        self.commits -= usize::from(entries.completion.kind == PendingKind::Commit);
    }

    /// Drops the pending operations of a closed channel.
    pub(crate) fn remove_channel(&mut self, channel: u16) {
        let ids: Vec<u64> = self
            .entries
            .iter()
            .filter_map(|(&number, entries)| (entries.completion.channel == channel).then_some(number))
            .collect();
        for entries in ids
            .iter()
            .filter_map(|number| self.entries.remove(number))
            .collect::<Vec<_>>()
        {
            self.release(&entries);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the connection's next frames must wait.
    pub(crate) fn should_pause(&self) -> bool {
        self.commits > 0 || self.entries.len() >= MAX_PENDING || self.bytes >= MAX_PENDING_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_on_the_last_outcome_and_keeps_any_failure() {
        let mut pending = PendingOperations::default();
        let two = pending.register(1, PendingKind::Confirm(7), (2, 1));
        assert_eq!(pending.on_outcome(two, true), None);
        let completion = pending.on_outcome(two, false).unwrap();
        assert_eq!(
            (completion.channel, completion.kind, completion.is_failed),
            (1, PendingKind::Confirm(7), true)
        );
        assert_eq!(pending.on_outcome(two, false), None);
    }

    #[test]
    fn closing_a_channel_releases_its_pending_operations() {
        let mut pending = PendingOperations::default();
        let number = pending.register(1, PendingKind::Confirm(1), (1, MAX_PENDING_BYTES));
        pending.register(1, PendingKind::Commit, (1, 0));
        assert!(pending.should_pause());
        pending.remove_channel(1);
        assert!(!pending.should_pause());
        assert_eq!(pending.on_outcome(number, false), None);
    }
}
