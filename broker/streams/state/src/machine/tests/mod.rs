//! Tests the state machine against a naive model.

mod damage;
mod jobs;
mod marks;
mod model;
mod moving;
mod receipts;
mod scans;
mod selections;
mod store;
mod tier;
mod time;
mod wildcard_conditions;
mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_raft::Machine;
use mainstem_record::{self as record, EntryBuilder, Native, Record};
use mainstem_storage::{Batch, GroupId, Liveness, LogStore, StateStore, StorageError};
use proptest::prelude::*;

use super::msg_ids::MsgIds;
use super::rows::Rows;
use super::{GroupMachine, Position, View};
use crate::command::{
    Command, Conditions, ConsumerId, Outcome, Pending, Progress, Publish, Rollup, SeqPair, StreamId,
};
use crate::config::{AckPolicy, ConsumerConfig, DeliverPolicy, Discard, Retention, StreamConfig};
use crate::keys::msg_id::MsgIdRow;
use crate::matching::Filters;
use model::{Model, PublishSpec, Stream};
use store::{Log, State};

const GROUP: GroupId = GroupId(7);
const SUBJECTS: [&str; 6] = ["a.x", "a.y", "a.z", "b.x", "b", "c.d.e"];
const FILTERS: [&str; 7] = ["", "a.*", "a.x", "*.x", "b", "c.>", "none"];

/// A random test step: the kind of operation, and three numbers that select its parameters.
type Step = (u8, u16, u16, u8);

struct Harness {
    log: Arc<Log>,
    state: Arc<State>,
    machine: Arc<GroupMachine>,
    model: Model,
    index: u64,
    /// Index of the last checkpointed entry.
    checkpointed: u64,
    entries: BTreeMap<u64, Bytes>,
    now_ns: u64,
    next_consumer: u64,
    /// Whether entries may start jobs.
    is_stepped: bool,
}

fn open(log: &Arc<Log>, state: &Arc<State>) -> Arc<GroupMachine> {
    let log: Arc<dyn LogStore> = Arc::clone(log) as Arc<dyn LogStore>;
    let state: Arc<dyn StateStore> = Arc::clone(state) as Arc<dyn StateStore>;
    GroupMachine::open(GROUP, log, state, || {}).unwrap()
}

fn filter(number: u16) -> &'static str {
    FILTERS[usize::from(number) % FILTERS.len()]
}

fn filters(number: u16) -> Filters {
    match filter(number) {
        "" => Filters::all(),
        one if number.is_multiple_of(3) => Filters::new([one, "b.x"]),
        one => Filters::new([one]),
    }
}

/// Builds a stream configuration whose limits are selected by the bits of `number`.
fn config(number: u16, id: StreamId) -> StreamConfig {
    let on = |bit: u16| number & (1 << bit) != 0;
    let limit = |bit: u16, value: i64| if on(bit) { value } else { -1 };
    let mut config = StreamConfig {
        name: "s".into(),
        subjects: vec![">".into()],
        max_msgs: limit(0, 7 + i64::from(number % 5)),
        max_bytes: limit(1, 400),
        max_msgs_per_subject: limit(2, 1 + i64::from(number % 3)),
        max_msg_size: -1,
        discard: if on(3) { Discard::New } else { Discard::Old },
        discard_new_per_subject: on(3) && on(2) && on(4),
        max_consumers: -1,
        duplicate_window_ns: 50,
        allow_rollup: on(5),
        first_seq: if on(6) { 100 } else { 0 },
        ..StreamConfig::default()
    };
    config.retention = match id.0 % 3 {
        0 => Retention::Limits,
        1 => Retention::Interest,
        _ => Retention::WorkQueue,
    };
    config
}

impl Harness {
    fn new() -> Self {
        let log = Arc::new(Log::default());
        let state = Arc::new(State::default());
        let machine = open(&log, &state);
        Self {
            log,
            state,
            machine,
            model: Model::default(),
            index: 0,
            checkpointed: 0,
            entries: BTreeMap::new(),
            now_ns: 1000,
            next_consumer: 1,
            is_stepped: false,
        }
    }

    fn apply(&mut self, entry: EntryBuilder) -> Vec<Outcome> {
        let data = entry.stepped(self.is_stepped).finish();
        self.index += 1;
        self.log.push(self.index, &data);
        self.entries.insert(self.index, data.clone());
        outcomes(&self.machine, self.index, &data)
    }

    /// Applies several publishes in one entry.
    fn publish(&mut self, (_, a, b, c): Step, steps: &[Step]) {
        self.now_ns += u64::from(c % 8);
        let mut entry = EntryBuilder::new(self.now_ns);
        let mut expected = Vec::new();
        for (number, step) in steps.iter().enumerate() {
            let stream = StreamId(u64::from(a) % 6);
            let spec = self.publish_spec(stream, *step, b.wrapping_add(number as u16));
            expected.push(self.model.publish(stream, &spec, self.now_ns));
            entry.push_with(|out| {
                Publish {
                    conditions: Conditions {
                        msg_id: spec.msg_id.as_bytes(),
                        expected_last_seq: spec.expected_last,
                        expected_last_subject_seq: spec.expected_subject,
                        rollup: spec.rollup,
                        ..Conditions::default()
                    },
                    record: match spec.batch {
                        0 => Record::Native(Native {
                            subject: spec.subject.as_bytes(),
                            payload: &spec.payload,
                            ..Native::default()
                        }),
                        messages => Record::Batch(record::Batch {
                            messages,
                            subject: spec.subject.as_bytes(),
                            data: &spec.payload,
                            ..record::Batch::default()
                        }),
                    },
                }
                .encode(stream, out);
            });
        }
        let outcomes = self.apply(entry).into_iter().map(|outcome| match outcome {
            Outcome::RollingUp { seq } => Outcome::Stored { seq },
            outcome => outcome,
        });
        assert_eq!(outcomes.collect::<Vec<_>>(), expected);
        self.finish_jobs();
    }

    /// Takes all outstanding steps, and returns the number of messages that they removed.
    fn finish_jobs(&mut self) -> u64 {
        let mut all = 0;
        while let Some(stream) = self.machine.with(|view| view.next_to_advance(StreamId(0))) {
            let mut entry = EntryBuilder::new(self.now_ns);
            entry.push_with(|out| Command::AdvanceJobs { stream }.encode(out));
            match self.apply(entry).remove(0) {
                Outcome::Done { removed } => all += removed,
                other => panic!("{other:?}"),
            }
        }
        all
    }

    fn publish_spec(&self, stream: StreamId, (_, a, b, c): Step, number: u16) -> PublishSpec {
        let model = self.model.streams.get(&stream);
        let subject = SUBJECTS[usize::from(number % 17) % SUBJECTS.len()].to_owned();
        let last_of = |model: &Stream| model.subject_seqs(&subject).last().copied().unwrap_or(0);
        PublishSpec {
            payload: vec![a as u8; usize::from(b % 4) * usize::from(c % 3)],
            msg_id: if c % 7 == 0 {
                format!("id{}", b % 5)
            } else {
                String::new()
            },
            expected_last: (c % 11 == 1).then(|| model.map_or(0, |model| model.last) + u64::from(b % 3 == 0)),
            expected_subject: (c % 11 == 2).then(|| model.map_or(0, last_of) + u64::from(b % 3 == 0)),
            rollup: match c {
                3 => Rollup::Subject,
                4 if b % 8 == 0 => Rollup::All,
                _ => Rollup::None,
            },
            batch: if c % 13 == 0 { u32::from(b % 6) } else { 0 },
            subject,
        }
    }

    fn command(&mut self, command: &Command) {
        let mut all = 0;
        loop {
            let mut entry = EntryBuilder::new(self.now_ns);
            entry.push_with(|out| command.encode(out));
            match self.apply(entry).remove(0) {
                Outcome::Partial { removed } => all += removed,
                Outcome::Done { removed } => {
                    all += self.finish_jobs();
                    assert_eq!(self.model.apply(command), Some(all + removed), "{command:?}");
                    return;
                }
                Outcome::Refused(_) => return,
                other => panic!("{other:?} to {command:?}"),
            }
        }
    }

    fn step(&mut self, (kind, a, b, c): Step) {
        let stream = StreamId(u64::from(a) % 6);
        let known = self.model.streams.get(&stream);
        let some_seq = |model: &Stream| model.first + u64::from(b) % (model.last + 2 - model.first).max(1);
        match kind {
            0 => self.command(&Command::CreateStream {
                stream,
                account: "A".into(),
                config: config(b, stream),
            }),
            1 if c < 60 => self.command(&Command::DeleteStream { stream }),
            2 => {
                let Some(model) = known else { return };
                let config = StreamConfig {
                    retention: model.config.retention,
                    ..config(b, stream)
                };
                self.command(&Command::UpdateStream { stream, config });
            }
            3 => {
                let below_seq = if c.is_multiple_of(3) {
                    known.map_or(0, some_seq)
                } else {
                    0
                };
                self.command(&Command::Purge {
                    stream,
                    filter: if c % 4 == 0 { "".into() } else { filter(b).into() },
                    below_seq,
                    keep: if below_seq == 0 { u64::from(c % 5) } else { 0 },
                });
            }
            4 => self.command(&Command::Expire {
                stream,
                before_ns: self.now_ns.saturating_sub(u64::from(c % 30)),
            }),
            5 | 6 => {
                let seq = known.map_or(0, some_seq);
                self.command(&Command::DeleteMessage { stream, seq });
            }
            7 => self.create_consumer(stream, b, c),
            8 => {
                let ids: Vec<_> = known
                    .into_iter()
                    .flat_map(|model| model.consumers.keys().copied())
                    .collect();
                if let Some(consumer) = ids.get(usize::from(b) % ids.len().max(1)) {
                    self.command(&Command::DeleteConsumer {
                        stream,
                        consumer: *consumer,
                    });
                }
            }
            9..=12 => self.progress(stream, b, c),
            _ => {}
        }
    }

    fn create_consumer(&mut self, stream: StreamId, b: u16, c: u8) {
        let Some(model) = self.model.streams.get(&stream) else {
            return;
        };
        let start_seq = if c.is_multiple_of(3) {
            model.last + 1
        } else {
            model.first
        };
        let consumer = ConsumerId(self.next_consumer);
        self.next_consumer += 1;
        let config = ConsumerConfig {
            name: format!("c{}", consumer.0).into(),
            filter_subject: filter(b).into(),
            deliver_policy: DeliverPolicy::All,
            ack_policy: match (model.config.retention, c % 3) {
                (Retention::WorkQueue, _) | (_, 0) => AckPolicy::Explicit,
                (_, 1) => AckPolicy::All,
                _ => AckPolicy::None,
            },
            ..ConsumerConfig::default()
        };
        self.command(&Command::CreateConsumer {
            stream,
            consumer,
            start_seq,
            config,
        });
    }

    /// Delivers a few messages to a consumer, and acknowledges some.
    fn progress(&mut self, stream: StreamId, b: u16, c: u8) {
        let Some(model) = self.model.streams.get(&stream) else {
            return;
        };
        let consumers: Vec<_> = model.consumers.iter().collect();
        let Some((id, consumer)) = consumers.get(usize::from(b) % consumers.len().max(1)) else {
            return;
        };
        let mut progress = Progress {
            stream,
            consumer: **id,
            delivered: consumer.delivered,
            ..Progress::default()
        };
        let next = model.matching(&consumer.filters).into_iter();
        for seq in next
            .filter(|seq| *seq > consumer.delivered.stream)
            .take(usize::from(c % 5))
        {
            progress.delivered = SeqPair {
                consumer: progress.delivered.consumer + 1,
                stream: seq,
            };
            if consumer.ack != AckPolicy::None {
                progress.pending.push(Pending {
                    stream_seq: seq,
                    consumer_seq: progress.delivered.consumer,
                    delivered_ns: self.now_ns,
                    delivery_count: 1,
                    annotations: None,
                });
            }
        }
        let waiting: Vec<u64> = consumer.pending.keys().copied().collect();
        for (number, seq) in waiting.iter().enumerate() {
            match (usize::from(c) + usize::from(b) + number) % 4 {
                0 => progress.acked.push((*seq, *seq)),
                1 if c.is_multiple_of(9) => progress.abandoned.push(*seq),
                _ => {}
            }
        }
        if consumer.ack == AckPolicy::All && c.is_multiple_of(2) {
            progress.acked.push((1, progress.delivered.stream));
        }
        progress.reserved = progress.delivered.stream + 3;
        self.command(&Command::Progress(progress));
    }

    fn checkpoint(&mut self) {
        let mut batch = Batch::default();
        self.machine.checkpoint(&mut batch).unwrap();
        self.state.write(batch).unwrap();
        self.machine.written();
        self.checkpointed = self.index;
        assert!(self.machine.dirty_bytes() < 64);
    }

    /// Simulates a crash: reopens the state machine and replays the entries after the last checkpoint.
    fn reopen(&mut self) {
        self.machine = open(&self.log, &self.state);
        for (index, data) in self.entries.range(self.checkpointed + 1..) {
            outcomes(&self.machine, *index, data);
        }
    }

    /// Checkpoints, and strips unneeded records from the log.
    fn clean(&mut self) {
        self.checkpoint();
        let kept = self.entries.split_off(&(self.checkpointed + 1));
        for index in 1..=self.checkpointed {
            let Ok(stored) = self.log.get(GROUP, index) else {
                continue;
            };
            match self.machine.strip(index, &stored) {
                Some(stripped) => self.log.set(index, stripped),
                None => self.log.remove(index),
            }
        }
        self.entries = kept;
    }

    fn check(&self, number: u16) {
        let ids: Vec<_> = self
            .machine
            .with(|view| view.streams().map(|stream| stream.id).collect());
        assert_eq!(ids.len(), self.model.streams.len());
        let mut live = 0;
        for (id, model) in &self.model.streams {
            self.check_stream(*id, model);
            self.check_matches(*id, model, number);
            self.check_consumers(*id, model);
            live += model.bytes();
        }
        assert_eq!(
            self.machine.live_bytes(0..(self.index + 1).next_multiple_of(64)),
            live
        );
    }

    fn check_stream(&self, id: StreamId, model: &Stream) {
        self.machine.with(|view| {
            let stream = view.stream(id).unwrap();
            let subjects: std::collections::BTreeSet<_> =
                model.messages.values().map(|m| &m.subject).collect();
            assert_eq!(stream.msgs, model.messages.len() as u64);
            assert_eq!((stream.first_seq, stream.last_seq), (model.first, model.last));
            assert_eq!(stream.bytes, model.bytes());
            assert_eq!(stream.num_subjects, subjects.len() as u64);
            let deleted: Vec<_> = (model.first..=model.last)
                .filter(|seq| !model.messages.contains_key(seq))
                .collect();
            assert_eq!(stream.num_deleted(), deleted.len() as u64);
            assert_eq!(view.deleted_seqs(id, usize::MAX).unwrap(), deleted);
            let first = model.messages.first_key_value().map(|(_, message)| message.at_ns);
            assert_eq!(view.first_timestamp_ns(id).unwrap(), first);
        });
        for seq in model.first.saturating_sub(1)..=model.last + 1 {
            let position = self.machine.with(|view| view.position(id, seq)).unwrap();
            assert_eq!(position.is_some(), model.messages.contains_key(&seq), "{seq}");
            let Some(position) = position else { continue };
            let message = self.machine.load(&position).unwrap();
            let expected = &model.messages[&seq];
            assert_eq!((message.seq, message.timestamp_ns), (seq, expected.at_ns));
            assert_eq!(message.subject, expected.subject.as_bytes());
            assert_eq!(message.payload, expected.payload);
        }
    }

    fn check_matches(&self, id: StreamId, model: &Stream, number: u16) {
        let filters = filters(number);
        let from = model.first + u64::from(number) % (model.last + 3 - model.first);
        let matching = model.matching(&filters);
        let later: Vec<u64> = matching.iter().copied().filter(|seq| *seq >= from).collect();
        let seqs = |positions: &[Position]| positions.iter().map(|position| position.seq).collect::<Vec<_>>();
        let next = self.run_query(number, |view| view.next_match(id, &filters, from));
        assert_eq!(next.map(|position| position.seq), later.first().copied());
        let found = self.run_query(number, |view| {
            let mut found = Vec::new();
            view.next_matches(id, &filters, from, 1000, &mut found)
                .map(|()| found)
        });
        assert_eq!(seqs(&found), later);
        let scan = self.run_query(number, |view| view.scan_count(id, &filters, from));
        assert_eq!(scan.finish().unwrap(), later.len() as u64);
        let scan = self.run_query(number, |view| view.scan_last_seq(id, &filters));
        assert_eq!(scan.finish().unwrap(), matching.last().copied());
        let count = self.run_query(number, |view| view.count_from(id, &filters, from));
        assert_eq!(count, later.len() as u64);
        let last = self.run_query(number, |view| view.last_match(id, &filters));
        assert_eq!(last.map(|position| position.seq), matching.last().copied());
        let at_ns = model
            .messages
            .values()
            .nth(usize::from(number) % 9)
            .map_or(5, |message| message.at_ns);
        let at_time = model.messages.iter().find(|(_, message)| message.at_ns >= at_ns);
        let expected = at_time.map_or(model.last + 1, |(seq, _)| *seq);
        assert_eq!(
            self.run_query(number, |view| view.seq_at_time(id, at_ns)),
            expected
        );
        let mut counts: BTreeMap<Box<[u8]>, u64> = BTreeMap::new();
        let mut last_to: BTreeMap<&str, u64> = BTreeMap::new();
        for seq in &matching {
            let subject = &model.messages[seq].subject;
            *counts.entry(subject.as_bytes().into()).or_default() += 1;
            if *seq <= from {
                last_to.insert(subject, *seq);
            }
        }
        let subjects = self.run_query(number, |view| view.subjects(id, &filters, 100));
        let scan = self.run_query(number, |view| view.scan_subjects(id, &filters));
        assert_eq!(Some(scan.finish().unwrap()), subjects);
        assert_eq!(subjects.unwrap(), counts.into_iter().collect::<Vec<_>>());
        let mut expected: Vec<u64> = last_to.into_values().collect();
        expected.sort_unstable();
        let last = self.run_query(number, |view| view.last_per_subject(id, &filters, from));
        assert_eq!(seqs(&last), expected);
        let mut last: Vec<_> = Vec::new();
        let mut next: Option<Vec<u8>> = None;
        loop {
            let step = |view: &mut View| view.last_per_subject_page(id, &filters, from, (next.as_deref(), 2));
            let (some, then) = self.run_query(number, step);
            last.extend(some);
            next = then;
            if next.is_none() {
                break;
            }
        }
        last.sort_unstable();
        last.dedup();
        assert_eq!(seqs(&last), expected);
        let deleted = self.run_query(number, |view| view.missing_seqs(id, model.first..=model.last));
        let is_deleted = |seq: &u64| !model.messages.contains_key(seq);
        assert_eq!(
            deleted,
            (model.first..=model.last).filter(is_deleted).collect::<Vec<_>>()
        );
    }

    /// Runs a query. For some values of `number`, uses cache-only reads with injected misses, and retries until it succeeds.
    fn run_query<R>(&self, number: u16, mut query: impl FnMut(&mut View) -> Result<R, StorageError>) -> R {
        if !number.is_multiple_of(8) {
            return self.machine.with(query).unwrap();
        }
        self.log.1.allow(2);
        self.state.1.allow(4);
        loop {
            match self.machine.read_cached(&mut query) {
                (found, None) => return found.unwrap(),
                (_, Some(missed)) => self.machine.fetch(&missed, 0).unwrap(),
            }
        }
    }

    fn check_consumers(&self, id: StreamId, model: &Stream) {
        self.machine.with(|view| {
            let stream = view.stream(id).unwrap();
            assert_eq!(stream.consumers().len(), model.consumers.len());
            for (id, expected) in &model.consumers {
                let consumer = stream.consumer(*id).unwrap();
                assert_eq!(stream.consumer_named(&consumer.name).unwrap().id, *id);
                assert_eq!(consumer.delivered, expected.delivered);
                assert_eq!(consumer.ack_floor.stream, expected.floor);
                assert_eq!(consumer.pending, expected.pending);
                assert_eq!(consumer.abandoned, expected.abandoned);
            }
        });
    }
}

fn outcomes(machine: &GroupMachine, index: u64, data: &Bytes) -> Vec<Outcome> {
    *machine.apply(index, data).unwrap().downcast().unwrap()
}

fn step() -> impl Strategy<Value = Step> {
    // Most steps publish.
    let kind = prop_oneof![1 => 0..2_u8, 3 => 2..13_u8, 6 => Just(20_u8), 1 => 30..33_u8];
    (kind, any::<u16>(), any::<u16>(), any::<u8>())
}

/// A harness with six streams, whose limits the first step selects.
fn start(steps: &[Step], is_stepped: bool) -> Harness {
    let mut harness = Harness::new();
    harness.is_stepped = is_stepped;
    for stream in 0..6 {
        let id = StreamId(stream);
        harness.command(&Command::CreateStream {
            stream: id,
            account: "A".into(),
            config: config(steps.first().map_or(0, |step| step.1) >> stream, id),
        });
    }
    harness
}

/// Takes the first of `steps`. A publish takes its messages from the following ones.
fn take_step(harness: &mut Harness, steps: &[Step]) {
    let first = steps[0];
    let messages = &steps[..steps.len().min(1 + usize::from(first.3 % 6))];
    match first.0 {
        // The model finishes a rollup before the entry's next publish.
        20 if harness.is_stepped => {
            for step in messages {
                harness.publish((20, first.1, step.2, step.3), &[*step]);
            }
        }
        20 => harness.publish(first, messages),
        30 => harness.checkpoint(),
        31 => harness.reopen(),
        32 => harness.clean(),
        _ => harness.step(first),
    }
}

fn run(steps: &[Step], is_stepped: bool) {
    let mut harness = start(steps, is_stepped);
    for (number, step) in steps.iter().enumerate() {
        take_step(&mut harness, &steps[number..]);
        harness.check(step.2);
    }
    harness.reopen();
    harness.check(3);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn state_machine_matches_the_model(steps in prop::collection::vec(step(), 1..150)) {
        run(&steps, false);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn stepped_state_machine_matches_the_model(steps in prop::collection::vec(step(), 1..100)) {
        run(&steps, true);
    }
}

#[test]
fn sequences_stop_at_max_seq() {
    let mut harness = Harness::new();
    let stream = StreamId(0);
    let limited = StreamConfig {
        max_msgs: 1,
        ..config(0, stream)
    };
    let create = Command::CreateStream {
        stream,
        account: "A".into(),
        config: StreamConfig {
            first_seq: u64::MAX,
            ..limited
        },
    };
    let publish = |harness: &mut Harness| {
        let mut entry = EntryBuilder::new(1);
        let publish = Publish {
            conditions: Conditions::default(),
            record: Record::Native(Native {
                subject: b"a.b",
                ..Native::default()
            }),
        };
        entry.push_with(|out| publish.encode(stream, out));
        harness.apply(entry)
    };
    let apply = |harness: &mut Harness, command: &Command| {
        let mut entry = EntryBuilder::new(1);
        entry.push_with(|out| command.encode(out));
        harness.apply(entry)
    };
    apply(&mut harness, &create);
    assert_eq!(publish(&mut harness), [Outcome::Stored { seq: super::MAX_SEQ }]);
    for _ in 0..2 {
        assert!(matches!(publish(&mut harness)[..], [Outcome::Refused(_)]));
    }
    let purge = Command::Purge {
        stream,
        filter: String::new().into(),
        below_seq: u64::MAX,
        keep: 0,
    };
    assert!(matches!(apply(&mut harness, &purge)[..], [Outcome::Refused(_)]));
    harness.checkpoint();
}

#[test]
fn a_deleted_stream_leaves_no_rows() {
    let mut harness = Harness::new();
    let stream = StreamId(0);
    harness.command(&Command::CreateStream {
        stream,
        account: "A".into(),
        config: config(0, stream),
    });
    for number in 0..100 {
        harness.publish((20, 0, number, 5), &[(20, 0, number, 5); 3]);
    }
    harness.checkpoint();
    assert!(harness.state.len() > 10);
    harness.command(&Command::DeleteStream { stream });
    harness.checkpoint();
    // Only the row with the last entry's timestamp remains.
    assert_eq!(harness.state.len(), 1);
}

/// Builds an entry with one message on each of `subjects` subjects.
fn one_message_per_subject(stream: StreamId, subjects: usize) -> EntryBuilder {
    let mut entry = EntryBuilder::new(1);
    for number in 0..subjects {
        let subject = format!("a.{number}");
        let record = Record::Native(Native {
            subject: subject.as_bytes(),
            ..Native::default()
        });
        let conditions = Conditions::default();
        entry.push_with(|out| Publish { conditions, record }.encode(stream, out));
    }
    entry
}

fn with_stream(stream: StreamId) -> Harness {
    let mut harness = Harness::new();
    harness.command(&Command::CreateStream {
        stream,
        account: "A".into(),
        config: config(0, stream),
    });
    harness
}

#[test]
fn checkpoint_evicts_subjects_used_only_once() {
    let stream = StreamId(0);
    let mut harness = with_stream(stream);
    let cached = |view: &mut View| view.stream(stream).unwrap().subjects.cached_count();
    for (used, kept) in [(60, 0), (10, 10), (1, 10)] {
        harness.apply(one_message_per_subject(stream, used));
        harness.checkpoint();
        assert_eq!(harness.machine.with(cached), kept);
    }
}

#[test]
fn purge_step_is_independent_of_the_cache() {
    let stream = StreamId(0);
    let mut harness = with_stream(stream);
    harness.apply(one_message_per_subject(stream, 60));
    // This replica has all subjects cached; after the reopen, the harness's own has none.
    let other = open(&harness.log, &Arc::new(State::default()));
    for (index, data) in &harness.entries {
        outcomes(&other, *index, data);
    }
    harness.checkpoint();
    harness.reopen();
    let purge = Command::Purge {
        stream,
        filter: "a.*".into(),
        below_seq: 0,
        keep: 0,
    };
    let mut entry = EntryBuilder::new(1);
    entry.push_with(|out| purge.encode(out));
    assert!(matches!(harness.apply(entry)[..], [Outcome::Partial { .. }]));
    outcomes(&other, harness.index, &harness.entries[&harness.index]);
    let left = |machine: &GroupMachine| {
        let mut left = Vec::new();
        machine
            .with(|view| view.next_matches(stream, &Filters::all(), 1, 100, &mut left))
            .unwrap();
        left
    };
    assert_eq!(left(&harness.machine), left(&other));
}

#[test]
fn newest_message_ids_survive_the_limit() {
    let stream = StreamId(1);
    let window_ns = 1_000_000;
    let count = 100_000;
    let mut rows = Rows::new(GROUP.0, Arc::new(State::default()));
    let mut ids = MsgIds::default();
    for seq in 1..=count {
        let seen = MsgIdRow {
            seq,
            timestamp_ns: seq,
        };
        ids.insert(&mut rows, stream, &seq.to_be_bytes(), seen, window_ns);
    }
    let seen = |seq: u64| {
        ids.get(
            (&rows, &super::runs::Runs::default()),
            stream,
            &seq.to_be_bytes(),
            window_ns,
            count,
        )
        .unwrap()
    };
    for seq in [count, count - 1, count - 20_000] {
        assert_eq!(seen(seq), Some(seq));
    }
    assert_eq!(seen(1), None);
}
