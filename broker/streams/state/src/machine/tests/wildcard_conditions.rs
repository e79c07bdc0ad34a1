//! Checking a publish's expected last sequence against a wildcard takes bounded work. It is correct, or asks for a retry.

use mainstem_record::{EntryBuilder, Native, Record};

use super::scans::{publish, purge};
use super::{Harness, with_stream};
use crate::command::{Conditions, LastMatch, Outcome, Publish, PublishGroup, Storable, StreamId};
use crate::error::Error;
use crate::machine::wildcard_condition::{MIN_SUBJECTS, RECORDS_PER_ENTRY, SUBJECTS_PER_ENTRY};
use crate::machine::{CacheMiss, View};

const STREAM: StreamId = StreamId(0);
const WIDE: &str = "a.*.x";
const UNDECIDED: Outcome = Outcome::Refused(Error::UNDECIDED);

/// A stream with `a.1.x` (1) and `a.2.x` (2), then `others` more subjects below `a`, and five messages on `b`.
fn with_subjects(others: u64) -> Harness {
    let mut harness = with_stream(STREAM);
    harness.is_stepped = true;
    publish(&mut harness, &["a.1.x", "a.2.x"]);
    for number in 0..others {
        publish(&mut harness, &[format!("a.{number}").as_str()]);
    }
    publish(&mut harness, &["b"; 5]);
    harness
}

fn push_expecting(entry: &mut EntryBuilder, filter: &str, seq: u64) {
    let conditions = Conditions {
        expected_subject: Some(filter.as_bytes()),
        expected_last_subject_seq: Some(seq),
        ..Conditions::default()
    };
    let record = Record::Native(Native {
        subject: b"c",
        ..Native::default()
    });
    entry.push_with(|out| Publish { conditions, record }.encode(STREAM, out));
}

/// Returns the filter's last sequence as a conditional publish sees it; `None` if the search runs out of budget. Stores nothing.
fn last_seq(harness: &mut Harness, filter: &str, hint: Option<&LastMatch>) -> Option<u64> {
    let mut entry = EntryBuilder::new(harness.now_ns);
    push_expecting(&mut entry, filter, u64::MAX);
    if let Some(hint) = hint {
        entry.push_with(|out| hint.encode(out));
    }
    match harness.apply(entry).remove(0) {
        Outcome::Refused(Error::WrongLastSequence { last }) => Some(last),
        outcome => {
            assert_eq!(outcome, UNDECIDED);
            None
        }
    }
}

fn hint(harness: &Harness, filter: &str) -> LastMatch {
    let machine = &harness.machine;
    machine
        .lookup(|view| view.prepare_last_match_hint(STREAM, filter.as_bytes()))
        .unwrap();
    machine
        .with(|view| view.last_match_hint(STREAM, filter.as_bytes()))
        .unwrap()
}

/// The numbers of subjects and records visited to check the last log entry's wildcard conditions.
fn work(harness: &Harness) -> (u64, u64) {
    harness
        .machine
        .with(|view| (view.cx.searches.subjects, view.cx.searches.records))
}

#[test]
fn an_entry_visits_a_bounded_number_of_subjects_and_still_decides_a_narrow_wildcard() {
    let mut harness = with_subjects(100);
    let mut entry = EntryBuilder::new(harness.now_ns);
    for _ in 0..3 {
        push_expecting(&mut entry, WIDE, 2);
    }
    push_expecting(&mut entry, "a.1.*", 1);
    let mut outcomes = harness.apply(entry);
    assert!(matches!(outcomes.pop(), Some(Outcome::Entry(_))));
    assert_eq!(
        outcomes,
        [UNDECIDED, UNDECIDED, UNDECIDED, Outcome::Stored { seq: 108 }]
    );
    assert!(work(&harness).0 <= SUBJECTS_PER_ENTRY + 1 + 3 * (MIN_SUBJECTS + 1));

    harness.is_stepped = false;
    assert_eq!(last_seq(&mut harness, WIDE, None), Some(2));
}

#[test]
fn replicas_decide_alike_whatever_they_have_cached() {
    for (others, expected) in [(SUBJECTS_PER_ENTRY - 2, Some(2)), (SUBJECTS_PER_ENTRY - 1, None)] {
        let mut harness = with_subjects(others);
        publish(&mut harness, &["a.gone", "b", "b", "b", "b"]);
        harness.checkpoint();
        purge(&mut harness, "a.gone");
        publish(&mut harness, &["a.0"]);
        assert_eq!(last_seq(&mut harness, WIDE, None), expected);
        harness.checkpoint();
        harness.reopen();
        assert_eq!(last_seq(&mut harness, WIDE, None), expected);
        hint(&harness, WIDE);
        assert_eq!(last_seq(&mut harness, WIDE, None), expected);
    }
}

#[test]
fn a_hint_is_found_without_the_lock_and_gives_way_to_later_changes() {
    let mut harness = with_subjects(100);
    harness.checkpoint();
    let prepare = |view: &mut View| view.prepare_last_match_hint(STREAM, WIDE.as_bytes());
    let missed = harness.machine.read_cached(prepare).1;
    assert!(matches!(missed, Some(CacheMiss::Selection(_))));
    let first = hint(&harness, WIDE);
    assert_eq!(last_seq(&mut harness, WIDE, Some(&first)), Some(2));
    assert_eq!(work(&harness), (0, 0));
    assert_eq!(last_seq(&mut harness, "a.*.y", Some(&first)), None);
    let none = hint(&harness, "a.*.y");
    assert_eq!(last_seq(&mut harness, "a.*.y", Some(&none)), Some(0));

    publish(&mut harness, &["a.3.x", "b", "b", "b", "b", "b"]);
    assert_eq!(last_seq(&mut harness, WIDE, Some(&first)), Some(108));
    purge(&mut harness, "a.3.x");
    assert_eq!(last_seq(&mut harness, WIDE, Some(&first)), Some(2));
    purge(&mut harness, "a.2.x");
    assert_eq!(last_seq(&mut harness, WIDE, Some(&first)), None);

    let second = hint(&harness, WIDE);
    assert_eq!(last_seq(&mut harness, WIDE, Some(&second)), Some(1));
    publish(&mut harness, &["b"; 50]);
    assert_eq!(last_seq(&mut harness, WIDE, Some(&second)), None);
    assert_eq!(work(&harness).1, RECORDS_PER_ENTRY);

    let third = hint(&harness, WIDE);
    purge(&mut harness, "a.1.x");
    assert_eq!(last_seq(&mut harness, WIDE, Some(&third)), Some(0));
}

#[test]
fn an_atomic_batch_with_an_undecided_message_stores_nothing() {
    let mut harness = with_subjects(100);
    let group = PublishGroup {
        count: 2,
        is_atomic: true,
    };
    let batch = |harness: &Harness| {
        let mut entry = EntryBuilder::new(harness.now_ns);
        entry.push_with(|out| group.encode_for(STREAM, out));
        push_expecting(&mut entry, "a.1.*", 1);
        push_expecting(&mut entry, WIDE, 2);
        entry
    };
    let entry = batch(&harness);
    assert_eq!(harness.apply(entry)[1..3], [UNDECIDED, UNDECIDED]);
    let mut entry = batch(&harness);
    entry.push_with(|out| hint(&harness, WIDE).encode(out));
    assert_eq!(
        harness.apply(entry)[1..3],
        [Outcome::Stored { seq: 108 }, Outcome::Stored { seq: 109 }]
    );
}
