//! Tracks the bytes that each account's streams use in a group, for enforcing limits.

use std::sync::Arc;

use foldhash::HashMap;

use crate::config::Storage;

/// Bytes stored in a group, by account and storage type.
#[derive(Default)]
pub(crate) struct UsageTracker {
    counters: Vec<UsageCounter>,
    indexes: HashMap<(Arc<str>, Storage), usize>,
    /// Indexes of the counters that changed since the last report.
    changed: Vec<usize>,
}

/// The usage of one account and storage type.
struct UsageCounter {
    account: Arc<str>,
    storage: Storage,
    bytes: i64,
    /// The value of `bytes` at the last report.
    reported: i64,
    is_changed: bool,
}

/// The change in an account's usage since the last report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageDelta {
    pub account: Arc<str>,
    pub storage: Storage,
    pub bytes: i64,
}

impl UsageTracker {
    /// Returns the index of a counter, creating it if needed.
    pub(crate) fn counter_index(&mut self, account: &Arc<str>, storage: Storage) -> usize {
        let key = (Arc::clone(account), storage);
        *self.indexes.entry(key).or_insert_with(|| {
            self.counters.push(UsageCounter {
                account: Arc::clone(account),
                storage,
                bytes: 0,
                reported: 0,
                is_changed: false,
            });
            self.counters.len() - 1
        })
    }

    pub(crate) fn add(&mut self, index: usize, bytes: i64) {
        let counter = &mut self.counters[index];
        counter.bytes += bytes;
        if !std::mem::replace(&mut counter.is_changed, true) {
            self.changed.push(index);
        }
    }

    pub(crate) fn is_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the changes since the last call.
    pub(crate) fn take(&mut self) -> Vec<UsageDelta> {
        let changed = std::mem::take(&mut self.changed);
        let deltas = changed.into_iter().map(|index| {
            let counter = &mut self.counters[index];
            counter.is_changed = false;
            UsageDelta {
                account: Arc::clone(&counter.account),
                storage: counter.storage,
                bytes: counter.bytes - std::mem::replace(&mut counter.reported, counter.bytes),
            }
        });
        deltas.collect()
    }

    /// Inherits the values reported by `other`, which this tracker replaces, so that the next report has only the differences.
    pub(crate) fn inherit_reported(&mut self, other: &Self) {
        for counter in &other.counters {
            let index = self.counter_index(&counter.account, counter.storage);
            self.counters[index].reported = counter.reported;
            self.add(index, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deltas(usage: &mut UsageTracker) -> Vec<(String, i64)> {
        let deltas = usage.take().into_iter();
        deltas
            .map(|deltas| (deltas.account.to_string(), deltas.bytes))
            .collect()
    }

    #[test]
    fn changes_are_reported_once() {
        let mut usage = UsageTracker::default();
        let [one, two] = ["one", "two"].map(|name| usage.counter_index(&name.into(), Storage::File));
        usage.add(one, 5);
        usage.add(two, 7);
        usage.add(one, -2);
        assert_eq!(deltas(&mut usage), [("one".to_owned(), 3), ("two".to_owned(), 7)]);
        assert!(!usage.is_changed());
        assert_eq!(deltas(&mut usage), []);
    }

    #[test]
    fn replacement_tracker_reports_the_difference() {
        let mut before = UsageTracker::default();
        for (name, bytes) in [("gone", 4), ("less", 9)] {
            let index = before.counter_index(&name.into(), Storage::File);
            before.add(index, bytes);
        }
        before.take();
        let mut after = UsageTracker::default();
        let less = after.counter_index(&"less".into(), Storage::File);
        after.add(less, 6);
        after.inherit_reported(&before);
        assert_eq!(
            deltas(&mut after),
            [("less".to_owned(), -3), ("gone".to_owned(), -4)]
        );
    }
}
