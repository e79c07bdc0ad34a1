//! The index from a stream's sequences to log positions.

use std::ops::ControlFlow;
use std::sync::Arc;

use mainstem_storage::StorageError;

use super::Position;
use super::rows::{Row, Rows};
use crate::command::StreamId;
use crate::keys::run::{self, Run};
use crate::keys::stream::Correction;
use crate::keys::{Kind, stream_prefix};

/// Maximum decoded blocks cached per stream.
const MAX_CACHED_BLOCKS: usize = 4;

type Block = Arc<Vec<Run>>;

/// A stream's runs: the newest in memory, and older ones in block rows.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    pub(super) tail: Vec<Run>,
    /// Timestamps that replace the stored ones, oldest first. Empty unless a clock was wrong.
    pub(super) corrections: Vec<Correction>,
    /// Recently used blocks, most recent last.
    cached: Vec<Block>,
    /// The block with the stream's first message, if loaded.
    head: Option<Block>,
    /// Whether the stream is known to have no blocks, which saves a lookup.
    no_blocks: bool,
}

impl Position {
    pub(super) fn in_run(run: &Run, seq: u64) -> Self {
        let offset = (seq - run.first_seq) as u32;
        let (ordinal, part) = if run.is_batch {
            (run.ordinal, offset)
        } else {
            (run.ordinal + offset, 0)
        };
        Self {
            seq,
            index: run.index,
            ordinal,
            part,
            size: run.size,
            timestamp_ns: run.timestamp_ns,
        }
    }
}

fn find(runs: &[Run], seq: u64) -> Option<&Run> {
    let at = runs.partition_point(|run| run.first_seq <= seq).checked_sub(1)?;
    runs.get(at).filter(|run| seq <= run.last_seq())
}

fn decode(rows: &Rows, row: Option<Row>) -> Result<Option<Block>, StorageError> {
    let Some((_, value)) = row else { return Ok(None) };
    let runs = run::decode(&value).map_err(|error| rows.damaged("sequence index block", error))?;
    Ok(Some(Arc::new(runs)).filter(|runs| !runs.is_empty()))
}

impl Runs {
    pub(crate) fn new(tail: Vec<Run>, corrections: Vec<Correction>) -> Self {
        Self {
            tail,
            corrections,
            ..Self::default()
        }
    }

    /// The timestamp of a message that was stored with `stored_ns`.
    #[inline]
    pub(super) fn timestamp_ns(&self, seq: u64, stored_ns: u64) -> u64 {
        self.corrections
            .iter()
            .rfind(|correction| (correction.first_seq..=correction.last_seq).contains(&seq))
            .map_or(stored_ns, |correction| correction.timestamp_ns)
    }

    /// Like [`timestamp_ns`](Self::timestamp_ns), for a message that may have been removed before a correction. It is then
    /// outside the corrected range, but no newer than the messages behind it.
    pub(super) fn removable_timestamp_ns(&self, seq: u64, stored_ns: u64) -> u64 {
        self.corrections
            .iter()
            .filter(|correction| seq <= correction.last_seq)
            .fold(stored_ns, |timestamp_ns, correction| {
                if seq < correction.first_seq {
                    timestamp_ns.min(correction.timestamp_ns)
                } else {
                    correction.timestamp_ns
                }
            })
    }

    /// Whether a message that was stored with `stored_ns` has, or once had, the timestamp `at_ns`.
    pub(super) fn had_timestamp(&self, seq: u64, stored_ns: u64, at_ns: u64) -> bool {
        let is_match = |correction: &Correction| {
            correction.timestamp_ns == at_ns && (correction.first_seq..=correction.last_seq).contains(&seq)
        };
        stored_ns == at_ns || self.corrections.iter().any(is_match)
    }

    #[inline]
    pub(super) fn corrected(&self, position: Position) -> Position {
        Position {
            timestamp_ns: self.timestamp_ns(position.seq, position.timestamp_ns),
            ..position
        }
    }

    /// Appends a run, whose sequences must be above all others.
    pub(crate) fn push(&mut self, rows: &mut Rows, stream: StreamId, run: Run) {
        if self.tail.last_mut().is_some_and(|last| last.merge(&run)) {
            return;
        }
        if self.is_tail_full() {
            let key = run::key(rows.group(), stream, self.tail[0].first_seq);
            rows.put(key, run::encode(&self.tail));
            self.tail.clear();
            self.no_blocks = false;
        }
        self.tail.push(run);
    }

    /// Whether the next new run will flush the tail into a block.
    pub(crate) fn is_tail_full(&self) -> bool {
        self.tail.len() >= run::RUNS_PER_BLOCK
    }

    /// Drops the tail's runs that have no live messages.
    pub(crate) fn retain_tail(
        &mut self,
        mut is_live: impl FnMut(&Run) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let mut kept = Vec::with_capacity(self.tail.len());
        for run in &self.tail {
            if is_live(run)? {
                kept.push(*run);
            }
        }
        self.tail = kept;
        Ok(())
    }

    /// The position of a sequence, or `None` if no run contains it. Does not check whether the message was removed.
    pub(crate) fn position(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        seq: u64,
    ) -> Result<Option<Position>, StorageError> {
        if let Some(run) = self.in_tail(seq) {
            return Ok(run.map(|run| self.corrected(Position::in_run(run, seq))));
        }
        let block = self.block_of(rows, stream, seq)?;
        Ok(block.and_then(|block| find(&block, seq).map(|run| self.corrected(Position::in_run(run, seq)))))
    }

    /// The run that contains `seq`, or else the next one. Its messages may have been removed.
    pub(crate) fn run_from(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        seq: u64,
    ) -> Result<Option<Run>, StorageError> {
        let run = self.stored_run_from(rows, stream, seq)?;
        Ok(run.map(|run| Run {
            timestamp_ns: self.timestamp_ns(run.last_seq(), run.timestamp_ns),
            ..run
        }))
    }

    /// Like [`run_from`](Self::run_from), without corrections.
    pub(super) fn stored_run_from(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        seq: u64,
    ) -> Result<Option<Run>, StorageError> {
        if self.tail.first().is_none_or(|first| seq < first.first_seq) {
            let at = |block: &Block| block.iter().find(|run| run.last_seq() >= seq).copied();
            if let Some(run) = self.block_of(rows, stream, seq)?.as_ref().and_then(at) {
                return Ok(Some(run));
            }
            let key = run::key(rows.group(), stream, seq);
            let prefix = stream_prefix(rows.group(), Kind::Runs, stream);
            if let Some(block) = decode(rows, rows.first_at_or_after(&key, &prefix)?)? {
                return Ok(block.first().copied());
            }
        }
        Ok(self.tail.iter().find(|run| run.last_seq() >= seq).copied())
    }

    /// Visits the runs starting with the one that contains `seq`. Their messages may have been removed.
    pub(crate) fn for_each(
        &self,
        rows: &Rows,
        stream: StreamId,
        seq: u64,
        mut visit: impl FnMut(&Run) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut visit_all = |runs: &[Run]| {
            let mut rest = runs.iter().filter(|run| run.last_seq() >= seq);
            rest.try_for_each(&mut visit)
        };
        let prefix = stream_prefix(rows.group(), Kind::Runs, stream);
        let first = rows.last_at_or_before(&run::key(rows.group(), stream, seq), &prefix)?;
        let from = first.map_or_else(|| prefix.clone(), |(key, _)| key);
        rows.scan_prefix_from(&from, &prefix, |_, value| {
            let runs = run::decode(value).map_err(|error| rows.damaged("sequence index block", error))?;
            visit_all(&runs)?;
            Ok(ControlFlow::Continue(()))
        })?;
        visit_all(&self.tail)
    }

    /// `None` if `seq` precedes the tail. `Some(None)` if it is in the tail's range, but in no run.
    fn in_tail(&self, seq: u64) -> Option<Option<&Run>> {
        let first = self.tail.first()?;
        (seq >= first.first_seq).then(|| find(&self.tail, seq))
    }

    fn block_of(&mut self, rows: &Rows, stream: StreamId, seq: u64) -> Result<Option<Block>, StorageError> {
        let covers = |block: &Block| {
            let first = block.first();
            let last = block.last();
            first.is_some_and(|run| run.first_seq <= seq) && last.is_some_and(|run| seq <= run.last_seq())
        };
        if let Some(head) = self.head.as_ref().filter(|block| covers(block)) {
            return Ok(Some(Arc::clone(head)));
        }
        if let Some(at) = self.cached.iter().position(covers) {
            self.cached[at..].rotate_left(1);
            return Ok(self.cached.last().cloned());
        }
        let key = run::key(rows.group(), stream, seq);
        let prefix = stream_prefix(rows.group(), Kind::Runs, stream);
        let block = decode(rows, rows.last_at_or_before(&key, &prefix)?)?;
        if let Some(block) = block.as_ref().filter(|block| covers(block)) {
            if self.cached.len() >= MAX_CACHED_BLOCKS {
                self.cached.remove(0);
            }
            self.cached.push(Arc::clone(block));
        }
        Ok(block)
    }

    /// Drops the runs that lie entirely before the stream's first sequence, which advanced from `before` to `first_seq`.
    pub(crate) fn trim(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        before: u64,
        first_seq: u64,
    ) -> Result<(), StorageError> {
        let mut dropped = None;
        while !self.no_blocks {
            match self.head.take() {
                Some(head) if head.last().is_some_and(|run| run.last_seq() >= first_seq) => {
                    self.head = Some(head);
                    break;
                }
                Some(head) => {
                    let key = run::key(rows.group(), stream, head[0].first_seq);
                    rows.delete(key.clone());
                    dropped = Some(key);
                }
                None => {}
            }
            // Seek from the old first message: all earlier blocks are deleted, and scanning there would only walk over
            // tombstones.
            let prefix = stream_prefix(rows.group(), Kind::Runs, stream);
            let from = match dropped.take() {
                Some(key) => key,
                None => {
                    let at = run::key(rows.group(), stream, before);
                    let block = if self.in_tail(before).is_some() {
                        None
                    } else {
                        rows.last_at_or_before(&at, &prefix)?
                    };
                    block.map_or(at, |(key, _)| key)
                }
            };
            if self.tail.first().is_some_and(|run| run.first_seq <= first_seq) {
                // All remaining blocks precede the tail, which has the first message, so none is needed.
                self.drop_blocks(rows, &from, &prefix)?;
            } else {
                self.head = decode(rows, rows.first_at_or_after(&from, &prefix)?)?;
                self.no_blocks = self.head.is_none();
            }
        }
        let dead = self.tail.partition_point(|run| run.last_seq() < first_seq);
        self.tail.drain(..dead);
        Ok(())
    }

    fn drop_blocks(&mut self, rows: &mut Rows, from: &[u8], prefix: &[u8]) -> Result<(), StorageError> {
        let mut keys = Vec::new();
        rows.scan_prefix_from(from, prefix, |key, _| {
            keys.push(key.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        keys.into_iter().for_each(|key| rows.delete(key));
        self.cached.clear();
        self.no_blocks = true;
        Ok(())
    }

    /// Drops all runs after the stream became empty.
    pub(crate) fn clear(&mut self, rows: &mut Rows, stream: StreamId) {
        *self = Self {
            no_blocks: true,
            ..Self::default()
        };
        rows.delete_prefix(&stream_prefix(rows.group(), Kind::Runs, stream));
    }

    /// Drops the block that contains `seq` if `is_dead` confirms that its sequence range has no live messages.
    pub(crate) fn drop_if_dead(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        seq: u64,
        is_dead: impl FnOnce(&Rows, u64, u64) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        if self.in_tail(seq).is_some() {
            return Ok(());
        }
        let Some(block) = self.block_of(rows, stream, seq)? else {
            return Ok(());
        };
        let first = block[0].first_seq;
        let last = block[block.len() - 1].last_seq();
        if seq <= last && is_dead(rows, first, last)? {
            rows.delete(run::key(rows.group(), stream, first));
            self.cached.retain(|block| block[0].first_seq != first);
            if self.head.as_ref().is_some_and(|head| head[0].first_seq == first) {
                self.head = None;
            }
        }
        Ok(())
    }
}
