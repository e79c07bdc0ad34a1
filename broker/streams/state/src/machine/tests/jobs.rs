//! Operations on a whole stream run in bounded steps, with the same result as if they had run in one log entry.

use mainstem_record::{Batch, EntryBuilder, Native, Record};
use mainstem_storage::Liveness;

use super::moving::move_to_new_machine;
use super::{Harness, config};
use crate::command::{
    Command, Conditions, ConsumerId, MoveStep, Outcome, Progress, Publish, Rollup, SeqPair, StreamId,
};
use crate::config::{AckPolicy, ConsumerConfig, Retention, StreamConfig};
use crate::machine::jobs::REPLACEMENTS_PER_ENTRY;
use crate::machine::remove::MAX_MESSAGES_PER_COMMAND;
use crate::matching::Filters;
use crate::timed::NEVER;

const STREAM: StreamId = StreamId(0);
const MESSAGES: u64 = 300;

fn stream_config(retention: Retention) -> StreamConfig {
    StreamConfig {
        retention,
        allow_rollup: true,
        ..config(0, STREAM)
    }
}

fn consumer_config(id: u64, filter: &str) -> ConsumerConfig {
    ConsumerConfig {
        name: format!("c{id}").into(),
        filter_subject: filter.into(),
        ack_policy: AckPolicy::None,
        ..ConsumerConfig::default()
    }
}

fn encode(command: &Command) -> Vec<u8> {
    let mut out = Vec::new();
    command.encode(&mut out);
    out
}

/// Encodes a test publish. Payload sizes vary, so that the sequence index cannot merge consecutive messages into one run.
fn message(number: u64, rollup: Rollup) -> Vec<u8> {
    let subject = format!(
        "{}.{}",
        if number.is_multiple_of(2) { "a" } else { "b" },
        number % 10
    );
    let record = Record::Native(Native {
        subject: subject.as_bytes(),
        payload: &[0; 3][..number as usize % 3],
        ..Native::default()
    });
    publish(record, rollup)
}

fn publish(record: Record<'_>, rollup: Rollup) -> Vec<u8> {
    let conditions = Conditions {
        rollup,
        ..Conditions::default()
    };
    let mut out = Vec::new();
    Publish { conditions, record }.encode(STREAM, &mut out);
    out
}

fn purge(filter: &str, below_seq: u64, keep: u64) -> Vec<u8> {
    encode(&Command::Purge {
        stream: STREAM,
        filter: filter.into(),
        below_seq,
        keep,
    })
}

fn update(change: impl FnOnce(&mut StreamConfig)) -> Vec<u8> {
    let mut config = stream_config(Retention::Limits);
    change(&mut config);
    encode(&Command::UpdateStream {
        stream: STREAM,
        config,
    })
}

impl Harness {
    /// A stream with `MESSAGES` messages on ten subjects. Consumer 1 wants all of them, and consumer 2 a tenth.
    fn filled(retention: Retention, is_stepped: bool) -> Self {
        let mut harness = Self::new();
        harness.is_stepped = is_stepped;
        harness.command(&Command::CreateStream {
            stream: STREAM,
            account: "A".into(),
            config: stream_config(retention),
        });
        if retention == Retention::Interest {
            harness.add_consumer(1, "*.*");
        }
        harness.add_consumer(2, "a.0");
        harness.fill(MESSAGES);
        harness
    }

    fn add_consumer(&mut self, id: u64, filter: &str) {
        let created = self.apply_one(&encode(&Command::CreateConsumer {
            stream: STREAM,
            consumer: ConsumerId(id),
            start_seq: 1,
            config: consumer_config(id, filter),
        }));
        assert_eq!(created, Outcome::Done { removed: 0 });
    }

    fn fill(&mut self, count: u64) {
        for first in (0..count).step_by(4) {
            let mut entry = EntryBuilder::new(self.now_ns);
            for number in first..count.min(first + 4) {
                entry.push(&message(number, Rollup::None));
            }
            self.apply(entry);
        }
    }

    fn apply_one(&mut self, command: &[u8]) -> Outcome {
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push(command);
        self.apply(entry).remove(0)
    }

    /// Applies a command that may start a job, and checks how much it removes.
    fn apply_bounded(&mut self, command: &[u8]) -> Outcome {
        let before = self.messages();
        let outcome = self.apply_one(command);
        let removed = before.saturating_sub(self.messages());
        assert!(
            removed <= MAX_MESSAGES_PER_COMMAND + 1,
            "one entry removed {removed} messages"
        );
        outcome
    }

    fn messages(&self) -> u64 {
        self.machine
            .with(|view| view.stream(STREAM).map_or(0, |stream| stream.msgs))
    }

    fn needs_step(&self) -> bool {
        self.machine.with(|view| view.next_to_advance(STREAM).is_some())
    }

    fn advance(&mut self) {
        let outcome = self.apply_bounded(&encode(&Command::AdvanceJobs { stream: STREAM }));
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    }

    fn seqs(&self) -> Vec<u64> {
        let mut found = Vec::new();
        self.machine
            .with(|view| view.next_matches(STREAM, &Filters::all(), 1, 10_000, &mut found))
            .unwrap();
        found.iter().map(|position| position.seq).collect()
    }

    fn live_bytes(&self) -> u64 {
        self.machine.live_bytes(0..(self.index + 1).next_multiple_of(64))
    }

    fn assert_same_as(&self, other: &Self, context: &str) {
        let contents = |harness: &Self| {
            harness.machine.with(|view| {
                let summary = view.stream(STREAM).map(|stream| stream.summary());
                (summary, view.subjects(STREAM, &Filters::all(), 100).unwrap())
            })
        };
        assert_eq!(self.seqs(), other.seqs(), "{context}");
        assert_eq!(contents(self), contents(other), "{context}");
        assert_eq!(self.live_bytes(), other.live_bytes(), "{context}");
    }
}

/// Each operation whose work grows with the stream, with the retention that it needs.
fn operations() -> Vec<(&'static str, Retention, Vec<u8>)> {
    use Retention::{Interest, Limits};
    let stream = STREAM;
    let consumer = ConsumerId(1);
    let refilter = Command::UpdateConsumer {
        stream,
        consumer,
        config: consumer_config(1, "b.*"),
    };
    let reset = Command::ResetConsumer {
        stream,
        consumer,
        start_seq: 200,
    };
    let acknowledge = Command::Progress(Progress {
        stream,
        consumer,
        delivered: SeqPair {
            consumer: 200,
            stream: 200,
        },
        ..Progress::default()
    });
    vec![
        (
            "delete a consumer",
            Interest,
            encode(&Command::DeleteConsumer { stream, consumer }),
        ),
        ("change a filter", Interest, encode(&refilter)),
        ("reset a consumer", Interest, encode(&reset)),
        ("acknowledge a wide range", Interest, encode(&acknowledge)),
        (
            "change retention",
            Limits,
            update(|config| config.retention = Interest),
        ),
        ("lower max_msgs", Limits, update(|config| config.max_msgs = 40)),
        (
            "lower max_bytes",
            Limits,
            update(|config| config.max_bytes = 1000),
        ),
        (
            "lower max_msgs_per_subject",
            Limits,
            update(|config| config.max_msgs_per_subject = 2),
        ),
        ("purge to a sequence", Limits, purge("", 250, 0)),
        ("purge with keep", Limits, purge("", 0, 7)),
        ("purge a subject", Limits, purge("a.2", 0, 0)),
        ("purge a subject with keep", Limits, purge("a.2", 0, 4)),
        ("purge a prefix", Limits, purge("b.*", 280, 0)),
        ("purge a suffix", Limits, purge("*.9", 0, 0)),
        ("purge many subjects with keep", Limits, purge("a.*", 0, 20)),
        ("roll up a subject", Limits, message(4, Rollup::Subject)),
    ]
}

/// Applies a command at once and in steps, with writes, crashes and a move between them, and compares the results.
fn assert_steps_equal_one_entry(name: &str, setup: impl Fn(bool) -> Harness, command: &[u8]) {
    let check = encode(&Command::CheckJobs { stream: STREAM });
    let mut at_once = setup(false);
    while let Outcome::Partial { .. } = at_once.apply_one(command) {}
    assert!(!at_once.needs_step(), "{name}");
    let mut stepped = setup(true);
    stepped.apply_bounded(command);
    let mut steps = 0;
    while stepped.needs_step() {
        assert_eq!(stepped.apply_one(&check), Outcome::Partial { removed: 0 });
        let publish = message(steps, Rollup::None);
        assert_eq!(
            stepped.apply_bounded(&publish),
            at_once.apply_one(&publish),
            "{name}"
        );
        match steps {
            1 | 5 => stepped.checkpoint(),
            2 | 7 => stepped.reopen(),
            3 => {
                stepped = move_to_new_machine(stepped, STREAM, 1);
                stepped.is_stepped = true;
            }
            6 => stepped.clean(),
            _ => {}
        }
        stepped.advance();
        steps += 1;
    }
    assert!(steps > 4, "{name} took {steps} steps");
    assert_eq!(stepped.apply_one(&check), Outcome::Done { removed: 0 });
    stepped.assert_same_as(&at_once, name);
}

#[test]
fn steps_are_bounded_and_equal_one_entry_despite_writes_crashes_and_a_move() {
    for (name, retention, command) in operations() {
        assert_steps_equal_one_entry(
            name,
            |is_stepped| Harness::filled(retention, is_stepped),
            &command,
        );
    }
}

#[test]
fn the_evictions_of_one_record_take_steps_and_delay_its_acknowledgement() {
    let large = Record::Native(Native {
        subject: b"a.2",
        payload: &[0; 4000],
        ..Native::default()
    });
    let batch = Record::Batch(Batch {
        messages: 100,
        subject: b"a.2",
        data: &[0; 1000],
        ..Batch::default()
    });
    // Each limit is reached by 1,000 messages.
    let cases = [
        ("max_bytes", update(|config| config.max_bytes = 34_000), large),
        ("max_msgs", update(|config| config.max_msgs = 1000), batch),
        (
            "max_msgs_per_subject",
            update(|config| config.max_msgs_per_subject = 100),
            batch,
        ),
    ];
    for (name, limit, record) in cases {
        let setup = |is_stepped| {
            let mut harness = Harness::filled(Retention::Limits, is_stepped);
            harness.fill(1000 - MESSAGES);
            harness.apply_one(&limit);
            harness.finish_jobs();
            harness
        };
        let command = publish(record, Rollup::None);
        let count = u64::from(record.messages());
        let mut harness = setup(true);
        let outcome = harness.apply_one(&command);
        assert_eq!(outcome, Outcome::RollingUp { seq: 1000 + count }, "{name}");
        let removed = 1000 + count - harness.messages();
        let max = count.min(REPLACEMENTS_PER_ENTRY) + MAX_MESSAGES_PER_COMMAND;
        assert!(removed <= max, "{name}: one entry removed {removed} messages");
        assert_steps_equal_one_entry(name, setup, &command);
    }
}

#[test]
fn publishes_that_replace_one_message_each_need_no_job() {
    let mut harness = Harness::filled(Retention::Limits, true);
    harness.apply_one(&update(|config| config.max_msgs = MESSAGES as i64));
    let mut entry = EntryBuilder::new(harness.now_ns);
    for number in 0..100 {
        entry.push(&message(number, Rollup::None));
    }
    let stored: Vec<_> = (1..=100)
        .map(|at| Outcome::Stored { seq: MESSAGES + at })
        .collect();
    assert_eq!(harness.apply(entry), stored);
    assert_eq!((harness.messages(), harness.needs_step()), (MESSAGES, false));
}

const DUE_NS: u64 = 100;

/// Encodes the publish of a scheduled message on `a.2`, due at `DUE_NS`.
fn schedule() -> Vec<u8> {
    let record = Record::Native(Native {
        subject: b"a.2",
        properties: &[2, 0, DUE_NS as u8],
        ..Native::default()
    });
    publish(record, Rollup::Subject)
}

fn with_schedules(is_stepped: bool) -> Harness {
    let mut harness = Harness::filled(Retention::Limits, is_stepped);
    harness.apply_one(&update(|config| config.allow_msg_schedules = true));
    harness
}

#[test]
fn the_rollup_of_a_schedule_takes_steps() {
    assert_steps_equal_one_entry("schedule", with_schedules, &schedule());
}

#[test]
fn a_schedule_can_be_stopped_before_its_rollup_ends() {
    let cancellation = Record::Native(Native {
        subject: b"b.1",
        headers: b"NATS/1.0\r\nNats-Scheduler: a.2\r\n\r\n",
        properties: &[2, 1, 0],
        ..Native::default()
    });
    let seq = MESSAGES + 1;
    let firing_ns =
        |harness: &Harness, seq| harness.machine.with(|view| view.firing_ns(STREAM, seq)).unwrap();
    // Each case is a command and the final firing times of two messages: the original schedule and the command's own.
    for (command, expected) in [
        (message(2, Rollup::None), [NEVER, 0]),
        (schedule(), [0, DUE_NS]),
        (publish(cancellation, Rollup::None), [0, 0]),
    ] {
        let mut harness = with_schedules(true);
        assert_eq!(harness.apply_bounded(&schedule()), Outcome::RollingUp { seq });
        harness.checkpoint();
        harness.reopen();
        assert_eq!(firing_ns(&harness, seq), DUE_NS);
        harness.apply_bounded(&command);
        assert!(harness.needs_step());
        assert_eq!(firing_ns(&harness, seq), NEVER);
        harness.finish_jobs();
        assert_eq!([seq, seq + 1].map(|seq| firing_ns(&harness, seq)), expected);
    }
}

#[test]
fn a_step_ends_at_the_same_message_whatever_is_cached() {
    // These commands iterate over subjects, and replicas may differ in which subjects they have cached.
    let commands = [
        update(|config| config.max_msgs_per_subject = 28),
        purge("*.9", 60, 0),
        purge("a.*", 0, 140),
    ];
    for command in commands {
        let mut replicas = [true; 2].map(|is_stepped| Harness::filled(Retention::Limits, is_stepped));
        for replica in &mut replicas {
            replica.apply_one(&command);
        }
        let [cached, restarted] = &mut replicas;
        while cached.needs_step() {
            restarted.checkpoint();
            restarted.reopen();
            cached.advance();
            restarted.advance();
            assert_eq!(cached.seqs(), restarted.seqs());
        }
        assert!(cached.messages() < MESSAGES && !restarted.needs_step());
    }
}

#[test]
fn a_scan_that_removes_nothing_takes_steps_too() {
    let mut harness = Harness::filled(Retention::Interest, true);
    harness.add_consumer(3, "*.*");
    harness.apply_one(&encode(&Command::DeleteConsumer {
        stream: STREAM,
        consumer: ConsumerId(3),
    }));
    let mut entries = 1;
    while harness.needs_step() {
        harness.advance();
        entries += 1;
    }
    assert_eq!(entries, MESSAGES.div_ceil(MAX_MESSAGES_PER_COMMAND));
    assert_eq!(harness.seqs().len() as u64, MESSAGES);
}

#[test]
fn the_operations_of_an_entry_share_its_budget() {
    let mut harness = Harness::filled(Retention::Limits, true);
    let mut entry = EntryBuilder::new(harness.now_ns);
    for number in 0..10 {
        entry.push(&message(number, Rollup::Subject));
    }
    let unfinished: Vec<_> = (1..=10)
        .map(|at| Outcome::RollingUp { seq: MESSAGES + at })
        .collect();
    assert_eq!(harness.apply(entry), unfinished);
    // The first rollup uses the entry's whole budget, and each other rollup removes the minimum of one message.
    let removed = MESSAGES + 10 - harness.seqs().len() as u64;
    assert_eq!(removed, MAX_MESSAGES_PER_COMMAND + 9);
    while harness.needs_step() {
        harness.advance();
    }
    assert_eq!(harness.seqs(), Vec::from_iter(MESSAGES + 1..=MESSAGES + 10));
}

#[test]
fn removing_everything_is_immediate_and_releases_the_log_in_steps() {
    let mut at_once = Harness::filled(Retention::Limits, false);
    let mut stepped = Harness::filled(Retention::Limits, true);
    for harness in [&mut at_once, &mut stepped] {
        // Cover interior deletions, a second purge before the first has freed its space, and emptying message by message.
        for command in [purge("b.3", 0, 0), purge("", 0, 0)] {
            while let Outcome::Partial { .. } = harness.apply_one(&command) {}
            while harness.machine.with(|view| view.has_jobs(STREAM)) {
                harness.advance();
            }
        }
        assert!(harness.seqs().is_empty());
        harness.fill(MESSAGES);
        harness.apply_one(&encode(&Command::DeleteMessage {
            stream: STREAM,
            seq: 310,
        }));
        harness.apply_one(&message(0, Rollup::All));
        let seq = 2 * MESSAGES + 1;
        assert_eq!(harness.seqs(), [seq]);
        harness.apply_one(&encode(&Command::DeleteMessage { stream: STREAM, seq }));
        harness.fill(30);
        harness.apply_one(&encode(&Command::DeleteMessage {
            stream: STREAM,
            seq: seq + 9,
        }));
    }
    let mut steps = 0;
    while stepped.needs_step() {
        assert!(stepped.live_bytes() > at_once.live_bytes());
        assert_eq!(stepped.seqs(), at_once.seqs());
        stepped.advance();
        match steps % 12 {
            0 => stepped.clean(),
            2 => stepped.reopen(),
            _ => {}
        }
        steps += 1;
    }
    assert!(steps > 20, "{steps} steps");
    stepped.assert_same_as(&at_once, "after the last step");
}

#[test]
fn a_stream_deleted_during_a_job_leaves_no_rows() {
    let mut harness = Harness::filled(Retention::Limits, true);
    harness.apply_one(&purge("a.*", 0, 0));
    harness.checkpoint();
    harness.apply_one(&encode(&Command::DeleteStream { stream: STREAM }));
    assert!(harness.live_bytes() > 0);
    while harness.needs_step() {
        harness.checkpoint();
        harness.reopen();
        harness.advance();
    }
    harness.checkpoint();
    // Only the row with the last entry's timestamp remains.
    assert_eq!((harness.live_bytes(), harness.state.len()), (0, 1));
}

#[test]
fn a_returning_stream_waits_while_steps_release_its_earlier_copy() {
    let create = Command::CreateStream {
        stream: STREAM,
        account: "A".into(),
        config: stream_config(Retention::Limits),
    };
    let prepare = Command::Moving {
        stream: STREAM,
        number: 1,
        step: MoveStep::Prepare {
            account: "A".into(),
            created_ns: 1,
            first_seq: 1,
            config: stream_config(Retention::Limits),
        },
    };
    let release = |command: &Command| {
        let mut harness = Harness::filled(Retention::Limits, true);
        harness.apply_one(&encode(&Command::DeleteStream { stream: STREAM }));
        let mut steps = 0;
        let outcome = loop {
            match harness.apply_one(&encode(command)) {
                Outcome::Partial { .. } => steps += 1,
                outcome => break outcome,
            }
            assert!(harness.machine.with(|view| view.stream(STREAM).is_none()));
            harness.reopen();
        };
        assert!(steps > 10, "{steps} steps");
        assert_eq!((harness.live_bytes(), harness.needs_step()), (0, false));
        (harness, outcome)
    };
    assert_eq!(release(&prepare).1, Outcome::Stored { seq: 0 });
    let (mut harness, outcome) = release(&create);
    assert_eq!(outcome, Outcome::Done { removed: 0 });
    harness.fill(MESSAGES);
    harness.assert_same_as(&Harness::filled(Retention::Limits, false), "after the return");
}

#[test]
fn lookup_of_a_deleted_message_does_not_walk_the_gap_behind_it() {
    let mut harness = Harness::filled(Retention::Limits, true);
    let kept = Record::Native(Native {
        subject: b"kept",
        ..Native::default()
    });
    let kept = publish(kept, Rollup::None);
    harness.apply_one(&kept);
    harness.fill(10 * MESSAGES);
    harness.apply_one(&kept);
    harness.apply_one(&purge("*.*", 0, 0));
    while harness.needs_step() {
        harness.advance();
    }
    assert_eq!(harness.seqs(), [MESSAGES + 1, 11 * MESSAGES + 2]);
    harness.checkpoint();
    harness.reopen();
    harness.machine.with(|view| {
        let stream = view.stream(STREAM).unwrap();
        harness.state.take_lookups();
        assert!(!stream.is_live(&view.cx.rows, MESSAGES + 2).unwrap());
        assert_eq!(harness.state.take_lookups(), 1);
    });
}
