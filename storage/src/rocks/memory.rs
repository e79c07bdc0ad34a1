//! Cleans in-memory groups by freeing the dead parts of purged entries.
//!
//! Stripping an entry queries the state machine for each message, under its lock. So entries are stripped only where enough data
//! has died since the last time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::group::Group;

/// Number of consecutive entries, called a unit, whose liveness is checked together.
const UNIT_ENTRIES: u64 = 1024;

/// Fraction of dead bytes at which a unit is stripped. It is lower than on disk, because memory is what limits these streams.
const GARBAGE_RATIO: f64 = 0.2;

/// Cleans an in-memory group on a thread of its own, if `max_bytes` were appended since it was last cleaned. A busy group would
/// otherwise outgrow the memory between two passes of the store's cleaner, which may also be occupied with the disk.
pub fn clean_if_due(group: &Arc<Group>, max_bytes: u64) {
    if group.lock().uncleaned_bytes < max_bytes || group.memory_cleaner.is_locked() {
        return;
    }
    let group = Arc::clone(group);
    let clean = move || {
        group
            .memory_cleaner
            .try_lock()
            .map(|mut cleaner| cleaner.clean(&group))
    };
    if let Err(error) = std::thread::Builder::new()
        .name("memory-cleaner".into())
        .spawn(clean)
    {
        tracing::warn!("cannot start a thread to free the deleted messages of memory streams: {error}");
    }
}

/// A group's state between cleaning passes.
#[derive(Default)]
pub struct MemoryCleaner {
    /// The live bytes of each unit when it was last stripped, by first index.
    live_when_stripped: BTreeMap<u64, u64>,
}

impl MemoryCleaner {
    /// Drops or strips the purged entries of an in-memory group. Returns the bytes freed.
    pub fn clean(&mut self, group: &Group) -> u64 {
        let liveness = group.liveness();
        group.lock().uncleaned_bytes = 0;
        let recorded = &mut self.live_when_stripped;
        let before = std::mem::take(recorded);
        let pin = group.pins.newest_number();
        let mut from = group.pins.end();
        let mut freed = 0;
        loop {
            let (first, mut entries) = {
                let state = group.lock();
                (state.first, state.purged_in_memory(from, UNIT_ENTRIES as usize))
            };
            let Some((index, _)) = entries.first() else {
                return freed;
            };
            let start = index / UNIT_ENTRIES * UNIT_ENTRIES;
            let range = start..(start + UNIT_ENTRIES).min(first);
            let is_full_unit = range.end == start + UNIT_ENTRIES;
            from = range.end;
            entries.retain(|(index, _)| range.contains(index));
            let live = liveness.as_ref().map_or(0, |liveness| liveness.live_bytes(range));
            let previous_live = before.get(&start).filter(|_| is_full_unit).copied();
            let baseline =
                previous_live.unwrap_or_else(|| entries.iter().map(|(_, data)| data.len() as u64).sum());
            if live > 0 && live as f64 > baseline as f64 * (1.0 - GARBAGE_RATIO) {
                recorded.extend(previous_live.map(|previous_live| (start, previous_live)));
                continue;
            }
            for (index, data) in entries {
                let stripped = liveness
                    .as_ref()
                    .and_then(|liveness| liveness.strip(index, &data));
                let length = stripped.as_ref().map_or(0, Bytes::len);
                let mut state = group.lock();
                // A pin was taken in the meantime, however briefly, so the reported liveness is unreliable.
                if group.pins.newest_number() > pin {
                    return freed;
                }
                if length < data.len() || stripped.is_none() {
                    freed += (data.len() - length) as u64;
                    state.replace_in_memory(index, stripped);
                }
            }
            if is_full_unit {
                recorded.insert(start, live);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::group::RecoveredGroup;
    use crate::log::{Durability, GroupId, Liveness};
    use crate::pins::Pins;

    const LEN: u64 = 100;

    /// Reports the same number of live bytes for every entry.
    #[derive(Default)]
    struct PartlyLive {
        live_per_entry: AtomicU64,
        strips: AtomicU64,
    }

    impl Liveness for PartlyLive {
        fn live_bytes(&self, range: Range<u64>) -> u64 {
            (range.end - range.start) * self.live_per_entry.load(Ordering::Relaxed)
        }

        fn strip(&self, _: u64, entry: &Bytes) -> Option<Bytes> {
            self.strips.fetch_add(1, Ordering::Relaxed);
            // A stripped entry keeps some overhead to preserve its layout.
            let live_per_entry = self.live_per_entry.load(Ordering::Relaxed) as usize;
            (live_per_entry > 0).then(|| entry.slice(..entry.len().min(live_per_entry + 40)))
        }
    }

    /// Reports everything as dead, and briefly takes a pin during each `strip`.
    struct PinsWhileStripping(Pins);

    impl Liveness for PinsWhileStripping {
        fn live_bytes(&self, _: Range<u64>) -> u64 {
            0
        }

        fn strip(&self, _: u64, _: &Bytes) -> Option<Bytes> {
            drop(self.0.acquire(u64::MAX));
            None
        }
    }

    #[test]
    fn liveness_reported_during_a_pin_is_ignored() {
        let group = Group::new(GroupId(1), RecoveredGroup::default());
        group.open(Durability::Memory);
        group.set_liveness(Arc::new(PinsWhileStripping(group.pins.clone())));
        group
            .lock()
            .append([Bytes::from_static(b"x")], Durability::Memory);
        group.lock().purge(1);
        assert_eq!(MemoryCleaner::default().clean(&group), 0);
        assert_eq!(group.lock().purged_in_memory(0, 10).len(), 1);
    }

    #[test]
    fn entries_are_stripped_when_enough_of_them_died() {
        let group = Group::new(GroupId(1), RecoveredGroup::default());
        group.open(Durability::Memory);
        let part = Arc::new(PartlyLive::default());
        group.set_liveness(Arc::clone(&part) as Arc<dyn Liveness>);
        let entries = (0..3 * UNIT_ENTRIES).map(|_| Bytes::from(vec![0; LEN as usize]));
        group.lock().append(entries, Durability::Memory);
        group.lock().purge(2 * UNIT_ENTRIES);
        let mut cleaner = MemoryCleaner::default();
        let mut clean = |live_per_entry| {
            part.live_per_entry.store(live_per_entry, Ordering::Relaxed);
            let freed = cleaner.clean(&group);
            (freed, part.strips.swap(0, Ordering::Relaxed))
        };
        assert_eq!(clean(LEN), (0, 0));
        assert_eq!(clean(90), (0, 0));
        assert_eq!(clean(20), (2 * UNIT_ENTRIES * 40, 2 * UNIT_ENTRIES));
        // The entries now occupy three times their live size, but stripping them again would free nothing.
        assert_eq!(clean(20), (0, 0));
        assert_eq!(clean(18), (0, 0));
        assert_eq!(clean(10), (2 * UNIT_ENTRIES * 10, 2 * UNIT_ENTRIES));
        assert_eq!(clean(10), (0, 0));
        assert_eq!(clean(0), (2 * UNIT_ENTRIES * 50, 2 * UNIT_ENTRIES));
        assert_eq!(clean(0), (0, 0));
    }
}
