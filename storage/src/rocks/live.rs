//! Reads the remaining entries of a range in pages, for sending snapshots.

use std::ops::Range;

use super::reader::Reader;
use super::recover::decode;
use crate::directory::Run;
use crate::frame::{Frame, key, parse_key};
use crate::group::{Group, Place};
use crate::log::{Entry, LiveEntries, StorageError};

/// A page of results under construction.
struct Piece {
    found: LiveEntries,
    /// Exclusive end of the requested range.
    end: u64,
    bytes: usize,
    max_bytes: usize,
}

impl Piece {
    fn is_full(&self) -> bool {
        self.found.next >= self.end || (self.bytes >= self.max_bytes && !self.found.entries.is_empty())
    }

    /// Advances to `index`, skipping absent entries.
    fn skip_to(&mut self, index: u64) {
        self.found.next = index.clamp(self.found.next, self.end.max(self.found.next));
    }

    fn push(&mut self, index: u64, data: bytes::Bytes) {
        self.bytes += data.len();
        self.found.entries.push(Entry { index, data });
        self.found.next = index + 1;
    }
}

impl Reader<'_> {
    pub fn live_entries(
        &self,
        group: &Group,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let mut piece = Piece {
            found: LiveEntries {
                entries: Vec::new(),
                next: range.start,
            },
            end: range.end,
            bytes: 0,
            max_bytes,
        };
        while !piece.is_full() {
            let place = group.lock().place_from(piece.found.next);
            match place.filter(|(index, _)| *index < piece.end) {
                Some((index, Place::Here(data))) => piece.push(index, data),
                Some((index, Place::In(run, _))) => {
                    piece.skip_to(index);
                    match self.read_run(group, run, &mut piece) {
                        Err(StorageError::Damaged { .. }) => self.read_one(group, &mut piece)?,
                        read => read?,
                    }
                }
                Some((_, Place::Nowhere)) | None => piece.skip_to(piece.end),
            }
        }
        Ok(piece.found)
    }

    /// Reads a single entry after a failed scan. A scan also touches neighboring blocks, which a repair may have abandoned. This
    /// fails only if the entry itself is corrupt.
    fn read_one(&self, group: &Group, piece: &mut Piece) -> Result<(), StorageError> {
        let index = piece.found.next;
        if index < piece.end {
            match self.get(group, index) {
                Err(StorageError::Missing { .. }) => {
                    self.check_gap(group, index..index + 1)?;
                    piece.skip_to(index + 1);
                }
                data => piece.push(index, data?),
            }
        }
        Ok(())
    }

    /// Adds a run's entries to the page, starting at the page's next index.
    fn read_run(&self, group: &Group, run: Run, piece: &mut Piece) -> Result<(), StorageError> {
        let from = piece.found.next;
        let source = self.db.frames(run.is_cold())?;
        let mut rows = source.rows();
        rows.seek_for_prev(key(run.segment, group.id, from));
        // The iterator sees a fixed snapshot. If the cleaner moved the run before it was created, the caller locates the entry
        // again.
        if !self.is_still_in(group, run, from) {
            return Ok(());
        }
        let is_before = |frame: &Frame| frame.next() <= from;
        let of_run = |key: &[u8]| {
            let place = parse_key(key);
            place.is_none_or(|(segment, id, first)| {
                (segment, id) == (run.segment, group.id) && first <= run.last
            })
        };
        if !rows.key().is_some_and(of_run) && rows.status().is_ok() {
            rows.seek(key(run.segment, group.id, from));
        }
        while let Some((key, value)) = rows.item().filter(|(key, _)| of_run(key)) {
            let (_, _, frame) = decode(&source, key, value)?;
            if frame.first() >= piece.end {
                break;
            }
            if !is_before(&frame) {
                self.check_gap(group, piece.found.next..frame.first())?;
                for index in
                    frame.first().max(piece.found.next)..frame.next().min(run.last + 1).min(piece.end)
                {
                    if piece.is_full() {
                        return Ok(());
                    }
                    match frame.get(index) {
                        Some(data) => piece.push(index, data),
                        None => piece.skip_to(index + 1),
                    }
                }
            }
            rows.next();
        }
        rows.status().map_err(|error| source.error(&error))?;
        self.check_gap(group, piece.found.next..piece.end.min(run.last + 1))?;
        piece.skip_to(run.last + 1);
        Ok(())
    }

    /// Fails if the gap includes an unpurged index. Only purged entries may be absent.
    fn check_gap(&self, group: &Group, gap: Range<u64>) -> Result<(), StorageError> {
        let first = group.lock().first;
        match gap.end > gap.start.max(first) {
            true => self.lost(group, gap.start.max(first)),
            false => Ok(()),
        }
    }
}
