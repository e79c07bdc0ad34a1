//! Replaces the end of a log while keeping its prefix, as an incremental snapshot does.

use std::collections::BTreeMap;

use mainstem_storage::{Bounds, Durability, LogStore};

use super::install::{entries, is_missing, read_live};
use super::*;

/// The kept prefix ends at `PREFIX_END`, and the log resumes at `RESUME_AT`.
const PREFIX_END: u64 = 300;
const RESUME_AT: u64 = 1000;

/// All entries that should be readable below the log: the kept prefix and the restored ones.
fn expected_entries() -> BTreeMap<u64, Bytes> {
    let all = entries(A, 0..PREFIX_END)
        .into_iter()
        .chain(entries(B, restored_indexes()));
    all.map(|entry| (entry.index, entry.data)).collect()
}

fn restored_indexes() -> impl Iterator<Item = u64> {
    (PREFIX_END + 5..RESUME_AT).step_by(3)
}

/// Runs the first `steps` steps of the replacement. Returns whether it is complete.
fn run_replacement_steps(log: &dyn LogStore, steps: usize) -> bool {
    let chunks: Vec<u64> = restored_indexes().collect();
    let mut chunks = chunks.chunks(60);
    for step in 0..steps {
        match step {
            0 => wait(|done| log.truncate(A, PREFIX_END, done)).unwrap(),
            1 => wait(|done| log.purge(A, RESUME_AT, "new".into(), done)).unwrap(),
            _ => match chunks.next() {
                Some(chunk) => {
                    wait(|done| log.restore(A, entries(B, chunk.iter().copied()), done)).unwrap();
                }
                None => return true,
            },
        }
    }
    false
}

fn check_prefix(log: &dyn LogStore) {
    for index in 0..PREFIX_END {
        assert_eq!(log.get(A, index).unwrap(), data(A, index, 200), "{index}");
    }
}

pub fn prefix_survives_an_interrupted_incremental_restore(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    append(log, A, 500, 200);
    wait(|done| log.purge(A, 200, "p".into(), done)).unwrap();
    drop(opened);
    // Interrupt the replacement one step later each time, then reopen the store and start over.
    for steps in 0.. {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Durability::Synced).unwrap();
        check_prefix(log);
        let is_complete = run_replacement_steps(log, steps);
        check_prefix(log);
        if is_complete {
            break;
        }
    }
    let verify = |log: &dyn LogStore, next: u64| {
        assert_eq!(
            log.bounds(A),
            Bounds {
                first: RESUME_AT,
                next
            }
        );
        assert_eq!(log.durable(A), next);
        assert_eq!(read_live(log, A, 0..RESUME_AT), expected_entries());
        let expected = expected_entries();
        for index in 0..RESUME_AT {
            assert_eq!(log.get(A, index).ok(), expected.get(&index).cloned(), "{index}");
        }
        check_entries(log, A, RESUME_AT..next, 200);
    };
    for next in [RESUME_AT, RESUME_AT + 100, RESUME_AT + 400] {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Durability::Synced).unwrap();
        append(log, A, next, 200);
        verify(log, next);
    }
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    verify(log, RESUME_AT + 400);
    let needed = [3, PREFIX_END - 2, PREFIX_END + 5, PREFIX_END + 8];
    log.set_liveness(A, LiveSet::new(needed, 200));
    clean(log);
    for index in needed {
        assert!(
            log.get(A, index)
                .unwrap()
                .starts_with(&expected_entries()[&index][..50])
        );
    }
    assert!(is_missing(log, 4) && is_missing(log, PREFIX_END + 11));
}

pub fn memory_group_supports_incremental_restore(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Memory).unwrap();
    append(log, A, 500, 200);
    wait(|done| log.purge(A, 200, "p".into(), done)).unwrap();
    assert!(run_replacement_steps(log, usize::MAX));
    append(log, A, RESUME_AT + 10, 200);
    assert_eq!(read_live(log, A, 0..RESUME_AT), expected_entries());
    check_entries(log, A, RESUME_AT..RESUME_AT + 10, 200);
}

pub fn pin_taken_and_dropped_during_cleaning_is_honored(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.set_liveness(A, LiveSet::new((0..3000).step_by(50), 200));
    append(log, A, 3000, 200);
    wait(|done| log.purge(A, 3000, "p".into(), done)).unwrap();
    log.clean(&mut || {
        drop(log.pin(A).unwrap());
        Ok(())
    })
    .unwrap();
    check_entries(log, A, 0..3000, 200);
    assert!(clean(log).bytes_freed > 300_000);
    assert!(is_missing(log, 1));
}
