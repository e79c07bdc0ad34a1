//! Forwarding marks, and shared messages with conditions.

use super::moving::{move_over, tell};
use super::*;
use crate::command::{Cycle, Link, Share, SourceSeq};
use crate::config::{Discard, Republish, SubjectTransform};
use crate::error::{Error, StoreRefusal};

const STREAM: StreamId = StreamId(0);

/// Creates two streams that each fit two small messages.
fn bench() -> Bench {
    let mut bench = Bench::new();
    for stream in [STREAM, StreamId(1)] {
        let config = StreamConfig {
            max_msgs: 2,
            max_bytes: 500,
            discard: Discard::New,
            duplicate_window_ns: i64::MAX,
            ..config(0, STREAM)
        };
        bench.command(&Command::CreateStream {
            stream,
            account: "A".into(),
            config,
        });
    }
    bench
}

fn entry(bench: &Bench, conditions: Conditions<'_>, payload: &[u8]) -> EntryBuilder {
    let mut entry = EntryBuilder::new(bench.now_ns);
    let record = Record::Native(Native {
        subject: b"a",
        payload,
        ..Native::default()
    });
    entry.push_with(|out| Publish { conditions, record }.encode(STREAM, out));
    entry
}

fn forward(bench: &mut Bench, previous: u64, seq: u64, payload: &[u8]) -> Outcome {
    forward_at(bench, 1, [previous, seq], payload)
}

fn forward_at(bench: &mut Bench, stored_ns: u64, seqs: [u64; 2], payload: &[u8]) -> Outcome {
    let [previous, seq] = seqs.map(|seq| SourceSeq {
        seq,
        stored_ns: if seq == 0 { 0 } else { stored_ns },
    });
    let link = Some(Link {
        source: StreamId(9),
        previous,
        seq,
    });
    bench
        .apply(entry(
            bench,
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
    let bench = &mut bench();
    assert_eq!(forward(bench, 0, 10, b""), Outcome::Stored { seq: 1 });
    assert_eq!(forward(bench, 10, 20, b""), Outcome::Stored { seq: 2 });
    assert_eq!(
        forward(bench, 20, 30, b""),
        Outcome::Refused(Error::StoreFailed(StoreRefusal::MaxMsgs))
    );
    tell(
        bench,
        &Command::DeleteMessage {
            stream: STREAM,
            seq: 1,
        },
    );
    assert_eq!(
        forward(bench, 30, 40, b""),
        Outcome::Refused(Error::WrongLastSequence { last: 20 })
    );
    assert_eq!(forward(bench, 0, 20, b""), Outcome::Duplicate { seq: 2 });
    assert_eq!(forward(bench, 20, 30, b""), Outcome::Stored { seq: 3 });
}

#[test]
fn a_message_that_never_fits_blocks_nothing() {
    let bench = &mut bench();
    assert_eq!(
        forward(bench, 0, 1, &[0; 501]),
        Outcome::Refused(Error::MessageTooLarge)
    );
    assert_eq!(forward(bench, 1, 2, b""), Outcome::Stored { seq: 1 });
}

#[test]
fn marks_survive_a_restart_and_a_move() {
    let mut bench = bench();
    forward(&mut bench, 0, 5, b"");
    bench.clean();
    bench.reopen();
    let bench = &mut move_over(bench, STREAM, 1);
    assert_eq!(forward(bench, 0, 5, b""), Outcome::Duplicate { seq: 1 });
    assert_eq!(forward(bench, 5, 6, b""), Outcome::Stored { seq: 2 });
}

#[test]
fn a_lowered_mark_admits_messages_again() {
    let bench = &mut bench();
    forward(bench, 0, 5, b"");
    let command = Command::SetMark {
        stream: STREAM,
        source: StreamId(9),
        seq: SourceSeq { seq: 3, stored_ns: 1 },
    };
    tell(bench, &command);
    assert_eq!(forward(bench, 0, 3, b""), Outcome::Duplicate { seq: 1 });
    assert_eq!(forward(bench, 3, 4, b""), Outcome::Stored { seq: 2 });
}

#[test]
fn a_full_outbox_takes_passing_copies_and_drops_returning_ones() {
    let mut bench = Bench::new();
    let config = StreamConfig {
        republish: Some(Republish {
            transform: SubjectTransform::new("a", "b"),
            headers_only: false,
        }),
        ..config(0, STREAM)
    };
    bench.command(&Command::CreateStream {
        stream: STREAM,
        account: "A".into(),
        config,
    });
    assert_eq!(
        forward(&mut bench, 0, 1, &vec![0; 32 << 20]),
        Outcome::Stored { seq: 1 }
    );
    let at = |seq| SourceSeq { seq, stored_ns: 1 };
    for (cycle, seq, outcome) in [
        (Cycle::None, 2, Outcome::Refused(Error::TooManyRequests)),
        (Cycle::Returning, 2, Outcome::Refused(Error::IN_CYCLE)),
        (Cycle::Passing, 3, Outcome::Stored { seq: 2 }),
    ] {
        let link = Some(Link {
            source: StreamId(9),
            previous: at(seq - 1),
            seq: at(seq),
        });
        let entry = entry(
            &bench,
            Conditions {
                link,
                cycle,
                ..Conditions::default()
            },
            b"",
        );
        assert_eq!(bench.apply(entry), [outcome]);
    }
}

#[test]
fn each_stream_of_a_shared_message_deduplicates_by_itself() {
    let (mut bench, mut encoded) = (bench(), Vec::new());
    let conditions = Conditions {
        msg_id: b"id",
        ..Conditions::default()
    };
    conditions.encode(&mut encoded);
    bench.apply(entry(&bench, conditions, b"x"));
    for second in [Outcome::Stored { seq: 1 }, Outcome::Duplicate { seq: 1 }] {
        let mut entry = entry(&bench, conditions, b"x");
        entry.push_with(|out| {
            Share {
                distance: 1,
                subject: b"b",
                conditions: &encoded,
            }
            .encode(StreamId(1), out)
        });
        assert_eq!(bench.apply(entry), [Outcome::Duplicate { seq: 1 }, second]);
    }
}

#[test]
fn a_sequence_that_is_reused_later_is_new() {
    let bench = &mut bench();
    forward(bench, 0, 9, b"");
    assert_eq!(
        forward_at(bench, 2, [4, 5], b""),
        Outcome::Refused(Error::WrongLastSequence { last: 9 })
    );
    assert_eq!(forward(bench, 0, 3, b""), Outcome::Duplicate { seq: 1 });
    assert_eq!(forward_at(bench, 2, [0, 4], b""), Outcome::Stored { seq: 2 });
    assert_eq!(forward_at(bench, 2, [0, 4], b""), Outcome::Duplicate { seq: 2 });
}
