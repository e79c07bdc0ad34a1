//! Cleans in-memory groups by freeing the dead parts of purged entries.
//!
//! Stripping an entry queries the state machine for each message, under its lock. So entries are stripped only where enough data
//! has died since the last time.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use crate::group::Group;
use crate::log::GroupId;

/// Number of consecutive entries, called a unit, whose liveness is checked together.
const UNIT: u64 = 1024;

/// Fraction of dead bytes at which a unit is stripped. It is lower than on disk, because memory is what limits these streams.
const GARBAGE: f64 = 0.2;

/// State kept between cleaning passes.
#[derive(Default)]
pub struct MemoryCleaner {
    /// The live bytes of each unit when it was last stripped, by group and first index.
    needed: HashMap<GroupId, BTreeMap<u64, u64>>,
}

impl MemoryCleaner {
    /// Drops or strips the purged entries of an in-memory group. Returns the bytes freed.
    pub fn clean(&mut self, group: &Group) -> u64 {
        let liveness = group.liveness();
        let known = self.needed.entry(group.id).or_default();
        let before = std::mem::take(known);
        let pin = group.pins.newest();
        let (mut from, mut freed) = (group.pins.end(), 0);
        loop {
            let (first, mut entries) = {
                let state = group.lock();
                (state.first, state.purged_in_memory(from, UNIT as usize))
            };
            let Some((index, _)) = entries.first() else {
                return freed;
            };
            let start = index / UNIT * UNIT;
            let range = start..(start + UNIT).min(first);
            let is_whole = range.end == start + UNIT;
            from = range.end;
            entries.retain(|(index, _)| range.contains(index));
            let live = liveness.as_ref().map_or(0, |liveness| liveness.live_bytes(range));
            let was = before.get(&start).filter(|_| is_whole).copied();
            let had = was.unwrap_or_else(|| entries.iter().map(|(_, data)| data.len() as u64).sum());
            if live > 0 && live as f64 > had as f64 * (1.0 - GARBAGE) {
                known.extend(was.map(|was| (start, was)));
                continue;
            }
            for (index, data) in entries {
                let stripped = liveness
                    .as_ref()
                    .and_then(|liveness| liveness.strip(index, &data));
                let length = stripped.as_ref().map_or(0, Bytes::len);
                let mut state = group.lock();
                // A pin was taken in the meantime, however briefly, so the reported liveness is unreliable.
                if group.pins.newest() > pin {
                    return freed;
                }
                if length < data.len() || stripped.is_none() {
                    freed += (data.len() - length) as u64;
                    state.replace_in_memory(index, stripped);
                }
            }
            if is_whole {
                known.insert(start, live);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::group::Found;
    use crate::log::{Kept, Liveness};
    use crate::pins::Pins;

    const LEN: u64 = 100;

    /// Reports the same number of live bytes for every entry.
    #[derive(Default)]
    struct Part {
        needed: AtomicU64,
        strips: AtomicU64,
    }

    impl Liveness for Part {
        fn live_bytes(&self, range: Range<u64>) -> u64 {
            (range.end - range.start) * self.needed.load(Ordering::Relaxed)
        }

        fn strip(&self, _: u64, entry: &Bytes) -> Option<Bytes> {
            self.strips.fetch_add(1, Ordering::Relaxed);
            // A stripped entry keeps some overhead to preserve its layout.
            let needed = self.needed.load(Ordering::Relaxed) as usize;
            (needed > 0).then(|| entry.slice(..entry.len().min(needed + 40)))
        }
    }

    /// Reports everything as dead, and briefly takes a pin during each `strip`.
    struct Pinned(Pins);

    impl Liveness for Pinned {
        fn live_bytes(&self, _: Range<u64>) -> u64 {
            0
        }

        fn strip(&self, _: u64, _: &Bytes) -> Option<Bytes> {
            drop(self.0.take(u64::MAX));
            None
        }
    }

    #[test]
    fn what_was_said_under_a_pin_does_not_count() {
        let group = Group::new(GroupId(1), Found::default());
        group.open(Kept::Memory);
        group.set_liveness(Arc::new(Pinned(group.pins.clone())));
        group.lock().append([Bytes::from_static(b"x")], Kept::Memory);
        group.lock().purge(1);
        assert_eq!(MemoryCleaner::default().clean(&group), 0);
        assert_eq!(group.lock().purged_in_memory(0, 10).len(), 1);
    }

    #[test]
    fn entries_are_stripped_when_enough_of_them_died() {
        let group = Group::new(GroupId(1), Found::default());
        group.open(Kept::Memory);
        let part = Arc::new(Part::default());
        group.set_liveness(Arc::clone(&part) as Arc<dyn Liveness>);
        let entries = (0..3 * UNIT).map(|_| Bytes::from(vec![0; LEN as usize]));
        group.lock().append(entries, Kept::Memory);
        group.lock().purge(2 * UNIT);
        let mut cleaner = MemoryCleaner::default();
        let mut clean = |needed| {
            part.needed.store(needed, Ordering::Relaxed);
            let freed = cleaner.clean(&group);
            (freed, part.strips.swap(0, Ordering::Relaxed))
        };
        assert_eq!(clean(LEN), (0, 0));
        assert_eq!(clean(90), (0, 0));
        assert_eq!(clean(20), (2 * UNIT * 40, 2 * UNIT));
        // The entries now occupy three times their live size, but stripping them again would free nothing.
        assert_eq!(clean(20), (0, 0));
        assert_eq!(clean(18), (0, 0));
        assert_eq!(clean(10), (2 * UNIT * 10, 2 * UNIT));
        assert_eq!(clean(10), (0, 0));
        assert_eq!(clean(0), (2 * UNIT * 50, 2 * UNIT));
        assert_eq!(clean(0), (0, 0));
    }
}
