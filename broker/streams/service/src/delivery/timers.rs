//! A timer heap with one deadline per key.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::Hash;

use crate::instants::SteadyTime;

/// Deadlines by key. Setting a key again replaces its deadline.
#[derive(Debug)]
pub(super) struct Timers<K> {
    heap: BinaryHeap<Reverse<(SteadyTime, K)>>,
    /// The current deadline of each key. Heap entries that differ are stale.
    due: HashMap<K, SteadyTime, foldhash::fast::FixedState>,
}

impl<K> Default for Timers<K>
where
    K: Ord + Hash + Copy,
{
    fn default() -> Self {
        Self {
            heap: BinaryHeap::new(),
            due: HashMap::default(),
        }
    }
}

impl<K: Ord + Hash + Copy> Timers<K> {
    /// Sets the deadline of `key`; `None` cancels it.
    pub(super) fn set(&mut self, key: K, at: Option<SteadyTime>) {
        let Some(at) = at else {
            self.due.remove(&key);
            return;
        };
        if self.due.insert(key, at) != Some(at) {
            self.heap.push(Reverse((at, key)));
            if self.heap.len() > 2 * self.due.len() + 1024 {
                self.heap = self.due.iter().map(|(&key, &at)| Reverse((at, key))).collect();
            }
        }
    }

    /// Sets the deadline of `key` to `at`, unless it already has an earlier one.
    pub(super) fn set_no_later(&mut self, key: K, at: SteadyTime) {
        if self.due.get(&key).is_none_or(|&due| due > at) {
            self.set(key, Some(at));
        }
    }

    /// Removes and returns the next key that is due at `now`.
    pub(super) fn pop(&mut self, now: SteadyTime) -> Option<K> {
        while let Some(&Reverse((at, key))) = self.heap.peek() {
            let is_current = self.due.get(&key) == Some(&at);
            if is_current && at > now {
                return None;
            }
            self.heap.pop();
            if is_current {
                self.due.remove(&key);
                return Some(key);
            }
        }
        None
    }

    /// The earliest deadline.
    pub(super) fn next(&mut self) -> Option<SteadyTime> {
        while let Some(&Reverse((at, key))) = self.heap.peek() {
            if self.due.get(&key) == Some(&at) {
                return Some(at);
            }
            self.heap.pop();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ns: u64) -> SteadyTime {
        SteadyTime::from_ns(ns)
    }

    #[test]
    fn setting_a_key_replaces_its_deadline() {
        let mut timers = Timers::default();
        timers.set('a', Some(at(10)));
        timers.set('b', Some(at(20)));
        timers.set('a', Some(at(30)));
        assert_eq!(timers.next(), Some(at(20)));
        assert_eq!(timers.pop(at(15)), None);
        assert_eq!(timers.pop(at(40)), Some('b'));
        assert_eq!(timers.pop(at(40)), Some('a'));
        assert_eq!(timers.pop(at(40)), None);
    }

    #[test]
    fn an_earlier_time_is_kept() {
        let mut timers = Timers::default();
        timers.set_no_later('a', at(10));
        timers.set_no_later('a', at(20));
        assert_eq!(timers.pop(at(10)), Some('a'));
        timers.set('a', Some(at(5)));
        timers.set('a', None);
        assert_eq!(timers.next(), None);
    }
}
