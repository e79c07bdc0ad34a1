//! A deferred scan has the result of the moment at which it began.

use std::sync::Arc;

use mainstem_record::{EntryBuilder, Native, Record};

use super::{Harness, with_stream};
use crate::command::{Command, Conditions, Publish, StreamId};
use crate::machine::Scan;
use crate::matching::Filters;

const STREAM: StreamId = StreamId(0);

fn publish(harness: &mut Harness, subjects: &[&str]) {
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

fn purge(harness: &mut Harness, filter: &str) {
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
