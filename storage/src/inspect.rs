//! Read-only checks shared by startup and `doctor`.
//!
//! They run before anything is opened for writing, because RocksDB then discards whatever looks like a torn write.

use crate::data_dir::{DataDir, damaged_error};
use crate::group::RecoveredGroup;
use crate::log::{Bounds, GroupId, Note, StorageError};
use crate::options::Options;
use crate::rocks::damage::Suspect;
use crate::rocks::db::{Access, LogDb};
use crate::rocks::recover::{Recovered, recover};
use crate::rocks::salvage::check_repair_finished;
use crate::rocks::state::RocksState;
use crate::rocks::verify::{VerifyScope, verify};
use crate::state::StateStore;
use crate::watermark::{DatabaseMarks, Marks, Watermark};

/// Startup fully verifies a state up to this size. A larger one would take seconds, so it is verified as it is read.
const VERIFIED_STATE_BYTES: u64 = 64 << 20;

/// Checks a group's rows against the bounds of its log. The caller supplies it, because rows are opaque to this crate.
pub type CheckGroup = fn(&dyn StateStore, GroupId, Bounds) -> Result<(), Mismatch>;

/// Returns the index below which the store's owner can deal with a group's damaged entries, given its [`Note::Committed`].
pub type RepairableEnd = fn(&dyn StateStore, GroupId, Option<&[u8]>) -> u64;

/// An inconsistency between a group's state and log. The variant names the side that lost data.
#[derive(Debug)]
pub enum Mismatch {
    State(String),
    /// The rows reflect the entries below `next`.
    Log {
        next: u64,
    },
}

/// Returns the recovered log, and any corruption that still allows read-only use. Worse corruption is an error. Purged entries
/// are not verified until they are read.
pub fn inspect(dir: &DataDir, options: &Options) -> Result<(Recovered, Option<StorageError>), StorageError> {
    check_repair_finished(dir)?;
    let (marks, databases) = read_watermark(dir)?;
    check_manifests(dir, &databases)?;
    let db = LogDb::open(dir, Access::Read, options)?;
    let state = RocksState::open(&dir.state(), Access::Read, options, None)?;
    let mut recovered = recover(&db)?;
    check_staged(&state, &recovered)?;
    let mut damage = find_missing_writes(dir, &db, &recovered, &(marks, databases));
    if state.table_bytes() <= VERIFIED_STATE_BYTES {
        match state.verify() {
            Err(error @ StorageError::Damaged { .. }) => damage.push(error),
            verified => drop(verified?),
        }
    }
    damage.extend(find_mismatches(dir, &state, &recovered, options));
    if damage.is_empty() {
        for lost in verify(&db, &recovered, VerifyScope::Unpurged)?.lost {
            let mut notes = recovered
                .groups
                .get(&lost.group)
                .into_iter()
                .flat_map(|log| &log.notes);
            let committed = notes
                .find(|(note, _)| *note == Note::Committed as u8)
                .map(|(_, value)| &value[..]);
            if lost.error.is_damage()
                && lost.indexes.end <= (options.repairable_end)(&state, lost.group, committed)
            {
                recovered.damaged.push(Suspect {
                    group: lost.group,
                    indexes: lost.indexes,
                });
            } else {
                damage.push(lost.error);
            }
        }
    }
    Ok((recovered, damage.into_iter().next()))
}

pub fn read_watermark(dir: &DataDir) -> Result<(Marks, DatabaseMarks), StorageError> {
    let (watermark, marks) = Watermark::open(&dir.watermark(), false)?;
    Ok((marks, *watermark.databases()))
}

pub fn check_manifests(dir: &DataDir, databases: &DatabaseMarks) -> Result<(), StorageError> {
    databases
        .manifests
        .iter()
        .zip(dir.databases())
        .try_for_each(|(mark, path)| mark.check(&path))
}

/// Verifies the staged snapshot chunks that interrupted installations need. Their keys start with the group ID.
pub fn check_staged(state: &RocksState, recovered: &Recovered) -> Result<(), StorageError> {
    for (group, log) in &recovered.groups {
        if log.notes.iter().any(|(note, _)| *note == Note::Installing as u8) {
            state
                .staging
                .verify(&group.0.to_be_bytes()..&(group.0 + 1).to_be_bytes())?;
        }
    }
    Ok(())
}

/// Reports durable writes that the log no longer has.
pub fn find_missing_writes(
    dir: &DataDir,
    db: &LogDb,
    recovered: &Recovered,
    (marks, databases): &(Marks, DatabaseMarks),
) -> Vec<StorageError> {
    let lost = databases
        .sequence
        .saturating_sub(db.raw().latest_sequence_number());
    let lost_notes = || {
        (lost > 0).then(|| {
            damaged_error(
                &dir.log(),
                format!("the last {lost} synced writes are missing, which may include a Raft vote"),
            )
        })
    };
    find_truncated(recovered, marks)
        .or_else(lost_notes)
        .into_iter()
        .chain(find_gap(recovered, dir))
        .collect()
}

/// Reports groups whose rows and log are inconsistent.
pub fn find_mismatches(
    dir: &DataDir,
    state: &RocksState,
    recovered: &Recovered,
    options: &Options,
) -> Vec<StorageError> {
    // Skip groups with an interrupted installation or removal, which is completed when they are opened.
    let is_checkable = |log: &RecoveredGroup| {
        log.notes
            .iter()
            .all(|(note, _)| ![Note::Installing as u8, Note::Removing as u8].contains(note))
    };
    let mismatch = |(group, log): (&GroupId, &RecoveredGroup)| {
        let bounds = Bounds {
            first: log.first,
            next: log.next(),
        };
        Some(match (options.check_group)(state, *group, bounds).err()? {
            Mismatch::State(detail) => damaged_error(&dir.state(), detail),
            Mismatch::Log { next } => StorageError::Truncated {
                group: group.0,
                last: bounds.next.saturating_sub(1),
                watermark: next.saturating_sub(1),
            },
        })
    };
    recovered
        .groups
        .iter()
        .filter(|(_, log)| is_checkable(log))
        .filter_map(mismatch)
        .collect()
}

/// Reports the first group whose log ends before its watermark.
fn find_truncated(recovered: &Recovered, marks: &Marks) -> Option<StorageError> {
    let next = |group: &GroupId| recovered.groups.get(group).map_or(0, RecoveredGroup::next);
    let mut short = marks.iter().filter(|(group, mark)| next(group) < **mark);
    short.next().map(|(group, mark)| StorageError::Truncated {
        group: group.0,
        last: next(group).saturating_sub(1),
        watermark: mark.saturating_sub(1),
    })
}

/// Reports the first group whose log has a gap.
fn find_gap(recovered: &Recovered, dir: &DataDir) -> Option<StorageError> {
    recovered.groups.iter().find_map(|(group, log)| {
        let gap = log.runs.gaps(log.first..log.next()).into_iter().next()?;
        let detail = format!(
            "entries {} to {} of group {} are missing",
            gap.start,
            gap.end - 1,
            group.0
        );
        Some(StorageError::Damaged {
            file: dir.log(),
            offset: 0,
            detail,
        })
    })
}
