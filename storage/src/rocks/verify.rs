//! Verifies the log's frames.

use std::collections::BTreeSet;
use std::ops::Range;

use super::db::{self, LogDb};
use super::frame_rows::FrameRows;
use super::recover::{Recovered, decode};
use crate::frame::{Frame, key, parse_key};
use crate::log::{GroupId, StorageError};
use crate::segment_index::Run;

/// A range of unreadable entries.
#[derive(Clone, Debug)]
pub struct LostEntries {
    pub group: GroupId,
    pub indexes: Range<u64>,
    pub segment: u64,
    pub error: StorageError,
}

/// The result of a verification.
#[derive(Clone, Debug, Default)]
pub struct Verified {
    pub frames: u64,
    pub bytes: u64,
    /// The index at which the verification of a [part](verify_part) ended.
    pub next: u64,
    /// The last intact frame of a part.
    pub last_frame: Option<Frame>,
    pub lost: Vec<LostEntries>,
}

/// The scope of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyScope {
    /// Runs with unpurged entries. Fully purged runs are read only if no table covers them, or their blob is too short.
    Unpurged,
    All,
}

/// Reads and verifies the frames that the segment index lists.
pub fn verify(db: &LogDb, recovered: &Recovered, extent: VerifyScope) -> Result<Verified, StorageError> {
    let mut verified = Verified::default();
    let hot = db.frames(false)?.file_ranges()?;
    let cold = db.frames(true)?.file_ranges()?;
    let mut short_blobs = BTreeSet::new();
    for (&segment, &length) in &recovered.blob_lengths {
        match db.blobs.size(segment) {
            Ok(size) if size >= length => (),
            Ok(_) | Err(StorageError::Damaged { .. }) => drop(short_blobs.insert(segment)),
            // A file that this process may not open is not lost, and a repair must not give it up.
            Err(error) => return Err(error),
        }
    }
    for (group, log) in &recovered.groups {
        let is_wanted = |run: &&Run| {
            let files = if run.is_cold() { &cold } else { &hot };
            extent == VerifyScope::All
                || run.last >= log.first
                || !files.may_hold(*group, run)
                || short_blobs.contains(&run.segment)
        };
        for run in log.runs.iter().filter(is_wanted) {
            let part = verify_part(db, *group, log.first, *run, run.range(), u64::MAX)?;
            verified.frames += part.frames;
            verified.lost.extend(part.lost);
        }
    }
    Ok(verified)
}

/// Verifies the frames of a run that hold the entries `part`, up to about `max_bytes`. `log_first` is the group's first unpurged index.
pub fn verify_part(
    db: &LogDb,
    group: GroupId,
    log_first: u64,
    run: Run,
    part: Range<u64>,
    max_bytes: u64,
) -> Result<Verified, StorageError> {
    let source = db.frames(run.is_cold())?;
    let mut verified = Verified::default();
    let verifier = RunVerifier {
        source: &source,
        rows: source.scan(),
        group,
        run,
        log_first,
        verified: &mut verified,
    };
    verified.next = verifier.verify(part.start.max(run.first)..part.end.min(run.last + 1), max_bytes);
    Ok(verified)
}

/// Verifies the frames of one run.
struct RunVerifier<'a> {
    source: &'a db::FrameFamily<'a>,
    rows: FrameRows<'a>,
    group: GroupId,
    run: Run,
    /// The group's first unpurged index. Earlier entries may have been cleaned away.
    log_first: u64,
    verified: &'a mut Verified,
}

impl RunVerifier<'_> {
    /// Returns the index at which it stopped.
    fn verify(mut self, part: Range<u64>, max_bytes: u64) -> u64 {
        let mut index = part.start;
        self.rows.seek_for_prev(key(self.run.segment, self.group, index));
        let seek_error = self.rows.status().err();
        if self.is_outside_run() {
            let following = self.seek(index);
            // Unless a frame starts here, the entry belongs to the preceding one, whose block is unreadable.
            if let (Some(error), Ok(frame)) = (seek_error, following) {
                let next = frame.map_or(self.run.last + 1, |frame| frame.first());
                if next > index {
                    self.record_lost(index..next, self.source.error(&error));
                }
                index = next;
            }
        }
        while index < part.end && self.verified.bytes < max_bytes {
            match self.current_frame() {
                Ok(Some(frame)) => {
                    self.on_missing(index..frame.first());
                    if frame.next() > index {
                        self.verified.frames += 1;
                        self.verified.bytes += frame.size() as u64;
                        index = frame.next();
                        self.verified.last_frame = Some(frame);
                    }
                    self.rows.next();
                }
                Ok(None) => {
                    self.on_missing(index..self.run.last + 1);
                    index = self.run.last + 1;
                }
                Err(error) => {
                    let next = self.skip_damage(index);
                    self.record_lost(index..next, error);
                    index = next;
                }
            }
        }
        index
    }

    fn is_outside_run(&self) -> bool {
        let parsed = self.rows.key().and_then(parse_key);
        parsed.is_none_or(|(segment, group, _)| (segment, group) != (self.run.segment, self.group))
    }

    /// Returns the frame at the iterator's position, or `None` past the end of the run.
    fn current_frame(&self) -> Result<Option<Frame>, StorageError> {
        let Some((key, value)) = self.rows.item() else {
            return self
                .rows
                .status()
                .map(|()| None)
                .map_err(|error| self.source.error(&error));
        };
        if self.is_outside_run() {
            return Ok(None);
        }
        let (_, _, frame) = decode(self.source, key, value)?;
        Ok((frame.first() <= self.run.last).then_some(frame))
    }

    /// Advances to the first readable frame after `index`. Returns its first index, or the end of the run.
    fn skip_damage(&mut self, index: u64) -> u64 {
        // If RocksDB read the block and only the frame is corrupt, the iterator can simply advance.
        while self.rows.valid() {
            self.rows.next();
            if let Ok(frame) = self.current_frame() {
                return self.resume_index(frame, index);
            }
        }
        // An unreadable block invalidates the iterator. Blocks are skipped one by one, because a good one may lie between two bad ones.
        let mut next = index + 1;
        while next <= self.run.last {
            match self.seek(next) {
                Ok(frame) => return self.resume_index(frame, index),
                Err(error) => next = self.skip_block(next, &error.to_string()),
            }
        }
        self.run.last + 1
    }

    /// Returns the first index after `bad` whose seek does not fail with `error`, which names a block. It uses exponential and then
    /// binary search.
    fn skip_block(&mut self, mut bad: u64, error: &str) -> u64 {
        let mut end = self.run.last + 1;
        let mut step = 1_u64;
        while end - bad > 1 {
            let middle = bad + step.min((end - bad) / 2);
            step = step.saturating_mul(2);
            if self.seek(middle).is_err_and(|other| other.to_string() == error) {
                bad = middle;
            } else {
                end = middle;
            }
        }
        end
    }

    fn seek(&mut self, index: u64) -> Result<Option<Frame>, StorageError> {
        // Use a new iterator, because the old one may retain its error.
        self.rows = self.source.scan();
        self.rows.seek(key(self.run.segment, self.group, index));
        self.current_frame()
    }

    fn resume_index(&self, frame: Option<Frame>, index: u64) -> u64 {
        frame.map_or(self.run.last + 1, |frame| frame.first().max(index + 1))
    }

    /// Handles indexes without a frame. Purged ones may have been cleaned away or never restored, so they count as lost only if
    /// the whole run is missing.
    fn on_missing(&mut self, mut indexes: Range<u64>) {
        if indexes != self.run.range() {
            indexes.start = indexes.start.max(self.log_first);
        }
        if !indexes.is_empty() {
            self.record_lost(indexes, self.source.damaged("frames are missing".into()));
        }
    }

    fn record_lost(&mut self, indexes: Range<u64>, error: StorageError) {
        self.verified.lost.push(LostEntries {
            group: self.group,
            indexes,
            segment: self.run.segment,
            error,
        });
    }
}
