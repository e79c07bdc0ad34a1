//! Tracks interior deletions: removed messages between a stream's first and last sequence.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::ops::ControlFlow;

use foldhash::HashMap;
use mainstem_storage::{Batch, StorageError};

use super::rows::Rows;
use super::stream::StreamState;
use crate::command::StreamId;
use crate::keys::deleted::{self, DeletedBitmap, SEQS_PER_ROW};
use crate::keys::{Kind, stream_prefix};

/// Number of cached blocks above which the clean ones are evicted.
const MAX_CACHED_BLOCKS: usize = 64;

const MAX_RECENT_DELETIONS: usize = 1024;

/// A count over at most this many blocks uses point lookups; a wider one scans.
const MAX_POINT_LOOKUPS: u64 = 4;

/// Estimated checkpoint size of a block.
const BLOCK_CHECKPOINT_BYTES: usize = (SEQS_PER_ROW / 8) as usize + 24;

/// A stream's deleted sequences, as one bitmap per block.
#[derive(Debug, Default)]
pub(crate) struct Deleted {
    /// Dirty and recently used blocks, each with its dirty flag.
    cached: HashMap<u64, (DeletedBitmap, bool)>,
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
        if self.seqs.len() >= MAX_RECENT_DELETIONS {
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
        let (bits, is_changed) = self.load(rows, stream, seq / SEQS_PER_ROW)?;
        bits.set(seq % SEQS_PER_ROW);
        Ok(MarkResult {
            is_word_full: bits.is_word_full(seq % SEQS_PER_ROW),
            changed_bytes: if std::mem::replace(is_changed, true) {
                0
            } else {
                BLOCK_CHECKPOINT_BYTES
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
        for block in from / SEQS_PER_ROW..=to / SEQS_PER_ROW {
            let start = block * SEQS_PER_ROW;
            let first = from.max(start) - start;
            let end = (to + 1 - start).min(SEQS_PER_ROW);
            if end - first == SEQS_PER_ROW {
                self.cached.remove(&block);
                let key = deleted::key(rows.group(), stream, block);
                rows.put(key, DeletedBitmap::full().encode());
                continue;
            }
            let (bits, is_changed) = self.load(rows, stream, block)?;
            (first..end).for_each(|offset| bits.set(offset));
            if !std::mem::replace(is_changed, true) {
                changed_bytes += BLOCK_CHECKPOINT_BYTES;
            }
        }
        Ok(changed_bytes)
    }

    fn load(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        block: u64,
    ) -> Result<&mut (DeletedBitmap, bool), StorageError> {
        match self.cached.entry(block) {
            Entry::Occupied(cached) => Ok(cached.into_mut()),
            Entry::Vacant(vacant) => {
                let bits = read_block(rows, stream, block)?.unwrap_or_else(DeletedBitmap::new);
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
        for block in from / SEQS_PER_ROW..=to / SEQS_PER_ROW {
            self.load(rows, stream, block)?;
        }
        Ok(())
    }

    /// Caches the block of `seq`, for a caller that will look up its neighbors next.
    pub(crate) fn load_nearby(
        &mut self,
        rows: &Rows,
        stream: StreamId,
        seq: u64,
    ) -> Result<(), StorageError> {
        if !self.cached.contains_key(&(seq / SEQS_PER_ROW)) {
            self.evict();
            self.load(rows, stream, seq / SEQS_PER_ROW)?;
        }
        Ok(())
    }

    /// Adds the dirty blocks to a checkpoint batch.
    pub(crate) fn save(&self, batch: &mut Batch, group: u32, stream: StreamId) {
        for (block, (bits, _)) in self.cached.iter().filter(|(_, (_, is_changed))| *is_changed) {
            batch.put(deleted::key(group, stream, *block), bits.encode());
        }
    }

    /// Moves the dirty blocks to the rows, and empties the cache.
    pub(crate) fn flush(&mut self, rows: &mut Rows, stream: StreamId) {
        for (block, (bits, is_changed)) in self.cached.drain() {
            if is_changed {
                rows.put(deleted::key(rows.group(), stream, block), bits.encode());
            }
        }
    }

    /// Drops the cached blocks, even dirty ones.
    pub(crate) fn clear_cache(&mut self) {
        self.cached.clear();
    }

    /// Marks all blocks as clean after the checkpoint was written.
    pub(crate) fn mark_clean(&mut self) {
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

    fn with_block<R>(
        &self,
        rows: &Rows,
        stream: StreamId,
        block: u64,
        query: impl FnOnce(Option<&DeletedBitmap>) -> R,
    ) -> Result<R, StorageError> {
        match self.cached.get(&block) {
            Some((bits, _)) => Ok(query(Some(bits))),
            None => Ok(query(read_block(rows, stream, block)?.as_ref())),
        }
    }

    /// The first sequence at or after `seq` that is not deleted.
    pub(crate) fn next_live(&self, rows: &Rows, stream: StreamId, seq: u64) -> Result<u64, StorageError> {
        self.next_live_through(rows, stream, seq, u64::MAX)
    }

    /// Like [`next_live`](Self::next_live), but reads no block after that of `last`. A result above `last` may be deleted.
    pub(crate) fn next_live_through(
        &self,
        rows: &Rows,
        stream: StreamId,
        mut seq: u64,
        last: u64,
    ) -> Result<u64, StorageError> {
        while seq <= last {
            let offset = self.with_block(rows, stream, seq / SEQS_PER_ROW, |bits| match bits {
                Some(bits) => bits.next_clear(seq % SEQS_PER_ROW),
                None => Some(seq % SEQS_PER_ROW),
            })?;
            match offset {
                Some(offset) => return Ok(seq / SEQS_PER_ROW * SEQS_PER_ROW + offset),
                None => seq = (seq / SEQS_PER_ROW + 1) * SEQS_PER_ROW,
            }
        }
        Ok(seq)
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
        let count_in = |block: u64, bits: &DeletedBitmap| {
            let start = from.max(block * SEQS_PER_ROW) - block * SEQS_PER_ROW;
            let end = (to + 1).min((block + 1) * SEQS_PER_ROW) - block * SEQS_PER_ROW;
            bits.count(start, end)
        };
        let first = from / SEQS_PER_ROW;
        let last = to / SEQS_PER_ROW;
        let mut count = 0;
        if last - first < MAX_POINT_LOOKUPS {
            for block in first..=last {
                count += self.with_block(rows, stream, block, |bits| {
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
        let mut visit_block = |block: u64, bits: &DeletedBitmap| {
            let start = block * SEQS_PER_ROW;
            let mut removed = bits.iter_set(
                from.saturating_sub(start),
                (to + 1).saturating_sub(start).min(SEQS_PER_ROW),
            );
            removed.try_for_each(|offset| visit(start + offset))
        };
        let first = from / SEQS_PER_ROW;
        let last = to / SEQS_PER_ROW;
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
        let end = to / SEQS_PER_ROW;
        if from / SEQS_PER_ROW == end {
            return Ok(());
        }
        self.cached.retain(|block, _| *block >= end);
        // Blocks before `from` were dropped by earlier calls.
        let end_key = deleted::key(rows.group(), stream, end);
        let mut keys = Vec::new();
        rows.scan(
            &deleted::key(rows.group(), stream, from / SEQS_PER_ROW),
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

fn read_block(rows: &Rows, stream: StreamId, block: u64) -> Result<Option<DeletedBitmap>, StorageError> {
    let value = rows.get(&deleted::key(rows.group(), stream, block))?;
    value.map(|value| decode(rows, &value)).transpose()
}

fn decode(rows: &Rows, value: &[u8]) -> Result<DeletedBitmap, StorageError> {
    DeletedBitmap::decode(value).map_err(|error| rows.damaged("removed messages", error))
}
