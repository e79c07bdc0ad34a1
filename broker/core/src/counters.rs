//! Produced and consumed messages by topic or exchange, for metrics with a bounded number of labels.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;
use foldhash::HashMap;
use parking_lot::Mutex;

const MAX_NAMES: usize = 1000;
/// The label under which topics and exchanges beyond `MAX_NAMES` are counted.
const OVERFLOW_LABEL: &[u8] = b"(other)";
/// At the limit, a name that has been unused for this long is evicted.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const SHARDS: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub produced: u64,
    pub consumed: u64,
    /// Copies that an exchange has routed to queues.
    pub routed: u64,
}

type ByName<T> = Mutex<HashMap<Box<[u8]>, T>>;

/// Message counts by topic or exchange name. Threads count in separate shards. Lock order: `names`, then a shard.
#[derive(Default)]
pub struct Counters {
    /// Each name's totals at the last snapshot, and when they last changed.
    names: ByName<(Totals, Instant)>,
    shards: [CachePadded<ByName<Totals>>; SHARDS],
    /// The sum over the names that were removed.
    removed: Mutex<Totals>,
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.produced += other.produced;
        self.consumed += other.consumed;
        self.routed += other.routed;
    }
}

impl Counters {
    pub fn count_produced(&self, name: impl AsRef<[u8]>, messages: u64) {
        self.update(name.as_ref(), |totals| totals.produced += messages);
    }

    /// Counts one produced message and its copies.
    pub fn count_routed(&self, name: impl AsRef<[u8]>, copies: usize) {
        self.update(name.as_ref(), |totals| {
            totals.produced += 1;
            totals.routed += copies as u64;
        });
    }

    pub fn count_consumed(&self, name: impl AsRef<[u8]>, messages: u64) {
        self.update(name.as_ref(), |totals| totals.consumed += messages);
    }

    fn update(&self, name: &[u8], add: impl FnOnce(&mut Totals)) {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static SHARD: usize = NEXT.fetch_add(1, Ordering::Relaxed) % SHARDS);
        let shard = &self.shards[SHARD.with(|shard| *shard)];
        if let Some(totals) = shard.lock().get_mut(name) {
            return add(totals);
        }
        let mut names = self.names.lock();
        if names.len() < MAX_NAMES {
            names.insert(name.into(), (Totals::default(), Instant::now()));
        }
        let name = if names.contains_key(name) {
            name
        } else {
            OVERFLOW_LABEL
        };
        add(shard.lock().entry(name.into()).or_default());
    }

    /// Removes the name of something that was deleted.
    pub fn forget(&self, name: impl AsRef<[u8]>) {
        let mut names = self.names.lock();
        if names.remove(name.as_ref()).is_some() {
            self.remove_from_shards(name.as_ref());
        }
    }

    fn remove_from_shards(&self, name: &[u8]) {
        for shard in &self.shards {
            let totals = shard.lock().remove(name);
            self.removed.lock().add(totals.unwrap_or_default());
        }
    }

    /// The sum over all names, including removed ones, so that it never decreases.
    pub fn total(&self) -> Totals {
        let _names = self.names.lock();
        let mut sum = *self.removed.lock();
        for shard in &self.shards {
            shard.lock().values().for_each(|totals| sum.add(*totals));
        }
        sum
    }

    pub fn snapshot(&self, now: Instant) -> BTreeMap<String, Totals> {
        let mut names = self.names.lock();
        let mut sums = BTreeMap::<String, Totals>::new();
        for shard in &self.shards {
            for (name, totals) in shard.lock().iter() {
                let sum = sums.entry(String::from_utf8_lossy(name).into()).or_default();
                sum.add(*totals);
            }
        }
        let is_full = names.len() >= MAX_NAMES;
        names.retain(|name, (seen, changed)| {
            if let Some(sum) = sums.get(&*String::from_utf8_lossy(name))
                && *sum != *seen
            {
                (*seen, *changed) = (*sum, now);
            }
            let is_kept = !is_full || now.saturating_duration_since(*changed) < IDLE_TIMEOUT;
            if !is_kept && **name != *OVERFLOW_LABEL {
                self.remove_from_shards(name);
            }
            is_kept
        });
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_name_stays_only_in_the_total() {
        let counters = Counters::default();
        counters.count_produced("kept", 1);
        counters.count_produced("deleted", 2);
        counters.forget("deleted");
        assert_eq!(Vec::from_iter(counters.snapshot(Instant::now()).keys()), ["kept"]);
        assert_eq!(counters.total().produced, 3);
    }

    #[test]
    fn names_are_bounded_and_idle_ones_make_room() {
        let counters = Counters::default();
        let now = Instant::now();
        (0..MAX_NAMES + 5).for_each(|name| counters.count_produced(name.to_string(), 1));
        let sums = counters.snapshot(now);
        assert_eq!((sums.len(), sums["(other)"].produced), (MAX_NAMES + 1, 5));

        std::thread::scope(|scope| drop(scope.spawn(|| counters.count_consumed("7", 2))));
        counters.snapshot(now + IDLE_TIMEOUT);
        counters.count_produced("new", 1);
        let sums = counters.snapshot(now + IDLE_TIMEOUT);
        assert_eq!(Vec::from_iter(sums.keys()), ["(other)", "7", "new"]);
        assert_eq!(
            sums["7"],
            Totals {
                produced: 1,
                consumed: 2,
                routed: 0
            }
        );
    }
}
