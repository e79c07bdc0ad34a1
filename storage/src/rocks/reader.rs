//! Reads entries from memory, or else from frames on disk.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::DBRawIterator;

use super::db::{self, LogDb};
use super::recover::{damaged_error, decode};
use crate::cache::FrameCache;
use crate::frame::{Frame, KEY_BYTES, key, parse_key};
use crate::group::{Group, Location};
use crate::log::{Entry, StorageError};
use crate::metrics::Metrics;
use crate::segment_index::Run;

/// Bytes of frames fetched by a random read, including the requested frame.
const READ_AHEAD_BYTES: usize = 16 << 10;

/// Bytes of frames fetched by a sequential read. The amount is also limited to the cache size divided by
/// `READ_AHEAD_CACHE_DIVISOR`.
const SEQUENTIAL_READ_AHEAD_BYTES: usize = 256 << 10;
const READ_AHEAD_CACHE_DIVISOR: usize = 64;

/// Maximum lookups of an entry that the cleaner keeps moving during the read.
const MAX_LOOKUP_ATTEMPTS: u32 = 8;

/// A group, one of its runs (an index range in one segment), and the group's truncation generation.
type RunRef<'a> = (&'a Group, Run, u64);

/// Reads entries through the frame cache.
pub struct Reader<'a> {
    pub db: &'a LogDb,
    pub cache: &'a FrameCache,
    pub metrics: &'a Metrics,
}

impl Reader<'_> {
    pub fn get(&self, group: &Group, index: u64) -> Result<Bytes, StorageError> {
        let missing = || StorageError::Missing {
            group: group.id.0,
            index,
        };
        for _ in 0..MAX_LOOKUP_ATTEMPTS {
            let location = group.lock().locate(index);
            let (run, generation) = match location {
                Location::InMemory(data) => {
                    self.metrics.tail_hits.fetch_add(1, Ordering::Relaxed);
                    return Ok(data);
                }
                Location::OnDisk(run, generation) => (run, generation),
                Location::Absent => return Err(missing()),
            };
            match self.find_frame(group, run, generation, index)? {
                Some(frame) => return frame.get(index).ok_or_else(missing),
                None if self.was_cleaned(group, run, index) => return Err(missing()),
                None => (),
            }
        }
        self.lost_entry_error(group, index)
    }

    /// Like [`Self::get`], but uses only the in-memory tail and the frame cache.
    pub fn get_cached(&self, group: &Group, index: u64) -> Result<Bytes, StorageError> {
        let missing = || StorageError::Missing {
            group: group.id.0,
            index,
        };
        let location = group.lock().locate(index);
        match location {
            Location::InMemory(data) => {
                self.metrics.tail_hits.fetch_add(1, Ordering::Relaxed);
                Ok(data)
            }
            Location::OnDisk(run, generation) => {
                let frame = self.cache.get(group.id, run.segment, generation, index);
                let frame = frame.ok_or(StorageError::NotCached)?;
                self.metrics.cache_hits.fetch_add(1, Ordering::Relaxed);
                frame.get(index).ok_or_else(missing)
            }
            Location::Absent => Err(missing()),
        }
    }

    pub fn read(
        &self,
        group: &Group,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let range = group.lock().clip(range);
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut index = range.start;
        while index < range.end && (bytes < max_bytes || entries.is_empty()) {
            let (location, end) = self.source_for(group, index)?;
            let end = end.min(range.end);
            while index < end && (bytes < max_bytes || entries.is_empty()) {
                let data = match &location {
                    Some(frame) => frame.get(index),
                    None => match group.lock().locate(index) {
                        Location::InMemory(data) => Some(data),
                        // The entry was evicted from the tail, so look up its frame.
                        _ => break,
                    },
                };
                let data = data.ok_or(StorageError::Missing {
                    group: group.id.0,
                    index,
                })?;
                bytes += data.len();
                entries.push(Entry { index, data });
                index += 1;
            }
        }
        Ok(entries)
    }

    /// Returns the frame that holds `index`, or `None` if the entry is in memory, and the index up to which that source is
    /// valid.
    fn source_for(&self, group: &Group, index: u64) -> Result<(Option<Frame>, u64), StorageError> {
        for _ in 0..MAX_LOOKUP_ATTEMPTS {
            let location = group.lock().locate(index);
            match location {
                Location::InMemory(_) => return Ok((None, u64::MAX)),
                Location::Absent => {
                    return Err(StorageError::Missing {
                        group: group.id.0,
                        index,
                    });
                }
                Location::OnDisk(run, generation) => {
                    let found = self.find_frame(group, run, generation, index)?;
                    if found.is_none() && self.was_cleaned(group, run, index) {
                        return Err(StorageError::Missing {
                            group: group.id.0,
                            index,
                        });
                    }
                    if let Some(frame) = found {
                        let end = frame.next().min(run.last + 1);
                        return Ok((Some(frame), end));
                    }
                }
            }
        }
        self.lost_entry_error(group, index)
    }

    /// Whether a failed lookup means that the entry was cleaned away, as opposed to moved or lost.
    fn was_cleaned(&self, group: &Group, run: Run, index: u64) -> bool {
        (run.is_cold() || index < group.lock().first) && self.is_still_in_segment(group, run, index)
    }

    pub(super) fn is_still_in_segment(&self, group: &Group, run: Run, index: u64) -> bool {
        matches!(group.lock().locate(index), Location::OnDisk(now, _) if now.segment == run.segment)
    }

    /// Reports corruption: the segment index lists an entry that is not on disk.
    pub(super) fn lost_entry_error<T>(&self, group: &Group, index: u64) -> Result<T, StorageError> {
        Err(damaged_error(
            self.db,
            format!("entry {index} of group {} no longer exists", group.id.0),
        ))
    }

    /// Returns the run's frame that covers `index`, if any.
    fn find_frame(
        &self,
        group: &Group,
        run: Run,
        generation: u64,
        index: u64,
    ) -> Result<Option<Frame>, StorageError> {
        if let Some(frame) = self.cache.get(group.id, run.segment, generation, index) {
            self.metrics.cache_hits.fetch_add(1, Ordering::Relaxed);
            return Ok(Some(frame));
        }
        self.metrics.disk_reads.fetch_add(1, Ordering::Relaxed);
        let source = self.db.frames(run.is_cold())?;
        let before = index.checked_sub(1);
        let before = before.and_then(|before| self.cache.get(group.id, run.segment, generation, before));
        let (mut rows, read_ahead) = self.seek(&source, key(run.segment, group.id, index), before.is_some());
        if rows.status().is_err() {
            return self.find_near_damage(&source, (group, run, generation), index);
        }
        let Some(wanted) = self.load_frame(&source, &rows, (group, run, generation))? else {
            return rows.status().map(|()| None).map_err(|error| source.error(&error));
        };
        // Read ahead into the cache, because the next request is usually for a neighboring frame.
        let mut ahead = wanted.size();
        while ahead < read_ahead {
            rows.next();
            // Ignore read-ahead errors. A reader of those entries will get them.
            let Ok(Some(frame)) = self.load_frame(&source, &rows, (group, run, generation)) else {
                break;
            };
            ahead += frame.size();
        }
        Ok(wanted.covers(index).then_some(wanted))
    }

    /// Positions an iterator at an entry's frame, and returns it with the read-ahead size. `is_sequential` means that the
    /// previous frame is cached, so the entry probably starts a frame, and seeking backward would reread the previous one.
    fn seek<'a>(
        &self,
        source: &db::FrameFamily<'a>,
        entry: [u8; KEY_BYTES],
        is_sequential: bool,
    ) -> (DBRawIterator<'a>, usize) {
        if is_sequential {
            let mut rows = source.scan();
            rows.seek(entry);
            if rows.key() == Some(&entry) {
                let cache_share = self.cache.max_bytes() / READ_AHEAD_CACHE_DIVISOR;
                return (
                    rows,
                    cache_share.clamp(READ_AHEAD_BYTES, SEQUENTIAL_READ_AHEAD_BYTES),
                );
            }
        }
        let mut rows = source.lookup();
        rows.seek_for_prev(entry);
        (rows, READ_AHEAD_BYTES)
    }

    /// Finds the frame after a failed seek, by scanning forward from an earlier position. The corrupt block may be a neighbor
    /// that the seek merely touched.
    fn find_near_damage(
        &self,
        source: &db::FrameFamily<'_>,
        run_ref @ (group, run, _): RunRef<'_>,
        index: u64,
    ) -> Result<Option<Frame>, StorageError> {
        let mut rows = source.scan();
        let mut step = 1;
        while !rows.valid() && step <= index - run.first {
            rows = source.scan();
            rows.seek_for_prev(key(run.segment, group.id, index - step));
            step *= 2;
        }
        if !rows.valid() {
            rows = source.scan();
            rows.seek(key(run.segment, group.id, run.first));
        }
        while let Some(frame) = self.load_frame(source, &rows, run_ref)? {
            if frame.covers(index) {
                return Ok(Some(frame));
            }
            rows.next();
        }
        rows.status().map(|()| None).map_err(|error| source.error(&error))
    }

    /// Decodes and caches the frame at the iterator's position. Returns `None` at the end, or if it belongs to another segment
    /// or group.
    fn load_frame(
        &self,
        source: &db::FrameFamily<'_>,
        rows: &DBRawIterator<'_>,
        (group, run, generation): RunRef<'_>,
    ) -> Result<Option<Frame>, StorageError> {
        let Some((key, value)) = rows.item() else {
            return Ok(None);
        };
        if parse_key(key).is_some_and(|(segment, id, _)| (segment, id) != (run.segment, group.id)) {
            return Ok(None);
        }
        let (_, _, frame) = decode(source, key, value)?;
        self.cache.put(group.id, run.segment, generation, frame.clone());
        Ok(Some(frame))
    }
}
