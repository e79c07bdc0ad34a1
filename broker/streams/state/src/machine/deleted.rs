//! Tracks interior deletions: removed messages between a stream's first and last sequence.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::ops::ControlFlow;

use foldhash::HashMap;
use mainstem_storage::{Batch, StorageError};

use super::rows::Rows;
use super::stream::StreamState;
use crate::command::StreamId;
use crate::keys::deleted::{self, Bits, SEQS};
use crate::keys::{Kind, stream_prefix};

/// Number of cached blocks above which the clean ones are evicted.
const MAX_CACHED_BLOCKS: usize = 64;

const MAX_RECENT: usize = 1024;

/// A count over at most this many blocks uses point lookups; a wider one scans.
const MAX_POINT_LOOKUPS: u64 = 4;

/// Estimated checkpoint size of a block.
const BLOCK_BYTES: usize = (SEQS / 8) as usize + 24;

/// A stream's deleted sequences, as one bitmap per block.
#[derive(Debug, Default)]
pub(crate) struct Deleted {
    /// Dirty and recently used blocks, each with its dirty flag.
    cached: HashMap<u64, (Bits, bool)>,
    pub(super) recent: RecentDeletions,
}

/// The most recent interior deletions, and their total count. Not persisted.
#[derive(Debug, Default)]
pub(crate) struct RecentDeletions {
    count: u64,
    seqs: VecDeque<u64>,
}

impl RecentDeletions {
    pub(super) fn push(&mut self, seq: u64) {
        if self.seqs.len() >= MAX_RECENT {
            self.seqs.pop_front();
        }
        self.seqs.push_back(seq);
        self.count += 1;
    }
}

impl StreamState {
    /// Number of interior deletions since the state machine was opened.
    #[inline]
    pub fn interior_deletion_count(&self) -> u64 {
        self.deleted.recent.count
    }

    /// Sequences of the last `count` interior deletions; `None` if not that many are tracked.
    #[inline]
    pub fn recent_interior_deletions(&self, count: u64) -> Option<impl Iterator<Item = u64>> {
        let seqs = &self.deleted.recent.seqs;
        let from = seqs.len().checked_sub(usize::try_from(count).ok()?)?;
        Some(seqs.range(from..).copied())
    }
}

/// The result of marking a message as deleted.
pub(crate) struct MarkResult {
    /// Whether all 64 sequences in its bitmap word are now deleted.
    pub(crate) is_word_full: bool,
    pub(crate) changed_bytes: usize,
}

impl Deleted {
    /// Marks a message as deleted.
    pub(crate) fn set(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        seq: u64,
    ) -> Result<MarkResult, StorageError> {
        let (bits, is_changed) = self.load(rows, stream, seq / SEQS)?;
        bits.set(seq % SEQS);
        Ok(MarkResult {
            is_word_full: bits.is_word_full(seq % SEQS),
            changed_bytes: if std::mem::replace(is_changed, true) {
                0
            } else {
                BLOCK_BYTES
            },
        })
    }

    /// Marks the never-stored sequences `from..=to` as deleted. Full blocks go directly to the rows. Returns the estimated
    /// checkpoint size of the partial blocks, which is small for any range.
    pub(crate) fn set_all(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        from: u64,
        to: u64,
    ) -> Result<usize, StorageError> {
        let mut changed_bytes = 0;
        for block in from / SEQS..=to / SEQS {
            let start = block * SEQS;
            let (first, end) = (from.max(start) - start, (to + 1 - start).min(SEQS));
            if end - first == SEQS {
                self.cached.remove(&block);
                let key = deleted::key(rows.group(), stream, block);
                rows.put(key, Bits::full().encode());
                continue;
            }
            let (bits, is_changed) = self.load(rows, stream, block)?;
            (first..end).for_each(|offset| bits.set(offset));
            if !std::mem::replace(is_changed, true) {
                changed_bytes += BLOCK_BYTES;
            }
        }
        Ok(changed_bytes)
    }

    fn load(&mut self, rows: &Rows, stream: StreamId, block: u64) -> Result<&mut (Bits, bool), StorageError> {
        match self.cached.entry(block) {
            Entry::Occupied(cached) => Ok(cached.into_mut()),
            Entry::Vacant(vacant) => {
                let bits = stored(rows, stream, block)?.unwrap_or_else(Bits::new);
                Ok(vacant.insert((bits, false)))
            }
        }
    }

    /// Caches the blocks of `from..=to`, so that lookups in that range read no rows.
    pub(crate) fn load_range(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        from: u64,
        to: u64,
    ) -> Result<(), StorageError> {
        for block in from / SEQS..=to / SEQS {
            self.load(rows, stream, block)?;
        }
        Ok(())
    }

    /// Adds the dirty blocks to a checkpoint batch.
    pub(crate) fn save(&self, batch: &mut Batch, group: u32, stream: StreamId) {
        for (block, (bits, _)) in self.cached.iter().filter(|(_, (_, is_changed))| *is_changed) {
            batch.put(deleted::key(group, stream, *block), bits.encode());
        }
    }

    /// Marks all blocks as clean after the checkpoint was written.
    pub(crate) fn written(&mut self) {
        for (_, is_changed) in self.cached.values_mut() {
            *is_changed = false;
        }
    }

    /// Evicts the clean blocks if the cache is over its limit.
    pub(crate) fn evict(&mut self) {
        if self.cached.len() > MAX_CACHED_BLOCKS {
            self.cached.retain(|_, (_, is_changed)| *is_changed);
        }
    }

    fn with<R>(
        &self,
        rows: &Rows,
        stream: StreamId,
        block: u64,
        query: impl FnOnce(Option<&Bits>) -> R,
    ) -> Result<R, StorageError> {
        match self.cached.get(&block) {
            Some((bits, _)) => Ok(query(Some(bits))),
            None => Ok(query(stored(rows, stream, block)?.as_ref())),
        }
    }

    /// The first sequence at or after `seq` that is not deleted.
    pub(crate) fn next_live(&self, rows: &Rows, stream: StreamId, mut seq: u64) -> Result<u64, StorageError> {
        loop {
            let offset = self.with(rows, stream, seq / SEQS, |bits| match bits {
                Some(bits) => bits.next_clear(seq % SEQS),
                None => Some(seq % SEQS),
            })?;
            match offset {
                Some(offset) => return Ok(seq / SEQS * SEQS + offset),
                None => seq = (seq / SEQS + 1) * SEQS,
            }
        }
    }

    /// Counts the deleted sequences in `from..=to`.
    pub(crate) fn count(
        &self,
        rows: &Rows,
        stream: StreamId,
        from: u64,
        to: u64,
    ) -> Result<u64, StorageError> {
        if from > to {
            return Ok(0);
        }
        let count_in = |block: u64, bits: &Bits| {
            let start = from.max(block * SEQS) - block * SEQS;
            let end = (to + 1).min((block + 1) * SEQS) - block * SEQS;
            bits.count(start, end)
        };
        let (first, last) = (from / SEQS, to / SEQS);
        let mut count = 0;
        if last - first < MAX_POINT_LOOKUPS {
            for block in first..=last {
                count += self.with(rows, stream, block, |bits| {
                    bits.map_or(0, |bits| count_in(block, bits))
                })?;
            }
            return Ok(count);
        }
        for (block, (bits, _)) in &self.cached {
            if (first..=last).contains(block) {
                count += count_in(*block, bits);
            }
        }
        let prefix = stream_prefix(rows.group(), Kind::Deleted, stream);
        let key = deleted::key(rows.group(), stream, first);
        rows.scan_prefix_from(&key, &prefix, |key, value| {
            let Some(block) = deleted::block_of(key).filter(|block| *block <= last) else {
                return Ok(ControlFlow::Break(()));
            };
            if !self.cached.contains_key(&block) {
                count += count_in(block, &decode(rows, value)?);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    /// Visits the deleted sequences in `from..=to` in order, until `visit` breaks.
    pub(crate) fn for_each(
        &self,
        rows: &Rows,
        stream: StreamId,
        from: u64,
        to: u64,
        mut visit: impl FnMut(u64) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let mut visit_block = |block: u64, bits: &Bits| {
            let start = block * SEQS;
            let mut removed = bits.iter_set(
                from.saturating_sub(start),
                (to + 1).saturating_sub(start).min(SEQS),
            );
            removed.try_for_each(|offset| visit(start + offset))
        };
        let (first, last) = (from / SEQS, to / SEQS);
        let mut cached: Vec<_> = self
            .cached
            .iter()
            .map(|(block, (bits, _))| (*block, bits))
            .collect();
        cached.retain(|(block, _)| (first..=last).contains(block));
        cached.sort_unstable_by_key(|(block, _)| *block);
        let mut cached = cached.into_iter().peekable();
        let mut is_stopped = false;
        let prefix = stream_prefix(rows.group(), Kind::Deleted, stream);
        let key = deleted::key(rows.group(), stream, first);
        rows.scan_prefix_from(&key, &prefix, |key, value| {
            let Some(block) = deleted::block_of(key).filter(|block| *block <= last) else {
                return Ok(ControlFlow::Break(()));
            };
            let mut flow = ControlFlow::Continue(());
            while flow.is_continue()
                && let Some((block, bits)) = cached.next_if(|(cached, _)| *cached < block)
            {
                flow = visit_block(block, bits);
            }
            if flow.is_continue() {
                // A cached block is newer than its row.
                flow = match cached.next_if(|(cached, _)| *cached == block) {
                    Some((_, bits)) => visit_block(block, bits),
                    None => visit_block(block, &decode(rows, value)?),
                };
            }
            is_stopped = flow.is_break();
            Ok(flow)
        })?;
        if !is_stopped {
            let _ = cached.try_for_each(|(block, bits)| visit_block(block, bits));
        }
        Ok(())
    }

    /// Drops the blocks that lie entirely before the stream's first sequence, which advanced from `from` to `to`.
    pub(crate) fn trim(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        from: u64,
        to: u64,
    ) -> Result<(), StorageError> {
        let end = to / SEQS;
        if from / SEQS == end {
            return Ok(());
        }
        self.cached.retain(|block, _| *block >= end);
        // Blocks before `from` were dropped by earlier calls.
        let end_key = deleted::key(rows.group(), stream, end);
        let mut keys = Vec::new();
        rows.scan(
            &deleted::key(rows.group(), stream, from / SEQS),
            &end_key,
            |key, _| {
                keys.push(key.to_vec());
                Ok(ControlFlow::Continue(()))
            },
        )?;
        keys.into_iter().for_each(|key| rows.delete(key));
        Ok(())
    }

    /// Drops all blocks after the stream became empty.
    pub(crate) fn clear(&mut self, rows: &mut Rows, stream: StreamId) {
        self.cached.clear();
        rows.delete_prefix(&stream_prefix(rows.group(), Kind::Deleted, stream));
    }
}

fn stored(rows: &Rows, stream: StreamId, block: u64) -> Result<Option<Bits>, StorageError> {
    let value = rows.get(&deleted::key(rows.group(), stream, block))?;
    value.map(|value| decode(rows, &value)).transpose()
}

fn decode(rows: &Rows, value: &[u8]) -> Result<Bits, StorageError> {
    Bits::decode(value).map_err(|error| rows.damaged("removed messages", error))
}
