//! Tracks the bytes that each account's streams use in a group, for enforcing limits.

use std::sync::Arc;

use foldhash::HashMap;

use crate::config::Storage;

/// Bytes stored in a group, by account and storage type.
#[derive(Default)]
pub(crate) struct Held {
    holders: Vec<Holder>,
    numbers: HashMap<(Arc<str>, Storage), usize>,
    /// Indexes of the counters that changed since the last report.
    changed: Vec<usize>,
}

/// The usage of one account and storage type.
struct Holder {
    account: Arc<str>,
    storage: Storage,
    bytes: i64,
    /// The value of `bytes` at the last report.
    told: i64,
    is_changed: bool,
}

/// The change in an account's usage since the last report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grown {
    pub account: Arc<str>,
    pub storage: Storage,
    pub bytes: i64,
}

impl Held {
    /// Returns the index of a counter, creating it if needed.
    pub(crate) fn holder(&mut self, account: &Arc<str>, storage: Storage) -> usize {
        let key = (Arc::clone(account), storage);
        *self.numbers.entry(key).or_insert_with(|| {
            self.holders.push(Holder {
                account: Arc::clone(account),
                storage,
                bytes: 0,
                told: 0,
                is_changed: false,
            });
            self.holders.len() - 1
        })
    }

    pub(crate) fn add(&mut self, number: usize, bytes: i64) {
        let holder = &mut self.holders[number];
        holder.bytes += bytes;
        if !std::mem::replace(&mut holder.is_changed, true) {
            self.changed.push(number);
        }
    }

    pub(crate) fn is_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the changes since the last call.
    pub(crate) fn take(&mut self) -> Vec<Grown> {
        let changed = std::mem::take(&mut self.changed);
        let grown = changed.into_iter().map(|number| {
            let holder = &mut self.holders[number];
            holder.is_changed = false;
            Grown {
                account: Arc::clone(&holder.account),
                storage: holder.storage,
                bytes: holder.bytes - std::mem::replace(&mut holder.told, holder.bytes),
            }
        });
        grown.collect()
    }

    /// Inherits the values reported by `other`, which this tracker replaces, so that the next report has only the differences.
    pub(crate) fn replace(&mut self, other: &Self) {
        for holder in &other.holders {
            let number = self.holder(&holder.account, holder.storage);
            self.holders[number].told = holder.told;
            self.add(number, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grown(held: &mut Held) -> Vec<(String, i64)> {
        let grown = held.take().into_iter();
        grown
            .map(|grown| (grown.account.to_string(), grown.bytes))
            .collect()
    }

    #[test]
    fn what_changed_is_told_once() {
        let mut held = Held::default();
        let [one, two] = ["one", "two"].map(|name| held.holder(&name.into(), Storage::File));
        held.add(one, 5);
        held.add(two, 7);
        held.add(one, -2);
        assert_eq!(grown(&mut held), [("one".to_owned(), 3), ("two".to_owned(), 7)]);
        assert!(!held.is_changed());
        assert_eq!(grown(&mut held), []);
    }

    #[test]
    fn a_state_that_takes_the_place_of_another_tells_the_difference() {
        let mut before = Held::default();
        for (name, bytes) in [("gone", 4), ("less", 9)] {
            let number = before.holder(&name.into(), Storage::File);
            before.add(number, bytes);
        }
        before.take();
        let mut after = Held::default();
        let less = after.holder(&"less".into(), Storage::File);
        after.add(less, 6);
        after.replace(&before);
        assert_eq!(
            grown(&mut after),
            [("less".to_owned(), -3), ("gone".to_owned(), -4)]
        );
    }
}
