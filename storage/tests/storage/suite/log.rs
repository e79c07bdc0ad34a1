use std::sync::Arc;

use bytes::Bytes;
use mainstem_storage::{Bounds, Completion, Durability, Entry, GroupId, Note, StorageError};
use parking_lot::Mutex;

use super::*;

pub fn appends_are_read_back(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(log.bounds(A), Bounds { first: 0, next: 0 });
    append(log, A, 500, 100);
    assert_eq!(log.bounds(A), Bounds { first: 0, next: 500 });
    assert_eq!(log.durable(A), 500);
    check_entries(log, A, 0..500, 100);
    assert!(matches!(
        log.get(A, 500),
        Err(StorageError::Missing { group: 1, index: 500 })
    ));
    assert_eq!(log.read(A, 498..600, 10).unwrap().len(), 1);
    assert_eq!(log.read(A, 498..600, 10_000).unwrap().len(), 2);
    assert_eq!(log.read(A, 500..600, 10_000).unwrap(), []);
}

pub fn appends_out_of_order_are_refused(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    append(log, A, 3, 10);
    for index in [2, 4] {
        let entry = Entry {
            index,
            data: Bytes::new(),
        };
        wait(|done| log.append(A, vec![entry], done)).unwrap_err();
    }
    assert_eq!(log.bounds(A).next, 3);
    wait(|done| log.append(A, Vec::new(), done)).unwrap();
    wait(|done| log.append(B, Vec::new(), done)).unwrap_err();
}

pub fn completion_callback_may_append(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    for (group, durability) in [
        (A, Durability::Synced),
        (B, Durability::Async),
        (GroupId(3), Durability::Memory),
    ] {
        opened.log.open_group(group, durability).unwrap();
        for refused in [7, 8] {
            let log = opened.log.clone();
            wait(|done| {
                let again: Completion = Box::new(move |result| {
                    result.unwrap_err();
                    let index = log.bounds(group).next;
                    log.append(group, vec![entry(group, index)], done);
                });
                opened.log.append(group, vec![entry(group, refused)], again);
            })
            .unwrap();
        }
        assert_eq!(opened.log.bounds(group).next, 2);
    }
}

fn entry(group: GroupId, index: u64) -> Entry {
    Entry {
        index,
        data: data(group, index, 10),
    }
}

pub fn entries_survive_a_restart(mut store: Box<dyn StoreFactory>) {
    for round in 1..=4 {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Durability::Synced).unwrap();
        log.open_group(B, Durability::Synced).unwrap();
        assert_eq!(log.bounds(A).next, (round - 1) * 700);
        assert_eq!(log.durable(A), (round - 1) * 700);
        check_entries(log, A, 0..log.bounds(A).next, 150);
        append(log, A, round * 700, 150);
        append(log, B, round * 20, 50);
        check_entries(log, A, 0..round * 700, 150);
        check_entries(log, B, 0..round * 20, 50);
    }
}

pub fn notes_survive_a_restart(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(opened.log.note(A, Note::Vote).unwrap(), None);
    for value in ["one", "two"] {
        wait(|done| opened.log.set_note(A, Note::Vote, value.into(), done)).unwrap();
    }
    wait(|done| opened.log.set_note(A, Note::Committed, Bytes::new(), done)).unwrap();
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(opened.log.note(A, Note::Vote).unwrap(), Some("two".into()));
    assert_eq!(opened.log.note(A, Note::Committed).unwrap(), Some(Bytes::new()));
    assert_eq!(opened.log.note(A, Note::Purged).unwrap(), None);
}

pub fn purge_advances_the_start_and_keeps_entries_readable(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    append(&*opened.log, A, 300, 100);
    wait(|done| opened.log.purge(A, 200, "p".into(), done)).unwrap();
    assert_eq!(
        opened.log.bounds(A),
        Bounds {
            first: 200,
            next: 300
        }
    );
    check_entries(&*opened.log, A, 0..300, 100);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(
        opened.log.bounds(A),
        Bounds {
            first: 200,
            next: 300
        }
    );
    assert_eq!(opened.log.note(A, Note::Purged).unwrap(), Some("p".into()));
    check_entries(&*opened.log, A, 0..300, 100);
}

pub fn purge_beyond_the_end_resumes_the_log_there(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    append(&*opened.log, A, 10, 100);
    wait(|done| opened.log.purge(A, 50, "p".into(), done)).unwrap();
    assert_eq!(opened.log.bounds(A), Bounds { first: 50, next: 50 });
    append(&*opened.log, A, 60, 100);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(opened.log.bounds(A), Bounds { first: 50, next: 60 });
    check_entries(&*opened.log, A, 50..60, 100);
    check_entries(&*opened.log, A, 0..10, 100);
    assert!(matches!(opened.log.get(A, 20), Err(StorageError::Missing { .. })));
}

pub fn truncation_survives_a_restart(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    append(&*opened.log, A, 20, 100);
    wait(|done| opened.log.truncate(A, 15, done)).unwrap();
    assert_eq!(opened.log.bounds(A).next, 15);
    assert_eq!(opened.log.durable(A), 15);
    assert!(matches!(opened.log.get(A, 15), Err(StorageError::Missing { .. })));
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(opened.log.bounds(A).next, 15);
    check_entries(&*opened.log, A, 0..15, 100);
    append(&*opened.log, A, 18, 33);
    check_entries(&*opened.log, A, 15..18, 33);
    wait(|done| opened.log.truncate(A, 16, done)).unwrap();
    append(&*opened.log, A, 17, 44);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    check_entries(&*opened.log, A, 0..15, 100);
    check_entries(&*opened.log, A, 15..16, 33);
    check_entries(&*opened.log, A, 16..17, 44);
    assert_eq!(opened.log.bounds(A).next, 17);
}

pub fn truncation_can_span_segments(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    opened.log.open_group(B, Durability::Synced).unwrap();
    append(&*opened.log, B, 10, 100);
    append(&*opened.log, A, 2000, 200);
    append(&*opened.log, B, 20, 100);
    wait(|done| opened.log.truncate(A, 100, done)).unwrap();
    append(&*opened.log, A, 150, 77);
    let verify = |log: &dyn mainstem_storage::LogStore| {
        assert_eq!(log.bounds(A).next, 150);
        check_entries(log, A, 0..100, 200);
        check_entries(log, A, 100..150, 77);
        check_entries(log, B, 0..20, 100);
        assert!(matches!(log.get(A, 150), Err(StorageError::Missing { .. })));
    };
    verify(&*opened.log);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    opened.log.open_group(B, Durability::Synced).unwrap();
    verify(&*opened.log);
}

pub fn groups_are_independent(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    opened.log.open_group(B, Durability::Synced).unwrap();
    for to in 1..60 {
        append(&*opened.log, A, to * 5, 300);
        append(&*opened.log, B, to * 3, 300);
    }
    wait(|done| opened.log.truncate(B, 20, done)).unwrap();
    wait(|done| opened.log.purge(A, 100, "p".into(), done)).unwrap();
    check_entries(&*opened.log, A, 100..295, 300);
    check_entries(&*opened.log, B, 0..20, 300);
    assert_eq!(opened.log.bounds(B), Bounds { first: 0, next: 20 });
}

pub fn an_async_group_is_complete_at_once_and_durable_after_sync(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Async).unwrap();
    let completed = Arc::new(Mutex::new(false));
    let flag = completed.clone();
    let entry = Entry {
        index: 0,
        data: data(A, 0, 50),
    };
    opened
        .log
        .append(A, vec![entry], Box::new(move |_| *flag.lock() = true));
    assert!(*completed.lock());
    wait(|done| opened.log.sync(A, done)).unwrap();
    assert_eq!(opened.log.durable(A), 1);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Async).unwrap();
    check_entries(&*opened.log, A, 0..1, 50);
}

pub fn a_memory_group_is_empty_after_a_restart(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Memory).unwrap();
    append(&*opened.log, A, 1000, 100);
    check_entries(&*opened.log, A, 0..1000, 100);
    assert_eq!(opened.log.durable(A), 1000);
    wait(|done| opened.log.truncate(A, 900, done)).unwrap();
    assert_eq!(opened.log.bounds(A).next, 900);
    assert_eq!(opened.log.durable(A), 900);
    wait(|done| opened.log.sync(A, done)).unwrap();
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Memory).unwrap();
    assert_eq!(opened.log.bounds(A), Bounds { first: 0, next: 0 });
}

pub fn completions_come_in_order(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    let order = Arc::new(Mutex::new(Vec::new()));
    let on_done = |n: u64| -> Completion {
        let order = order.clone();
        Box::new(move |result| {
            result.unwrap();
            order.lock().push(n);
        })
    };
    for n in 0..200 {
        match n % 10 {
            7 => opened.log.set_note(A, Note::Vote, "v".into(), on_done(n)),
            8 => opened.log.truncate(A, opened.log.bounds(A).next - 1, on_done(n)),
            9 => opened.log.sync(A, on_done(n)),
            _ => {
                let index = opened.log.bounds(A).next;
                opened.log.append(
                    A,
                    vec![Entry {
                        index,
                        data: data(A, index, 90),
                    }],
                    on_done(n),
                );
            }
        }
    }
    wait(|done| opened.log.sync(A, done)).unwrap();
    assert_eq!(*order.lock(), (0..200).collect::<Vec<_>>());
    check_entries(&*opened.log, A, 0..opened.log.bounds(A).next, 90);
}

pub fn large_entries_are_kept(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    append(&*opened.log, A, 3, 300_000);
    append(&*opened.log, A, 6, 10);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    check_entries(&*opened.log, A, 0..3, 300_000);
    check_entries(&*opened.log, A, 3..6, 10);
}
