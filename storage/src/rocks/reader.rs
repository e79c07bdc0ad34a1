//! Reads entries from memory, or else from frames on disk.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::damage::DamageList;
use super::db::{self, LogDb};
use super::frame_rows::FrameRows;
use super::read_ahead::ReadAhead;
use super::recover::{damaged_error, decode};
use super::shared::Shared;
use super::verify::verify_part;
use crate::blob::{Listed, Pointer, span_bytes};
use crate::cache::FrameCache;
use crate::frame::{FRAME_OVERHEAD, Frame, KEY_BYTES, key, parse_key};
use crate::group::{Group, Location};
use crate::log::{Blocking, Entry, StorageError};
use crate::metrics::Metrics;
use crate::segment_index::Run;

/// Maximum lookups of an entry that the cleaner keeps moving during the read.
const MAX_LOOKUP_ATTEMPTS: u32 = 8;

/// A group, one of its runs (an index range in one segment), and the group's truncation generation.
pub(super) type RunRef<'a> = (&'a Group, Run, u64);

/// Returns the frame at the iterator's position, if it is in a blob and belongs to the run's segment and group.
pub(super) fn blob_frame_at(rows: &FrameRows<'_>, (group, run, _): RunRef<'_>) -> Option<Listed> {
    let (key, value) = rows.item()?;
    let (segment, id, first) = parse_key(key)?;
    let pointer = Pointer::decode(value)?;
    (segment == run.segment && id == group.id).then_some(Listed {
        group: id,
        first,
        pointer,
    })
}

/// Reads entries through the frame cache.
pub struct Reader<'a> {
    pub db: &'a LogDb,
    pub cache: &'a FrameCache,
    pub damage: &'a DamageList,
    pub metrics: &'a Metrics,
}

impl Reader<'_> {
    pub fn new(shared: &Shared) -> Reader<'_> {
        let Shared {
            db,
            cache,
            damage,
            metrics,
            ..
        } = shared;
        Reader {
            db,
            cache,
            damage,
            metrics,
        }
    }

    /// `last_wanted` ends the consecutive entries that the caller reads, if it knows them.
    pub fn get(&self, group: &Group, index: u64, last_wanted: Option<u64>) -> Result<Bytes, StorageError> {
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
            match self.find_frame((group, run, generation), index, last_wanted)? {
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
                    let found = self.find_frame((group, run, generation), index, None)?;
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
        self.damage.report(group, index);
        Err(damaged_error(
            self.db,
            format!("entry {index} of group {} no longer exists", group.id.0),
        ))
    }

    /// Returns the run's frame that covers `index`, if any.
    fn find_frame(
        &self,
        run_ref @ (group, run, generation): RunRef<'_>,
        index: u64,
        last_wanted: Option<u64>,
    ) -> Result<Option<Frame>, StorageError> {
        if let Some(frame) = self.cache.get(group.id, run.segment, generation, index) {
            self.metrics.cache_hits.fetch_add(1, Ordering::Relaxed);
            return Ok(Some(frame));
        }
        // A bad sector can take seconds to fail, so only the repair reads it again.
        if let Some(damage) = self.damage.covering(group.id, index)
            && (damage.segment, damage.generation) == (run.segment, generation)
        {
            return Err(damage.error);
        }
        self.metrics.disk_reads.fetch_add(1, Ordering::Relaxed);
        match self.read_frame(run_ref, index, last_wanted) {
            // The cleaner has deleted the segment's blob meanwhile.
            Err(StorageError::Damaged { .. }) if !self.is_still_in_segment(group, run, index) => Ok(None),
            Err(error) if error.is_damage() => {
                self.damage.report(group, index);
                Err(error)
            }
            read => read,
        }
    }

    fn read_frame(
        &self,
        run_ref @ (group, run, generation): RunRef<'_>,
        index: u64,
        last_wanted: Option<u64>,
    ) -> Result<Option<Frame>, StorageError> {
        let source = self.db.frames(run.is_cold())?;
        // In a table, a large entry starts a frame. The iterator below finds all other frames, and deals with any error.
        if last_wanted.is_some()
            && !source.blobs.contains(run.segment)
            && let Ok(Some(value)) = source.get_large(&key(run.segment, group.id, index))
            && let Ok(frame) = Frame::from_verified(index, value)
        {
            self.cache.put(group.id, run.segment, generation, frame.clone());
            return Ok(Some(frame));
        }
        let before = index.checked_sub(1);
        let before = before.and_then(|before| self.cache.get(group.id, run.segment, generation, before));
        let (mut rows, is_sequential) =
            self.seek(&source, key(run.segment, group.id, index), before.is_some());
        if rows.status().is_err() {
            return self.find_near_damage(&source, run_ref, index);
        }
        let read_ahead = ReadAhead::new(self.cache.max_bytes(), index, last_wanted, is_sequential);
        let wanted = match blob_frame_at(&rows, run_ref) {
            Some(first) => Some(self.load_from_blob(&source, &mut rows, run_ref, first, read_ahead)?),
            None => self.load_from_table(&source, &mut rows, run_ref, read_ahead)?,
        };
        match wanted {
            Some(wanted) => Ok(wanted.covers(index).then_some(wanted)),
            None => rows.status().map(|()| None).map_err(|error| source.error(&error)),
        }
    }

    /// Reads and caches the frame `first`, which is at the iterator's position, together with those worth reading ahead.
    fn load_from_blob(
        &self,
        source: &db::FrameFamily<'_>,
        rows: &mut FrameRows<'_>,
        run_ref @ (_, run, _): RunRef<'_>,
        first: Listed,
        read_ahead: ReadAhead,
    ) -> Result<Frame, StorageError> {
        let following = std::iter::from_fn(|| {
            rows.next();
            blob_frame_at(rows, run_ref)
        });
        let listed = read_ahead.select(first, following);
        let frames = match source.blobs.frames(run.segment, &listed, Blocking::Allowed) {
            // The error may concern only the frames that were read ahead. A reader of those will get it.
            Err(_) if listed.len() > 1 => vec![source.blobs.frame(run.segment, first)?],
            read => read?,
        };
        let wanted = frames[0].clone();
        self.cache_spans(run_ref, &listed, frames);
        Ok(wanted)
    }

    /// Caches the frames that were read from the start of `listed`. Those of a span share a buffer.
    pub(super) fn cache_spans(
        &self,
        (group, run, generation): RunRef<'_>,
        listed: &[Listed],
        frames: Vec<Frame>,
    ) {
        let mut frames = frames.into_iter();
        for span in listed.chunk_by(Listed::is_followed_by) {
            let frames: Vec<Frame> = frames.by_ref().take(span.len()).collect();
            let bytes = span_bytes(span) as usize + frames.len() * FRAME_OVERHEAD;
            self.cache
                .put_together(group.id, run.segment, generation, frames, bytes);
        }
    }

    /// Caches the frame at the iterator's position, and those after it. It ignores their errors, which their readers will get.
    fn load_from_table(
        &self,
        source: &db::FrameFamily<'_>,
        rows: &mut FrameRows<'_>,
        run_ref: RunRef<'_>,
        read_ahead: ReadAhead,
    ) -> Result<Option<Frame>, StorageError> {
        let Some(wanted) = self.load_frame(source, rows, run_ref)? else {
            return Ok(None);
        };
        let (mut bytes, mut next) = (wanted.size(), wanted.next());
        while read_ahead.continues(bytes, next) {
            rows.next();
            if blob_frame_at(rows, run_ref).is_some() {
                break;
            }
            let Ok(Some(frame)) = self.load_frame(source, rows, run_ref) else {
                break;
            };
            bytes += frame.size();
            next = frame.next();
        }
        Ok(Some(wanted))
    }

    /// Positions an iterator at an entry's frame, and returns whether the read is sequential. `follows_cached` means that the
    /// previous frame is cached, so the entry probably starts a frame, and seeking backward would reread the previous one.
    fn seek<'a>(
        &self,
        source: &db::FrameFamily<'a>,
        entry: [u8; KEY_BYTES],
        follows_cached: bool,
    ) -> (FrameRows<'a>, bool) {
        if follows_cached {
            let mut rows = source.scan();
            rows.seek(entry);
            if rows.key() == Some(&entry) {
                return (rows, true);
            }
        }
        let mut rows = source.lookup();
        rows.seek_for_prev(entry);
        (rows, false)
    }

    /// Finds the frame after a failed seek, by scanning forward from an earlier position. The corrupt block may be a neighbor
    /// that the seek merely touched.
    fn find_near_damage(
        &self,
        source: &db::FrameFamily<'_>,
        (group, run, generation): RunRef<'_>,
        index: u64,
    ) -> Result<Option<Frame>, StorageError> {
        let mut rows = source.scan();
        let mut step = 1;
        while !rows.valid() && step <= index - run.first {
            rows = source.scan();
            rows.seek_for_prev(key(run.segment, group.id, index - step));
            step *= 2;
        }
        let start = rows
            .key()
            .and_then(parse_key)
            .filter(|(segment, id, _)| (*segment, *id) == (run.segment, group.id));
        let from = start.map_or(run.first, |(.., first)| first);
        let verified = verify_part(
            self.db,
            group.id,
            group.bounds().first,
            run,
            from..index + 1,
            u64::MAX,
        )?;
        if let Some(lost) = verified
            .lost
            .into_iter()
            .find(|lost| lost.indexes.contains(&index))
        {
            return Err(lost.error);
        }
        let frame = verified.last_frame.filter(|frame| frame.covers(index));
        Ok(frame.inspect(|frame| self.cache.put(group.id, run.segment, generation, frame.clone())))
    }

    /// Decodes and caches the frame at the iterator's position. Returns `None` at the end, or if it belongs to another segment
    /// or group.
    fn load_frame(
        &self,
        source: &db::FrameFamily<'_>,
        rows: &FrameRows<'_>,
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
