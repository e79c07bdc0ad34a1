//! Looks up remote messages, which are only in the bucket. A lookup returns messages from at most one block, so that it never
//! needs more than one block in memory.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use mainstem_storage::StorageError;

use super::{Block, BlockRef, is_remote_index};
use crate::command::{SourceSeq, StreamId, TierObject};
use crate::error::Error;
use crate::keys::run::Run;
use crate::machine::context::{Context, record_at_position};
use crate::machine::publish::RecordInfo;
use crate::machine::stream::StreamState;
use crate::machine::{CacheMiss, Position, RecordSpan, Trace, View};
use crate::matching::Filters;

/// Maximum number of blocks that a cache miss proposes for read-ahead. With 100 ms of bucket latency, this limits a reader to 500
/// MB/s.
const MAX_BLOCKS_AHEAD: usize = 48;
/// Maximum number of unmatched sequence ranges that are remembered per stream. Each records a filtered reader's progress.
const MAX_UNMATCHED_RANGES: usize = 256;

/// Request to download a block that a lookup needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockRequest {
    pub stream: StreamId,
    pub block: BlockRef,
    /// Read-ahead candidates: up to `MAX_BLOCKS_AHEAD` remote blocks that follow `block` in the stream.
    pub ahead: Vec<BlockRef>,
}

/// Sequence ranges in which a set of subject filters is known to match no message, most recently used first. They let a search
/// that is repeated after a download skip the blocks that it has already scanned.
#[derive(Default)]
pub(super) struct UnmatchedRanges(VecDeque<(Filters, Range<u64>)>);

impl UnmatchedRanges {
    /// Returns the range that contains `seq` and in which `filters` are known to match no message.
    fn around(&self, filters: &Filters, seq: u64) -> Option<Range<u64>> {
        let (_, seqs) = self
            .0
            .iter()
            .find(|(other, seqs)| seqs.contains(&seq) && other == filters)?;
        Some(seqs.clone())
    }

    /// Records that `filters` match no message in `added`, and merges that range with overlapping or adjacent ones.
    fn add(&mut self, filters: &Filters, mut added: Range<u64>) {
        let mut reused = None;
        while let Some(at) = self
            .0
            .iter()
            .position(|(other, seqs)| seqs.start <= added.end && added.start <= seqs.end && other == filters)
            && let Some((other, seqs)) = self.0.remove(at)
        {
            added = added.start.min(seqs.start)..added.end.max(seqs.end);
            reused = Some(other);
        }
        self.0.truncate(MAX_UNMATCHED_RANGES - 1);
        self.0
            .push_front((reused.unwrap_or_else(|| filters.clone()), added));
    }
}

/// A downloaded block from the block cache, with its index and the sequences that it covers.
struct CachedBlock {
    index: u64,
    block: Arc<Block>,
    seqs: RangeInclusive<u64>,
}

impl CachedBlock {
    /// Returns the block's records that end at or after `seq`.
    fn records_from(&self, seq: u64) -> &[Run] {
        let records = &self.block.records;
        &records[records.partition_point(|record| record.last_seq() < seq)..]
    }

    fn position(&self, record: &Run, seq: u64) -> Position {
        Position {
            index: self.index,
            ..Position::in_run(record, seq)
        }
    }

    fn matches(&self, record: &Run, filters: &Filters) -> bool {
        filters.is_all()
            || record_at_position(&self.block.entry, &self.position(record, record.first_seq))
                .and_then(|record| RecordInfo::from_record(&record))
                .is_some_and(|info| filters.matches(info.subject))
    }
}

impl Position {
    /// Whether the message was found in a downloaded block.
    #[inline]
    pub fn is_remote(&self) -> bool {
        is_remote_index(self.index)
    }
}

/// The block of `object` that covers `seq`, if it is cached.
fn cached_block(cx: &Context, object: &TierObject, seq: u64) -> Option<CachedBlock> {
    let number = object.blocks.partition_point(|block| block.last_seq < seq);
    let location = BlockRef::all(object).nth(number)?;
    let (index, block) = cx.blocks.get(&location)?;
    let previous = object.blocks[..number].last();
    let first_seq = previous.map_or(object.name.first_seq, |block| block.last_seq + 1);
    Some(CachedBlock {
        index,
        block,
        seqs: first_seq..=location.last_seq,
    })
}

/// Whether `filters` exclude every message of an object, given the `subject` that all its messages share (`None` if they differ).
fn is_excluded(subject: Option<&[u8]>, filters: &Filters) -> bool {
    subject.is_some_and(|subject| !filters.matches(subject))
}

impl StreamState {
    /// Returns the block of `object` that covers `seq`. An uncached block is reported as a cache miss in every read mode.
    fn block_at(&self, cx: &Context, object: &TierObject, seq: u64) -> Result<CachedBlock, StorageError> {
        if let Some(block) = cached_block(cx, object, seq) {
            return Ok(block);
        }
        let request = self.block_request(cx, object, seq)?;
        let error = StorageError::NotCached;
        cx.rows
            .read_mode
            .record(&error, || CacheMiss::Block(Box::new(request)));
        Err(error)
    }

    fn block_request(
        &self,
        cx: &Context,
        object: &TierObject,
        seq: u64,
    ) -> Result<BlockRequest, StorageError> {
        let mut blocks = BlockRef::all(object).skip_while(|block| block.last_seq < seq);
        let block = blocks.next().ok_or_else(|| cx.missing_from_index(self.id, seq))?;
        let mut ahead: Vec<_> = blocks.collect();
        let mut next_seq = object.last_seq() + 1;
        while ahead.len() < MAX_BLOCKS_AHEAD
            && let Some((_, next)) = self.next_remote(&cx.rows, next_seq)?
        {
            ahead.extend(BlockRef::all(&next.object));
            next_seq = next.object.last_seq() + 1;
        }
        ahead.truncate(MAX_BLOCKS_AHEAD);
        Ok(BlockRequest {
            stream: self.id,
            block,
            ahead,
        })
    }

    /// Returns the position of the remote message at `seq`; `None` if there is no such message.
    pub(in crate::machine) fn remote_position(
        &self,
        cx: &Context,
        seq: u64,
    ) -> Result<Option<Position>, StorageError> {
        let Some((_, row)) = self
            .next_remote(&cx.rows, seq)?
            .filter(|(found, _)| *found == seq)
        else {
            return Ok(None);
        };
        let block = self.block_at(cx, &row.object, seq)?;
        Ok(block
            .records_from(seq)
            .first()
            .map(|record| block.position(record, seq)))
    }

    /// Visits the records of the block that has the first remote message in `seqs`. Returns `false` if there is no such message.
    pub(in crate::machine) fn visit_remote_records(
        &self,
        cx: &Context,
        seqs: &RangeInclusive<u64>,
        mut visit: impl FnMut(RecordSpan) -> bool,
    ) -> Result<bool, StorageError> {
        let Some((from, row)) = self
            .next_remote(&cx.rows, *seqs.start())?
            .filter(|(found, _)| seqs.contains(found))
        else {
            return Ok(false);
        };
        let block = self.block_at(cx, &row.object, from)?;
        let oldest_seq = self.oldest_seq();
        for record in block.records_from(from) {
            let live = row.object.next_message(record.first_seq.max(from));
            let Some(live) = live.filter(|live| seqs.contains(live)) else {
                break;
            };
            let deleted = (record.first_seq..=record.last_seq())
                .filter(|&seq| seq < oldest_seq || row.object.gap_at(seq).is_some());
            let span = RecordSpan {
                position: block.position(record, live),
                first_seq: record.first_seq,
                last_seq: record.last_seq(),
                is_batch: record.is_batch,
                deleted: deleted.collect(),
            };
            if !visit(span) {
                break;
            }
        }
        Ok(true)
    }

    /// Whether it is known, without a download, that no remote message matches `filters`.
    fn excludes_remote(&self, filters: &Filters) -> bool {
        let subject = self.tier.as_ref().and_then(|tier| tier.row.subject.as_deref());
        !self.has_remote() || is_excluded(subject, filters)
    }

    /// Whether a remote message may match `filter`, judging by the stream's tier state alone, without a download.
    pub(in crate::machine) fn may_have_remote(&self, filter: &[u8]) -> bool {
        self.has_remote() && !self.excludes_remote(&Filters::new([filter]))
    }

    fn unmatched_around(&self, filters: &Filters, seq: u64) -> Option<Range<u64>> {
        self.tier.as_ref()?.unmatched.around(filters, seq)
    }

    /// Returns the first sequence at or after `seq` that is retained and outside the ranges in which `filters` are known to match
    /// nothing.
    fn skip_unmatched(&self, filters: &Filters, seq: u64) -> u64 {
        let seq = seq.max(self.oldest_seq());
        self.unmatched_around(filters, seq).map_or(seq, |seqs| seqs.end)
    }

    /// Records that no message in `seqs` matches `filters`, so that a waiting reader does not download those messages once they
    /// are remote.
    pub(in crate::machine) fn record_unmatched(&mut self, filters: &Filters, seqs: Range<u64>) {
        if let Some(tier) = &mut self.tier
            && !filters.is_all()
            && !seqs.is_empty()
        {
            tier.unmatched.add(filters, seqs);
        }
    }

    /// Returns up to `limit` remote messages at or after `from` that match `filters`, all from the first block that has such a
    /// message.
    pub(in crate::machine) fn next_remote_matches(
        &mut self,
        cx: &Context,
        filters: &Filters,
        mut from: u64,
        limit: usize,
    ) -> Result<Vec<Position>, StorageError> {
        let mut found = Vec::new();
        if limit == 0 || self.excludes_remote(filters) {
            return Ok(found);
        }
        loop {
            from = self.skip_unmatched(filters, from);
            let Some((first_seq, row)) = self.next_remote(&cx.rows, from)? else {
                return Ok(found);
            };
            let mut end = row.object.last_seq() + 1;
            if !is_excluded(row.object.subject.as_deref(), filters) {
                let block = self.block_at(cx, &row.object, first_seq)?;
                let records = block.records_from(first_seq).iter();
                for record in records.filter(|record| block.matches(record, filters)) {
                    let seqs = record.first_seq.max(first_seq)..=record.last_seq();
                    let live = seqs.filter(|&seq| row.object.gap_at(seq).is_none());
                    found.extend(
                        live.take(limit - found.len())
                            .map(|seq| block.position(record, seq)),
                    );
                    if found.len() == limit {
                        break;
                    }
                }
                if !found.is_empty() {
                    return Ok(found);
                }
                end = block.seqs.end() + 1;
            }
            self.record_unmatched(filters, from..end);
            from = end;
        }
    }

    /// Returns the position of the last remote message that matches `filters`.
    pub(in crate::machine) fn last_remote_match(
        &mut self,
        cx: &Context,
        filters: &Filters,
    ) -> Result<Option<Position>, StorageError> {
        if self.excludes_remote(filters) {
            return Ok(None);
        }
        let oldest_seq = self.oldest_seq();
        let mut end = self.first_seq.min(self.uploaded_seq() + 1);
        loop {
            end = self
                .unmatched_around(filters, end - 1)
                .map_or(end, |seqs| seqs.start);
            if end <= oldest_seq {
                return Ok(None);
            }
            let Some(row) = self.object_at(&cx.rows, end - 1)? else {
                return Ok(None);
            };
            let mut start = row.object.name.first_seq.clamp(oldest_seq, end - 1);
            if !is_excluded(row.object.subject.as_deref(), filters) {
                let block = self.block_at(cx, &row.object, end - 1)?;
                start = start.max(*block.seqs.start());
                let records = block.block.records.iter().rev();
                for record in records.filter(|record| block.matches(record, filters)) {
                    let seqs = record.first_seq.max(start)..end.min(record.last_seq() + 1);
                    if let Some(seq) = seqs.rev().find(|&seq| row.object.gap_at(seq).is_none()) {
                        return Ok(Some(block.position(record, seq)));
                    }
                }
            }
            self.record_unmatched(filters, start..end);
            end = start;
        }
    }

    /// Counts the remote messages at or after `from` that match `filters`. If the remote messages have several subjects, the
    /// result is an upper bound that excludes only what earlier searches have ruled out, because an exact count would require
    /// downloading all of them.
    pub(in crate::machine) fn count_remote(
        &self,
        cx: &Context,
        filters: &Filters,
        from: u64,
    ) -> Result<u64, StorageError> {
        if from >= self.first_seq || self.excludes_remote(filters) {
            return Ok(0);
        }
        self.count_remote_in(&cx.rows, self.skip_unmatched(filters, from)..u64::MAX)
    }

    /// Returns the sequence of the first remote message that was stored at or after `at_ns`.
    pub(in crate::machine) fn remote_seq_at_time(
        &self,
        cx: &Context,
        at_ns: u64,
    ) -> Result<Option<u64>, StorageError> {
        if !self.has_remote() {
            return Ok(None);
        }
        let Some(row) = self.first_object_since(&cx.rows, at_ns)? else {
            return Ok(None);
        };
        let mut seq = row.object.name.first_seq;
        if at_ns > row.object.first_ns
            && let Some(info) = row.object.blocks.iter().find(|block| block.last_ns >= at_ns)
        {
            let block = self.block_at(cx, &row.object, info.last_seq)?;
            let record = block
                .block
                .records
                .iter()
                .find(|record| record.timestamp_ns >= at_ns);
            seq = record.map_or(seq, |record| record.first_seq);
        }
        Ok(self.next_remote(&cx.rows, seq)?.map(|(seq, _)| seq))
    }

    /// Checks a forwarding position (a source sequence and its store time) against the stream's remote messages.
    pub(in crate::machine) fn trace_remote(
        &self,
        cx: &Context,
        position: SourceSeq,
    ) -> Result<Option<Trace>, StorageError> {
        if !(self.oldest_seq()..self.first_seq).contains(&position.seq) {
            return Ok(None);
        }
        let Some(first_seq) = self
            .remote_seq_at_time(cx, position.stored_ns)?
            .filter(|seq| *seq <= position.seq)
        else {
            return Ok(None);
        };
        for (seq, trace) in [(position.seq, Trace::Found), (first_seq, Trace::Earlier)] {
            if let Some(found) = self.remote_position(cx, seq)? {
                return Ok((found.timestamp_ns == position.stored_ns).then_some(trace));
            }
        }
        Ok(None)
    }
}

impl View {
    /// The block that must be downloaded to read the first message at or after `seq`, if any.
    pub fn missing_block(&self, id: StreamId, seq: u64) -> Result<Option<BlockRequest>, StorageError> {
        if let Some(stream) = self.stream(id)
            && let Some((seq, row)) = stream.next_remote(&self.cx.rows, seq)?
            && cached_block(&self.cx, &row.object, seq).is_none()
        {
            return stream.block_request(&self.cx, &row.object, seq).map(Some);
        }
        Ok(None)
    }

    /// Checks that the local subject index knows the last message of every subject at or below `up_to`.
    pub fn check_last_per_subject(&self, id: StreamId, up_to: u64) -> Result<(), Error> {
        if let Some(stream) = self.stream(id).filter(|stream| stream.has_remote())
            && let Some(tier) = &stream.tier
            && (tier.row.subject.is_none() || up_to < tier.row.last_message_seq.min(stream.first_seq))
        {
            return Err(Error::SUBJECT_IS_REMOTE);
        }
        Ok(())
    }
}
