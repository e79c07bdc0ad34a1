//! A tagged proposal is applied at most once and in order, and its fence tells which.

use mainstem_record::{EntryBuilder, Native, Reader, Record};

use super::{Harness, config, with_stream};
use crate::command::{Command, Conditions, Outcome, ProposalId, ProposalTag, Publish, StreamId, TagKind};
use crate::error::Error;

const STREAM: StreamId = StreamId(0);
const NOT_APPLIED: Outcome = Outcome::Refused(Error::NotAvailable);

fn tag(number: u64, kind: TagKind) -> ProposalTag {
    let id = ProposalId {
        node: 1,
        incarnation: 1,
        number,
    };
    ProposalTag {
        id,
        completed: 0,
        kind,
    }
}

fn header(number: u64, predecessor: u64, count: u32) -> Vec<u8> {
    tag(
        number,
        TagKind::Header {
            count,
            predecessor,
            refusals: Box::default(),
        },
    )
    .encode()
}

fn fence(number: u64) -> Vec<u8> {
    tag(number, TagKind::Fence).encode()
}

/// A publish that expects `seq` as the last of its subject. In a counter stream, it is a total with that basis.
fn publish_after(seq: u64) -> Vec<u8> {
    let conditions = Conditions {
        expected_last_subject_seq: Some(seq),
        ..Conditions::default()
    };
    let record = Record::Native(Native {
        subject: b"a",
        payload: br#"{"val":"7"}"#,
        ..Native::default()
    });
    let mut command = Vec::new();
    Publish { conditions, record }.encode(STREAM, &mut command);
    command
}

fn apply(harness: &mut Harness, commands: &[Vec<u8>]) -> Vec<Outcome> {
    let mut entry = EntryBuilder::new(harness.now_ns);
    commands.iter().for_each(|command| entry.push(command));
    harness.apply(entry)
}

fn contents(outcome: &Outcome) -> Vec<Outcome> {
    let Outcome::Receipt(receipt) = outcome else {
        panic!("{outcome:?}")
    };
    crate::outcomes::decode(&mut Reader::new(&receipt[1..])).unwrap()
}

#[test]
fn a_fence_returns_the_first_outcomes_after_a_restart_and_without_the_stream() {
    let mut harness = with_stream(STREAM);
    let expected = [
        Outcome::Stored { seq: 1 },
        Outcome::Refused(Error::WrongLastSequence { last: 1 }),
    ];
    let outcomes = apply(
        &mut harness,
        &[
            header(1, 0, 2),
            publish_after(0),
            publish_after(0),
            publish_after(1),
            fence(1),
        ],
    );
    assert_eq!(contents(&outcomes[4]), expected);
    harness.checkpoint();
    apply(
        &mut harness,
        &[publish_after(2), tag(2, TagKind::Trailer).encode()],
    );
    let mut delete = Vec::new();
    Command::DeleteStream { stream: STREAM }.encode(&mut delete);
    apply(&mut harness, &[delete]);
    harness.reopen();
    let outcomes = apply(&mut harness, &[fence(1), fence(2)]);
    assert_eq!(contents(&outcomes[0]), expected);
    assert_eq!(contents(&outcomes[1]), [Outcome::Stored { seq: 3 }]);
}

#[test]
fn a_proposal_is_skipped_after_its_fence_or_without_its_predecessor() {
    let mut harness = with_stream(STREAM);
    assert_eq!(apply(&mut harness, &[fence(1)]), [NOT_APPLIED]);
    harness.checkpoint();
    harness.reopen();
    for (number, predecessor) in [(1, 0), (2, 1), (4, 3), (3, 0)] {
        let outcomes = apply(
            &mut harness,
            &[header(number, predecessor, 1), publish_after(0), fence(number)],
        );
        assert_eq!(outcomes, [NOT_APPLIED, Outcome::Done { removed: 0 }, NOT_APPLIED]);
    }
    let outcomes = apply(
        &mut harness,
        &[
            header(5, 0, 1),
            publish_after(0),
            header(7, 5, 1),
            publish_after(1),
        ],
    );
    assert_eq!(outcomes[1], Outcome::Stored { seq: 1 });
    assert_eq!(outcomes[3], Outcome::Stored { seq: 2 });
}

#[test]
fn only_its_own_sender_releases_a_receipt() {
    let mut harness = with_stream(STREAM);
    apply(&mut harness, &[header(1, 0, 1), publish_after(0)]);
    for (node, incarnation, is_released) in [(2, 1, false), (1, 2, false), (1, 1, true)] {
        let id = ProposalId {
            node,
            incarnation,
            number: 9,
        };
        let later = ProposalTag {
            id,
            completed: 8,
            kind: TagKind::Trailer,
        };
        assert_eq!(
            apply(&mut harness, &[later.encode(), fence(1)])[1] == NOT_APPLIED,
            is_released
        );
    }
}

#[test]
fn a_receipt_has_counter_totals_and_refuses_no_increment_that_the_leader_retries() {
    let mut harness = Harness::new();
    let mut config = config(0, STREAM);
    config.allow_msg_counter = true;
    harness.command(&Command::CreateStream {
        stream: STREAM,
        account: "A".into(),
        config,
    });
    let outcomes = apply(
        &mut harness,
        &[header(1, 0, 2), publish_after(0), publish_after(0), fence(1)],
    );
    let counted = Outcome::Counted {
        seq: 1,
        total: "7".into(),
    };
    assert_eq!(
        contents(&outcomes[3]),
        [counted, Outcome::Refused(Error::OutcomeUnknown)]
    );
}
