//! Tracks the operations that wait for streams. One completes when each of its streams has reported an outcome.

use std::collections::HashMap;

/// A connection's pending operations. IDs are never reused, because an outcome can arrive after its operation was removed.
pub struct Pending<T> {
    entries: HashMap<u64, Entry<T>, foldhash::fast::RandomState>,
    bytes: usize,
    last_id: u64,
}

struct Entry<T> {
    completion: Completion<T>,
    bytes: usize,
    /// Number of outcomes still expected.
    remaining: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Completion<T> {
    pub operation: T,
    /// Whether any outcome was a failure.
    pub is_failed: bool,
}

impl<T> Default for Pending<T> {
    fn default() -> Self {
        Self {
            entries: HashMap::default(),
            bytes: 0,
            last_id: 0,
        }
    }
}

impl<T> Pending<T> {
    /// Registers an operation that holds `bytes` until it has `outcomes` outcomes. Returns its ID, which is never 0.
    pub fn register(&mut self, operation: T, outcomes: usize, bytes: usize) -> u64 {
        let id = self.reserve_id();
        let entry = Entry {
            completion: Completion {
                operation,
                is_failed: false,
            },
            bytes,
            remaining: outcomes,
        };
        self.bytes += bytes;
        self.entries.insert(id, entry);
        id
    }

    /// Returns an ID without registering an operation.
    pub fn reserve_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Adds to the number of outcomes that an operation waits for.
    pub fn expect_more(&mut self, id: u64, outcomes: usize) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.remaining += outcomes;
        }
    }

    /// Records an outcome. Returns the completed operation if it was the last.
    pub fn record_outcome(&mut self, id: u64, is_failed: bool) -> Option<Completion<T>> {
        let entry = self.entries.get_mut(&id)?;
        entry.completion.is_failed |= is_failed;
        entry.remaining = entry.remaining.saturating_sub(1);
        if entry.remaining > 0 {
            return None;
        }
        self.remove(id)
    }

    pub fn get(&self, id: u64) -> Option<&T> {
        Some(&self.entries.get(&id)?.completion.operation)
    }

    /// Removes an operation, whose further outcomes are then ignored.
    pub fn remove(&mut self, id: u64) -> Option<Completion<T>> {
        let entry = self.entries.remove(&id)?;
        self.bytes -= entry.bytes;
        Some(entry.completion)
    }

    /// Removes the operations that satisfy `condition`.
    pub fn remove_where(&mut self, condition: impl Fn(&T) -> bool) {
        let removed = self
            .entries
            .extract_if(|_, entry| condition(&entry.completion.operation));
        self.bytes -= removed.map(|(_, entry)| entry.bytes).sum::<usize>();
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The approximate total size of the operations.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_on_the_last_outcome_and_keeps_any_failure() {
        let mut pending = Pending::default();
        let id = pending.register("publish", 2, 5);
        pending.expect_more(id, 1);
        assert_eq!(pending.record_outcome(id, true), None);
        assert_eq!(pending.record_outcome(id, false), None);
        assert_eq!((pending.len(), pending.bytes()), (1, 5));
        let completion = pending.record_outcome(id, false).unwrap();
        assert_eq!((completion.operation, completion.is_failed), ("publish", true));
        assert_eq!((pending.len(), pending.bytes()), (0, 0));
        assert_eq!(pending.record_outcome(id, false), None);
    }

    #[test]
    fn a_removed_operation_releases_its_bytes_and_ignores_late_outcomes() {
        let mut pending = Pending::default();
        let removed = pending.register("removed", 1, 5);
        let kept = pending.register("kept", 1, 7);
        pending.remove_where(|operation| *operation == "removed");
        assert_eq!((pending.get(kept), pending.bytes()), (Some(&"kept"), 7));
        assert_ne!(pending.register("later", 1, 0), removed);
        assert_eq!(pending.record_outcome(removed, false), None);
    }
}
