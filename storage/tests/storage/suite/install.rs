use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use mainstem_storage::{
    Batch, Bounds, Durability, Entry, GroupId, LogStore, Note, RowReplacement, StorageError, scan,
};

use super::*;

pub(super) fn entries(group: GroupId, indexes: impl IntoIterator<Item = u64>) -> Vec<Entry> {
    let entry = |index| Entry {
        index,
        data: data(group, index, 200),
    };
    indexes.into_iter().map(entry).collect()
}

pub(super) fn is_missing(log: &dyn LogStore, index: u64) -> bool {
    matches!(log.get(A, index), Err(StorageError::Missing { .. }))
}

/// Collects all pages of `live_entries` for a range.
pub(super) fn read_live(log: &dyn LogStore, group: GroupId, range: Range<u64>) -> BTreeMap<u64, Bytes> {
    let mut found = BTreeMap::new();
    let mut next = range.start;
    while next < range.end {
        let page = log.live_entries(group, next..range.end, 3000).unwrap();
        assert!(page.next > next && page.next <= range.end);
        assert!(page.entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= 3200);
        for Entry { index, data } in page.entries {
            assert!((next..page.next).contains(&index) && found.insert(index, data).is_none());
        }
        next = page.next;
    }
    found
}

pub fn reset_replaces_the_whole_log(mut store: Box<dyn StoreFactory>) {
    for (round, next) in [(1, 700), (2, 100), (3, 0)] {
        let opened = store.open();
        let log = &*opened.log;
        log.open_group(A, Durability::Synced).unwrap();
        log.open_group(B, Durability::Synced).unwrap();
        let first = log.bounds(A).next;
        append(log, A, first + 500, 200);
        append(log, B, round * 100, 200);
        wait(|done| log.set_note(A, Note::Vote, "v".into(), done)).unwrap();
        wait(|done| log.purge(A, first + 50, "p".into(), done)).unwrap();
        opened.gate.hold();
        log.reset(A, next, "reset".into(), Box::new(|result| result.unwrap()));
        let ours = entries(B, next..next + 10);
        log.append(A, ours, Box::new(|result| result.unwrap()));
        let verify = |log: &dyn LogStore| {
            let bounds = Bounds {
                first: next,
                next: next + 10,
            };
            assert_eq!(log.bounds(A), bounds);
            for index in next..next + 10 {
                assert_eq!(log.get(A, index).unwrap(), data(B, index, 200));
            }
            assert!(
                (0..next)
                    .chain(next + 10..first + 500)
                    .all(|index| is_missing(log, index))
            );
            assert_eq!(read_live(log, A, 0..2000).len(), 10);
            assert_eq!(log.note(A, Note::Purged).unwrap(), Some("reset".into()));
            assert_eq!(log.note(A, Note::Vote).unwrap(), Some("v".into()));
        };
        verify(log);
        opened.gate.wait_blocked();
        verify(log);
        opened.gate.release();
        wait(|done| log.sync(A, done)).unwrap();
        assert_eq!(log.durable(A), next + 10);
        verify(log);
        clean(log);
        verify(log);
        drop(opened);
        let opened = store.open();
        opened.log.open_group(A, Durability::Synced).unwrap();
        opened.log.open_group(B, Durability::Synced).unwrap();
        verify(&*opened.log);
        check_entries(&*opened.log, B, 0..round * 100, 200);
    }
}

pub fn restored_entries_are_below_the_log(mut store: Box<dyn StoreFactory>) {
    let indexes = || (0..900).step_by(3).chain(920..990);
    let verify = |log: &dyn LogStore, next: u64| {
        assert_eq!(log.bounds(A), Bounds { first: 1000, next });
        for index in 0..1000 {
            match log.get(A, index) {
                Ok(found) => assert_eq!(found, data(A, index, 200)),
                Err(error) => assert!(matches!(error, StorageError::Missing { .. }), "{error}"),
            }
        }
        let found = read_live(log, A, 0..2000);
        let expected = entries(A, indexes().chain(1000..next));
        assert_eq!(
            found,
            expected
                .into_iter()
                .map(|entry| (entry.index, entry.data))
                .collect()
        );
        check_entries(log, A, 1000..next, 200);
    };
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    append(log, A, 400, 200);
    wait(|done| log.reset(A, 1000, "p".into(), done)).unwrap();
    let all: Vec<u64> = indexes().collect();
    for chunk in all.chunks(45) {
        wait(|done| log.restore(A, entries(A, chunk.iter().copied()), done)).unwrap();
    }
    verify(log, 1000);
    for refused in [vec![989], vec![995, 994], vec![999, 1000], vec![5]] {
        wait(|done| log.restore(A, entries(A, refused), done)).unwrap_err();
    }
    append(log, A, 1300, 200);
    verify(log, 1300);
    drop(opened);
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    verify(log, 1300);
    wait(|done| log.restore(A, entries(A, [989]), done)).unwrap_err();
    append(log, A, 1400, 200);
    verify(log, 1400);
    wait(|done| log.truncate(A, 1100, done)).unwrap();
    verify(log, 1100);
}

pub fn restored_entries_are_cleaned_like_purged_ones(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.set_liveness(A, LiveSet::new((0..4000).step_by(40), 200));
    wait(|done| log.reset(A, 4000, "p".into(), done)).unwrap();
    for chunk in (0..4000).step_by(2).collect::<Vec<u64>>().chunks(50) {
        wait(|done| log.restore(A, entries(A, chunk.iter().copied()), done)).unwrap();
    }
    append(log, A, 4500, 200);
    let cleaned = clean(log);
    assert!(cleaned.bytes_freed > 200_000, "{cleaned:?}");
    let verify = |log: &dyn LogStore| {
        (0..4000)
            .step_by(40)
            .for_each(|index| check_live(log, index, 200));
        assert!(is_missing(log, 2) && is_missing(log, 1));
        check_entries(log, A, 4000..4500, 200);
    };
    verify(log);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    verify(&*opened.log);
}

pub fn live_entries_matches_get(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.set_liveness(A, LiveSet::new((0..3000).step_by(38), 200));
    append(log, A, 3000, 200);
    assert_eq!(read_live(log, A, 100..3000).len(), 2900);
    wait(|done| log.purge(A, 2900, "p".into(), done)).unwrap();
    clean(log);
    let found = read_live(log, A, 0..4000);
    for index in 0..4000 {
        assert_eq!(log.get(A, index).ok(), found.get(&index).cloned(), "{index}");
    }
    assert!(found.len() < 1000 && read_live(log, A, 1000..2000).len() < 500);
    assert_eq!(read_live(log, A, 2950..2960).len(), 10);
}

pub fn pinned_entries_survive_cleaning(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    for group in [A, B] {
        log.open_group(group, Durability::Synced).unwrap();
        log.set_liveness(group, LiveSet::new([], 200));
        append(log, group, 2000, 200);
        append(log, group, 3000, 200);
    }
    append(log, A, 3500, 200);
    let pin = log.pin(A).unwrap();
    append(log, A, 9000, 200);
    for (group, first) in [(A, 8900), (B, 3000)] {
        wait(|done| log.purge(group, first, "p".into(), done)).unwrap();
    }
    assert!(clean(log).bytes_freed > 500_000);
    // Check a later entry of B, because its first ones may share a segment with pinned entries of A.
    assert!(matches!(log.get(B, 1500), Err(StorageError::Missing { .. })));
    assert!(read_live(log, A, 0..8900).len() < 6000);
    check_entries(log, A, 0..3500, 200);
    drop(pin);
    assert!(clean(log).bytes_freed > 300_000);
    assert!(is_missing(log, 100));
    check_entries(log, A, 8900..9000, 200);
}

pub fn entries_restored_under_a_pin_survive_cleaning(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    // The liveness source considers all restored entries dead.
    log.set_liveness(A, LiveSet::new([], 200));
    append(log, A, 500, 200);
    wait(|done| log.reset(A, 2000, "p".into(), done)).unwrap();
    let pin = log.pin(A).unwrap();
    for chunk in (0..2000).collect::<Vec<u64>>().chunks(50) {
        wait(|done| log.restore(A, entries(A, chunk.iter().copied()), done)).unwrap();
        clean(log);
    }
    append(log, A, 2500, 200);
    clean(log);
    check_entries(log, A, 0..2500, 200);
    drop(pin);
    clean(log);
    assert!(is_missing(log, 5));
    check_entries(log, A, 2000..2500, 200);
}

pub fn pin_taken_during_cleaning_is_honored(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Synced).unwrap();
    log.set_liveness(A, LiveSet::new((0..3000).step_by(50), 200));
    append(log, A, 3000, 200);
    wait(|done| log.purge(A, 3000, "p".into(), done)).unwrap();
    let mut pin = None;
    log.clean(&mut || {
        pin = Some(log.pin(A).unwrap());
        Ok(())
    })
    .unwrap();
    assert!(pin.is_some());
    check_entries(log, A, 0..3000, 200);
    drop(pin);
    assert!(clean(log).bytes_freed > 300_000);
    assert!(is_missing(log, 1));
}

pub fn a_memory_group_is_reset_and_restored(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let log = &*opened.log;
    log.open_group(A, Durability::Memory).unwrap();
    log.set_liveness(A, LiveSet::new([], 200));
    append(log, A, 300, 200);
    wait(|done| log.reset(A, 2000, "p".into(), done)).unwrap();
    let bounds = Bounds {
        first: 2000,
        next: 2000,
    };
    assert_eq!((log.bounds(A), log.durable(A)), (bounds, 2000));
    wait(|done| log.restore(A, entries(A, (0..2000).step_by(7)), done)).unwrap();
    wait(|done| log.restore(A, entries(A, [7]), done)).unwrap_err();
    append(log, A, 2100, 200);
    assert_eq!(read_live(log, A, 0..2100).len(), 386);
    assert!(is_missing(log, 1));
    let pin = log.pin(A).unwrap();
    clean(log);
    assert_eq!(read_live(log, A, 0..2100).len(), 386);
    drop(pin);
    clean(log);
    assert_eq!(read_live(log, A, 0..2100).len(), 100);
    check_entries(log, A, 2000..2100, 200);
}

pub fn a_note_is_removed(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    for note in [Note::Installing, Note::Vote] {
        wait(|done| opened.log.set_note(A, note, "x".into(), done)).unwrap();
    }
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(opened.log.note(A, Note::Installing).unwrap(), Some("x".into()));
    wait(|done| opened.log.remove_note(A, Note::Installing, done)).unwrap();
    assert_eq!(opened.log.note(A, Note::Installing).unwrap(), None);
    drop(opened);
    let opened = store.open();
    opened.log.open_group(A, Durability::Synced).unwrap();
    assert_eq!(opened.log.note(A, Note::Installing).unwrap(), None);
    assert_eq!(opened.log.note(A, Note::Vote).unwrap(), Some("x".into()));
}

pub fn scan_reads_a_snapshot_of_the_rows(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let state = &*opened.state;
    let mut batch = Batch::default();
    for group in [1u8, 2, 3] {
        (0..100u8).for_each(|n| batch.put([group, n], vec![n; 50]));
    }
    state.write(batch).unwrap();
    let mut found = Vec::new();
    let mut chunks = 0;
    scan(state, vec![2]..vec![3], 1000, &mut |chunk| {
        // The scan does not see concurrent writes.
        let mut batch = Batch::default();
        batch.delete_range([2], [3]);
        state.write(batch).unwrap();
        found.extend(chunk);
        chunks += 1;
        true
    })
    .unwrap();
    assert_eq!((found.len(), chunks), (100, 5));
    assert!(
        (0..100u8)
            .zip(&found)
            .all(|(n, row)| *row == (vec![2, n].into(), vec![n; 50].into()))
    );
    scan(state, vec![2]..vec![3], 1000, &mut |_| panic!("there are none")).unwrap();
    chunks = 0;
    scan(state, vec![1]..vec![9], 100, &mut |_| {
        chunks += 1;
        chunks < 3
    })
    .unwrap();
    assert_eq!(chunks, 3);
}

pub fn rows_of_a_range_are_replaced(mut store: Box<dyn StoreFactory>) {
    let opened = store.open();
    let state = &*opened.state;
    let mut batch = Batch::default();
    for group in [1u8, 2, 3] {
        (0..100u8).for_each(|n| batch.put([group, n], [n]));
    }
    state.write(batch).unwrap();
    let mut new = RowReplacement::begin(state, vec![2]..vec![3]).unwrap();
    for n in (0..200u8).step_by(2) {
        new.put([2, n], vec![n; 40_000]).unwrap();
    }
    assert_eq!(state.get(&[2, 201]).unwrap(), None);
    new.finish([2, 201], "applied").unwrap();
    let verify = |state: &dyn StateStore| {
        assert_eq!(state.get(&[2, 201]).unwrap(), Some("applied".into()));
        assert_eq!(state.get(&[2, 198]).unwrap(), Some(vec![198; 40_000].into()));
        assert_eq!(state.get(&[2, 1]).unwrap(), None);
        assert_eq!(state.get(&[1, 1]).unwrap(), Some(vec![1].into()));
        assert_eq!(state.get(&[3, 1]).unwrap(), Some(vec![1].into()));
    };
    verify(state);
    drop(opened);
    verify(&*store.open().state);
}
