//! Tiered storage: a stream whose messages are uploaded and evicted must read like a twin that keeps them all.

use std::collections::HashMap;

use super::moving::{apply_until_done, move_to_new_machine};
use super::*;
use crate::command::{
    Marker, MarkerKind, ObjectName, ProducerSequence, Storable, TierObject, TierStep, Write, Writer,
};
use crate::error::Error;
use crate::machine::{Block, BlockCache, CacheMiss, Message, ObjectBuilder};

const STREAM: StreamId = StreamId(0);
const DONE: Outcome = Outcome::Done { removed: 0 };
const WRITER: Writer = Writer { id: 7, epoch: 1 };
const ENABLE: &str = "kafka.remote.storage.enable";

fn config_with(setting: &str) -> StreamConfig {
    let mut config = config(0, STREAM);
    config
        .metadata
        .insert(mainstem_streams_model::kind::TOPIC_KEY.into(), "t".into());
    config.metadata.insert(setting.into(), "true".into());
    config
}

struct Twins {
    tiered: Harness,
    plain: Harness,
    bucket: HashMap<ObjectName, Bytes>,
    /// Holds a single block, so that a lookup which needs two at once fails the test.
    cache: Arc<BlockCache>,
    /// The number of the last upload, transaction or move.
    counter: u64,
    produced: u32,
}

impl Twins {
    fn new() -> Self {
        let mut twins = Self {
            tiered: Harness::new(),
            plain: Harness::new(),
            bucket: HashMap::new(),
            cache: Arc::default(),
            counter: 0,
            produced: 0,
        };
        twins.tiered.is_stepped = true;
        for harness in [&mut twins.tiered, &mut twins.plain] {
            harness.command(&Command::CreateStream {
                stream: STREAM,
                account: "A".into(),
                config: config_with(ENABLE),
            });
        }
        twins
    }

    fn both(&mut self, command: &Command) {
        assert_eq!(apply_until_done(&mut self.tiered, command), DONE);
        self.tiered.finish_jobs();
        assert_eq!(apply_until_done(&mut self.plain, command), DONE);
    }

    fn store(&mut self, command: &dyn Storable) {
        let now_ns = self.plain.now_ns + 10;
        for harness in [&mut self.tiered, &mut self.plain] {
            harness.now_ns = now_ns;
            let mut entry = EntryBuilder::new(now_ns);
            entry.push_with(|out| command.encode_for(STREAM, out));
            assert!(matches!(harness.apply(entry)[..], [Outcome::Stored { .. }]));
        }
    }

    fn publish(&mut self, subject: &str) {
        let payload = self.plain.now_ns.to_string();
        self.store(&Publish {
            conditions: Conditions::default(),
            record: Record::Native(Native {
                subject: subject.as_bytes(),
                payload: payload.as_bytes(),
                ..Native::default()
            }),
        });
    }

    /// Writes a batch in a transaction, whose marker leaves a gap.
    fn transact(&mut self, messages: u32, end: MarkerKind) {
        self.counter += 1;
        let number = self.counter;
        let marker = |kind| Command::TransactionMarker {
            stream: STREAM,
            marker: Marker {
                writer: WRITER,
                number,
                kind,
            },
        };
        for harness in [&mut self.tiered, &mut self.plain] {
            apply_until_done(harness, &marker(MarkerKind::Begin));
        }
        let first = self.produced;
        self.produced += messages;
        self.store(&Write {
            produced_ms: 0,
            leader_epoch: None,
            numbering: Some(ProducerSequence {
                writer: WRITER,
                first,
                is_transactional: true,
            }),
            publish: Publish {
                conditions: Conditions::default(),
                record: Record::Batch(record::Batch {
                    messages,
                    subject: b"b",
                    data: b"data",
                    ..record::Batch::default()
                }),
            },
        });
        for harness in [&mut self.tiered, &mut self.plain] {
            apply_until_done(harness, &marker(end));
        }
    }

    fn tier_step(&mut self, step: TierStep) -> Outcome {
        apply_until_done(&mut self.tiered, &Command::Tier { stream: STREAM, step })
    }

    /// Builds, announces and stores the next object, without committing it.
    fn put(&mut self, max_bytes: usize) -> Option<TierObject> {
        self.counter += 1;
        let plan = self
            .tiered
            .machine
            .with(|view| view.tier_plan(STREAM, u64::MAX, 0))
            .unwrap();
        let name = ObjectName {
            tier: 1,
            first_seq: plan.upload_seq,
            nonce: self.counter,
        };
        let mut builder = ObjectBuilder::new(STREAM, name, max_bytes);
        while builder.add_block(&self.tiered.machine, &|_, _| None).unwrap() {}
        builder.parts.first()?;
        let last_seq = builder.object.last_seq();
        assert_eq!(self.tier_step(TierStep::Begin { name, last_seq }), DONE);
        self.bucket.insert(name, builder.parts.concat().into());
        Some(builder.object)
    }

    fn upload(&mut self, max_bytes: usize) {
        if let Some(object) = self.put(max_bytes) {
            assert_eq!(self.tier_step(TierStep::Commit(object)), DONE);
        }
    }

    /// Tries to withdraw the object that covers `seq`, if there is one.
    fn withdraw(&mut self, seq: u64) -> Option<Outcome> {
        let objects = self.tiered.machine.lookup(|view| view.objects_from(STREAM, seq));
        let name = objects.unwrap().first()?.name;
        Some(self.tier_step(TierStep::Withdraw(name)))
    }

    /// Retires and deletes whatever is unneeded.
    fn delete_unneeded(&mut self) {
        self.tier_step(TierStep::Retire);
        let plan = self
            .tiered
            .machine
            .with(|view| view.tier_plan(STREAM, u64::MAX, 0))
            .unwrap();
        for object in &plan.deletable {
            self.bucket.remove(&object.name);
        }
        self.tier_step(TierStep::Deleted(plan.deletable));
    }

    /// Runs a lookup on the tiered stream, and downloads what it misses.
    fn lookup<R>(&self, mut query: impl FnMut(&mut View) -> Result<R, StorageError>) -> R {
        self.tiered.machine.set_block_cache(Arc::clone(&self.cache));
        for _ in 0..1000 {
            match self.tiered.machine.read_with_misses(false, &mut query) {
                (_, Some(CacheMiss::Block(request))) => {
                    let block = request.block;
                    let data = self.bucket[&block.name]
                        .slice(block.offset as usize..)
                        .slice(..block.len as usize);
                    self.cache
                        .insert(block, Block::decode(&block, &data).unwrap(), true);
                }
                (_, Some(missed)) => self.tiered.machine.fetch(&missed, 0).unwrap(),
                (found, None) => return found.unwrap(),
            }
        }
        panic!("the lookup makes no progress");
    }

    #[track_caller]
    fn assert_same<R: PartialEq + std::fmt::Debug>(
        &self,
        query: impl Fn(&mut View) -> Result<R, StorageError>,
    ) {
        assert_eq!(self.lookup(&query), self.plain.machine.lookup(&query).unwrap());
    }

    fn read_all(&self, filters: &Filters) -> Vec<Message> {
        let mut messages: Vec<Message> = Vec::new();
        loop {
            let from = messages.last().map_or(0, |last| last.seq + 1);
            let positions = self.lookup(|view| {
                let mut positions = Vec::new();
                view.next_matches(STREAM, filters, from, 3, &mut positions)
                    .map(|()| positions)
            });
            if positions.is_empty() {
                return messages;
            }
            messages.extend(
                positions
                    .iter()
                    .map(|position| self.tiered.machine.load(position).unwrap()),
            );
        }
    }

    fn check(&self, filters: &Filters) {
        let mut positions = Vec::new();
        let plain = &self.plain.machine;
        plain
            .with(|view| view.next_matches(STREAM, filters, 0, 9999, &mut positions))
            .unwrap();
        let expected = Vec::from_iter(positions.iter().map(|position| plain.load(position).unwrap()));
        assert_eq!(self.read_all(filters), expected);
        assert!(self.lookup(|view| view.count_from(STREAM, filters, 0)) >= expected.len() as u64);

        let seq_of =
            |position: Option<Position>| position.map(|position| (position.seq, position.timestamp_ns));
        self.assert_same(|view| view.last_stable(STREAM, filters).map(seq_of));
        self.assert_same(|view| {
            Ok(view
                .stream(STREAM)
                .map(|stream| (stream.oldest_seq(), stream.total_msgs())))
        });
        let last_seq = plain.with(|view| view.stream(STREAM).unwrap().last_seq);
        self.assert_same(|view| view.missing_seqs(STREAM, 0..last_seq + 2));
        for seq in 0..last_seq + 2 {
            self.assert_same(|view| view.position(STREAM, seq).map(seq_of));
            self.assert_same(|view| view.count_from(STREAM, &Filters::all(), seq));
            self.assert_same(|view| view.count_in(STREAM, seq..seq + 5));
            self.assert_same(|view| {
                let first = view.records(STREAM, seq..=seq + 3, (1, 1))?.pop();
                Ok(first.map(|span| (span.position.seq, span.first_seq, span.last_seq)))
            });
        }
        for at_ns in (995..self.plain.now_ns + 15).step_by(5) {
            self.assert_same(|view| view.seq_at_time(STREAM, at_ns));
        }
    }

    fn step(&mut self, (kind, number): (u8, u16)) {
        let last_seq = self
            .plain
            .machine
            .with(|view| view.stream(STREAM).unwrap().last_seq);
        let below_seq = 1 + u64::from(number) % (last_seq + 1);
        match kind {
            0..=5 => self.publish(SUBJECTS[usize::from(number) % SUBJECTS.len()]),
            6 | 7 => self.transact(1 + u32::from(number % 4), MarkerKind::Commit),
            8 => self.transact(1 + u32::from(number % 4), MarkerKind::Abort),
            9..=11 => self.upload(100 + usize::from(number % 300)),
            12 => drop(self.put(200)),
            13 => drop(self.tier_step(TierStep::Evict { below_seq })),
            14 | 15 => drop(self.tier_step(TierStep::Evict { below_seq: u64::MAX })),
            16 => self.both(&purge_below(1 + below_seq / 3)),
            17 => self.delete_unneeded(),
            18 => self.tiered.clean(),
            19 => self.tiered.reopen(),
            20 | 21 => drop(self.withdraw(below_seq)),
            _ => {
                self.counter += 1;
                let source = std::mem::replace(&mut self.tiered, Harness::new());
                self.tiered = move_to_new_machine(source, STREAM, self.counter);
                self.tiered.is_stepped = true;
            }
        }
    }

    /// Publishes messages, and uploads and evicts them in small objects.
    fn with_remote_messages(count: usize) -> Self {
        let mut twins = Self::new();
        (0..count).for_each(|_| twins.publish("a.x"));
        (0..count).for_each(|_| twins.upload(150));
        twins.tier_step(TierStep::Evict { below_seq: u64::MAX });
        twins
    }

    fn local_msgs(&self) -> u64 {
        self.tiered.machine.with(|view| view.stream(STREAM).unwrap().msgs)
    }
}

fn purge_below(below_seq: u64) -> Command {
    Command::Purge {
        stream: STREAM,
        filter: "".into(),
        below_seq,
        keep: 0,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn readers_do_not_notice_the_tier(steps in prop::collection::vec((0_u8..23, any::<u16>()), 1..90)) {
        let mut twins = Twins::new();
        for (number, step) in steps.iter().enumerate() {
            twins.step(*step);
            if number % 15 == 14 || number + 1 == steps.len() {
                twins.check(&Filters::all());
                twins.check(&filters(step.1));
            }
        }
    }
}

#[test]
fn only_committed_objects_are_evicted() {
    let mut twins = Twins::with_remote_messages(20);
    assert_eq!(twins.local_msgs(), 1);
    (0..5).for_each(|_| twins.publish("a.x"));
    let abandoned = twins.put(1000).unwrap();
    twins.tier_step(TierStep::Evict { below_seq: u64::MAX });
    assert_eq!(twins.local_msgs(), 6);

    twins.delete_unneeded();
    assert!(!twins.bucket.contains_key(&abandoned.name));
    assert_eq!(
        twins.tier_step(TierStep::Commit(abandoned)),
        Outcome::Refused(Error::NotAvailable)
    );
    twins.check(&Filters::all());
}

#[test]
fn only_objects_without_remote_messages_are_withdrawn() {
    let mut twins = Twins::with_remote_messages(20);
    let remote_objects = twins.bucket.len();
    (0..20).for_each(|_| twins.publish("a.x"));
    (0..20).for_each(|_| twins.upload(150));
    assert_eq!(twins.withdraw(1), Some(Outcome::Refused(Error::NotAvailable)));
    assert_eq!(twins.withdraw(21), Some(DONE));
    twins.delete_unneeded();
    assert_eq!(twins.bucket.len(), remote_objects);
    twins.tier_step(TierStep::Evict { below_seq: u64::MAX });
    assert_eq!(twins.local_msgs(), 21);

    (0..20).for_each(|_| twins.upload(150));
    twins.tier_step(TierStep::Evict { below_seq: u64::MAX });
    assert_eq!(twins.local_msgs(), 1);
    twins.check(&Filters::all());
}

#[test]
fn an_object_is_refused_if_a_purge_has_removed_one_of_its_messages() {
    let mut twins = Twins::new();
    ["a.x", "b", "a.x"]
        .into_iter()
        .for_each(|subject| twins.publish(subject));
    let object = twins.put(1000).unwrap();
    twins.both(&Command::Purge {
        stream: STREAM,
        filter: "b".into(),
        below_seq: 0,
        keep: 0,
    });
    assert_eq!(
        twins.tier_step(TierStep::Commit(object)),
        Outcome::Refused(Error::NotAvailable)
    );
}

#[test]
fn uploaded_messages_cannot_be_removed_individually() {
    let mut twins = Twins::with_remote_messages(20);
    let stream = STREAM;
    for command in [
        Command::DeleteMessage { stream, seq: 3 },
        Command::EraseMessage { stream, seq: 3 },
        Command::EraseMessage { stream, seq: 20 },
        Command::Compact {
            stream,
            ranges: vec![(20, 20)],
            note: Box::default(),
        },
        Command::Purge {
            stream,
            filter: "a.x".into(),
            below_seq: 0,
            keep: 0,
        },
        Command::Purge {
            stream,
            filter: "".into(),
            below_seq: 0,
            keep: 2,
        },
    ] {
        let outcome = apply_until_done(&mut twins.tiered, &command);
        assert!(matches!(outcome, Outcome::Refused(_)), "{command:?}");
    }
    twins.check(&Filters::all());
}

#[test]
fn expiry_drops_only_objects_whose_messages_have_all_expired() {
    let mut twins = Twins::with_remote_messages(20);
    let objects = twins.lookup(|view| view.objects_from(STREAM, 0));
    let before_ns = objects[1].last_ns();
    apply_until_done(
        &mut twins.tiered,
        &Command::Expire {
            stream: STREAM,
            before_ns,
        },
    );
    apply_until_done(&mut twins.plain, &purge_below(objects[1].name.first_seq));
    twins.delete_unneeded();
    assert_eq!(twins.bucket.len(), objects.len() - 1);
    twins.check(&Filters::all());
}

#[test]
fn discarding_a_lost_local_message_keeps_the_remote_ones() {
    let mut twins = Twins::with_remote_messages(20);
    twins.publish("a.x");
    apply_until_done(
        &mut twins.tiered,
        &Command::DiscardMessages {
            stream: STREAM,
            ranges: vec![(20, 20)],
        },
    );
    twins.check(&Filters::all());
}

#[test]
fn a_discarded_tier_starts_again_with_the_local_messages() {
    let mut twins = Twins::with_remote_messages(20);
    let update = |setting| Command::UpdateStream {
        stream: STREAM,
        config: config_with(setting),
    };
    twins.both(&update("kafka.remote.log.delete.on.disable"));
    twins.delete_unneeded();
    assert!(twins.bucket.is_empty());
    apply_until_done(&mut twins.plain, &purge_below(20));

    twins.both(&update(ENABLE));
    twins.publish("a.x");
    twins.upload(1000);
    twins.tier_step(TierStep::Evict { below_seq: u64::MAX });
    assert_eq!(twins.local_msgs(), 1);
    twins.check(&Filters::all());
}

#[test]
fn a_block_is_valid_only_unchanged_and_at_its_own_location() {
    let mut twins = Twins::new();
    twins.publish("a.x");
    let object = twins.put(1000).unwrap();
    let block = crate::machine::BlockRef::all(&object).next().unwrap();
    let data = &twins.bucket[&object.name];
    assert!(Block::decode(&block, data).is_some());
    assert!(Block::decode(&crate::machine::BlockRef { offset: 1, ..block }, data).is_none());
    for at in 0..data.len() {
        let mut changed = data.to_vec();
        changed[at] ^= 1;
        assert!(Block::decode(&block, &changed.into()).is_none());
        assert!(Block::decode(&block, &data.slice(..at)).is_none());
    }
}
