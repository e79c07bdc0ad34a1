//! Reads entries from memory, or else from frames on disk.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::DBRawIterator;

use super::db::{self, LogDb};
use super::recover::{damaged, decode};
use crate::cache::FrameCache;
use crate::directory::Run;
use crate::frame::{Frame, KEY, key, parse_key};
use crate::group::{Group, Place};
use crate::log::{Entry, StorageError};
use crate::metrics::Metrics;

/// Bytes of frames fetched by a random read, including the requested frame.
const READ_AHEAD: usize = 16 << 10;

/// Read-ahead for sequential readers. It is limited to the cache size divided by the next constant.
const READ_ON: usize = 256 << 10;
const READ_ON_OF_CACHE: usize = 64;

/// Maximum lookups of an entry that the cleaner keeps moving during the read.
const MAX_TRIES: u32 = 8;

/// A group, one of its runs, and the group's truncation generation.
type Of<'a> = (&'a Group, Run, u64);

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
        for _ in 0..MAX_TRIES {
            let place = group.lock().place(index);
            let (run, generation) = match place {
                Place::Here(data) => {
                    self.metrics.tail_hits.fetch_add(1, Ordering::Relaxed);
                    return Ok(data);
                }
                Place::In(run, generation) => (run, generation),
                Place::Nowhere => return Err(missing()),
            };
            match self.frame(group, run, generation, index)? {
                Some(frame) => return frame.get(index).ok_or_else(missing),
                None if self.may_miss(group, run, index) => return Err(missing()),
                None => (),
            }
        }
        self.lost(group, index)
    }

    /// Like [`Self::get`], but uses only the in-memory tail and the frame cache.
    pub fn get_held(&self, group: &Group, index: u64) -> Result<Bytes, StorageError> {
        let missing = || StorageError::Missing {
            group: group.id.0,
            index,
        };
        let place = group.lock().place(index);
        match place {
            Place::Here(data) => {
                self.metrics.tail_hits.fetch_add(1, Ordering::Relaxed);
                Ok(data)
            }
            Place::In(run, generation) => {
                let frame = self.cache.get(group.id, run.segment, generation, index);
                let frame = frame.ok_or(StorageError::OnDisk)?;
                self.metrics.cache_hits.fetch_add(1, Ordering::Relaxed);
                frame.get(index).ok_or_else(missing)
            }
            Place::Nowhere => Err(missing()),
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
            let (place, end) = self.stretch(group, index)?;
            let end = end.min(range.end);
            while index < end && (bytes < max_bytes || entries.is_empty()) {
                let data = match &place {
                    Some(frame) => frame.get(index),
                    None => match group.lock().place(index) {
                        Place::Here(data) => Some(data),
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
    fn stretch(&self, group: &Group, index: u64) -> Result<(Option<Frame>, u64), StorageError> {
        for _ in 0..MAX_TRIES {
            let place = group.lock().place(index);
            match place {
                Place::Here(_) => return Ok((None, u64::MAX)),
                Place::Nowhere => {
                    return Err(StorageError::Missing {
                        group: group.id.0,
                        index,
                    });
                }
                Place::In(run, generation) => {
                    let found = self.frame(group, run, generation, index)?;
                    if found.is_none() && self.may_miss(group, run, index) {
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
        self.lost(group, index)
    }

    /// Whether a failed lookup means that the entry was cleaned away, as opposed to moved or lost.
    fn may_miss(&self, group: &Group, run: Run, index: u64) -> bool {
        (run.is_cold() || index < group.lock().first) && self.is_still_in(group, run, index)
    }

    pub(super) fn is_still_in(&self, group: &Group, run: Run, index: u64) -> bool {
        matches!(group.lock().place(index), Place::In(now, _) if now.segment == run.segment)
    }

    /// Reports corruption: the segment index lists an entry that is not on disk.
    pub(super) fn lost<T>(&self, group: &Group, index: u64) -> Result<T, StorageError> {
        Err(damaged(
            self.db,
            format!("entry {index} of group {} no longer exists", group.id.0),
        ))
    }

    /// Returns the run's frame that covers `index`, if any.
    fn frame(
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
        let (mut rows, enough) = self.seek(&source, key(run.segment, group.id, index), before.is_some());
        if rows.status().is_err() {
            return self.beside_damage(&source, (group, run, generation), index);
        }
        let Some(wanted) = self.take(&source, &rows, (group, run, generation))? else {
            return rows.status().map(|()| None).map_err(|error| source.error(&error));
        };
        // Read ahead into the cache, because the next request is usually for a neighboring frame.
        let mut ahead = wanted.size();
        while ahead < enough {
            rows.next();
            // Ignore read-ahead errors. A reader of those entries will get them.
            let Ok(Some(frame)) = self.take(&source, &rows, (group, run, generation)) else {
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
        source: &db::Frames<'a>,
        entry: [u8; KEY],
        is_next: bool,
    ) -> (DBRawIterator<'a>, usize) {
        if is_next {
            let mut rows = source.rows();
            rows.seek(entry);
            if rows.key() == Some(&entry) {
                let room = self.cache.bound() / READ_ON_OF_CACHE;
                return (rows, room.clamp(READ_AHEAD, READ_ON));
            }
        }
        let mut rows = source.lookup();
        rows.seek_for_prev(entry);
        (rows, READ_AHEAD)
    }

    /// Finds the frame after a failed seek, by scanning forward from an earlier position. The corrupt block may be a neighbor
    /// that the seek merely touched.
    fn beside_damage(
        &self,
        source: &db::Frames<'_>,
        of @ (group, run, _): Of<'_>,
        index: u64,
    ) -> Result<Option<Frame>, StorageError> {
        let (mut rows, mut step) = (source.rows(), 1);
        while !rows.valid() && step <= index - run.first {
            rows = source.rows();
            rows.seek_for_prev(key(run.segment, group.id, index - step));
            step *= 2;
        }
        if !rows.valid() {
            rows = source.rows();
            rows.seek(key(run.segment, group.id, run.first));
        }
        while let Some(frame) = self.take(source, &rows, of)? {
            if frame.covers(index) {
                return Ok(Some(frame));
            }
            rows.next();
        }
        rows.status().map(|()| None).map_err(|error| source.error(&error))
    }

    /// Decodes and caches the frame at the iterator's position. Returns `None` at the end, or if it belongs to another segment
    /// or group.
    fn take(
        &self,
        source: &db::Frames<'_>,
        rows: &DBRawIterator<'_>,
        (group, run, generation): Of<'_>,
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
