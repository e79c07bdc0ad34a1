//! A node's cache of blocks downloaded from tiered storage. Each block gets an index outside the range of log indexes, which a
//! [`Position`](crate::machine::Position) uses to refer to the block.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use mainstem_storage::StorageError;
use parking_lot::Mutex;

use super::{Block, BlockRef};

const FIRST_REMOTE_INDEX: u64 = 1 << 63;
/// Minimum size that a block counts toward the cache's byte limit. This bounds the number of cached blocks, all of which
/// `has_room_to_read_ahead` scans.
const MIN_BLOCK_BYTES: usize = 64 << 10;

/// Whether `index` refers to a downloaded block rather than a log entry.
#[inline]
pub fn is_remote_index(index: u64) -> bool {
    index >= FIRST_REMOTE_INDEX
}

/// LRU cache of the blocks downloaded from tiered storage.
#[derive(Default)]
pub struct BlockCache {
    max_bytes: usize,
    state: Mutex<State>,
}

struct State {
    indexes: HashMap<BlockRef, u64>,
    slots: LruCache<u64, Slot>,
    bytes: usize,
    next_index: u64,
}

struct Slot {
    location: BlockRef,
    block: Arc<Block>,
    bytes: usize,
    /// Whether a reader has requested this block. Until then, lookups treat a prefetched block as a cache miss, so that the
    /// reader's request triggers further read-ahead.
    is_claimed: bool,
}

impl Default for State {
    fn default() -> Self {
        Self {
            indexes: HashMap::new(),
            slots: LruCache::unbounded(),
            bytes: 0,
            next_index: FIRST_REMOTE_INDEX + 1,
        }
    }
}

impl BlockCache {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            state: Mutex::default(),
        }
    }

    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Adds a block to the cache, even if the block alone exceeds the cache's byte limit.
    pub fn insert(&self, location: BlockRef, block: Block, is_claimed: bool) {
        let bytes = MIN_BLOCK_BYTES.max(block.entry.len() + size_of_val(&block.records[..]));
        let state = &mut *self.state.lock();
        if state.indexes.contains_key(&location) {
            return;
        }
        while state.bytes + bytes > self.max_bytes
            && let Some((_, evicted)) = state.slots.pop_lru()
        {
            state.indexes.remove(&evicted.location);
            state.bytes -= evicted.bytes;
        }
        let index = state.next_index;
        state.next_index += 1;
        let slot = Slot {
            location,
            block: Arc::new(block),
            bytes,
            is_claimed,
        };
        state.bytes += bytes;
        state.indexes.insert(location, index);
        state.slots.put(index, slot);
    }

    pub fn contains(&self, location: &BlockRef) -> bool {
        self.state.lock().indexes.contains_key(location)
    }

    /// Marks a cached block as requested by a reader, which makes it visible to lookups. Returns `false` if the block is not
    /// cached.
    pub fn claim(&self, location: &BlockRef) -> bool {
        let mut state = self.state.lock();
        let index = state.indexes.get(location).copied();
        let Some(slot) = index.and_then(|index| state.slots.get_mut(&index)) else {
            return false;
        };
        slot.is_claimed = true;
        true
    }

    /// Whether unclaimed (prefetched but not yet requested) blocks fill less than half of the cache. Beyond that, prefetched
    /// blocks would evict each other.
    pub fn has_room_to_read_ahead(&self) -> bool {
        let state = self.state.lock();
        let unclaimed = state
            .slots
            .iter()
            .map(|(_, slot)| slot)
            .filter(|slot| !slot.is_claimed);
        unclaimed.map(|slot| slot.bytes).sum::<usize>() < self.max_bytes / 2
    }

    /// Returns the block at `location` and its index, if the block is cached and a reader has claimed it.
    pub(super) fn get(&self, location: &BlockRef) -> Option<(u64, Arc<Block>)> {
        let mut state = self.state.lock();
        let index = *state.indexes.get(location)?;
        let slot = state.slots.get_mut(&index).filter(|slot| slot.is_claimed)?;
        Some((index, Arc::clone(&slot.block)))
    }

    /// Returns the log entry that the cached block with this `index` contains.
    ///
    /// # Errors
    /// [`StorageError::NotCached`]: the block was evicted. Its messages still exist, and must be looked up again.
    pub fn entry(&self, index: u64) -> Result<Bytes, StorageError> {
        let mut state = self.state.lock();
        let slot = state.slots.get_mut(&index).ok_or(StorageError::NotCached)?;
        Ok(slot.block.entry.clone())
    }
}
