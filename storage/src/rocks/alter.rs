//! Builds the write batches that modify the existing log: truncations, resets, the cleaner's relocations and repairs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::db;
use super::meta;
use super::op::{Relocation, Replacement};
use super::recover::decode;
use super::shared::Shared;
use crate::frame;
use crate::group::Group;
use crate::log::{GroupId, Note, StorageError};
use crate::segment_index::{COLD_FLAG, Run, Runs};

/// Removes the entries from `from` on: by deleting frames in the active segment, and by rewriting the index rows of closed ones.
/// Returns the remaining runs (index ranges per segment), to be applied once the batch is durable.
pub fn truncate(
    shared: &Shared,
    active: u64,
    group: &Group,
    from: u64,
    batch: &mut WriteBatch,
) -> Result<Runs, StorageError> {
    let mut runs = group.lock().runs.clone();
    let changed: Vec<u64> = runs
        .iter()
        .filter(|run| run.last >= from)
        .map(|run| run.segment)
        .collect();
    let split_run = runs.find(from).filter(|run| run.first < from);
    runs.remove_range(from..u64::MAX - 1);
    let meta = shared.db.family(db::META_FAMILY)?;
    for segment in changed.into_iter().filter(|segment| *segment != active) {
        let row = meta::encode_runs(&runs.in_segment(segment));
        batch.put_cf(meta, meta::segment_index_key(segment, group.id), row);
    }
    if split_run.is_some_and(|run| run.segment == active) {
        shorten_frame(shared, active, group.id, from, batch)?;
    }
    remove_frames(shared, active, group.id, from, batch)?;
    Ok(runs)
}

/// Removes a group's whole log, and restarts it at `next`.
pub fn reset(
    shared: &Shared,
    active: u64,
    group: &Group,
    next: u64,
    note: &Bytes,
    batch: &mut WriteBatch,
) -> Result<(), StorageError> {
    let meta = shared.db.family(db::META_FAMILY)?;
    let segments: BTreeSet<u64> = group.lock().runs.iter().map(|run| run.segment).collect();
    for segment in segments {
        batch.delete_cf(meta, meta::segment_index_key(segment, group.id));
    }
    batch.put_cf(meta, meta::first_key(group.id), next.to_le_bytes());
    batch.put_cf(meta, meta::note_key(group.id, Note::Purged), note);
    remove_frames(shared, active, group.id, 0, batch)
}

/// Deletes a group's frames in the active segment that start at or after `from`.
fn remove_frames(
    shared: &Shared,
    active: u64,
    group: GroupId,
    from: u64,
    batch: &mut WriteBatch,
) -> Result<(), StorageError> {
    let db = &shared.db;
    let hot = db.family(db::HOT_FAMILY)?;
    let mut rows = db.raw().raw_iterator_cf(hot);
    rows.seek(frame::key(active, group, from));
    while let Some(key) = rows.key() {
        if frame::parse_key(key).is_none_or(|(segment, id, _)| (segment, id) != (active, group)) {
            break;
        }
        batch.delete_cf(hot, key);
        rows.next();
    }
    rows.status().map_err(|error| db.error(&error))
}

/// Rewrites the frame that contains the truncation point, without the entries from `from` on.
fn shorten_frame(
    shared: &Shared,
    active: u64,
    group: GroupId,
    from: u64,
    batch: &mut WriteBatch,
) -> Result<(), StorageError> {
    let db = &shared.db;
    let hot = db.family(db::HOT_FAMILY)?;
    let mut rows = db.raw().raw_iterator_cf(hot);
    rows.seek_for_prev(frame::key(active, group, from - 1));
    let Some((key, value)) = rows.item() else {
        return rows.status().map_err(|error| db.error(&error));
    };
    let Some((segment, id, first)) = frame::parse_key(key) else {
        return Ok(());
    };
    if segment != active || id != group {
        return Ok(());
    }
    let (_, _, old) = decode(&db.frames(false)?, key, value)?;
    if old.next() > from {
        let entries: Vec<Option<Bytes>> = (first..from).map(|index| old.get(index)).collect();
        let mut value = Vec::new();
        frame::encode(group, first, &entries, &mut value);
        batch.put_cf(hot, frame::key(active, group, first), &value);
    }
    Ok(())
}

/// Updates the segment index to point at the cleaner's copies. Returns each group's new runs, to be applied once the batch is
/// durable.
pub fn relocate(
    shared: &Shared,
    moved: &[Relocation],
    batch: &mut WriteBatch,
) -> Result<Vec<(Arc<Group>, Runs)>, StorageError> {
    let mut changed: BTreeMap<GroupId, (Arc<Group>, Runs)> = BTreeMap::new();
    let mut touched = BTreeSet::new();
    for Relocation { group, pin, from, to } in moved {
        // Discard decisions that predate a pin, even a dropped one: while it was held, the reported liveness may have been
        // incomplete.
        if group.pins.newest_number() > *pin {
            continue;
        }
        let (_, runs) = changed
            .entry(group.id)
            .or_insert_with(|| (group.clone(), group.lock().runs.clone()));
        // Do not resurrect entries that were truncated in the meantime.
        let Some(current) = runs
            .find(from.first)
            .filter(|current| current.segment == from.segment)
        else {
            continue;
        };
        runs.remove(current.first);
        if let Some(to) = to.filter(|to| to.first <= current.last) {
            runs.insert(Run {
                last: to.last.min(current.last),
                ..to
            });
        }
        touched.extend(
            [Some(from.segment), to.map(|run| run.segment)]
                .into_iter()
                .flatten()
                .map(|segment| (segment, group.id)),
        );
    }
    for (segment, id) in touched {
        let Some((group, runs)) = changed.get_mut(&id) else {
            continue;
        };
        if segment & COLD_FLAG != 0 {
            runs.merge(segment, group.lock().first);
        }
        put_runs(shared, segment, id, runs, batch)?;
    }
    Ok(changed.into_values().collect())
}

/// Points the segment index at the replacement of damaged entries, unless they were moved or truncated meanwhile. Returns the
/// group's runs, to be applied once the batch is durable.
pub fn replace(
    shared: &Shared,
    Replacement { group, damage, to }: &Replacement,
    batch: &mut WriteBatch,
) -> Result<Runs, StorageError> {
    let state = group.lock();
    let mut runs = state.runs.clone();
    let is_unmoved = |run: Run| run.segment == damage.segment && run.last + 1 >= damage.indexes.end;
    if state.truncation_generation == damage.generation
        && runs.find(damage.indexes.start).is_some_and(is_unmoved)
    {
        runs.remove_range(damage.indexes.clone());
        put_runs(shared, damage.segment, group.id, &runs, batch)?;
        if let Some(to) = to {
            runs.insert(*to);
            put_runs(shared, to.segment, group.id, &runs, batch)?;
        }
    }
    Ok(runs)
}

/// Writes a group's row of a closed segment's index.
fn put_runs(
    shared: &Shared,
    segment: u64,
    group: GroupId,
    runs: &Runs,
    batch: &mut WriteBatch,
) -> Result<(), StorageError> {
    let meta = shared.db.family(db::META_FAMILY)?;
    let key = meta::segment_index_key(segment, group);
    let runs = runs.in_segment(segment);
    if runs.is_empty() {
        batch.delete_cf(meta, key);
    } else {
        batch.put_cf(meta, key, meta::encode_runs(&runs));
    }
    Ok(())
}
