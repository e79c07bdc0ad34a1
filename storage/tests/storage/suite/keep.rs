//! Replaces the end of a log while keeping its prefix, as an incremental snapshot does.

use std::collections::BTreeMap;

use mainstem_storage::{Bounds, Kept, LogStore};

use super::install::{entries, is_missing, live};
use super::*;

/// The kept prefix ends at `PREFIX_END`, and the log resumes at `RESUME_AT`.
const CUT: u64 = 300;
const NEXT: u64 = 1000;

/// All entries that should be readable below the log: the kept prefix and the restored ones.
fn expected() -> BTreeMap<u64, Bytes> {
    let all = entries(A, 0..CUT).into_iter().chain(entries(B, restored()));
    all.map(|entry| (entry.index, entry.data)).collect()
}

fn restored() -> impl Iterator<Item = u64> {
    (CUT + 5..NEXT).step_by(3)
}

/// Runs the first `steps` steps of the replacement. Returns whether it is complete.
fn replace(log: &dyn LogStore, steps: usize) -> bool {
    let pieces: Vec<u64> = restored().collect();
    let mut pieces = pieces.chunks(60);
    for step in 0..steps {
        match step {
            0 => wait(|done| log.truncate(A, CUT, done)).unwrap(),
            1 => wait(|done| log.purge(A, NEXT, "new".into(), done)).unwrap(),
            _ => match pieces.next() {
                Some(piece) => {
                    wait(|done| log.restore(A, entries(B, piece.iter().copied()), done)).unwrap();
                }
                None => return true,
            },
        }
    }
    false
}

fn check_kept_part(log: &dyn LogStore) {
    for index in 0..CUT {
        assert_eq!(log.get(A, index).unwrap(), data(A, index, 200), "{index}");
    }
}

pub fn what_is_below_a_cut_stays_when_the_log_goes_on_behind_a_gap(mut store: Box<dyn Factory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Synced).unwrap();
    append(log, A, 500, 200);
    wait(|done| log.purge(A, 200, "p".into(), done)).unwrap();
    drop(opened);
    // Interrupt the replacement one step later each time, then reopen the store and start over.
    for steps in 0.. {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Kept::Synced).unwrap();
        check_kept_part(log);
        let is_all = replace(log, steps);
        check_kept_part(log);
        if is_all {
            break;
        }
    }
    let look = |log: &dyn LogStore, next: u64| {
        assert_eq!(log.bounds(A), Bounds { first: NEXT, next });
        assert_eq!(log.durable(A), next);
        assert_eq!(live(log, A, 0..NEXT), expected());
        let expected = expected();
        for index in 0..NEXT {
            assert_eq!(log.get(A, index).ok(), expected.get(&index).cloned(), "{index}");
        }
        check(log, A, NEXT..next, 200);
    };
    for next in [NEXT, NEXT + 100, NEXT + 400] {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Kept::Synced).unwrap();
        append(log, A, next, 200);
        look(log, next);
    }
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Synced).unwrap();
    look(log, NEXT + 400);
    let needed = [3, CUT - 2, CUT + 5, CUT + 8];
    log.set_liveness(A, Needs::new(needed, 200));
    clean(log);
    for index in needed {
        assert!(log.get(A, index).unwrap().starts_with(&expected()[&index][..50]));
    }
    assert!(is_missing(log, 4) && is_missing(log, CUT + 11));
}

pub fn a_memory_group_goes_on_behind_a_gap(mut store: Box<dyn Factory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Memory).unwrap();
    append(log, A, 500, 200);
    wait(|done| log.purge(A, 200, "p".into(), done)).unwrap();
    assert!(replace(log, usize::MAX));
    append(log, A, NEXT + 10, 200);
    assert_eq!(live(log, A, 0..NEXT), expected());
    check(log, A, NEXT..NEXT + 10, 200);
}

pub fn a_pin_that_came_and_went_while_cleaning_holds(mut store: Box<dyn Factory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Synced).unwrap();
    log.set_liveness(A, Needs::new((0..3000).step_by(50), 200));
    append(log, A, 3000, 200);
    wait(|done| log.purge(A, 3000, "p".into(), done)).unwrap();
    log.clean(&mut || {
        drop(log.pin(A).unwrap());
        Ok(())
    })
    .unwrap();
    check(log, A, 0..3000, 200);
    assert!(clean(log).bytes_freed > 300_000);
    assert!(is_missing(log, 1));
}
