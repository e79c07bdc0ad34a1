use mainstem_storage::{Entry, Kept, LogStore};

use super::*;

/// Entries with different contents, as a new leader would write them.
fn other(range: std::ops::Range<u64>, len: usize) -> Vec<Entry> {
    let other = |index| Entry {
        index,
        data: data(B, index, len),
    };
    range.map(other).collect()
}

/// Entries with the original contents, for appending in one call so that they share frames.
fn own(range: std::ops::Range<u64>, len: usize) -> Vec<Entry> {
    let own = |index| Entry {
        index,
        data: data(A, index, len),
    };
    range.map(own).collect()
}

fn check_other(log: &dyn LogStore, from: u64, range: std::ops::Range<u64>, len: usize) {
    for index in range.clone() {
        let expected = if index < from {
            data(A, index, len)
        } else {
            data(B, index, len)
        };
        assert_eq!(log.get(A, index).unwrap(), expected, "{index}");
    }
    let mut next = range.start;
    while next < range.end {
        for entry in log.read(A, next..range.end, 2000).unwrap() {
            let group = if next < from { A } else { B };
            assert_eq!((entry.index, entry.data), (next, data(group, next, len)));
            next += 1;
        }
    }
}

/// Evicts all written entries from the in-memory tail.
fn push_out(log: &dyn LogStore) {
    let next = log.bounds(B).next;
    wait(|done| log.append(B, other(next..next + 1, 20_000), done)).unwrap();
    // Eviction follows the write's completion, so wait for one more operation.
    wait(|done| log.sync(B, done)).unwrap();
}

/// Truncated entries are never read again, whether from caches or from pending writes.
pub fn what_was_truncated_is_never_read_again(mut store: Box<dyn Factory>) {
    for from in [103, 297, 303] {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Kept::Synced).unwrap();
        log.open_group(B, Kept::Synced).unwrap();
        wait(|done| log.truncate(A, 0, done)).unwrap();
        wait(|done| log.append(A, own(0..310, 200), done)).unwrap();
        check_other(log, 310, 0..310, 200);
        opened.gate.hold();
        log.truncate(A, from, Box::new(|result| result.unwrap()));
        log.append(A, other(from..from + 10, 200), Box::new(|result| result.unwrap()));
        check_other(log, from, 90..from + 10, 200);
        opened.gate.reached();
        check_other(log, from, 90..from + 10, 200);
        opened.gate.step();
        opened.gate.reached();
        check_other(log, from, 90..from + 10, 200);
        opened.gate.release();
        wait(|done| log.sync(A, done)).unwrap();
        check_other(log, from, 90..from + 10, 200);
        push_out(log);
        check_other(log, from, 90..from + 10, 200);
        drop(opened);
        let opened = store.open();
        opened.log.open_group(A, Kept::Synced).unwrap();
        assert_eq!(opened.log.bounds(A).next, from + 10);
        check_other(&*opened.log, from, 0..from + 10, 200);
    }
}

/// A frame that is cached during a truncation is not served for the entries that replace its end.
pub fn a_frame_read_during_a_truncation_is_not_kept(mut store: Box<dyn Factory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Synced).unwrap();
    log.open_group(B, Kept::Synced).unwrap();
    wait(|done| log.append(A, own(0..120, 200), done)).unwrap();
    push_out(log);
    opened.gate.hold();
    log.truncate(A, 105, Box::new(|result| result.unwrap()));
    opened.gate.reached();
    check_other(log, 105, 100..105, 200);
    opened.gate.release();
    wait(|done| log.append(A, other(105..125, 200), done)).unwrap();
    push_out(log);
    for index in [110, 105, 119, 104, 124] {
        check_other(log, 105, index..index + 1, 200);
    }
    check_other(log, 105, 0..125, 200);
}

/// An append that completes after a later truncation was queued must not mark the replacement entries as durable.
pub fn an_append_that_ends_after_a_truncation_came_before_it(mut store: Box<dyn Factory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Synced).unwrap();
    opened.gate.hold();
    // Append more than the tail holds, so that it is evicted as soon as it is written.
    log.append(A, own(0..100, 400), Box::new(|result| result.unwrap()));
    opened.gate.reached();
    log.truncate(A, 50, Box::new(|result| result.unwrap()));
    log.append(A, other(50..60, 400), Box::new(|result| result.unwrap()));
    assert_eq!(log.durable(A), 0);
    check_other(log, 50, 0..60, 400);
    opened.gate.step();
    opened.gate.reached();
    assert!(log.durable(A) == 50 || log.durable(A) == 60);
    check_other(log, 50, 0..60, 400);
    opened.gate.release();
    wait(|done| log.sync(A, done)).unwrap();
    assert_eq!(log.durable(A), 60);
    check_other(log, 50, 0..60, 400);
}

/// Several truncations are pending at once.
pub fn truncations_in_a_row_are_kept_apart(mut store: Box<dyn Factory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Kept::Synced).unwrap();
    wait(|done| log.append(A, own(0..100, 400), done)).unwrap();
    opened.gate.hold();
    for (from, to) in [(80, 95), (90, 92), (70, 75)] {
        log.truncate(A, from, Box::new(|result| result.unwrap()));
        log.append(A, other(from..to, 400), Box::new(|result| result.unwrap()));
    }
    assert_eq!(log.durable(A), 70);
    check_other(log, 70, 0..75, 400);
    for _ in 0..5 {
        opened.gate.reached();
        check_other(log, 70, 0..75, 400);
        assert!(log.durable(A) == 70 || log.durable(A) == 75);
        opened.gate.step();
    }
    opened.gate.release();
    wait(|done| log.sync(A, done)).unwrap();
    assert_eq!(log.durable(A), 75);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Kept::Synced).unwrap();
    check_other(&*opened.log, 70, 0..75, 400);
    assert_eq!(opened.log.bounds(A).next, 75);
}
