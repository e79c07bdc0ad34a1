//! The state machine gives the same results when the log entries of its messages are damaged.

use std::sync::atomic::Ordering;

use super::*;
use crate::command::{Timed, TimedAction};

const STREAM: StreamId = StreamId(0);

fn set_damaged(harness: &Harness, is_damaged: bool) {
    harness.log.2.store(is_damaged, Ordering::Relaxed);
}

fn apply_command(harness: &mut Harness, command: &Command) -> Outcome {
    let mut entry = EntryBuilder::new(1);
    entry.push_with(|out| command.encode(out));
    harness.apply(entry).remove(0)
}

/// Checks that each log entry contains the live messages reported for it, and that together they match the reference model.
fn check_spans(harness: &Harness) {
    let mut found = Vec::new();
    for index in 1..=harness.index {
        for span in harness
            .machine
            .live_spans(index..index + 1)
            .unwrap()
            .into_values()
            .flatten()
        {
            assert!(span.is_in(&harness.machine.entry(index).unwrap(), false));
            found.extend(span.seqs.map(|seq| (span.stream, seq)));
        }
    }
    found.sort_unstable();
    let streams = harness.model.streams.iter();
    let expected = streams.flat_map(|(id, stream)| stream.messages.keys().map(|seq| (*id, *seq)));
    assert_eq!(found, expected.collect::<Vec<_>>());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn apply_matches_the_model_without_a_readable_log(steps in prop::collection::vec(step(), 1..100), is_stepped: bool) {
        let mut harness = start(&steps, is_stepped);
        set_damaged(&harness, true);
        for number in 0..steps.len() {
            take_step(&mut harness, &steps[number..]);
        }
        set_damaged(&harness, false);
        harness.check(3);
        harness.clean();
        check_spans(&harness);
    }
}

#[test]
fn a_copy_that_lacks_a_needed_record_is_rejected() {
    let mut harness = with_stream(STREAM);
    harness.apply(one_message_per_subject(STREAM, 3));
    let index = harness.index;
    let copy = record::strip(&harness.entries[&index], |ordinal, _| ordinal != 1)
        .unwrap()
        .unwrap();
    let is_good = |harness: &Harness| {
        harness.machine.live_spans(0..9).unwrap()[&index]
            .iter()
            .all(|span| span.is_in(&copy, true))
    };
    assert!(!is_good(&harness));
    apply_command(
        &mut harness,
        &Command::DiscardMessages {
            stream: STREAM,
            ranges: vec![(2, 2)],
        },
    );
    assert!(is_good(&harness));
}

#[test]
fn an_entry_that_needs_damaged_headers_resumes_after_the_repair() {
    let mut harness = with_stream(STREAM);
    harness.apply(one_message_per_subject(STREAM, 3));
    let config = StreamConfig {
        allow_msg_ttl: true,
        ..config(0, STREAM)
    };
    apply_command(
        &mut harness,
        &Command::UpdateStream {
            stream: STREAM,
            config,
        },
    );
    let mut entry = one_message_per_subject(STREAM, 1);
    entry.push_with(|out| {
        Timed {
            seq: 1,
            action: TimedAction::Index,
            record: None,
        }
        .encode(STREAM, out)
    });
    let entry = entry.finish();
    set_damaged(&harness, true);
    for _ in 0..2 {
        assert!(
            harness
                .machine
                .apply(harness.index + 1, &entry)
                .unwrap_err()
                .is_damage()
        );
    }
    set_damaged(&harness, false);
    assert_eq!(
        outcomes(&harness.machine, harness.index + 1, &entry),
        [Outcome::Stored { seq: 4 }, Outcome::Done { removed: 0 }]
    );
}

#[test]
fn only_the_latest_erasures_stay_listed() {
    let mut harness = with_stream(STREAM);
    for _ in 0..5 {
        harness.apply(one_message_per_subject(STREAM, 1));
    }
    for seq in [5, 5, 1, 9, 2, 4] {
        apply_command(&mut harness, &Command::EraseMessage { stream: STREAM, seq });
    }
    harness.checkpoint();
    harness.reopen();
    assert_eq!(harness.machine.erasure_count(), 4);
    assert_eq!(
        harness.machine.entries_to_erase(1, 4).unwrap(),
        Some(vec![2..3, 3..4, 5..6])
    );
    assert_eq!(harness.machine.entries_to_erase(0, 4).unwrap(), None);
}
