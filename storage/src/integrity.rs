//! The [`Integrity`] trait: finding and replacing damaged entries, scrubbing, and erasing deleted data.

use std::ops::Range;

use crate::log::{Entry, GroupId, StorageError};

/// Consecutive entries that cannot be read from the disk.
#[derive(Clone, Debug)]
pub struct Damage {
    pub group: GroupId,
    pub indexes: Range<u64>,
    pub error: StorageError,
    pub(crate) segment: u64,
    /// The group's truncation generation when the damage was found.
    pub(crate) generation: u64,
}

/// Numbers of damaged ranges since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DamageCounts {
    pub found: u64,
    /// The number of damaged ranges that were replaced or deleted, or that became readable again.
    pub repaired: u64,
    pub outstanding: u64,
}

/// The progress of the scrub (background verification). Sizes are approximate, and refer to the current or last pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    pub is_running: bool,
    pub verified_bytes: u64,
    pub total_bytes: u64,
    /// When the last complete scrub ended; 0 if there was none.
    pub completed_unix_s: u64,
    /// When the current scrub started, or the next is due; 0 if none is scheduled.
    pub due_unix_s: u64,
}

/// Repair, scrubbing and secure erasure of a log's files. The default methods suit a store without files.
///
/// A damaged entry fails only its own reads. The store lists it, and the store's owner supplies a good copy.
pub trait Integrity: Send + Sync {
    /// Sets the function that is called when damage is suspected. It runs before the failed read returns, and must not block.
    fn on_damage(&self, _listener: Box<dyn Fn() + Send + Sync>) {}

    /// Whether any entry has been suspected of damage since the store was opened.
    fn has_met_damage(&self) -> bool {
        false
    }

    /// Returns an entry's known damage, without reading the disk.
    fn damage_at(&self, _group: GroupId, _index: u64) -> Option<Damage> {
        None
    }

    /// Verifies the suspected and the known damage again, and returns all that remains. Blocks.
    fn find_damage(&self) -> Result<Vec<Damage>, StorageError> {
        Ok(Vec::new())
    }

    fn damage_counts(&self) -> DamageCounts {
        DamageCounts::default()
    }

    /// Durably replaces `indexes`, a part of `damage`, with `entries`, which must ascend and may omit unneeded purged entries.
    /// Has no effect if the entries were moved or truncated since the damage was found. Blocks.
    fn replace(
        &self,
        damage: &Damage,
        _indexes: Range<u64>,
        _entries: Vec<Entry>,
    ) -> Result<(), StorageError> {
        Err(damage.error.clone())
    }

    /// Makes the store read-only because of damage that cannot be repaired in place.
    fn give_up(&self, _error: &StorageError) {}

    /// Schedules the deleted data in these purged entries for erasure from all files. Blocks while the log cleaner runs a pass.
    fn erase(&self, _group: GroupId, _indexes: &[Range<u64>]) {}

    /// Whether a file may still hold data that the group has asked to [erase](Self::erase). Blocks during a cleaning pass.
    fn is_erasing(&self, _group: GroupId) -> bool {
        false
    }

    /// Whether another cleaning pass may have work even if no group applies or purges anything. Blocks during a pass.
    fn has_cleaning_left(&self) -> bool {
        true
    }

    /// Starts a scrub, unless one is running or the store is read-only.
    fn start_scrub(&self) {}

    fn scrub_status(&self) -> ScrubStatus {
        ScrubStatus::default()
    }
}

impl Integrity for () {}
