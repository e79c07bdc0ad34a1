//! Moves a stream between two state machines under load, with crashes on either side, and checks that the copy matches.

use std::collections::BTreeMap;

use mainstem_record::EntryBuilder;
use proptest::prelude::*;

use super::{Harness, Step, config, step};
use crate::command::{self, Command, Outcome, StreamId};
use crate::error::Error;
use crate::machine::{Commands, MoveState, MsgIdWatermark, OutgoingMove, View};

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };

/// Bytes copied per step. Small, so that a move takes many steps.
const PIECE_BYTES: usize = 40;

struct Move {
    source: Harness,
    target: Harness,
    outgoing: OutgoingMove,
    /// Random steps to interleave with the move.
    steps: std::vec::IntoIter<Step>,
}

impl Move {
    fn stream(&self) -> StreamId {
        self.outgoing.stream
    }

    /// Whether the remaining steps crash the source.
    fn source_will_crash(&self) -> bool {
        self.steps.as_slice().iter().any(|step| step.0 == 30)
    }

    /// Runs the next random step: an operation on the source, or a checkpoint or crash.
    fn interleave_step(&mut self) {
        let Some(step) = self.steps.next() else { return };
        match step.0 {
            20 => self.source.publish(step, &[step; 2]),
            30 => self.source.reopen(),
            31 => self.target.checkpoint(),
            32 => self.target.reopen(),
            // Skip stream creation, deletion and updates.
            0..=2 => {}
            _ => self.source.step(step),
        }
    }

    /// Applies the commands to the target twice, to check idempotence.
    fn apply_to_target(&mut self, commands: &Commands) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for _ in 0..2 {
            let mut entry = EntryBuilder::new(self.target.now_ns);
            let mut start = 0;
            for end in &commands.ends {
                entry.push(&commands.bytes[start..*end as usize]);
                start = *end as usize;
            }
            outcomes = self.target.apply(entry);
        }
        outcomes
    }

    fn prepare(&mut self) -> u64 {
        let outgoing = self.outgoing;
        let arrival = self
            .source
            .machine
            .with(|view| view.prepare_step(outgoing))
            .unwrap()
            .unwrap();
        match apply_until_done(&mut self.target, &arrival) {
            Outcome::Stored { seq } => seq + 1,
            other => panic!("{other:?}"),
        }
    }

    /// Copies all messages from `from` on. Unless `is_final`, interleaves random steps.
    fn copy(&mut self, mut from: u64, is_final: bool) {
        loop {
            let (commands, next) = self
                .outgoing
                .messages(&self.source.machine, from, PIECE_BYTES)
                .unwrap();
            if commands.is_empty() {
                return;
            }
            for outcome in self.apply_to_target(&commands) {
                assert!(
                    matches!(outcome, Outcome::Stored { .. } | Outcome::Done { .. }),
                    "{outcome:?}"
                );
            }
            from = next;
            if !is_final {
                self.interleave_step();
            }
        }
    }

    fn copy_ids(&mut self, mark: MsgIdWatermark) {
        let mut from = None;
        loop {
            let outgoing = self.outgoing;
            let commands = self
                .source
                .machine
                .with(|view| outgoing.msg_ids(view, mark, &mut from, PIECE_BYTES))
                .unwrap();
            if !commands.is_empty() {
                assert!(
                    self.apply_to_target(&commands)
                        .iter()
                        .all(|outcome| *outcome == NOTHING_REMOVED)
                );
            }
            if from.is_none() {
                return;
            }
        }
    }

    /// Copies the deletions made after the interior deletion count `since`. Returns the current count.
    fn copy_deletions(&mut self, since: Option<u64>) -> Option<u64> {
        let outgoing = self.outgoing;
        let stream = self.stream();
        for command in self
            .source
            .machine
            .with(|view| outgoing.deletions(view, since))
            .unwrap()
        {
            assert_eq!(apply_until_done(&mut self.target, &command), NOTHING_REMOVED);
        }
        let count = |view: &mut View| view.stream(stream).map(|stream| stream.interior_deletion_count());
        self.source.machine.with(count)
    }

    fn freeze(&mut self) {
        let freeze = self.outgoing.step(command::MoveStep::Freeze);
        assert_eq!(apply_until_done(&mut self.source, &freeze), NOTHING_REMOVED);
        // Both copies now refuse changes.
        let purge = Command::Purge {
            stream: self.stream(),
            filter: "".into(),
            below_seq: 0,
            keep: 0,
        };
        let refused = Outcome::Refused(Error::Moving);
        assert_eq!(apply_until_done(&mut self.source, &purge), refused);
        assert_eq!(apply_until_done(&mut self.target, &purge), refused);
    }

    fn finish(&mut self, mark: MsgIdWatermark, removals: Option<u64>) {
        let outgoing = self.outgoing;
        let stream = self.stream();
        let from = self.prepare();
        self.copy(from, true);
        let last = |harness: &Harness| {
            harness
                .machine
                .with(|view| view.stream(stream).map(|stream| stream.last_seq))
        };
        let up_to = last(&self.source).unwrap();
        let skip = outgoing.step(command::MoveStep::Skip { up_to });
        assert_eq!(apply_until_done(&mut self.target, &skip), NOTHING_REMOVED);
        self.copy_ids(mark);
        self.copy_deletions(removals);
        let (writers, _) = self
            .source
            .machine
            .with(|view| outgoing.writers(view, 0))
            .unwrap();
        for command in self
            .source
            .machine
            .with(|view| outgoing.consumers(view))
            .into_iter()
            .chain(writers)
            .chain(
                self.source
                    .machine
                    .with(|view| outgoing.forwarding_steps(view))
                    .unwrap(),
            )
        {
            assert_eq!(apply_until_done(&mut self.target, &command), NOTHING_REMOVED);
        }
        self.copy_tier();
        let verify = self
            .source
            .machine
            .with(|view| outgoing.verify_step(view))
            .unwrap();
        self.target.reopen();
        assert_eq!(apply_until_done(&mut self.target, &verify), NOTHING_REMOVED);
    }

    fn copy_tier(&mut self) {
        let outgoing = self.outgoing;
        let Some(state) = self.source.machine.with(|view| outgoing.tier_state(view)) else {
            return;
        };
        let mut from = None;
        loop {
            let page = self
                .source
                .machine
                .with(|view| outgoing.tier_rows(view, from.as_deref()))
                .unwrap();
            for command in &page.commands {
                assert_eq!(apply_until_done(&mut self.target, command), NOTHING_REMOVED);
            }
            from = page.next;
            if from.is_none() {
                break;
            }
        }
        assert_eq!(apply_until_done(&mut self.target, &state), NOTHING_REMOVED);
    }

    fn end(&mut self, moved: bool) {
        let (to, from) = if moved {
            (command::MoveStep::CutOver, command::MoveStep::Forget)
        } else {
            (command::MoveStep::Forget, command::MoveStep::Thaw)
        };
        let to = self.outgoing.step(to);
        let from = self.outgoing.step(from);
        for _ in 0..2 {
            assert_eq!(apply_until_done(&mut self.target, &to), NOTHING_REMOVED);
            assert_eq!(apply_until_done(&mut self.source, &from), NOTHING_REMOVED);
        }
        if moved {
            let stream_model = self.source.model.streams.remove(&self.outgoing.stream);
            self.target
                .model
                .streams
                .insert(self.outgoing.stream, stream_model.unwrap());
            self.target.now_ns = self.target.now_ns.max(self.source.now_ns);
            // Consumer IDs are never reused.
            self.target.next_consumer = self.target.next_consumer.max(self.source.next_consumer);
        }
    }
}

pub(super) fn apply_until_done(harness: &mut Harness, command: &Command) -> Outcome {
    loop {
        let mut entry = EntryBuilder::new(harness.now_ns);
        entry.push_with(|out| command.encode(out));
        match harness.apply(entry).remove(0) {
            Outcome::Partial { .. } => {}
            Outcome::Done { .. } => return NOTHING_REMOVED,
            outcome => return outcome,
        }
    }
}

/// Moves a stream to a new state machine, without sending the interior deletions made before the move.
pub(super) fn move_to_new_machine(source: Harness, stream: StreamId, number: u64) -> Harness {
    let removals = source
        .machine
        .with(|view| view.stream(stream).map(|stream| stream.interior_deletion_count()));
    let mut transfer = Move {
        source,
        target: Harness::new(),
        outgoing: OutgoingMove {
            stream,
            move_id: number,
        },
        steps: Vec::new().into_iter(),
    };
    transfer.prepare();
    transfer.freeze();
    transfer.finish(MsgIdWatermark::default(), removals);
    transfer.end(true);
    transfer.target
}

fn harness_with(steps: &[Step]) -> Harness {
    let mut harness = Harness::new();
    for stream in 0..6 {
        let id = StreamId(stream);
        harness.command(&Command::CreateStream {
            stream: id,
            account: "A".into(),
            config: config(steps.first().map_or(0, |step| step.1) >> stream, id),
        });
    }
    for (number, step) in steps.iter().enumerate() {
        match step.0 {
            20 => harness.publish(
                *step,
                &steps[number..steps.len().min(number + 1 + usize::from(step.3 % 6))],
            ),
            30.. => harness.clean(),
            // Deleted streams are not moved.
            1 => {}
            _ => harness.step(*step),
        }
    }
    harness
}

/// Runs one move per element of `moved`, which says whether it commits or aborts.
fn run(before: &[Step], during: Vec<Step>, after: &[Step], moved: &[bool]) {
    let target = Harness {
        now_ns: 1000,
        ..Harness::new()
    };
    let mut transfer = Move {
        source: harness_with(before),
        target,
        outgoing: OutgoingMove {
            stream: StreamId(u64::from(before.len() as u8) % 6),
            move_id: 0,
        },
        steps: during.into_iter(),
    };
    for (number, moved) in (1..).zip(moved) {
        transfer.outgoing.move_id = number;
        let from = transfer.prepare();
        transfer.copy(from, false);
        let mark = transfer
            .source
            .machine
            .with(|view| view.msg_id_watermark(transfer.outgoing.stream));
        transfer.copy_ids(MsgIdWatermark::default());
        // A source that crashes loses its list of recent deletions.
        let removals = transfer
            .copy_deletions(None)
            .filter(|_| !transfer.source_will_crash());
        transfer.interleave_step();
        let from = transfer.prepare();
        transfer.copy(from, false);
        transfer.freeze();
        transfer.finish(mark, removals);
        transfer.end(*moved);
        transfer.source.check(3);
        transfer.target.check(number as u16);
        if !*moved {
            continue;
        }
        let move_state = transfer.target.machine.with(|view| {
            view.stream(transfer.outgoing.stream)
                .map(|stream| stream.move_state)
        });
        assert_eq!(move_state, Some(MoveState::Resident));
        for step in after {
            match step.0 {
                20 => transfer.target.publish(*step, &[*step; 2]),
                0..2 => {}
                30 => transfer.target.reopen(),
                31.. => transfer.target.clean(),
                _ => transfer.target.step(*step),
            }
            transfer.target.check(step.2);
        }
        std::mem::swap(&mut transfer.source, &mut transfer.target);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn moved_stream_matches_its_source(
        before in prop::collection::vec(step(), 1..100),
        during in prop::collection::vec(step(), 0..30),
        after in prop::collection::vec(step(), 0..20),
        moved in prop::collection::vec(any::<bool>(), 1..4),
    ) {
        run(&before, during, &after, &moved);
    }
}

#[test]
fn incomplete_copy_fails_verification() {
    let mut transfer = Move {
        source: harness_with(&[]),
        target: Harness::new(),
        outgoing: OutgoingMove {
            stream: StreamId(0),
            move_id: 1,
        },
        steps: Vec::new().into_iter(),
    };
    for number in 0..5 {
        transfer
            .source
            .publish((20, 0, number, 5), &[(20, 0, number, 5); 3]);
    }
    transfer.prepare();
    transfer.freeze();
    let verify = transfer
        .source
        .machine
        .with(|view| transfer.outgoing.verify_step(view))
        .unwrap();
    let refused = apply_until_done(&mut transfer.target, &verify);
    assert_eq!(refused, Outcome::Refused(Error::BadRequest));
    let cut_over = transfer.outgoing.step(command::MoveStep::CutOver);
    assert_eq!(
        apply_until_done(&mut transfer.target, &cut_over),
        Outcome::Refused(Error::Moving)
    );
}

#[test]
fn an_older_move_changes_nothing() {
    let mut transfer = Move {
        source: harness_with(&[]),
        target: Harness::new(),
        outgoing: OutgoingMove {
            stream: StreamId(0),
            move_id: 1,
        },
        steps: Vec::new().into_iter(),
    };
    let older = transfer.outgoing;
    let arrival = |transfer: &Move, outgoing| {
        transfer
            .source
            .machine
            .with(|view| view.prepare_step(outgoing))
            .unwrap()
    };
    let arrival_before = arrival(&transfer, older).unwrap();
    transfer.outgoing.move_id = 2;
    transfer.prepare();
    transfer.freeze();
    transfer.finish(MsgIdWatermark::default(), None);
    transfer.end(true);
    let late: BTreeMap<&str, Command> = [
        ("arrive", arrival_before),
        ("forget", older.step(command::MoveStep::Forget)),
        ("freeze", older.step(command::MoveStep::Freeze)),
        ("skip", older.step(command::MoveStep::Skip { up_to: 1000 })),
    ]
    .into();
    for (step_name, command) in late {
        let refused = apply_until_done(&mut transfer.target, &command);
        assert_eq!(refused, Outcome::Refused(Error::Moving), "{step_name}");
    }
    transfer.target.check(1);
}

#[test]
fn wide_gap_is_preserved_by_a_move() {
    let mut transfer = Move {
        source: harness_with(&[]),
        target: Harness::new(),
        outgoing: OutgoingMove {
            stream: StreamId(0),
            move_id: 1,
        },
        steps: Vec::new().into_iter(),
    };
    transfer.source.publish((20, 0, 0, 5), &[(20, 0, 0, 5); 3]);
    let from = transfer.prepare();
    transfer.copy(from, true);
    let seen = |harness: &Harness| {
        harness.machine.with(|view| {
            let stream = view.stream(StreamId(0)).unwrap();
            let msgs = stream.msgs;
            let last_seq = stream.last_seq;
            (
                msgs,
                last_seq,
                view.deleted_seqs(StreamId(0), usize::MAX).unwrap(),
            )
        })
    };
    let (msgs, last_seq, before) = seen(&transfer.target);
    assert!(msgs > 0 && before.is_empty());
    for up_to in [last_seq + 1, last_seq + 1000, last_seq + 1001] {
        let skip = transfer.outgoing.step(command::MoveStep::Skip { up_to });
        assert_eq!(apply_until_done(&mut transfer.target, &skip), NOTHING_REMOVED);
        let deleted: Vec<u64> = (last_seq + 1..=up_to).collect();
        assert_eq!(seen(&transfer.target), (msgs, up_to, deleted.clone()));
        transfer.target.checkpoint();
        transfer.target.reopen();
        assert_eq!(seen(&transfer.target), (msgs, up_to, deleted));
    }
}
