//! Seeded crashes of the simulated disk, and the data that must survive them.

use std::sync::Arc;

use mainstem_storage::sim::{Disk, File, SimStorage};
use mainstem_storage::{Batch, Completion, Durability, Entry, GroupId, LogStore, StateStore, StorageError};
use parking_lot::Mutex;
use proptest::prelude::*;

use crate::suite::{A, append, check_entries, data};

#[derive(Clone, Debug)]
enum Step {
    Append(usize),
    Truncate(u64),
    Sync,
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (1usize..4).prop_map(Step::Append),
        1 => (1u64..4).prop_map(Step::Truncate),
        3 => Just(Step::Sync),
        2 => Just(Step::Crash),
    ];
    prop::collection::vec(step, 1..60)
}

proptest! {
    /// After a crash, the log reflects all completed operations and some prefix of the pending ones.
    #[test]
    fn crash_keeps_all_durable_operations(seed: u64, steps in steps()) {
        let disk = Disk::new(seed);
        let mut storage = SimStorage::open(&disk).unwrap();
        storage.log.open_group(A, Durability::Synced).unwrap();
        storage.log.pause_syncs();
        // `handed` lists the logs that a crash may leave: the durable one and each later version. An entry is represented by the
        // ID of the step that wrote it.
        let durable = Arc::new(Mutex::new(0));
        let mut handed: Vec<Vec<u32>> = vec![Vec::new()];
        for (step, writer) in steps.into_iter().zip(100..) {
            let log = &*storage.log;
            let mut now = handed.last().unwrap().clone();
            let next = log.bounds(A).next;
            prop_assert_eq!(now.len() as u64, next);
            let completion = |to: u64| -> Completion {
                let durable = durable.clone();
                Box::new(move |result| {
                    result.unwrap();
                    *durable.lock() = to;
                })
            };
            match step {
                Step::Append(count) => {
                    let to = next + count as u64;
                    let entry = |index| Entry { index, data: data(GroupId(writer), index, 30) };
                    log.append(A, (next..to).map(entry).collect(), completion(to));
                    for _ in 0..count {
                        now.push(writer);
                        handed.push(now.clone());
                    }
                }
                Step::Truncate(count) => {
                    let to = next.saturating_sub(count);
                    log.truncate(A, to, completion(to));
                    now.truncate(to as usize);
                    handed.push(now);
                }
                Step::Sync => {
                    log.step();
                    prop_assert_eq!(*durable.lock(), log.bounds(A).next);
                    prop_assert_eq!(log.durable(A), log.bounds(A).next);
                    handed = vec![now];
                }
                Step::Crash => {
                    disk.crash();
                    storage = SimStorage::open(&disk).unwrap();
                    let log = &*storage.log;
                    prop_assert!(log.read_only().is_none());
                    log.open_group(A, Durability::Synced).unwrap();
                    log.pause_syncs();
                    let next = log.bounds(A).next;
                    let is = |writers: &Vec<u32>| {
                        let entry = |(index, writer): (u64, &u32)| {
                            log.get(A, index).unwrap() == data(GroupId(*writer), index, 30)
                        };
                        writers.len() as u64 == next && (0..).zip(writers).all(entry)
                    };
                    let found = handed.iter().find(|writers| is(writers)).cloned();
                    prop_assert!(found.is_some(), "{} entries are none of {:?}", next, handed);
                    log.step();
                    *durable.lock() = next;
                    handed = found.into_iter().collect();
                }
            }
        }
    }

    #[test]
    fn same_seed_gives_the_same_crash(seed: u64) {
        let run = || {
            let disk = Disk::new(seed);
            let storage = SimStorage::open(&disk).unwrap();
            storage.log.open_group(A, Durability::Synced).unwrap();
            storage.log.pause_syncs();
            storage.log.append(A, vec![Entry { index: 0, data: data(A, 0, 500) }], Box::new(|_| ()));
            disk.crash();
            disk.len(File::Log)
        };
        prop_assert_eq!(run(), run());
    }

    /// A crash restores the rows as of some complete batch, no older than the last flush.
    #[test]
    fn a_crash_keeps_whole_batches(seed: u64, flushed in 0u32..20, more in 0u32..20) {
        let disk = Disk::new(seed);
        let storage = SimStorage::open(&disk).unwrap();
        for n in 1..=flushed + more {
            let mut batch = Batch::default();
            batch.put("a", n.to_be_bytes());
            batch.put("b", n.to_be_bytes());
            storage.state.write(batch).unwrap();
            if n == flushed {
                storage.state.flush().unwrap();
            }
        }
        disk.crash();
        let state = SimStorage::open(&disk).unwrap().state;
        let number = |key: &[u8]| {
            let row = state.get(key).unwrap();
            row.map_or(0, |row| u32::from_be_bytes(row[..].try_into().unwrap()))
        };
        prop_assert_eq!(number(b"a"), number(b"b"));
        prop_assert!((flushed..=flushed + more).contains(&number(b"a")));
    }
}

#[test]
fn ignored_fsyncs_are_detected() {
    let mut found = 0;
    for seed in 0..20 {
        let disk = Disk::new(seed);
        let storage = SimStorage::open(&disk).unwrap();
        storage.log.open_group(A, Durability::Synced).unwrap();
        append(&*storage.log, A, 10, 100);
        disk.ignore_syncs();
        append(&*storage.log, A, 20, 100);
        disk.crash();
        let storage = SimStorage::open(&disk).unwrap();
        storage.log.open_group(A, Durability::Synced).unwrap();
        let next = storage.log.bounds(A).next;
        check_entries(&*storage.log, A, 0..next, 100);
        assert_eq!(next < 20, storage.log.read_only().is_some());
        found += u64::from(matches!(
            storage.log.read_only(),
            Some(StorageError::Truncated { .. })
        ));
    }
    assert!(found > 10);
}

#[test]
fn flipped_bit_is_detected() {
    let disk = Disk::new(1);
    let storage = SimStorage::open(&disk).unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    append(&*storage.log, A, 10, 100);
    disk.flip_bit(File::Log, 500);
    let storage = SimStorage::open(&disk).unwrap();
    assert!(matches!(
        storage.log.read_only(),
        Some(StorageError::Truncated { .. })
    ));
    assert!(matches!(storage.log.is_full(), Some(StorageError::ReadOnly(_))));
    disk.flip_bit(File::Watermark, 10);
    assert!(matches!(
        SimStorage::open(&disk),
        Err(StorageError::Damaged { .. })
    ));
}

#[test]
fn full_disk_is_reported() {
    let disk = Disk::new(1);
    let storage = SimStorage::open(&disk).unwrap();
    storage.log.set_min_free(1000);
    assert!(storage.log.is_full().is_none());
    disk.set_free_bytes(999);
    let full = storage.log.is_full();
    assert!(matches!(
        full,
        Some(StorageError::Full {
            free_bytes: 999,
            min_free_bytes: 1000
        })
    ));
    disk.set_free_bytes(1000);
    assert!(storage.log.is_full().is_none());
}
