//! Forwarding marks, and shared messages with conditions.

use super::moving::{apply_until_done, move_to_new_machine};
use super::*;
use crate::command::{Cycle, ForwardingLink, Share, SourceSeq, TimeChange};
use crate::config::{Discard, Republish, SubjectTransform};
use crate::error::{Error, StoreRefusal};
use crate::keys::outbox::OutboxRow;
use crate::machine::Trace;

const STREAM: StreamId = StreamId(0);

/// Creates two streams that each fit two small messages.
fn harness() -> Harness {
    let mut harness = Harness::new();
    for stream in [STREAM, StreamId(1)] {
        let config = StreamConfig {
            max_msgs: 2,
            max_bytes: 500,
            discard: Discard::New,
            duplicate_window_ns: i64::MAX,
            ..config(0, STREAM)
        };
        harness.command(&Command::CreateStream {
            stream,
            account: "A".into(),
            config,
        });
    }
    harness
}

fn entry(harness: &Harness, conditions: Conditions<'_>, payload: &[u8]) -> EntryBuilder {
    let mut entry = EntryBuilder::new(harness.now_ns);
    let record = Record::Native(Native {
        subject: b"a",
        payload,
        ..Native::default()
    });
    entry.push_with(|out| Publish { conditions, record }.encode(STREAM, out));
    entry
}

fn forward(harness: &mut Harness, previous: u64, seq: u64, payload: &[u8]) -> Outcome {
    forward_at(harness, 1, [previous, seq], payload)
}

fn forward_at(harness: &mut Harness, stored_ns: u64, seqs: [u64; 2], payload: &[u8]) -> Outcome {
    let [previous, seq] = seqs.map(|seq| SourceSeq {
        seq,
        stored_ns: if seq == 0 { 0 } else { stored_ns },
    });
    let link = Some(ForwardingLink {
        source: StreamId(9),
        previous,
        seq,
    });
    harness
        .apply(entry(
            harness,
            Conditions {
                link,
                ..Conditions::default()
            },
            payload,
        ))
        .remove(0)
}

#[test]
fn a_message_does_not_overtake_a_refused_one() {
    let harness = &mut harness();
    assert_eq!(forward(harness, 0, 10, b""), Outcome::Stored { seq: 1 });
    assert_eq!(forward(harness, 10, 20, b""), Outcome::Stored { seq: 2 });
    assert_eq!(
        forward(harness, 20, 30, b""),
        Outcome::Refused(Error::StoreFailed(StoreRefusal::MaxMsgs))
    );
    apply_until_done(
        harness,
        &Command::DeleteMessage {
            stream: STREAM,
            seq: 1,
        },
    );
    assert_eq!(
        forward(harness, 30, 40, b""),
        Outcome::Refused(Error::WrongLastSequence { last: 20 })
    );
    assert_eq!(forward(harness, 0, 20, b""), Outcome::Duplicate { seq: 2 });
    assert_eq!(forward(harness, 20, 30, b""), Outcome::Stored { seq: 3 });
}

#[test]
fn a_message_that_never_fits_blocks_nothing() {
    let harness = &mut harness();
    assert_eq!(
        forward(harness, 0, 1, &[0; 501]),
        Outcome::Refused(Error::MessageTooLarge)
    );
    assert_eq!(forward(harness, 1, 2, b""), Outcome::Stored { seq: 1 });
}

#[test]
fn marks_survive_a_restart_and_a_move() {
    let mut harness = harness();
    forward(&mut harness, 0, 5, b"");
    harness.clean();
    harness.reopen();
    let harness = &mut move_to_new_machine(harness, STREAM, 1);
    assert_eq!(forward(harness, 0, 5, b""), Outcome::Duplicate { seq: 1 });
    assert_eq!(forward(harness, 5, 6, b""), Outcome::Stored { seq: 2 });
}

#[test]
fn a_lowered_mark_admits_messages_again() {
    let harness = &mut harness();
    forward(harness, 0, 5, b"");
    let command = Command::SetMark {
        stream: STREAM,
        source: StreamId(9),
        seq: SourceSeq { seq: 3, stored_ns: 1 },
    };
    apply_until_done(harness, &command);
    assert_eq!(forward(harness, 0, 3, b""), Outcome::Duplicate { seq: 1 });
    assert_eq!(forward(harness, 3, 4, b""), Outcome::Stored { seq: 2 });
}

#[test]
fn full_outbox_accepts_messages_passing_through_a_cycle_and_drops_returning_ones() {
    let mut harness = Harness::new();
    let config = StreamConfig {
        republish: Some(Republish {
            transform: SubjectTransform::new("a", "b"),
            headers_only: false,
        }),
        ..config(0, STREAM)
    };
    harness.command(&Command::CreateStream {
        stream: STREAM,
        account: "A".into(),
        config,
    });
    assert_eq!(
        forward(&mut harness, 0, 1, &vec![0; 32 << 20]),
        Outcome::Stored { seq: 1 }
    );
    let at = |seq| SourceSeq { seq, stored_ns: 1 };
    for (cycle, seq, outcome) in [
        (Cycle::None, 2, Outcome::Refused(Error::TooManyRequests)),
        (Cycle::Returning, 2, Outcome::Refused(Error::IN_CYCLE)),
        (Cycle::Passing, 3, Outcome::Stored { seq: 2 }),
    ] {
        let link = Some(ForwardingLink {
            source: StreamId(9),
            previous: at(seq - 1),
            seq: at(seq),
        });
        let entry = entry(
            &harness,
            Conditions {
                link,
                cycle,
                ..Conditions::default()
            },
            b"",
        );
        assert_eq!(harness.apply(entry), [outcome]);
    }
}

#[test]
fn each_stream_deduplicates_a_shared_message_independently() {
    let mut harness = harness();
    let mut encoded = Vec::new();
    let conditions = Conditions {
        msg_id: b"id",
        ..Conditions::default()
    };
    conditions.encode(&mut encoded);
    harness.apply(entry(&harness, conditions, b"x"));
    for second in [Outcome::Stored { seq: 1 }, Outcome::Duplicate { seq: 1 }] {
        let mut entry = entry(&harness, conditions, b"x");
        entry.push_with(|out| {
            Share {
                distance: 1,
                subject: b"b",
                conditions: &encoded,
            }
            .encode(StreamId(1), out)
        });
        assert_eq!(harness.apply(entry), [Outcome::Duplicate { seq: 1 }, second]);
    }
}

#[test]
fn reused_source_sequence_with_a_later_timestamp_is_not_a_duplicate() {
    let harness = &mut harness();
    forward(harness, 0, 9, b"");
    assert_eq!(
        forward_at(harness, 2, [4, 5], b""),
        Outcome::Refused(Error::WrongLastSequence { last: 9 })
    );
    assert_eq!(forward(harness, 0, 3, b""), Outcome::Duplicate { seq: 1 });
    assert_eq!(forward_at(harness, 2, [0, 4], b""), Outcome::Stored { seq: 2 });
    assert_eq!(forward_at(harness, 2, [0, 4], b""), Outcome::Duplicate { seq: 2 });
}

const NOW: u64 = 1 << 50;
const FUTURE: u64 = NOW + (1 << 40);

fn rewind(harness: &mut Harness) {
    harness.now_ns = NOW;
    let mut entry = EntryBuilder::new(NOW);
    entry.push_with(|out| Command::SetTime(TimeChange::Rewind { to_ns: NOW }).encode(out));
    harness.apply(entry);
}

fn publish_at(harness: &mut Harness, at_ns: u64, msg_id: &[u8]) -> Outcome {
    harness.now_ns = at_ns;
    let conditions = Conditions {
        msg_id,
        ..Conditions::default()
    };
    harness.apply(entry(harness, conditions, b"")).remove(0)
}

fn trace(harness: &mut Harness, seq: u64, stored_ns: u64) -> Trace {
    let position = SourceSeq { seq, stored_ns };
    let trace = |view: &mut View| view.trace(STREAM, position, true);
    harness.machine.with(trace).unwrap()
}

#[test]
fn mark_drops_a_time_from_the_future_only_in_format_6() {
    for (is_stepped, stored_ns) in [(false, FUTURE), (true, NOW)] {
        let harness = &mut harness();
        harness.is_stepped = is_stepped;
        harness.now_ns = NOW;
        forward_at(harness, FUTURE, [0, 8], b"");
        assert_eq!(forward_at(harness, NOW, [8, 9], b""), Outcome::Stored { seq: 2 });
        let mark = |view: &mut View| view.source_position(STREAM, Some(StreamId(9)));
        let expected = SourceSeq { seq: 9, stored_ns };
        assert_eq!(harness.machine.with(mark).unwrap(), Some(expected));
    }
}

#[test]
fn position_holds_only_in_the_stream_that_stored_its_message() {
    let harness = &mut harness();
    publish_at(harness, NOW, b"");
    publish_at(harness, NOW + 10, b"");
    assert_eq!(trace(harness, 2, NOW + 10), Trace::Found);
    assert_eq!(trace(harness, 1, NOW + 10), Trace::Found, "lowered");
    assert_eq!(trace(harness, 2, NOW), Trace::Earlier);
    for (seq, stored_ns) in [(2, NOW + 9), (2, NOW + 11), (1, FUTURE), (3, NOW + 11), (2, 0)] {
        assert_eq!(trace(harness, seq, stored_ns), Trace::Lost, "{seq} {stored_ns}");
    }
}

#[test]
fn correction_neither_hides_a_recreation_nor_feigns_one() {
    let mut harness = harness();
    publish_at(&mut harness, FUTURE, b"");
    publish_at(&mut harness, FUTURE + 2, b"");
    rewind(&mut harness);
    assert_eq!(trace(&mut harness, 1, FUTURE), Trace::Found);
    assert_eq!(trace(&mut harness, 2, NOW - 1), Trace::Found);
    for stored_ns in [FUTURE - 1, FUTURE + 1, FUTURE + 3] {
        assert_eq!(trace(&mut harness, 2, stored_ns), Trace::Lost);
    }
    let moved = &mut move_to_new_machine(harness, STREAM, 1);
    let position = SourceSeq {
        seq: 2,
        stored_ns: NOW - 1,
    };
    let found = moved.machine.with(|view| view.trace(STREAM, position, false));
    assert_eq!(found.unwrap(), Trace::Found);
}

#[test]
fn timestamp_that_several_entries_share_proves_nothing_if_the_tail_can_be_lost() {
    let harness = &mut harness();
    publish_at(harness, FUTURE, b"");
    publish_at(harness, NOW, b"");
    assert_eq!(trace(harness, 1, FUTURE), Trace::Found);
    assert_eq!(trace(harness, 2, FUTURE), Trace::Lost);
    assert_eq!(trace(harness, 3, FUTURE), Trace::Lost);
}

#[test]
fn removed_message_is_found_while_it_is_in_the_outbox() {
    let mut harness = republishing_harness();
    publish_at(&mut harness, NOW, b"");
    publish_at(&mut harness, NOW + 10, b"");
    let moved = &mut move_to_new_machine(harness, STREAM, 1);
    publish_at(moved, NOW + 20, b"");
    assert_eq!(trace(moved, 1, NOW), Trace::Found);
    assert_eq!(trace(moved, 1, NOW + 1), Trace::Removed);
}

#[test]
fn removed_message_proves_nothing_while_its_timestamp_is_shared() {
    let harness = &mut republishing_harness();
    for at_ns in [FUTURE, NOW, NOW + 1] {
        publish_at(harness, at_ns, b"");
    }
    assert_eq!(trace(harness, 2, FUTURE), Trace::Lost);
}

#[test]
fn shared_timestamp_of_a_removed_message_proves_nothing_after_the_clock_has_reached_it() {
    let mut harness = republishing_harness();
    harness.is_stepped = true;
    for at_ns in [FUTURE, NOW, FUTURE + (1 << 30)] {
        publish_at(&mut harness, at_ns, b"");
    }
    let rows = harness.machine.with(|view| view.outbox(STREAM, 0)).unwrap();
    let shared_ns = OutboxRow::decode(&rows[1].1).unwrap().timestamp_ns;
    assert!(shared_ns - FUTURE < 1 << 20, "{shared_ns}");
    assert_eq!(trace(&mut harness, 2, shared_ns), Trace::Lost);
    let moved = &mut move_to_new_machine(harness, STREAM, 1);
    publish_at(moved, FUTURE + (1 << 31), b"");
    assert_eq!(trace(moved, 2, shared_ns), Trace::Lost);
    assert_eq!(trace(moved, 1, FUTURE), Trace::Found);
}

/// Creates a stream that keeps one message, and republishes all.
fn republishing_harness() -> Harness {
    let mut harness = Harness::new();
    let config = StreamConfig {
        max_msgs: 1,
        republish: Some(Republish {
            transform: SubjectTransform::new("a", "b"),
            headers_only: false,
        }),
        ..config(0, STREAM)
    };
    harness.command(&Command::CreateStream {
        stream: STREAM,
        account: "A".into(),
        config,
    });
    harness
}

#[test]
fn id_and_outbox_row_of_a_removed_message_age_from_the_rewind() {
    let mut harness = republishing_harness();
    publish_at(&mut harness, FUTURE, b"id");
    publish_at(&mut harness, FUTURE, b"");
    rewind(&mut harness);
    assert_eq!(
        publish_at(&mut harness, NOW + 10, b"id"),
        Outcome::Duplicate { seq: 1 }
    );
    let check_outbox = |harness: &Harness| {
        let rows = harness.machine.with(|view| view.outbox(STREAM, 0)).unwrap();
        assert_eq!(OutboxRow::decode(&rows[0].1).unwrap().timestamp_ns, NOW - 1);
    };
    check_outbox(&harness);
    assert_eq!(
        publish_at(&mut harness, NOW + 50, b"id"),
        Outcome::Stored { seq: 3 }
    );
    let moved = &mut move_to_new_machine(harness, STREAM, 1);
    check_outbox(moved);
    assert_eq!(publish_at(moved, NOW + 60, b"id"), Outcome::Duplicate { seq: 3 });
}
