//! The segments that the log cleaner must rewrite even if they are mostly live: to erase deleted data, or to drop a damaged file.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use super::clean::RunUsage;
use super::log::RocksLog;
use super::op::Op;
use crate::log::{GroupId, StorageError};

/// The polling interval and the maximum number of polls while waiting for a segment's flush.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_FLUSH_POLLS: u32 = 200;

#[derive(Default)]
pub struct Rewrites {
    /// The segments with data to erase, by group. A group stays listed until their files are deleted.
    erasing: BTreeMap<GroupId, BTreeSet<u64>>,
    /// Whether the active segment or a WAL file may hold data to erase.
    needs_wal_cleared: bool,
    /// Segments with damaged frames that have been replaced.
    repaired: BTreeSet<u64>,
    /// Segments whose files hold frames that the segment index does not list. Any erasure must include them.
    with_stale_frames: BTreeSet<u64>,
}

impl Rewrites {
    pub fn add_erasure(&mut self, group: GroupId, segments: impl Iterator<Item = u64>) {
        self.erasing.entry(group).or_default().extend(segments);
        self.needs_wal_cleared = true;
    }

    pub fn add_repaired(&mut self, segment: u64) {
        self.repaired.insert(segment);
        self.add_stale([segment]);
    }

    pub fn add_stale(&mut self, segments: impl IntoIterator<Item = u64>) {
        self.with_stale_frames.extend(segments);
    }

    pub fn is_erasing(&self, group: GroupId) -> bool {
        self.erasing.contains_key(&group)
    }

    pub fn has_erasure(&self) -> bool {
        !self.erasing.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.erasing.is_empty() && self.repaired.is_empty()
    }

    pub fn contains(&self, segment: u64) -> bool {
        let is_erased = |segments: &BTreeSet<u64>| {
            segments.contains(&segment) || self.with_stale_frames.contains(&segment)
        };
        self.repaired.contains(&segment) || self.erasing.values().any(is_erased)
    }

    /// Whether rewriting these entries must wait: while they are pinned, the data to erase would be copied along with them.
    pub fn must_wait(&self, usage: &RunUsage) -> bool {
        let segments = self.erasing.get(&usage.group.id);
        usage.is_pinned && segments.is_some_and(|segments| segments.contains(&usage.run.segment))
    }

    /// Closes the active segment and empties the WAL files, if an erasure needs that.
    pub fn clear_wal(&mut self, log: &RocksLog) -> Result<(), StorageError> {
        // Do not clear the WAL while the disk is full, because writes then need the space of the recycled WAL files.
        if !self.needs_wal_cleared || log.shared().space.is_full().is_some() {
            return Ok(());
        }
        // Clearing the WAL blocks appends while it flushes, so flush most of the data beforehand.
        log.call(|done| Op::CloseSegment {
            clears_wal: false,
            done,
        })?;
        for _ in (0..MAX_FLUSH_POLLS).take_while(|_| log.shared().db.is_flushing()) {
            thread::park_timeout(FLUSH_POLL_INTERVAL);
        }
        log.call(|done| Op::CloseSegment {
            clears_wal: true,
            done,
        })?;
        self.needs_wal_cleared = false;
        Ok(())
    }

    /// Forgets the segments that are no longer `referenced`, and completes each erasure whose files have all been deleted.
    pub fn on_pass_ended(&mut self, referenced: &BTreeSet<u64>, has_dead_files: bool) {
        for segments in self
            .erasing
            .values_mut()
            .chain([&mut self.repaired, &mut self.with_stale_frames])
        {
            segments.retain(|segment| referenced.contains(segment));
        }
        if !has_dead_files && !self.needs_wal_cleared && self.with_stale_frames.is_empty() {
            self.erasing.retain(|_, segments| !segments.is_empty());
        }
    }
}
