//! Moves a stream between two state machines under load, with crashes on either side, and checks that the copy matches.

use std::collections::BTreeMap;

use mainstem_record::EntryBuilder;
use proptest::prelude::*;

use super::{Bench, Step, config, step};
use crate::command::{self, Command, Outcome, StreamId};
use crate::error::Error;
use crate::machine::{Commands, IdMark, Leaving, Passage, View};

const DONE: Outcome = Outcome::Done { removed: 0 };

/// Small, so that a move takes many pieces.
const ROOM: usize = 40;

struct Move {
    source: Bench,
    target: Bench,
    leaving: Leaving,
    /// Random steps to interleave with the move.
    steps: std::vec::IntoIter<Step>,
}

impl Move {
    fn stream(&self) -> StreamId {
        self.leaving.stream
    }

    /// Whether the remaining steps crash the source.
    fn crashes(&self) -> bool {
        self.steps.as_slice().iter().any(|step| step.0 == 30)
    }

    /// Runs the next random step: an operation on the source, or a checkpoint or crash.
    fn meanwhile(&mut self) {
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
    fn give(&mut self, commands: &Commands) -> Vec<Outcome> {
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

    fn arrive(&mut self) -> u64 {
        let leaving = self.leaving;
        let arrival = self
            .source
            .machine
            .with(|view| view.arrival(leaving))
            .unwrap()
            .unwrap();
        match tell(&mut self.target, &arrival) {
            Outcome::Stored { seq } => seq + 1,
            other => panic!("{other:?}"),
        }
    }

    /// Copies all messages from `from` on. Unless `is_final`, interleaves random steps.
    fn copy(&mut self, mut from: u64, rest: bool) {
        loop {
            let (commands, next) = self.leaving.messages(&self.source.machine, from, ROOM).unwrap();
            if commands.is_empty() {
                return;
            }
            for outcome in self.give(&commands) {
                assert!(
                    matches!(outcome, Outcome::Stored { .. } | Outcome::Done { .. }),
                    "{outcome:?}"
                );
            }
            from = next;
            if !rest {
                self.meanwhile();
            }
        }
    }

    fn copy_ids(&mut self, mark: IdMark) {
        let mut from = None;
        loop {
            let leaving = self.leaving;
            let commands = self
                .source
                .machine
                .with(|view| leaving.ids(view, mark, &mut from, ROOM))
                .unwrap();
            if !commands.is_empty() {
                assert!(self.give(&commands).iter().all(|outcome| *outcome == DONE));
            }
            if from.is_none() {
                return;
            }
        }
    }

    /// Copies the deletions made after the interior deletion count `since`. Returns the current count.
    fn copy_gone(&mut self, since: Option<u64>) -> Option<u64> {
        let (leaving, stream) = (self.leaving, self.stream());
        for command in self
            .source
            .machine
            .with(|view| leaving.gone(view, since))
            .unwrap()
        {
            assert_eq!(tell(&mut self.target, &command), DONE);
        }
        let count = |view: &mut View| view.stream(stream).map(|stream| stream.removals_inside());
        self.source.machine.with(count)
    }

    fn freeze(&mut self) {
        let freeze = self.leaving.step(command::Step::Freeze);
        assert_eq!(tell(&mut self.source, &freeze), DONE);
        // Both copies now refuse changes.
        let purge = Command::Purge {
            stream: self.stream(),
            filter: "".into(),
            below_seq: 0,
            keep: 0,
        };
        let refused = Outcome::Refused(Error::Moving);
        assert_eq!(tell(&mut self.source, &purge), refused);
        assert_eq!(tell(&mut self.target, &purge), refused);
    }

    fn finish(&mut self, mark: IdMark, removals: Option<u64>) {
        let (leaving, stream) = (self.leaving, self.stream());
        let from = self.arrive();
        self.copy(from, true);
        let last = |bench: &Bench| {
            bench
                .machine
                .with(|view| view.stream(stream).map(|stream| stream.last_seq))
        };
        let up_to = last(&self.source).unwrap();
        let skip = leaving.step(command::Step::Skip { up_to });
        assert_eq!(tell(&mut self.target, &skip), DONE);
        self.copy_ids(mark);
        self.copy_gone(removals);
        let (writers, _) = self.source.machine.with(|view| leaving.writers(view, 0)).unwrap();
        for command in self
            .source
            .machine
            .with(|view| leaving.consumers(view))
            .into_iter()
            .chain(writers)
            .chain(self.source.machine.with(|view| leaving.marks(view)).unwrap())
        {
            assert_eq!(tell(&mut self.target, &command), DONE);
        }
        let settle = self.source.machine.with(|view| leaving.settle(view)).unwrap();
        self.target.reopen();
        assert_eq!(tell(&mut self.target, &settle), DONE);
    }

    fn end(&mut self, moved: bool) {
        let (to, from) = match moved {
            true => (command::Step::CutOver, command::Step::Forget),
            false => (command::Step::Forget, command::Step::Thaw),
        };
        let (to, from) = (self.leaving.step(to), self.leaving.step(from));
        for _ in 0..2 {
            assert_eq!(tell(&mut self.target, &to), DONE);
            assert_eq!(tell(&mut self.source, &from), DONE);
        }
        if moved {
            let gone = self.source.model.streams.remove(&self.leaving.stream);
            self.target
                .model
                .streams
                .insert(self.leaving.stream, gone.unwrap());
            self.target.now_ns = self.target.now_ns.max(self.source.now_ns);
            // Consumer IDs are never reused.
            self.target.next_consumer = self.target.next_consumer.max(self.source.next_consumer);
        }
    }
}

pub(super) fn tell(bench: &mut Bench, command: &Command) -> Outcome {
    loop {
        let mut entry = EntryBuilder::new(bench.now_ns);
        entry.push_with(|out| command.encode(out));
        match bench.apply(entry).remove(0) {
            Outcome::Partly { .. } => {}
            Outcome::Done { .. } => return DONE,
            outcome => return outcome,
        }
    }
}

/// Moves a stream to a new state machine, without sending the interior deletions made before the move.
pub(super) fn move_over(source: Bench, stream: StreamId, number: u64) -> Bench {
    let removals = source
        .machine
        .with(|view| view.stream(stream).map(|stream| stream.removals_inside()));
    let mut going = Move {
        source,
        target: Bench::new(),
        leaving: Leaving { stream, number },
        steps: Vec::new().into_iter(),
    };
    going.arrive();
    going.freeze();
    going.finish(IdMark::default(), removals);
    going.end(true);
    going.target
}

fn bench_with(steps: &[Step]) -> Bench {
    let mut bench = Bench::new();
    for stream in 0..6 {
        let id = StreamId(stream);
        bench.command(&Command::CreateStream {
            stream: id,
            account: "A".into(),
            config: config(steps.first().map_or(0, |step| step.1) >> stream, id),
        });
    }
    for (number, step) in steps.iter().enumerate() {
        match step.0 {
            20 => bench.publish(
                *step,
                &steps[number..steps.len().min(number + 1 + usize::from(step.3 % 6))],
            ),
            30.. => bench.clean(),
            // Deleted streams are not moved.
            1 => {}
            _ => bench.step(*step),
        }
    }
    bench
}

/// Runs one move per element of `moved`, which says whether it commits or aborts.
fn run(before: &[Step], meanwhile: Vec<Step>, after: &[Step], moved: &[bool]) {
    let target = Bench {
        now_ns: 1000,
        ..Bench::new()
    };
    let mut going = Move {
        source: bench_with(before),
        target,
        leaving: Leaving {
            stream: StreamId(u64::from(before.len() as u8) % 6),
            number: 0,
        },
        steps: meanwhile.into_iter(),
    };
    for (number, moved) in (1..).zip(moved) {
        going.leaving.number = number;
        let from = going.arrive();
        going.copy(from, false);
        let mark = going
            .source
            .machine
            .with(|view| view.id_mark(going.leaving.stream));
        going.copy_ids(IdMark::default());
        // A source that crashes loses its list of recent deletions.
        let removals = going.copy_gone(None).filter(|_| !going.crashes());
        going.meanwhile();
        let from = going.arrive();
        going.copy(from, false);
        going.freeze();
        going.finish(mark, removals);
        going.end(*moved);
        going.source.check(3);
        going.target.check(number as u16);
        if !*moved {
            continue;
        }
        let here = going
            .target
            .machine
            .with(|view| view.stream(going.leaving.stream).map(|stream| stream.passage));
        assert_eq!(here, Some(Passage::Here));
        for step in after {
            match step.0 {
                20 => going.target.publish(*step, &[*step; 2]),
                0..2 => {}
                30 => going.target.reopen(),
                31.. => going.target.clean(),
                _ => going.target.step(*step),
            }
            going.target.check(step.2);
        }
        std::mem::swap(&mut going.source, &mut going.target);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn what_arrives_is_what_left(
        before in prop::collection::vec(step(), 1..100),
        meanwhile in prop::collection::vec(step(), 0..30),
        after in prop::collection::vec(step(), 0..20),
        moved in prop::collection::vec(any::<bool>(), 1..4),
    ) {
        run(&before, meanwhile, &after, &moved);
    }
}

#[test]
fn what_did_not_arrive_is_noticed() {
    let mut going = Move {
        source: bench_with(&[]),
        target: Bench::new(),
        leaving: Leaving {
            stream: StreamId(0),
            number: 1,
        },
        steps: Vec::new().into_iter(),
    };
    for number in 0..5 {
        going.source.publish((20, 0, number, 5), &[(20, 0, number, 5); 3]);
    }
    going.arrive();
    going.freeze();
    let settle = going
        .source
        .machine
        .with(|view| going.leaving.settle(view))
        .unwrap();
    let refused = tell(&mut going.target, &settle);
    assert_eq!(refused, Outcome::Refused(Error::BadRequest));
    let cut_over = going.leaving.step(command::Step::CutOver);
    assert_eq!(
        tell(&mut going.target, &cut_over),
        Outcome::Refused(Error::Moving)
    );
}

#[test]
fn an_older_move_changes_nothing() {
    let mut going = Move {
        source: bench_with(&[]),
        target: Bench::new(),
        leaving: Leaving {
            stream: StreamId(0),
            number: 1,
        },
        steps: Vec::new().into_iter(),
    };
    let older = going.leaving;
    let arrival = |going: &Move, leaving| going.source.machine.with(|view| view.arrival(leaving)).unwrap();
    let arrival_before = arrival(&going, older).unwrap();
    going.leaving.number = 2;
    going.arrive();
    going.freeze();
    going.finish(IdMark::default(), None);
    going.end(true);
    let late: BTreeMap<&str, Command> = [
        ("arrive", arrival_before),
        ("forget", older.step(command::Step::Forget)),
        ("freeze", older.step(command::Step::Freeze)),
        ("skip", older.step(command::Step::Skip { up_to: 1000 })),
    ]
    .into();
    for (what, command) in late {
        let refused = tell(&mut going.target, &command);
        assert_eq!(refused, Outcome::Refused(Error::Moving), "{what}");
    }
    going.target.check(1);
}

#[test]
fn a_wide_gap_arrives_as_it_is() {
    let mut going = Move {
        source: bench_with(&[]),
        target: Bench::new(),
        leaving: Leaving {
            stream: StreamId(0),
            number: 1,
        },
        steps: Vec::new().into_iter(),
    };
    going.source.publish((20, 0, 0, 5), &[(20, 0, 0, 5); 3]);
    let from = going.arrive();
    going.copy(from, true);
    let seen = |bench: &Bench| {
        bench.machine.with(|view| {
            let stream = view.stream(StreamId(0)).unwrap();
            let (msgs, last_seq) = (stream.msgs, stream.last_seq);
            (msgs, last_seq, view.deleted(StreamId(0), usize::MAX).unwrap())
        })
    };
    let (msgs, last_seq, before) = seen(&going.target);
    assert!(msgs > 0 && before.is_empty());
    for up_to in [last_seq + 1, last_seq + 1000, last_seq + 1001] {
        let skip = going.leaving.step(command::Step::Skip { up_to });
        assert_eq!(tell(&mut going.target, &skip), DONE);
        let gone: Vec<u64> = (last_seq + 1..=up_to).collect();
        assert_eq!(seen(&going.target), (msgs, up_to, gone.clone()));
        going.target.checkpoint();
        going.target.reopen();
        assert_eq!(seen(&going.target), (msgs, up_to, gone));
    }
}
