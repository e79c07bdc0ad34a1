//! Tests of how a Raft group's time and its message timestamps are corrected after a clock was wrong.

use super::*;
use crate::command::{SourceSeq, TimeChange, UnconfirmedStep};

const STREAM: StreamId = StreamId(0);
const NOW: u64 = 1 << 50;
const YEAR: u64 = 1 << 40;

fn harness() -> Harness {
    let mut harness = Harness::new();
    harness.command(&Command::CreateStream {
        stream: STREAM,
        account: "A".into(),
        config: config(0, STREAM),
    });
    harness
}

fn publish(harness: &mut Harness, at_ns: u64, msg_id: &[u8]) -> Outcome {
    let mut entry = EntryBuilder::new(at_ns);
    let record = Record::Native(Native {
        subject: b"a",
        ..Native::default()
    });
    let conditions = Conditions {
        msg_id,
        ..Conditions::default()
    };
    entry.push_with(|out| Publish { conditions, record }.encode(STREAM, out));
    harness.apply(entry).remove(0)
}

fn publish_all(harness: &mut Harness, times_ns: &[u64]) {
    for at_ns in times_ns {
        publish(harness, *at_ns, b"");
    }
}

fn propose(harness: &mut Harness, at_ns: u64, command: &Command) -> Outcome {
    let mut entry = EntryBuilder::new(at_ns);
    entry.push_with(|out| command.encode(out));
    harness.apply(entry).remove(0)
}

/// Sets the group's time back, so that messages with later timestamps get the timestamp `at_ns`.
fn rewind(harness: &mut Harness, at_ns: u64) {
    propose(
        harness,
        at_ns + 1,
        &Command::SetTime(TimeChange::Rewind { to_ns: at_ns + 1 }),
    );
}

/// The timestamps of all messages, which must be the same after a restart.
fn timestamps(harness: &mut Harness) -> Vec<u64> {
    let read = |view: &mut View| {
        let mut positions = Vec::new();
        view.next_matches(STREAM, &Filters::all(), 1, 100, &mut positions)
            .unwrap();
        let last = view.last_of_subject(STREAM, b"a").unwrap();
        assert_eq!(last.as_ref(), positions.last());
        assert_eq!(last.unwrap().timestamp_ns, view.stream(STREAM).unwrap().last_ns);
        positions
            .iter()
            .map(|position| position.timestamp_ns)
            .collect::<Vec<_>>()
    };
    let before = harness.machine.with(read);
    harness.checkpoint();
    harness.reopen();
    assert_eq!(harness.machine.with(read), before);
    before
}

#[test]
fn messages_from_the_future_age_from_the_rewind() {
    let harness = &mut harness();
    publish_all(
        harness,
        &[NOW - 20, NOW - 10, NOW + YEAR, NOW - 5, NOW - 4, NOW - 3],
    );
    rewind(harness, NOW);
    publish_all(harness, &[NOW + 10]);
    assert_eq!(
        timestamps(harness),
        [NOW - 20, NOW - 10, NOW, NOW, NOW, NOW, NOW + 10]
    );
    assert_eq!(
        harness
            .machine
            .with(|view| view.seq_at_time(STREAM, NOW + 1))
            .unwrap(),
        7
    );
    let expire = Command::Expire {
        stream: STREAM,
        before_ns: NOW + 1,
    };
    while matches!(propose(harness, NOW + 20, &expire), Outcome::Partial { .. }) {}
    assert_eq!(
        harness
            .machine
            .with(|view| view.stream(STREAM).unwrap().first_seq),
        7
    );
}

#[test]
fn message_id_from_the_future_lasts_one_window_after_the_rewind() {
    let harness = &mut harness();
    publish(harness, NOW + YEAR, b"id");
    rewind(harness, NOW);
    assert_eq!(publish(harness, NOW + 49, b"id"), Outcome::Duplicate { seq: 1 });
    assert_eq!(publish(harness, NOW + 50, b"id"), Outcome::Stored { seq: 2 });
    assert_eq!(publish(harness, NOW + 51, b"id"), Outcome::Duplicate { seq: 2 });
    publish(harness, NOW + 200, b"other");
    let first_bucket = |view: &mut View| view.stream(STREAM).unwrap().msg_ids.buckets[0].0;
    assert_eq!(harness.machine.with(first_bucket), NOW + 50);
}

#[test]
fn rewinds_by_a_clock_that_was_behind_are_undone_when_it_is_right_again() {
    let harness = &mut harness();
    publish_all(harness, &[NOW - 20, NOW - 10]);
    rewind(harness, NOW - YEAR);
    publish_all(harness, &[NOW - YEAR + 500]);
    rewind(harness, NOW - YEAR - 100);
    assert_eq!(timestamps(harness), [NOW - YEAR - 100; 3]);
    publish_all(harness, &[NOW - YEAR, NOW]);
    assert_eq!(timestamps(harness), [NOW - 20, NOW - 10, NOW, NOW, NOW]);
}

#[test]
fn rewind_and_its_undoing_each_count_as_a_new_correction() {
    let harness = &mut harness();
    publish_all(harness, &[NOW]);
    let untouched = harness.machine.with(|view| view.last_correction_index(STREAM));
    rewind(harness, NOW - YEAR);
    let rewound = harness.machine.with(|view| view.last_correction_index(STREAM));
    publish_all(harness, &[NOW]);
    let undone = harness.machine.with(|view| view.last_correction_index(STREAM));
    assert_eq!(untouched, 0);
    assert!(rewound > 0);
    assert!(undone > rewound);
}

#[test]
fn rewind_stays_if_time_passes_gradually() {
    let harness = &mut harness();
    publish_all(harness, &[NOW + 1000]);
    rewind(harness, NOW);
    publish_all(harness, &[NOW + 400, NOW + 800, NOW + 1200, NOW + YEAR]);
    assert_eq!(
        timestamps(harness),
        [NOW, NOW + 400, NOW + 800, NOW + 1200, NOW + YEAR]
    );
}

#[test]
fn messages_stored_while_a_step_was_unconfirmed_do_not_age_by_it_or_count_as_new() {
    let harness = &mut harness();
    publish_all(harness, &[NOW - 20, NOW, NOW + 10]);
    let advance = TimeChange::Advance {
        to_ns: NOW + YEAR,
        late_ns: (NOW, NOW + 30),
    };
    propose(harness, NOW + YEAR, &Command::SetTime(advance));
    assert_eq!(timestamps(harness), [NOW - 20, NOW + YEAR, NOW + YEAR]);
    let forwarded = SourceSeq {
        seq: 3,
        stored_ns: NOW + 10,
    };
    let trace = harness.machine.with(|view| view.trace(STREAM, forwarded, true));
    assert_eq!(trace.unwrap(), crate::machine::Trace::Found);
}

#[test]
fn unconfirmed_step_survives_a_restart_until_its_messages_are_corrected_in_order() {
    let harness = &mut harness();
    let unconfirmed = UnconfirmedStep {
        late_ns: (NOW, NOW + 30),
        step_ns: YEAR,
    };
    publish_all(harness, &[NOW - 20, NOW]);
    propose(
        harness,
        NOW + 1,
        &Command::SetTime(TimeChange::UnconfirmedStep(Some(unconfirmed))),
    );
    publish_all(harness, &[NOW + 10, NOW + YEAR]);
    assert_eq!(timestamps(harness), [NOW - 20, NOW, NOW + 10, NOW + YEAR]);
    assert_eq!(
        harness.machine.with(|view| view.unconfirmed_step()),
        Some(unconfirmed)
    );
    let advance = TimeChange::Advance {
        to_ns: NOW + YEAR + 5,
        late_ns: unconfirmed.late_ns,
    };
    propose(harness, NOW + YEAR + 5, &Command::SetTime(advance));
    assert_eq!(
        timestamps(harness),
        [NOW - 20, NOW + YEAR, NOW + YEAR, NOW + YEAR]
    );
    assert_eq!(harness.machine.with(|view| view.unconfirmed_step()), None);
}

#[test]
fn four_ticks_keep_an_idle_group_from_undoing_a_rewind() {
    let harness = &mut harness();
    publish_all(harness, &[NOW + YEAR]);
    rewind(harness, NOW);
    for _ in 0..4 {
        let to_ns = harness.machine.with(|view| view.next_tick_ns()).unwrap();
        let tick = TimeChange::Advance {
            to_ns,
            late_ns: (u64::MAX, u64::MAX),
        };
        propose(harness, to_ns, &Command::SetTime(tick));
    }
    assert_eq!(harness.machine.with(|view| view.next_tick_ns()), None);
    publish_all(harness, &[NOW + 3 * YEAR]);
    assert_eq!(timestamps(harness), [NOW, NOW + 3 * YEAR]);
}

#[test]
fn many_rewinds_keep_timestamps_ascending_and_out_of_the_future() {
    let harness = &mut harness();
    for round in 1..=40 {
        publish_all(harness, &[NOW + YEAR / 4 * (round % 2) + round * 1000 + 100]);
        rewind(harness, NOW + round * 1000);
    }
    let timestamps = timestamps(harness);
    assert!(
        timestamps.is_sorted() && timestamps[39] == NOW + 40_000,
        "{timestamps:?}"
    );
}
