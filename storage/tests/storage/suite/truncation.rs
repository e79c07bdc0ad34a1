use mainstem_storage::{Durability, Entry, LogStore};

use super::*;

/// Entries with different contents, as a new leader would write them.
fn replacement_entries(range: std::ops::Range<u64>, len: usize) -> Vec<Entry> {
    let entry = |index| Entry {
        index,
        data: data(B, index, len),
    };
    range.map(entry).collect()
}

/// Entries with the original contents, for appending in one call so that they share frames.
fn original_entries(range: std::ops::Range<u64>, len: usize) -> Vec<Entry> {
    let entry = |index| Entry {
        index,
        data: data(A, index, len),
    };
    range.map(entry).collect()
}

fn check_replaced_from(log: &dyn LogStore, from: u64, range: std::ops::Range<u64>, len: usize) {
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
fn evict_tail(log: &dyn LogStore) {
    let next = log.bounds(B).next;
    wait(|done| log.append(B, replacement_entries(next..next + 1, 20_000), done)).unwrap();
    // Eviction follows the write's completion, so wait for one more operation.
    wait(|done| log.sync(B, done)).unwrap();
}

/// Truncated entries are never read again, whether from caches or from pending writes.
pub fn truncated_entries_are_never_read_again(mut store: Box<dyn StoreFactory>) {
    for from in [103, 297, 303] {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Durability::Synced).unwrap();
        log.open_group(B, Durability::Synced).unwrap();
        wait(|done| log.truncate(A, 0, done)).unwrap();
        wait(|done| log.append(A, original_entries(0..310, 200), done)).unwrap();
        check_replaced_from(log, 310, 0..310, 200);
        opened.gate.hold();
        log.truncate(A, from, Box::new(|result| result.unwrap()));
        log.append(
            A,
            replacement_entries(from..from + 10, 200),
            Box::new(|result| result.unwrap()),
        );
        check_replaced_from(log, from, 90..from + 10, 200);
        opened.gate.wait_blocked();
        check_replaced_from(log, from, 90..from + 10, 200);
        opened.gate.step();
        opened.gate.wait_blocked();
        check_replaced_from(log, from, 90..from + 10, 200);
        opened.gate.release();
        wait(|done| log.sync(A, done)).unwrap();
        check_replaced_from(log, from, 90..from + 10, 200);
        evict_tail(log);
        check_replaced_from(log, from, 90..from + 10, 200);
        drop(opened);
        let opened = store.open();
        opened.log.open_group(A, Durability::Synced).unwrap();
        assert_eq!(opened.log.bounds(A).next, from + 10);
        check_replaced_from(&*opened.log, from, 0..from + 10, 200);
    }
}

/// A frame that is cached during a truncation is not served for the entries that replace its end.
pub fn frame_cached_during_a_truncation_is_invalidated(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.open_group(B, Durability::Synced).unwrap();
    wait(|done| log.append(A, original_entries(0..120, 200), done)).unwrap();
    evict_tail(log);
    opened.gate.hold();
    log.truncate(A, 105, Box::new(|result| result.unwrap()));
    opened.gate.wait_blocked();
    check_replaced_from(log, 105, 100..105, 200);
    opened.gate.release();
    wait(|done| log.append(A, replacement_entries(105..125, 200), done)).unwrap();
    evict_tail(log);
    for index in [110, 105, 119, 104, 124] {
        check_replaced_from(log, 105, index..index + 1, 200);
    }
    check_replaced_from(log, 105, 0..125, 200);
}

/// An append that completes after a later truncation was queued must not mark the replacement entries as durable.
pub fn pending_append_does_not_undo_a_later_truncation(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    opened.gate.hold();
    // Append more than the tail holds, so that it is evicted as soon as it is written.
    log.append(
        A,
        original_entries(0..100, 400),
        Box::new(|result| result.unwrap()),
    );
    opened.gate.wait_blocked();
    log.truncate(A, 50, Box::new(|result| result.unwrap()));
    log.append(
        A,
        replacement_entries(50..60, 400),
        Box::new(|result| result.unwrap()),
    );
    assert_eq!(log.durable(A), 0);
    check_replaced_from(log, 50, 0..60, 400);
    opened.gate.step();
    opened.gate.wait_blocked();
    assert!(log.durable(A) == 50 || log.durable(A) == 60);
    check_replaced_from(log, 50, 0..60, 400);
    opened.gate.release();
    wait(|done| log.sync(A, done)).unwrap();
    assert_eq!(log.durable(A), 60);
    check_replaced_from(log, 50, 0..60, 400);
}

/// Several truncations are pending at once.
pub fn concurrent_truncations_apply_in_order(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    wait(|done| log.append(A, original_entries(0..100, 400), done)).unwrap();
    opened.gate.hold();
    for (from, to) in [(80, 95), (90, 92), (70, 75)] {
        log.truncate(A, from, Box::new(|result| result.unwrap()));
        log.append(
            A,
            replacement_entries(from..to, 400),
            Box::new(|result| result.unwrap()),
        );
    }
    assert_eq!(log.durable(A), 70);
    check_replaced_from(log, 70, 0..75, 400);
    for _ in 0..5 {
        opened.gate.wait_blocked();
        check_replaced_from(log, 70, 0..75, 400);
        assert!(log.durable(A) == 70 || log.durable(A) == 75);
        opened.gate.step();
    }
    opened.gate.release();
    wait(|done| log.sync(A, done)).unwrap();
    assert_eq!(log.durable(A), 75);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    check_replaced_from(&*opened.log, 70, 0..75, 400);
    assert_eq!(opened.log.bounds(A).next, 75);
}
