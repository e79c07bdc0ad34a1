//! The [`Integrity`] implementation on RocksDB.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::damage::verify_in_use;
use super::log::RocksLog;
use super::op::{Op, Replacement};
use crate::integrity::{Damage, DamageCounts, Integrity, ScrubStatus};
use crate::log::{Entry, GroupId, StorageError};

impl Integrity for RocksLog {
    fn on_damage(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.shared().damage.listener.get_or_init(|| listener);
    }

    fn has_met_damage(&self) -> bool {
        self.shared().damage.has_met_damage()
    }

    fn damage_at(&self, group: GroupId, index: u64) -> Option<Damage> {
        self.shared().damage.covering(group, index)
    }

    fn find_damage(&self) -> Result<Vec<Damage>, StorageError> {
        self.shared().damage.refresh(self.shared())
    }

    fn damage_counts(&self) -> DamageCounts {
        self.shared().damage.counts()
    }

    /// Writes the entries to a cold segment of their own, and points the segment index at it.
    fn replace(&self, damage: &Damage, indexes: Range<u64>, entries: Vec<Entry>) -> Result<(), StorageError> {
        let shared = self.shared();
        if let Some(reason) = shared.read_only() {
            return Err(StorageError::ReadOnly(reason.to_string()));
        }
        let group = self.group(damage.group)?;
        let unpurged = indexes.start.max(group.bounds().first)..indexes.end;
        let supplied = || entries.iter().map(|entry| entry.index);
        let is_ordered =
            supplied().is_sorted_by(|a, b| a < b) && supplied().all(|index| indexes.contains(&index));
        if !is_ordered
            || !supplied()
                .filter(|index| *index >= unpurged.start)
                .eq(unpurged.clone())
        {
            return Err(StorageError::Io(format!(
                "the replacement for entries {indexes:?} does not match them"
            )));
        }
        let mut cleaner = self.cleaner.lock();
        // Close the active segment first: recovery rebuilds its index from its frames, which would undo the replacement.
        if damage.segment == shared.active.load(Ordering::Acquire) {
            self.call(|done| Op::CloseSegment {
                clears_wal: false,
                done,
            })?;
        }
        let to = cleaner.write_cold(shared, group.id, entries)?;
        let replacement = Box::new(Replacement {
            group: group.clone(),
            damage: Damage {
                indexes,
                ..damage.clone()
            },
            to,
        });
        self.call(|done| Op::Replace { replacement, done })?;
        cleaner.rewrites.add_repaired(damage.segment);
        // Read the replacement back, and give up if that fails: a faulty disk would otherwise cause endless repairs.
        if let Some(run) = to
            && let Some(lost) = verify_in_use(shared, &group, run, run.range(), u64::MAX)?
                .lost
                .pop()
        {
            self.give_up(&lost.error);
            return Err(lost.error);
        }
        Ok(())
    }

    fn give_up(&self, error: &StorageError) {
        self.shared().on_error(error);
    }

    fn erase(&self, group: GroupId, indexes: &[Range<u64>]) {
        let Ok(group) = self.group(group) else { return };
        let mut cleaner = self.cleaner.lock();
        let runs = group.lock().runs.clone();
        let runs = indexes
            .iter()
            .flat_map(|indexes| runs.overlapping(indexes.clone()));
        cleaner
            .rewrites
            .add_erasure(group.id, runs.map(|run| run.segment));
    }

    fn is_erasing(&self, group: GroupId) -> bool {
        self.cleaner.lock().rewrites.is_erasing(group)
    }

    fn has_cleaning_left(&self) -> bool {
        let cleaner = self.cleaner.lock();
        cleaner.has_work_left || !cleaner.rewrites.is_empty()
    }

    fn start_scrub(&self) {
        if let Some(scrubber) = &self.scrubber {
            scrubber.start_pass();
        }
    }

    fn scrub_status(&self) -> ScrubStatus {
        self.scrubber
            .as_ref()
            .map(|scrubber| scrubber.status())
            .unwrap_or_default()
    }
}
