//! Writers, transactions, compaction and shared messages, with crashes, cleaning and moves at any point.

use std::collections::BTreeSet;

use super::moving::{apply_until_done, move_to_new_machine};
use super::*;
use crate::command::{Marker, MarkerKind, ProducerSequence, Share, Storable, Write, Writer};
use crate::error::{Error, WriterRefusal};

const STREAM: StreamId = StreamId(0);
const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };
const WRITER: Writer = Writer { id: 7, epoch: 1 };

fn refused(reason: WriterRefusal) -> Outcome {
    Outcome::Refused(Error::Writer(reason))
}

impl Harness {
    fn with_streams(count: u64) -> Self {
        let mut harness = Self::new();
        for stream in (0..count).map(StreamId) {
            harness.command(&Command::CreateStream {
                stream,
                account: "A".into(),
                config: config(0, STREAM),
            });
        }
        harness
    }

    fn store(&mut self, command: &dyn Storable) -> Outcome {
        let mut entry = EntryBuilder::new(self.now_ns);
        entry.push_with(|out| command.encode_for(STREAM, out));
        self.apply(entry).remove(0)
    }

    fn apply_marker(&mut self, writer: Writer, number: u64, kind: MarkerKind) -> Outcome {
        apply_until_done(
            self,
            &Command::TransactionMarker {
                stream: STREAM,
                marker: Marker { writer, number, kind },
            },
        )
    }

    fn positions(&self, stream: StreamId) -> Vec<Position> {
        let mut all = Vec::new();
        self.machine
            .with(|view| view.next_matches(stream, &Filters::all(), 0, 9999, &mut all))
            .unwrap();
        all
    }
}

fn write(writer: Writer, (first, messages): (u32, u32), is_transactional: bool) -> Write<'static> {
    Write {
        produced_ms: i64::from(first.wrapping_mul(7) % 11),
        leader_epoch: None,
        numbering: Some(ProducerSequence {
            writer,
            first,
            is_transactional,
        }),
        publish: Publish {
            conditions: Conditions {
                msg_id: b"id",
                ..Conditions::default()
            },
            record: Record::Batch(record::Batch {
                messages,
                subject: b"t",
                data: b"data",
                ..record::Batch::default()
            }),
        },
    }
}

#[test]
fn records_are_stored_once_and_in_order() {
    let mut harness = Harness::with_streams(1);
    let last = u32::MAX >> 1;
    for (epoch, numbers, wanted) in [
        (1, (last, 3), Outcome::Stored { seq: 3 }),
        (1, (3, 1), refused(WriterRefusal::OutOfOrder)),
        (1, (2, 1), Outcome::Stored { seq: 4 }),
        (1, (last, 3), Outcome::Duplicate { seq: 3 }),
        (2, (3, 1), refused(WriterRefusal::OutOfOrder)),
        (2, (0, 1), Outcome::Stored { seq: 5 }),
        (1, (3, 1), refused(WriterRefusal::Fenced)),
    ] {
        // Advance far beyond the duplicate window.
        harness.now_ns += 3_600_000_000_000;
        assert_eq!(
            harness.store(&write(Writer { epoch, ..WRITER }, numbers, false)),
            wanted,
            "{epoch} {numbers:?}"
        );
    }
}

#[test]
fn the_last_stable_match_among_many_subjects_comes_from_a_selection() {
    let mut harness = Harness::with_streams(1);
    super::scans::publish(&mut harness, &["a", "b", "c", "d.x"]);
    harness.apply_marker(WRITER, 1, MarkerKind::Begin);
    assert_eq!(
        harness.store(&write(WRITER, (0, 1), true)),
        Outcome::Stored { seq: 5 }
    );
    harness.checkpoint();
    let filters = Filters::new(["*"]);
    let last = |view: &mut View| view.last_stable(STREAM, &filters);
    let missed = harness.machine.read_cached(last).1;
    assert!(missed.is_some_and(|missed| missed.is_long_scan()));
    assert_eq!(harness.machine.lookup(last).unwrap().unwrap().seq, 3);
}

#[test]
fn record_stored_before_format_2_is_deduplicated() {
    let mut harness = Harness::with_streams(1);
    let write = write(WRITER, (0, 2), false);
    assert_eq!(harness.store(&write.publish), Outcome::Stored { seq: 2 });
    assert_eq!(harness.store(&write), Outcome::Duplicate { seq: 2 });
}

#[test]
fn idle_writers_expire_when_new_ones_arrive() {
    let mut harness = Harness::with_streams(1);
    harness.store(&write(WRITER, (0, 1), false));
    harness.apply_marker(Writer { id: 8, ..WRITER }, 1, MarkerKind::Begin);
    harness.now_ns += 8 * 24 * 3_600_000_000_000;
    harness.store(&write(Writer { id: 1, ..WRITER }, (0, 1), false));
    let left = harness.machine.with(|view| view.writers(STREAM, 0, 9)).unwrap();
    assert_eq!(left.iter().map(|one| one.writer.id).collect::<Vec<_>>(), [1, 8]);
}

/// The model's state of a writer.
#[derive(Default)]
struct ModelWriter {
    ended: u64,
    next: u32,
    open: Option<Vec<u64>>,
}

proptest! {
    #[test]
    fn transactions_are_seen_whole_or_not_at_all(steps in prop::collection::vec((0..14_u8, 0..3_usize, 1..6_u32), 0..90)) {
        let mut harness = Harness::with_streams(1);
        let mut authors = <[ModelWriter; 3]>::default();
        // `there` maps the sequence of each message still in the stream to its producer timestamp.
        let mut there = BTreeMap::new();
        let mut start = 1;
        let mut last = 0;
        for (moves, (what, who, count)) in (1..).zip(steps) {
            let author = &mut authors[who];
            let writer = Writer { id: who as u64, epoch: 0 };
            let write = write(writer, (author.next, count), true);
            match (what, &mut author.open) {
                (0..7, None) => {
                    prop_assert_eq!(harness.store(&write), refused(WriterRefusal::NoTransaction));
                    prop_assert_eq!(harness.apply_marker(writer, author.ended + 1, MarkerKind::Begin), NOTHING_REMOVED);
                    author.open = Some(Vec::new());
                }
                (0..5, Some(open)) => {
                    let seqs = last + 1..=last + u64::from(count);
                    (last, author.next) = (*seqs.end(), author.next + count);
                    prop_assert_eq!(harness.store(&write), Outcome::Stored { seq: last });
                    prop_assert_eq!(harness.store(&write), Outcome::Duplicate { seq: last });
                    there.extend(seqs.clone().map(|seq| (seq, write.produced_ms)));
                    open.extend(seqs);
                }
                (5 | 6, Some(open)) => {
                    let kind = if what == 5 { MarkerKind::Commit } else { MarkerKind::Abort };
                    there.retain(|seq, _| what == 5 || !open.contains(seq));
                    (last, author.ended, author.open) = (last + 1, author.ended + 1, None);
                    prop_assert_eq!(harness.apply_marker(writer, author.ended, kind), NOTHING_REMOVED);
                }
                // Markers for a transaction that has already ended: a begin is fenced, and an abort has no effect.
                (7, _) => {
                    prop_assert_eq!(harness.apply_marker(writer, author.ended, MarkerKind::Begin), refused(WriterRefusal::Fenced));
                    prop_assert_eq!(harness.apply_marker(writer, author.ended, MarkerKind::Abort), NOTHING_REMOVED);
                }
                (8, _) => {
                    let from = start + who as u64;
                    let to = start + u64::from(count);
                    there.retain(|seq, _| !(from..=to).contains(seq));
                    apply_until_done(&mut harness, &Command::Compact { stream: STREAM, ranges: vec![(from, to)], note: [1].into() });
                }
                (9, _) => {
                    start = (start + u64::from(count)).min(last + 1);
                    there = there.split_off(&start);
                    apply_until_done(&mut harness, &Command::Purge { stream: STREAM, filter: "".into(), below_seq: start, keep: 0 });
                }
                (10, _) => harness.clean(),
                (11, _) => harness = move_to_new_machine(harness, STREAM, moves),
                _ => harness.reopen(),
            }
            let open = authors.iter().filter_map(|author| author.open.as_ref()?.first().copied()).min();
            let stable = open.map_or(last, |first| first.max(start) - 1);
            prop_assert!(harness.positions(STREAM).iter().map(|at| &at.seq).eq(there.keys()));
            harness.machine.with(|view| {
                let newest = view.last_stable(STREAM, &Filters::all()).unwrap();
                assert_eq!(newest.map(|at| at.seq), there.range(..=stable).next_back().map(|(seq, _)| *seq));
                let stream = view.stream(STREAM).unwrap();
                assert_eq!((stream.start_seq(), stream.stable_seq(), stream.last_seq), (start, stable, last));
                for (seq, made_ms) in &there {
                    let periods = &stream.txn_state.as_ref().unwrap().periods;
                    let period = periods.iter().rfind(|period| period.first_seq <= *seq).unwrap();
                    assert!(periods.len() <= 4 && period.max_produced_ms >= *made_ms);
                }
            });
        }
    }

    #[test]
    fn a_shared_message_stays_as_long_as_one_stream_has_it(order in Just(vec![0, 1, 2, 3]).prop_shuffle(), moved in 0..5_usize) {
        let mut harness = Harness::with_streams(4);
        let mut entry = EntryBuilder::new(1);
        let record = Record::Native(Native { subject: b"0", payload: b"shared", ..Native::default() });
        entry.push_with(|out| Publish { conditions: Conditions::default(), record }.encode(STREAM, out));
        for distance in 1..4 {
            entry.push_with(|out| Share { distance, subject: distance.to_string().as_bytes(), conditions: b"" }.encode(StreamId(distance as u64), out));
        }
        prop_assert_eq!(harness.apply(entry), vec![Outcome::Stored { seq: 1 }; 4]);
        let index = harness.index;
        let mut left = BTreeSet::from_iter(order.clone());
        let check = |harness: &Harness, stream: u64| {
            let message = harness.machine.load(&harness.positions(StreamId(stream))[0]).unwrap();
            assert_eq!((&message.subject[..], &message.payload[..]), (stream.to_string().as_bytes(), &b"shared"[..]));
        };
        for (step, stream) in order.into_iter().enumerate() {
            if step == moved {
                check(&move_to_new_machine(harness, StreamId(stream), 1), stream);
                return Ok(());
            }
            apply_until_done(&mut harness, &Command::DeleteMessage { stream: StreamId(stream), seq: 1 });
            left.remove(&stream);
            harness.clean();
            harness.reopen();
            left.iter().for_each(|stream| check(&harness, *stream));
        }
        prop_assert!(harness.log.get(GROUP, index).is_err());
    }
}
