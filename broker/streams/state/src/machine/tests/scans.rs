//! A scan that runs outside the state lock sees the stream as it was when the scan began.

use std::sync::Arc;

use mainstem_record::{EntryBuilder, Native, Record};
use mainstem_storage::StorageError;

use super::{Harness, with_stream};
use crate::command::{Command, Conditions, ConsumerId, Publish, StreamId};
use crate::machine::cached_read::MAX_REPEATED_MISSES;
use crate::machine::selections::Selections;
use crate::machine::{CacheMiss, Scan, SelectionKey, View};
use crate::matching::Filters;

const STREAM: StreamId = StreamId(0);

pub(super) fn publish(harness: &mut Harness, subjects: &[&str]) {
    let mut entry = EntryBuilder::new(harness.now_ns);
    for subject in subjects {
        let record = Record::Native(Native {
            subject: subject.as_bytes(),
            ..Native::default()
        });
        let conditions = Conditions::default();
        entry.push_with(|out| Publish { conditions, record }.encode(STREAM, out));
    }
    harness.apply(entry);
}

pub(super) fn purge(harness: &mut Harness, filter: &str) {
    let command = Command::Purge {
        stream: STREAM,
        filter: filter.into(),
        below_seq: 0,
        keep: 0,
    };
    let mut entry = EntryBuilder::new(harness.now_ns);
    entry.push_with(|out| command.encode(out));
    harness.apply(entry);
}

/// A stream with one checkpointed message on each of `a.1` to `a.6`.
fn stored() -> Harness {
    let mut harness = with_stream(STREAM);
    publish(&mut harness, &["a.1", "a.2", "a.3", "a.4", "a.5", "a.6"]);
    harness.checkpoint();
    harness
}

fn cheap_count(harness: &Harness, filters: &Filters) -> Option<u64> {
    let count = harness
        .machine
        .with(|view| view.count_if_cheap(STREAM, filters, 1));
    count.unwrap()
}

#[test]
fn a_scan_sees_unwritten_changes_and_no_later_ones() {
    let mut harness = stored();
    publish(&mut harness, &["a.2", "a.7", "b", "b", "b", "b", "b"]);
    purge(&mut harness, "a.3");
    let filters = Filters::new(["a.*"]);
    let machine = Arc::clone(&harness.machine);
    let count = machine.with(|view| view.scan_count(STREAM, &filters, 2)).unwrap();
    let last = machine.with(|view| view.scan_last_seq(STREAM, &filters)).unwrap();
    let subjects = machine.with(|view| view.scan_subjects(STREAM, &filters)).unwrap();
    assert!(matches!(count, Scan::Deferred(_)));
    assert!(matches!(last, Scan::Deferred(_)));
    assert!(matches!(subjects, Scan::Deferred(_)));

    publish(&mut harness, &["a.1", "a.8"]);
    purge(&mut harness, "a.4");
    harness.checkpoint();
    assert_eq!(count.finish().unwrap(), 6);
    assert_eq!(last.finish().unwrap(), Some(8));
    let found = subjects.finish().unwrap();
    let counts: Vec<(u8, u64)> = found
        .iter()
        .map(|(subject, count)| (subject[2], *count))
        .collect();
    assert_eq!(
        counts,
        [(b'1', 1), (b'2', 2), (b'4', 1), (b'5', 1), (b'6', 1), (b'7', 1)]
    );
}

#[test]
fn a_prefix_of_all_subjects_is_counted_without_a_scan() {
    let filters = Filters::new(["a.>"]);
    assert_eq!(cheap_count(&stored(), &filters), Some(6));
    for other in ["a", "a-", "b.1"] {
        let mut harness = stored();
        publish(&mut harness, &[other]);
        assert_eq!(cheap_count(&harness, &filters), None, "{other}");
        harness.checkpoint();
        assert_eq!(cheap_count(&harness, &filters), None, "{other}");
        purge(&mut harness, other);
        assert_eq!(cheap_count(&harness, &filters), Some(6), "{other}");
    }
}

#[test]
fn coverage_is_confirmed_only_if_subjects_added_meanwhile_match() {
    for (added, expected) in [("a.7", Some(7)), ("a.7.x", None)] {
        let mut harness = stored();
        let machine = Arc::clone(&harness.machine);
        let filters = Arc::new(Filters::new(["a.*"]));
        let scan = machine
            .with(|view| view.scan_coverage(STREAM, &filters, 1))
            .unwrap();
        publish(&mut harness, &[added]);
        assert!(scan.finish().unwrap());
        machine.with(|view| view.confirm_coverage(STREAM, &filters));
        assert_eq!(cheap_count(&harness, &filters), expected, "{added}");
        let again = machine
            .with(|view| view.scan_coverage(STREAM, &filters, 1))
            .unwrap();
        assert!(!again.finish().unwrap(), "{added}");
    }
}

/// Like [`stored`], followed by `a.1.x` (7), `a.2.x` (8), `a.1.x` (9) and six messages on `b`.
fn sparse() -> (Harness, Filters) {
    let mut harness = stored();
    publish(&mut harness, &["a.1.x", "a.2.x", "a.1.x"]);
    publish(&mut harness, &["b"; 6]);
    harness.checkpoint();
    (harness, Filters::new(["a.*.x"]))
}

fn missed_selection<R>(harness: &Harness, query: impl FnOnce(&mut View) -> R) -> SelectionKey {
    match harness.machine.read_cached(query).1 {
        Some(CacheMiss::Selection(key)) => key,
        other => panic!("expected a missing selection, got {other:?}"),
    }
}

fn cached<R>(harness: &Harness, query: impl FnOnce(&mut View) -> Result<R, StorageError>) -> R {
    harness.machine.read_cached(query).0.unwrap()
}

#[test]
fn a_selection_answers_sparse_queries_and_follows_changes_during_and_after_its_scan() {
    let (mut harness, filters) = sparse();
    let count = |view: &mut View| view.count_from(STREAM, &filters, 1);
    let last = |view: &mut View| view.last_match(STREAM, &filters);
    let matches = |view: &mut View| -> Result<Vec<u64>, StorageError> {
        let mut found = Vec::new();
        view.next_matches(STREAM, &filters, 1, 10, &mut found)?;
        Ok(found.iter().map(|position| position.seq).collect())
    };
    let key = missed_selection(&harness, count);
    assert_eq!(missed_selection(&harness, last), key);
    assert_eq!(missed_selection(&harness, matches), key);

    let machine = Arc::clone(&harness.machine);
    let change = || {
        publish(&mut harness, &["a.3.x", "a.4.x", "b", "b", "b", "b", "b"]);
        purge(&mut harness, "a.2.x");
        purge(&mut harness, "a.4.x");
        harness.checkpoint();
    };
    machine.fetch_selection_with(&key, change).unwrap();
    assert_eq!(cached(&harness, count), 3);
    assert_eq!(cached(&harness, matches), [7, 9, 16]);
    assert_eq!(cached(&harness, last).unwrap().seq, 16);

    purge(&mut harness, "a.1.x");
    publish(&mut harness, &["a.5.x"]);
    assert_eq!(cached(&harness, count), 2);
    assert_eq!(cached(&harness, matches), [16, 23]);
}

#[test]
fn a_lookup_that_keeps_losing_its_selection_fails_instead_of_scanning_under_the_lock() {
    let (harness, filters) = sparse();
    let lookup = |mut losses: u32| {
        let mut misses = 0;
        let found = harness.machine.lookup(|view| {
            if losses > 0 {
                losses -= 1;
                let (stream, _) = view.stream_and_context(STREAM).unwrap();
                stream.subjects.selections = Selections::default();
            }
            view.count_from(STREAM, &filters, 1).inspect_err(|_| misses += 1)
        });
        (found.ok(), misses)
    };
    let losses = MAX_REPEATED_MISSES + 4;
    assert_eq!(lookup(losses), (Some(3), losses));
    assert_eq!(lookup(u32::MAX), (None, 2 * MAX_REPEATED_MISSES + 1));
}

#[test]
fn a_selection_is_discarded_if_the_stream_is_emptied_during_its_scan() {
    let (mut harness, filters) = sparse();
    let count = |view: &mut View| view.count_from(STREAM, &filters, 1);
    let key = missed_selection(&harness, count);
    let machine = Arc::clone(&harness.machine);
    let change = || {
        purge(&mut harness, "");
        publish(&mut harness, &["a.1.x", "b"]);
    };
    machine.fetch_selection_with(&key, change).unwrap();
    assert_eq!(cached(&harness, count), 1);
}

#[test]
fn initial_sequences_omit_later_messages_and_those_removed_during_the_scan() {
    let (mut harness, _) = sparse();
    let filters = Filters::all();
    let consumer = (STREAM, ConsumerId(1));
    let initial = |view: &mut View| view.initial_seqs(consumer, &filters, 3, 12);
    let key = missed_selection(&harness, initial);
    let machine = Arc::clone(&harness.machine);
    let change = || {
        publish(&mut harness, &["a.4", "c"]);
        purge(&mut harness, "a.5");
    };
    machine.fetch_selection_with(&key, change).unwrap();
    let seqs: Vec<u64> = cached(&harness, initial).iter_from(0).collect();
    assert_eq!(seqs, [3, 4, 6, 8, 9, 12]);
    machine.with(|view| view.release_initial_seqs(consumer));
    assert_eq!(missed_selection(&harness, initial), key);
}

#[test]
fn the_last_messages_of_scanned_subjects_include_those_stored_since() {
    let (mut harness, filters) = sparse();
    let machine = Arc::clone(&harness.machine);
    let scan = machine.with(|view| view.scan_subjects_up_to(STREAM, &filters, 15, 10));
    publish(&mut harness, &["a.2.x", "b", "b", "a.3.x"]);
    let mut subjects = scan.unwrap().unwrap().finish().unwrap();
    assert_eq!(subjects.len(), 2);
    let last = machine.with(|view| {
        let mut from = 16;
        while !view.add_subjects_from(STREAM, &filters, &mut from, &mut subjects)? {}
        view.last_of_each(STREAM, &subjects, 19)
    });
    let seqs: Vec<u64> = last.unwrap().iter().map(|position| position.seq).collect();
    assert_eq!(seqs, [9, 16, 19]);
}

#[test]
fn the_last_match_under_the_lock_is_the_same_if_the_log_lacks_old_messages() {
    let (harness, filters) = sparse();
    let last = |filters: &Filters| {
        let last = harness.machine.with(|view| view.last_match(STREAM, filters));
        last.unwrap()
    };
    let found = last(&filters).unwrap();
    assert_eq!(found.seq, 9);
    assert_eq!(last(&Filters::new(["a.*.y"])), None);
    harness.log.remove(found.index);
    assert_eq!(last(&filters), Some(found));
}

#[test]
fn the_initial_sequences_of_many_consumers_do_not_evict_a_shared_selection() {
    let (harness, filters) = sparse();
    let count = |view: &mut View| view.count_from(STREAM, &filters, 1);
    let key = missed_selection(&harness, count);
    harness.machine.fetch_selection(&key).unwrap();
    for consumer in (1..=20).map(ConsumerId) {
        let initial = |view: &mut View| view.initial_seqs((STREAM, consumer), &filters, 1, 12);
        let key = missed_selection(&harness, initial);
        harness.machine.fetch_selection(&key).unwrap();
        assert!(cached(&harness, initial).iter_from(0).eq([8, 9]));
    }
    assert_eq!(cached(&harness, count), 3);
}

#[test]
fn a_reader_of_dense_matches_crosses_a_gap_without_its_evicted_selection() {
    let mut harness = stored();
    publish(&mut harness, &["a.1.x"; 8]);
    publish(&mut harness, &["b"; 6]);
    publish(&mut harness, &["a.2.x"; 12]);
    harness.checkpoint();
    let filters = Filters::new(["a.*.x"]);
    let matches = |view: &mut View, from: u64| -> Result<Vec<u64>, StorageError> {
        let mut found = Vec::new();
        view.next_matches(STREAM, &filters, from, 8, &mut found)?;
        Ok(found.iter().map(|position| position.seq).collect())
    };
    let key = missed_selection(&harness, |view| matches(view, 1));
    harness.machine.fetch_selection(&key).unwrap();
    assert_eq!(cached(&harness, |view| matches(view, 1)), Vec::from_iter(7..=14));
    harness.machine.with(|view| {
        let (stream, _) = view.stream_and_context(STREAM).unwrap();
        stream.subjects.selections = Selections::default();
    });
    assert_eq!(
        cached(&harness, |view| matches(view, 15)),
        Vec::from_iter(21..=28)
    );
}
