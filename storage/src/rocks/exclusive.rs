//! Writer operations that need their own batch because they read the database or change the segment index.
//!
//! A group's runs are updated in memory only after the batch is durable, because files that no run refers to get deleted.

use std::sync::Arc;

use bytes::Bytes;

use super::alter;
use super::error::WriteFailure;
use super::op::{Op, Relocation, Replacement};
use super::retry::WriteRetry;
use super::writer::{Commit, Writer, refuse};
use crate::group::Group;
use crate::log::StorageError;

impl Writer {
    pub(super) fn write_exclusive(&mut self, op: Op) -> Result<(), StorageError> {
        let written = match &op {
            Op::Truncate { group, from, .. } => self.truncate(group, *from),
            Op::Reset {
                group, next, note, ..
            } => self.reset(group, *next, note),
            Op::Relocate { moved, .. } => self.relocate(moved),
            Op::Replace { replacement, .. } => self.replace(replacement),
            Op::CloseSegment { clears_wal, .. } if *clears_wal || self.active_bytes > 0 => self.rotate(),
            _ => Ok(()),
        };
        self.shared.watermark_changed();
        // A failure to clear the WAL leaves the log intact, so the writer continues.
        if written.is_ok()
            && let Op::CloseSegment {
                clears_wal: true,
                done,
            } = op
        {
            done(self.shared.db.clear_wal());
            return Ok(());
        }
        match &written {
            Ok(()) => self.complete(op),
            Err(error) => refuse(op, error),
        }
        written
    }

    fn truncate(&mut self, group: &Arc<Group>, from: u64) -> Result<(), StorageError> {
        self.lower_watermark(group, from)?;
        let runs = self.persist(Commit::Indexed, |writer, batch| {
            alter::truncate(&writer.shared, writer.active_segment, group, from, batch)
        })?;
        group.lock().end_truncation(runs);
        Ok(())
    }

    fn reset(&mut self, group: &Arc<Group>, next: u64, note: &Bytes) -> Result<(), StorageError> {
        self.lower_watermark(group, next)?;
        self.persist(Commit::Indexed, |writer, batch| {
            alter::reset(&writer.shared, writer.active_segment, group, next, note, batch)
        })?;
        group.lock().end_reset(next);
        Ok(())
    }

    fn relocate(&mut self, moved: &[Relocation]) -> Result<(), StorageError> {
        let changed = self.persist(Commit::Synced { bytes: 0 }, |writer, batch| {
            alter::relocate(&writer.shared, moved, batch)
        })?;
        for (group, runs) in changed {
            group.lock().runs = runs;
        }
        Ok(())
    }

    fn replace(&mut self, replacement: &Replacement) -> Result<(), StorageError> {
        let runs = self.persist(Commit::Synced { bytes: 0 }, |writer, batch| {
            alter::replace(&writer.shared, replacement, batch)
        })?;
        replacement.group.lock().runs = runs;
        Ok(())
    }

    /// Lowers the group's watermark to `to`. This must precede the truncation: a log that ends below its watermark counts as
    /// corrupt.
    fn lower_watermark(&self, group: &Group, to: u64) -> Result<(), StorageError> {
        {
            let mut state = group.lock();
            if state.written <= to {
                return Ok(());
            }
            state.written = to;
        }
        let mut retry = WriteRetry::new(&self.shared.space);
        while let Err(error) = self.shared.lower_watermark() {
            retry.back_off(WriteFailure::from(error))?;
        }
        Ok(())
    }
}
