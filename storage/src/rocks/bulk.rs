//! Bulk reads, which take a list of entries straight from a blob.
//!
//! The cache keeps *extents*: where a group's frames lie in a blob. With those, a read needs no RocksDB lookup, and no thread of
//! its own while the page cache has the bytes. A read that fails here is repeated entry by entry, which reports the cause.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::reader::{Reader, RunRef, blob_frame_at};
use crate::blob::{Listed, span_bytes};
use crate::frame::key;
use crate::group::{Group, Location};
use crate::log::{Blocking, StorageError, Wanted};

/// Maximum number of extents that are looked up together.
const MAX_EXTENTS: usize = 1024;

/// A read takes no further frame once it has this size. It has room for a Kafka client's usual fetch.
const MAX_READ_BYTES: u64 = 5 << 18;

/// Frames bypass the cache if their reader uses at least this much of them. The next read then gets the same buffer, which is
/// still in the CPU's cache.
const UNCACHED_FROM_PERCENT: u64 = 70;

impl Reader<'_> {
    /// See [`LogStore::get_bulk`](crate::LogStore::get_bulk).
    pub fn get_bulk(
        &self,
        group: &Group,
        wanted: &[Wanted],
        blocking: Blocking,
    ) -> Result<Vec<Bytes>, StorageError> {
        let Some(&Wanted { index, .. }) = wanted.first() else {
            return Ok(Vec::new());
        };
        match self.get_cached(group, index) {
            Err(StorageError::NotCached) => {}
            cached => return Ok(vec![cached?]),
        }
        if let Some(entries) = self.read_extents(group, wanted, blocking) {
            return Ok(entries);
        }
        if blocking == Blocking::Never {
            return Err(StorageError::NotCached);
        }
        let consecutive = wanted
            .iter()
            .zip(index..)
            .take_while(|(wanted, next)| wanted.index == *next);
        let last_wanted = consecutive.last().map(|(_, last)| last);
        Ok(vec![self.get(group, index, last_wanted)?])
    }

    /// Reads a non-empty prefix of the entries from the blob that has the first, if there is one.
    fn read_extents(&self, group: &Group, wanted: &[Wanted], blocking: Blocking) -> Option<Vec<Bytes>> {
        let index = wanted.first()?.index;
        let Location::OnDisk(run, generation) = group.lock().locate(index) else {
            return None;
        };
        // A bad sector can take seconds to fail, so only the repair reads it again.
        if !self.db.blobs.contains(run.segment) || self.damage.covering(group.id, index).is_some() {
            return None;
        }
        let run_ref = (group, run, generation);
        let extents = match self.cache.extents(group.id, run.segment, generation, index) {
            Some(extents) => extents,
            None if blocking == Blocking::Never => return None,
            None => self.load_extents(run_ref, index)?,
        };

        // Read and verify the frames. The rest of the run may have been truncated.
        let in_run = wanted
            .iter()
            .take_while(|wanted| wanted.index <= run.last)
            .count();
        let wanted = &wanted[..in_run];
        let is_cached = |index| self.cache.get(group.id, run.segment, generation, index).is_some();
        let listed = select(&extents, wanted, is_cached);
        let frames = self.db.blobs.frames(run.segment, &listed, blocking).ok()?;
        self.metrics.disk_reads.fetch_add(1, Ordering::Relaxed);

        // Take the entries out of the frames.
        let entry = |wanted: &Wanted| {
            let at = frames.partition_point(|frame| frame.next() <= wanted.index);
            frames.get(at)?.get(wanted.index)
        };
        let entries: Vec<Bytes> = wanted.iter().map_while(entry).collect();

        // Frames that are mostly other streams' will be wanted again soon.
        let used_bytes: u64 = wanted[..entries.len()]
            .iter()
            .map(|wanted| wanted.used_bytes)
            .sum();
        let read_bytes: u64 = listed.chunk_by(Listed::is_followed_by).map(span_bytes).sum();
        if used_bytes * 100 < read_bytes * UNCACHED_FROM_PERCENT {
            self.cache_spans(run_ref, &listed, frames);
        }
        (!entries.is_empty()).then_some(entries)
    }

    /// Looks up and caches the extents from the frame that covers `index` on, until a frame is not in the blob.
    fn load_extents(
        &self,
        run_ref @ (group, run, generation): RunRef<'_>,
        index: u64,
    ) -> Option<Arc<[Listed]>> {
        let mut rows = self.db.frames(false).ok()?.lookup();
        rows.seek_for_prev(key(run.segment, group.id, index));
        let next = || {
            let frame = blob_frame_at(&rows, run_ref)?;
            rows.next();
            Some(frame)
        };
        let extents: Arc<[Listed]> = std::iter::from_fn(next).take(MAX_EXTENTS).collect();
        if extents.first()?.next() <= index {
            return None;
        }
        self.cache.put_extents(run.segment, generation, &extents);
        Some(extents)
    }
}

/// Returns the extents of a prefix of the wanted entries. It ends at a later entry that is cached or has no extent.
fn select(extents: &[Listed], wanted: &[Wanted], is_cached: impl Fn(u64) -> bool) -> Vec<Listed> {
    let mut selected: Vec<Listed> = Vec::new();
    let mut bytes = 0;
    for &Wanted { index, .. } in wanted {
        let last = selected.last();
        if last.is_some_and(|last| index < last.next()) {
            continue;
        }
        let at = extents.partition_point(|extent| extent.next() <= index);
        let Some(extent) = extents.get(at).filter(|extent| extent.first <= index) else {
            break;
        };
        if bytes >= MAX_READ_BYTES || (last.is_some() && is_cached(index)) {
            break;
        }
        // The bytes between nearby frames are read too.
        let near = last.filter(|last| last.is_followed_by(extent));
        bytes += extent.pointer.end() - near.map_or(extent.pointer.offset, |last| last.pointer.end());
        selected.push(*extent);
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::Pointer;
    use crate::log::GroupId;

    /// Returns the first entries of the frames that are selected from 400 with two entries each, which start `step` bytes apart.
    fn selected(length: u32, step: u64, indexes: impl IntoIterator<Item = u64>, cached: &[u64]) -> Vec<u64> {
        let extent = |frame: u64| Listed {
            group: GroupId(1),
            first: 2 * frame,
            pointer: Pointer {
                entries: 2,
                offset: frame * step,
                length,
            },
        };
        let extents: Vec<Listed> = (0..400).map(extent).collect();
        let wanted: Vec<Wanted> = indexes
            .into_iter()
            .map(|index| Wanted { index, used_bytes: 0 })
            .collect();
        let selected = select(&extents, &wanted, |index| cached.contains(&index));
        selected.iter().map(|frame| frame.first).collect()
    }

    #[test]
    fn each_wanted_frame_is_selected_once() {
        assert_eq!(selected(100, 100, [1, 2, 3, 9], &[]), [0, 2, 8]);
    }

    #[test]
    fn selection_ends_at_a_cached_or_unknown_frame() {
        assert_eq!(selected(100, 100, [0, 2, 4, 6], &[0, 4]), [0, 2]);
        assert_eq!(selected(100, 100, [796, 799, 800], &[]), [796, 798]);
    }

    #[test]
    fn size_limit_counts_the_gaps_that_are_read() {
        assert_eq!(selected(1 << 18, 1 << 20, 0..800, &[]).len(), 5);
        assert_eq!(selected(1, 8 << 10, 0..800, &[]).len(), 161);
        assert_eq!(selected(32 << 20, 32 << 20, 0..800, &[]), [0]);
    }
}
