//! Read-only checks that the start and `doctor` share.
//!
//! They run before anything is opened for writing, because RocksDB then discards whatever it takes for a torn write.

use crate::folder::{Folder, damaged};
use crate::group::Found;
use crate::log::{Bounds, GroupId, Note, StorageError};
use crate::options::Options;
use crate::rocks::db::{Access, LogDb};
use crate::rocks::recover::{Recovered, recover};
use crate::rocks::salvage::check_ended;
use crate::rocks::state::RocksState;
use crate::rocks::verify::{Extent, verify};
use crate::state::StateStore;
use crate::watermark::{Databases, Marks, Watermark};

/// A start reads a state up to this size in full. A larger one would delay it by seconds, and is verified as it is used.
const VERIFIED_STATE_BYTES: u64 = 64 << 20;

/// Compares a group's rows with the bounds of its log. Only their owner can read the rows.
pub type CheckGroup = fn(&dyn StateStore, GroupId, Bounds) -> Result<(), Mismatch>;

/// Which of the two has lost something.
#[derive(Debug)]
pub enum Mismatch {
    State(String),
    /// The rows reflect the entries below `next`.
    Log {
        next: u64,
    },
}

/// Returns what the log holds, and damage that allows only reading. Damage that allows nothing is an error. Purged entries are
/// verified when they are read.
pub fn inspect(
    folder: &Folder,
    options: &Options,
) -> Result<(Recovered, Option<StorageError>), StorageError> {
    check_ended(folder)?;
    let (marks, databases) = read_watermark(folder)?;
    check_manifests(folder, &databases)?;
    let db = LogDb::open(folder, Access::Read, options)?;
    let state = RocksState::open(&folder.state(), Access::Read, options, None)?;
    let recovered = recover(&db)?;
    check_staged(&state, &recovered)?;
    let mut damage = missing_writes(folder, &db, &recovered, &(marks, databases));
    if state.table_bytes() <= VERIFIED_STATE_BYTES {
        match state.verify() {
            Err(error @ StorageError::Damaged { .. }) => damage.push(error),
            verified => drop(verified?),
        }
    }
    damage.extend(mismatches(folder, &state, &recovered, options));
    if damage.is_empty() {
        damage.extend(
            verify(&db, &recovered, Extent::Log)?
                .lost
                .into_iter()
                .map(|lost| lost.error),
        );
    }
    Ok((recovered, damage.into_iter().next()))
}

pub fn read_watermark(folder: &Folder) -> Result<(Marks, Databases), StorageError> {
    let (watermark, marks) = Watermark::open(&folder.watermark(), false)?;
    Ok((marks, *watermark.databases()))
}

pub fn check_manifests(folder: &Folder, databases: &Databases) -> Result<(), StorageError> {
    databases
        .manifests
        .iter()
        .zip(folder.databases())
        .try_for_each(|(mark, path)| mark.check(&path))
}

/// Verifies the snapshot pieces that interrupted installations need. Their keys begin with the group.
pub fn check_staged(state: &RocksState, recovered: &Recovered) -> Result<(), StorageError> {
    for (group, found) in &recovered.groups {
        if found
            .notes
            .iter()
            .any(|(note, _)| *note == Note::Installing as u8)
        {
            state
                .staging
                .verify(&group.0.to_be_bytes()..&(group.0 + 1).to_be_bytes())?;
        }
    }
    Ok(())
}

/// Durable writes that the log no longer has.
pub fn missing_writes(
    folder: &Folder,
    db: &LogDb,
    recovered: &Recovered,
    (marks, databases): &(Marks, Databases),
) -> Vec<StorageError> {
    let lost = databases
        .sequence
        .saturating_sub(db.raw().latest_sequence_number());
    let notes = || {
        (lost > 0).then(|| {
            damaged(
                &folder.log(),
                format!("the last {lost} synced writes are missing, which may include a Raft vote"),
            )
        })
    };
    shorter(recovered, marks)
        .or_else(notes)
        .into_iter()
        .chain(holes(recovered, folder))
        .collect()
}

/// Groups whose rows and log do not fit together.
pub fn mismatches(
    folder: &Folder,
    state: &RocksState,
    recovered: &Recovered,
    options: &Options,
) -> Vec<StorageError> {
    // An interrupted installation or removal is finished when its group is opened.
    let is_settled = |found: &Found| {
        found
            .notes
            .iter()
            .all(|(note, _)| ![Note::Installing as u8, Note::Leaving as u8].contains(note))
    };
    let mismatch = |(group, found): (&GroupId, &Found)| {
        let bounds = Bounds {
            first: found.first,
            next: found.next(),
        };
        Some(match (options.check_group)(state, *group, bounds).err()? {
            Mismatch::State(what) => damaged(&folder.state(), what),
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
        .filter(|(_, found)| is_settled(found))
        .filter_map(mismatch)
        .collect()
}

/// A log that ends before what was durable.
fn shorter(recovered: &Recovered, marks: &Marks) -> Option<StorageError> {
    let next = |group: &GroupId| recovered.groups.get(group).map_or(0, Found::next);
    let mut short = marks.iter().filter(|(group, mark)| next(group) < **mark);
    short.next().map(|(group, mark)| StorageError::Truncated {
        group: group.0,
        last: next(group).saturating_sub(1),
        watermark: mark.saturating_sub(1),
    })
}

/// A log that misses something in between.
fn holes(recovered: &Recovered, folder: &Folder) -> Option<StorageError> {
    recovered.groups.iter().find_map(|(group, found)| {
        let gap = found.runs.gaps(found.first..found.next()).into_iter().next()?;
        let what = format!(
            "entries {} to {} of group {} are missing",
            gap.start,
            gap.end - 1,
            group.0
        );
        Some(StorageError::Damaged {
            file: folder.log(),
            offset: 0,
            what,
        })
    })
}
