//! Reads the remaining entries of a range in pages, for sending snapshots.

use std::ops::Range;

use super::reader::Reader;
use super::recover::decode;
use crate::frame::{Frame, key, parse_key};
use crate::group::{Group, Location};
use crate::log::{Entry, LiveEntries, StorageError};
use crate::segment_index::Run;

/// A page of results under construction.
struct Page {
    result: LiveEntries,
    /// Exclusive end of the requested range.
    end: u64,
    bytes: usize,
    max_bytes: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.result.next >= self.end || (self.bytes >= self.max_bytes && !self.result.entries.is_empty())
    }

    /// Advances to `index`, skipping absent entries.
    fn skip_to(&mut self, index: u64) {
        self.result.next = index.clamp(self.result.next, self.end.max(self.result.next));
    }

    fn push(&mut self, index: u64, data: bytes::Bytes) {
        self.bytes += data.len();
        self.result.entries.push(Entry { index, data });
        self.result.next = index + 1;
    }
}

impl Reader<'_> {
    pub fn live_entries(
        &self,
        group: &Group,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let mut page = Page {
            result: LiveEntries {
                entries: Vec::new(),
                next: range.start,
            },
            end: range.end,
            bytes: 0,
            max_bytes,
        };
        while !page.is_full() {
            let location = group.lock().locate_from(page.result.next);
            match location.filter(|(index, _)| *index < page.end) {
                Some((index, Location::InMemory(data))) => page.push(index, data),
                Some((index, Location::OnDisk(run, _))) => {
                    page.skip_to(index);
                    match self.read_run(group, run, &mut page) {
                        Err(StorageError::Damaged { .. }) => self.read_one(group, &mut page)?,
                        read => read?,
                    }
                }
                Some((_, Location::Absent)) | None => page.skip_to(page.end),
            }
        }
        Ok(page.result)
    }

    /// Reads a single entry after a failed scan. A scan also touches neighboring blocks, which a repair may have abandoned. This
    /// fails only if the entry itself is corrupt.
    fn read_one(&self, group: &Group, page: &mut Page) -> Result<(), StorageError> {
        let index = page.result.next;
        if index < page.end {
            match self.get(group, index, None) {
                Err(StorageError::Missing { .. }) => {
                    self.check_gap(group, index..index + 1)?;
                    page.skip_to(index + 1);
                }
                data => page.push(index, data?),
            }
        }
        Ok(())
    }

    /// Adds a run's entries to the page, starting at the page's next index.
    fn read_run(&self, group: &Group, run: Run, page: &mut Page) -> Result<(), StorageError> {
        let from = page.result.next;
        let source = self.db.frames(run.is_cold())?;
        let mut rows = source.scan();
        rows.seek_for_prev(key(run.segment, group.id, from));
        // The iterator sees a fixed snapshot. If the cleaner moved the run before it was created, the caller locates the entry
        // again.
        if !self.is_still_in_segment(group, run, from) {
            return Ok(());
        }
        let is_before = |frame: &Frame| frame.next() <= from;
        let in_run = |key: &[u8]| {
            let location = parse_key(key);
            location.is_none_or(|(segment, id, first)| {
                (segment, id) == (run.segment, group.id) && first <= run.last
            })
        };
        if !rows.key().is_some_and(in_run) && rows.status().is_ok() {
            rows.seek(key(run.segment, group.id, from));
        }
        while let Some((key, value)) = rows.item().filter(|(key, _)| in_run(key)) {
            let (_, _, frame) = decode(&source, key, value)?;
            if frame.first() >= page.end {
                break;
            }
            if !is_before(&frame) {
                self.check_gap(group, page.result.next..frame.first())?;
                for index in frame.first().max(page.result.next)..frame.next().min(run.last + 1).min(page.end)
                {
                    if page.is_full() {
                        return Ok(());
                    }
                    match frame.get(index) {
                        Some(data) => page.push(index, data),
                        None => page.skip_to(index + 1),
                    }
                }
            }
            rows.next();
        }
        rows.status().map_err(|error| source.error(&error))?;
        self.check_gap(group, page.result.next..page.end.min(run.last + 1))?;
        page.skip_to(run.last + 1);
        Ok(())
    }

    /// Fails if the gap includes an unpurged index. Only purged entries may be absent.
    fn check_gap(&self, group: &Group, gap: Range<u64>) -> Result<(), StorageError> {
        let first = group.lock().first;
        if gap.end > gap.start.max(first) {
            self.lost_entry_error(group, gap.start.max(first))
        } else {
            Ok(())
        }
    }
}
