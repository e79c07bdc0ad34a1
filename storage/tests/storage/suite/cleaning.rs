use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_storage::log::Liveness;
use mainstem_storage::{Durability, LogStore, StorageError};
use parking_lot::Mutex;

use super::*;

/// Reports the given entries as live. Stripping keeps only the first 50 bytes of those with odd indexes.
pub struct LiveSet {
    indexes: Mutex<BTreeSet<u64>>,
    len: u64,
}

impl LiveSet {
    pub fn new(indexes: impl IntoIterator<Item = u64>, len: u64) -> Arc<LiveSet> {
        Arc::new(LiveSet {
            indexes: Mutex::new(indexes.into_iter().collect()),
            len,
        })
    }
}

impl Liveness for LiveSet {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        self.indexes.lock().range(range).count() as u64 * self.len
    }

    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes> {
        let needed = self.indexes.lock().contains(&index);
        needed.then(|| {
            if index % 2 == 1 {
                entry.slice(..entry.len().min(50))
            } else {
                entry.clone()
            }
        })
    }
}

pub fn clean(log: &dyn LogStore) -> mainstem_storage::log::CleanStats {
    let mut checkpoints = 0;
    let cleaned = log
        .clean(&mut || {
            checkpoints += 1;
            Ok(())
        })
        .unwrap();
    assert!(checkpoints > 0 || cleaned.segments_freed == 0);
    cleaned
}

pub fn check_live(log: &dyn LogStore, index: u64, len: usize) {
    let expected = data(A, index, len);
    let expected = if index % 2 == 1 {
        expected.slice(..50)
    } else {
        expected
    };
    let got = log.get(A, index).unwrap();
    // An entry that has not been cleaned yet is still complete.
    assert!(got == expected || got == data(A, index, len), "{index}");
}

pub fn cleaning_frees_dead_entries(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.set_liveness(A, LiveSet::new([], 200));
    append(log, A, 5000, 200);
    assert_eq!(clean(log).bytes_freed, 0);
    wait(|done| log.purge(A, 4900, "p".into(), done)).unwrap();
    let cleaned = clean(log);
    assert!(cleaned.bytes_freed > 500_000, "{cleaned:?}");
    assert!(cleaned.bytes_copied < 40_000, "{cleaned:?}");
    assert!(matches!(log.get(A, 100), Err(StorageError::Missing { .. })));
    check_entries(log, A, 4900..5000, 200);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    check_entries(&*opened.log, A, 4900..5000, 200);
    assert!(matches!(
        opened.log.get(A, 100),
        Err(StorageError::Missing { .. })
    ));
}

pub fn cleaning_keeps_live_entries(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.open_group(B, Durability::Synced).unwrap();
    let needed: Vec<u64> = (0..5000)
        .filter(|index| index % 37 == 0 || (300..330).contains(index))
        .collect();
    log.set_liveness(A, LiveSet::new(needed.clone(), 200));
    log.set_liveness(B, LiveSet::new([], 200));
    append(log, A, 2000, 200);
    append(log, B, 10, 200);
    append(log, A, 5000, 200);
    let bytes = log.bytes(A, 0..4900);
    let dead = log.dead_bytes(A, 0..4900);
    // The upper bound allows for one frame per entry.
    assert!((980_000..1_400_000).contains(&bytes), "{bytes}");
    let live = needed.iter().filter(|index| **index < 4900).count() as u64 * 200;
    assert_eq!(bytes - dead, live);
    wait(|done| log.purge(A, 4900, "p".into(), done)).unwrap();
    let cleaned = clean(log);
    assert!(
        cleaned.bytes_freed > 500_000 && cleaned.bytes_copied > 0,
        "{cleaned:?}"
    );
    let verify = |log: &dyn LogStore| {
        needed
            .iter()
            .filter(|index| **index < 4900)
            .for_each(|index| check_live(log, *index, 200));
        assert!(matches!(log.get(A, 1), Err(StorageError::Missing { .. })));
        check_entries(log, A, 4900..5000, 200);
        check_entries(log, B, 0..10, 200);
    };
    verify(log);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    opened.log.open_group(B, Durability::Synced).unwrap();
    verify(&*opened.log);
}

pub fn repeated_cleaning_keeps_live_entries(mut store: Box<dyn StoreFactory>) {
    let mut needed: Vec<u64> = Vec::new();
    for round in 0..6 {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Durability::Synced).unwrap();
        let to = (round + 1) * 1500;
        needed.extend((round * 1500..to).step_by(11));
        // Half of the live entries die in each round.
        needed = needed
            .iter()
            .copied()
            .filter(|index| (index + round) % 2 == 0)
            .collect();
        let liveness = LiveSet::new(needed.clone(), 200);
        log.set_liveness(A, liveness);
        append(log, A, to, 200);
        wait(|done| log.purge(A, to - 50, "p".into(), done)).unwrap();
        clean(log);
        clean(log);
        needed
            .iter()
            .filter(|index| **index < to - 50)
            .for_each(|index| check_live(log, *index, 200));
        check_entries(log, A, to - 50..to, 200);
    }
}

pub fn a_memory_group_is_cleaned(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Memory).unwrap();
    log.set_liveness(A, LiveSet::new([5, 8], 200));
    append(log, A, 1000, 200);
    assert_eq!(clean(log).bytes_freed, 0);
    wait(|done| log.purge(A, 900, "p".into(), done)).unwrap();
    assert!(clean(log).bytes_freed > 150_000);
    check_live(log, 5, 200);
    check_live(log, 8, 200);
    assert!(matches!(log.get(A, 6), Err(StorageError::Missing { .. })));
    check_entries(log, A, 900..1000, 200);
}
