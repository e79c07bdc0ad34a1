//! Finds the sequences and subjects of messages from the indexes alone, for use when their log entries are damaged.

use std::collections::{BTreeMap, HashMap};
use std::ops::{ControlFlow, Range, RangeInclusive};

use bytes::Bytes;
use mainstem_record::{EntryReader, Record};
use mainstem_storage::StorageError;

use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use super::{GroupMachine, Position, postings};
use crate::command::{MoveSummary, StreamId, record_at};
use crate::matching::Filters;

/// The number of sequences whose subjects are looked up in one scan of the subject index. Damage usually affects consecutive
/// messages.
const SEQS_PER_SCAN: u64 = 16 << 10;

/// Consecutive live messages of a stream in one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveSpan {
    pub stream: StreamId,
    pub seqs: RangeInclusive<u64>,
    ordinals: RangeInclusive<u32>,
}

/// The live messages of log entries, by index.
pub type LiveSpans = BTreeMap<u64, Vec<LiveSpan>>;

impl LiveSpan {
    /// Whether `payload`, another replica's copy of the log entry, contains these messages. A compacted batch counts only if
    /// `is_caught_up`, which means that this replica has applied every removal that the other has.
    pub fn is_in(&self, payload: &[u8], is_caught_up: bool) -> bool {
        let Ok(entry) = EntryReader::new(payload) else {
            return false;
        };
        self.ordinals
            .clone()
            .all(|ordinal| match record_at(&entry, ordinal as usize) {
                Ok(Some((_, Record::Batch(batch)))) if !batch.properties.is_empty() && !is_caught_up => false,
                Ok(Some((stream, _))) => stream == self.stream,
                Ok(None) | Err(_) => false,
            })
    }
}

impl GroupMachine {
    /// Returns the live messages in a range of applied log entries. Blocks, and holds the state lock for one run at a time.
    pub fn live_spans(&self, indexes: Range<u64>) -> Result<LiveSpans, StorageError> {
        let mut spans = LiveSpans::new();
        for id in self.with(|view| view.streams.keys().copied().collect::<Vec<_>>()) {
            let mut next = self.lookup(|view| view.first_seq_from(id, indexes.start))?;
            while let Some((index, span)) = self.lookup(|view| view.next_span(id, next))?
                && index < indexes.end
            {
                next = span.seqs.end() + 1;
                spans.entry(index).or_default().push(span);
            }
        }
        Ok(spans)
    }
}

impl View {
    /// Returns the stream's first sequence that is stored in log entry `index` or later.
    fn first_seq_from(&mut self, id: StreamId, index: u64) -> Result<u64, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(0);
        };
        let (mut low, mut high) = (stream.first_seq, stream.last_seq + 1);
        while low < high {
            let middle = low.midpoint(high);
            match stream.runs.run_from(&cx.rows, id, middle)? {
                Some(run) if run.index < index => low = run.last_seq() + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Returns the first span of live messages at or after sequence `from`, with the index of its log entry.
    fn next_span(&mut self, id: StreamId, from: u64) -> Result<Option<(u64, LiveSpan)>, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(None);
        };
        let Some(first) = stream.next_live(&cx.rows, from)? else {
            return Ok(None);
        };
        let run = stream
            .runs
            .run_from(&cx.rows, id, first)?
            .filter(|run| run.first_seq <= first);
        let run = run.ok_or_else(|| cx.missing_from_index(id, first))?;
        stream.load_deletions_near(&cx.rows, first)?;
        let mut last = first;
        while last < run.last_seq() && stream.is_live(&cx.rows, last + 1)? {
            last += 1;
        }
        let ordinal = |seq| Position::in_run(&run, seq).ordinal;
        Ok(Some((
            run.index,
            LiveSpan {
                stream: id,
                seqs: first..=last,
                ordinals: ordinal(first)..=ordinal(last),
            },
        )))
    }

    /// Subtracts the live messages `seqs` from a stream's summary, to describe a copy that lacks them. `seqs` must ascend.
    pub fn omit_from_summary(
        &mut self,
        id: StreamId,
        seqs: impl Iterator<Item = u64>,
        summary: &mut MoveSummary,
    ) -> Result<(), StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(());
        };
        let mut omitted: HashMap<Bytes, u64> = HashMap::new();
        for seq in seqs {
            let position = stream
                .position(&cx.rows, seq)?
                .ok_or_else(|| cx.missing_from_index(id, seq))?;
            *omitted.entry(stream.subject_at(cx, &position)?).or_default() += 1;
            summary.msgs -= 1;
            summary.bytes -= u64::from(position.size);
            if seq == summary.first_seq {
                summary.first_seq = stream
                    .next_live(&cx.rows, seq + 1)?
                    .unwrap_or(summary.last_seq + 1);
            }
        }
        for (subject, count) in omitted {
            let row = stream.subjects.get(&cx.rows, id, &subject)?;
            summary.num_subjects -= u64::from(row.is_some_and(|row| row.count == count));
        }
        Ok(())
    }
}

/// Subjects that the last scan of a subject index found, by sequence.
#[derive(Default)]
pub(super) struct IndexedSubjects {
    stream: StreamId,
    by_seq: HashMap<u64, Bytes>,
}

impl IndexedSubjects {
    pub(super) fn get(&self, stream: StreamId, seq: u64) -> Option<Bytes> {
        if self.stream == stream {
            self.by_seq.get(&seq).cloned()
        } else {
            None
        }
    }

    /// Finds the subjects of [`SEQS_PER_SCAN`] sequences starting at `from`, by visiting all subjects of the stream.
    pub(super) fn scan(rows: &Rows, stream: &StreamState, from: u64) -> Result<Self, StorageError> {
        let seqs = from..from + SEQS_PER_SCAN;
        let mut by_seq = HashMap::new();
        stream
            .subjects
            .scan(rows, stream.id, &Filters::all(), |subject, row| {
                if row.first < seqs.end && row.last.seq >= from {
                    let prefix = postings::block_prefix(rows, stream.id, subject);
                    let subject = Bytes::copy_from_slice(subject);
                    postings::scan_postings(rows, &prefix, row, from, |seq| {
                        if seq >= seqs.end {
                            return ControlFlow::Break(());
                        }
                        by_seq.insert(seq, subject.clone());
                        ControlFlow::Continue(())
                    })?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        Ok(Self {
            stream: stream.id,
            by_seq,
        })
    }
}
