//! Installs a staged snapshot, replacing the group's log and rows.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::{Buf, Bytes};
use mainstem_storage::log::Completion;
use mainstem_storage::state::RowReplacement;
use mainstem_storage::{Durability, GroupId, LogStore, Note, Pin, StateStore, StorageError};

use super::{Chunk, SnapshotHeader, decode_chunk, decode_header, row_keys, staging_key, staging_keys};
use crate::apply::applied_key;
use crate::codec::{self, Applied, Malformed};
use crate::types::LogId;

/// Staged chunks are deleted in batches of this many. Each batch costs an fsync.
const CHUNKS_PER_RELEASE: u64 = 4;

/// The position from which an installation resumes, stored in [`Note::Installing`].
#[derive(Clone, Copy)]
struct InstallProgress {
    /// The next chunk to install. Earlier ones may have been deleted.
    chunk: u64,
    /// Entries below this index are in the log.
    first: u64,
}

impl InstallProgress {
    fn save(self, log: &dyn LogStore, group: GroupId) -> Result<(), StorageError> {
        let note = [self.chunk, self.first].map(u64::to_le_bytes).concat();
        wait_blocking(|done| log.set_note(group, Note::Installing, note.into(), done))
    }

    /// Decodes the stored note. Returns `None` for the one-byte note of format versions 1 and 2, which records no progress.
    fn decode(mut note: Bytes) -> Option<InstallProgress> {
        Some(InstallProgress {
            chunk: note.try_get_u64_le().ok()?,
            first: note.try_get_u64_le().ok()?,
        })
    }
}

/// Replaces a group's log and rows with the staged snapshot, which must be complete and durable. Blocks, and can be repeated
/// after an interruption. Returns the new applied state, and a pin that must be held until the state machine reports the new
/// entries as live.
pub fn install(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    group: GroupId,
    durability: Durability,
) -> Result<(Applied, Pin), StorageError> {
    let SnapshotHeader { applied, first } = read_header(&**state, group)?;
    let Some(last) = applied.last else {
        return Err(damaged_snapshot_error(
            group,
            Malformed("snapshot has no last applied entry"),
        ));
    };
    let resumed = log
        .note(group, Note::Installing)?
        .and_then(InstallProgress::decode);
    let mut progress = resumed.unwrap_or(InstallProgress { chunk: 1, first });
    progress.save(&**log, group)?;
    if durability != Durability::Memory {
        // The vote is kept, and the committed index moves to the end of the snapshot.
        wait_blocking(|done| log.set_note(group, Note::Committed, codec::encode_log_id(&last), done))?;
    }
    // The old state may consider the retained entries dead, so pin them against cleaning.
    let _retained_pin = log.pin(group)?;
    let is_replaced = replace_log(log, group, progress.first, &last)?;
    // Pin again to cover the restored entries, whose liveness is unknown until the rows are installed.
    let pin = log.pin(group)?;
    let mut rows = RowReplacement::begin(&**state, row_keys(group))?;
    for number in progress.chunk.. {
        let chunk = state.staged(&staging_key(group, number))?;
        let chunk = chunk.ok_or_else(|| damaged_snapshot_error(group, Malformed("a piece is missing")))?;
        if chunk.is_empty() {
            break;
        }
        match decode_chunk(&chunk).map_err(|error| damaged_snapshot_error(group, error))? {
            Chunk::Entries(entries) if is_replaced => {
                let first = entries.last().map_or(progress.first, |entry| entry.index + 1);
                wait_blocking(|done| log.restore(group, entries, done))?;
                // All entries precede the first row, so no chunk with rows is deleted here.
                if number % CHUNKS_PER_RELEASE == 0 {
                    let mut released = progress.chunk..=number;
                    progress = InstallProgress {
                        chunk: number + 1,
                        first,
                    };
                    progress.save(&**log, group)?;
                    released.try_for_each(|number| state.unstage(&staging_key(group, number)))?;
                }
            }
            Chunk::Entries(_) => {}
            Chunk::Rows(all) => {
                for (key, value) in all {
                    rows.put(key, value)?;
                }
            }
        }
    }
    rows.finish(applied_key(group), codec::encode_applied(&applied).to_vec())?;
    wait_blocking(|done| log.remove_note(group, Note::Installing, done))?;
    discard_staged(state, group)?;
    Ok((applied, pin))
}

fn read_header(state: &dyn StateStore, group: GroupId) -> Result<SnapshotHeader, StorageError> {
    let header = state.staged(&staging_key(group, 0))?;
    let header =
        header.ok_or_else(|| damaged_snapshot_error(group, Malformed("snapshot header is missing")))?;
    decode_header(&header).map_err(|error| damaged_snapshot_error(group, error))
}

fn damaged_snapshot_error(group: GroupId, error: Malformed) -> StorageError {
    StorageError::Damaged {
        file: format!("the staged snapshot of group {}", group.0).into(),
        offset: 0,
        detail: error.to_string(),
    }
}

/// Makes the log continue after `last`, keeping only the entries below `first`. Returns `false` if the log already contains all
/// entries up to `last`, and keeps them.
fn replace_log(
    log: &Arc<dyn LogStore>,
    group: GroupId,
    first: u64,
    last: &LogId,
) -> Result<bool, StorageError> {
    let next = last.index + 1;
    let note = codec::encode_log_id(last);
    let is_lossless = log.note(group, Note::Lossy)?.is_none();
    if is_lossless && log.bounds(group).next > next {
        // Openraft has already truncated a conflicting log, so this one matches the snapshot. Keep the later entries: the
        // snapshot lacks them, and the leader may have counted them toward a quorum.
        wait_blocking(|done| log.purge(group, next, note, done))?;
        return Ok(false);
    }
    if first == 0 {
        wait_blocking(|done| log.reset(group, next, note, done))?;
        // A full snapshot restores any entries that the log had lost.
        wait_blocking(|done| log.remove_note(group, Note::Lossy, done))?;
        return Ok(true);
    }
    // Drop uncommitted entries, and any left by an interrupted installation.
    wait_blocking(|done| log.truncate(group, first, done))?;
    wait_blocking(|done| log.purge(group, next, note, done))?;
    Ok(true)
}

/// Returns the last log ID of the snapshot whose installation [`recover`] will complete, or `None` if none was interrupted.
pub fn interrupted_install(
    log: &dyn LogStore,
    state: &dyn StateStore,
    group: GroupId,
) -> Result<Option<LogId>, StorageError> {
    match log.note(group, Note::Installing)? {
        Some(_) => Ok(read_header(state, group)?.applied.last),
        None => Ok(None),
    }
}

/// Completes an installation that a crash interrupted and returns its pin, or else deletes any staged chunks. Call it before
/// reading anything else of the group. Blocks.
pub fn recover(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    group: GroupId,
    durability: Durability,
) -> Result<Option<Pin>, StorageError> {
    if durability != Durability::Memory
        && let Some(note) = log.note(group, Note::Installing)?
    {
        tracing::warn!(group = group.0, "retrying interrupted snapshot installation");
        if InstallProgress::decode(note).is_none() {
            // Format versions 1 and 2 stage no empty chunk to mark the end, so add one.
            let mut end = 1;
            while state.get(&staging_key(group, end))?.is_some() {
                end += 1;
            }
            state.stage(&staging_key(group, end), &[])?;
            state.flush()?;
        }
        return install(log, state, group, durability).map(|(_, pin)| Some(pin));
    }
    discard_staged(state, group)?;
    Ok(None)
}

/// Deletes the group's staged chunks.
pub fn discard_staged(state: &Arc<dyn StateStore>, group: GroupId) -> Result<(), StorageError> {
    let keys = staging_keys(group);
    state.unstage_all(&keys.start..&keys.end)
}

/// Starts a log operation and blocks until it completes.
pub fn wait_blocking(start: impl FnOnce(Completion)) -> Result<(), StorageError> {
    let (done, finished) = sync_channel(1);
    start(Box::new(move |result| {
        // The receiver is waiting below, so this cannot fail.
        let _ = done.send(result);
    }));
    finished
        .recv()
        .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
}

#[cfg(test)]
mod tests {
    use mainstem_storage::sim::{Disk, SimStorage};
    use mainstem_storage::{Batch, Bounds, Entry, Options, Storage};

    use super::super::{encode_chunk, encode_header};
    use super::*;
    use crate::types::{LeaderId, StoredMembership};

    const GROUP: GroupId = GroupId(7);

    fn entries(indexes: std::ops::Range<u64>) -> Vec<Entry> {
        let entry = |index: u64| Entry {
            index,
            data: Bytes::copy_from_slice(&index.to_le_bytes()),
        };
        indexes.map(entry).collect()
    }

    /// Installs a snapshot of the entries `first..=5` into a log that has `existing` entries.
    fn log_after_install(existing: u64, first: u64) -> Arc<dyn LogStore> {
        let store = SimStorage::open(&Disk::new(1)).unwrap();
        let log: Arc<dyn LogStore> = store.log;
        let state: Arc<dyn StateStore> = store.state;
        log.open_group(GROUP, Durability::Synced).unwrap();
        wait_blocking(|done| log.append(GROUP, entries(0..existing), done)).unwrap();
        if first == 0 {
            wait_blocking(|done| log.set_note(GROUP, Note::Lossy, Bytes::from_static(&[1]), done)).unwrap();
        }
        let leader = LeaderId { term: 3, node_id: 2 };
        let applied = Applied {
            last: Some(LogId::new(leader, 5)),
            membership: StoredMembership::default(),
        };
        let mut batch = Batch::default();
        batch.put(
            staging_key(GROUP, 0),
            encode_header(&SnapshotHeader { applied, first }),
        );
        let chunk = encode_chunk(&Chunk::Entries(entries(first..6)));
        batch.put(staging_key(GROUP, 1), chunk.to_vec());
        state.write(batch).unwrap();
        // Format 2 marks an interrupted installation with a one-byte note.
        wait_blocking(|done| log.set_note(GROUP, Note::Installing, Bytes::from_static(&[1]), done)).unwrap();
        let _pin = recover(&log, &state, GROUP, Durability::Synced).unwrap();
        for entry in entries(0..log.bounds(GROUP).next) {
            assert_eq!(log.get(GROUP, entry.index).unwrap(), entry.data);
        }
        log
    }

    #[test]
    fn an_installation_frees_staged_entries_and_resumes_without_them() {
        let key = |number| staging_key(GROUP, number);
        let chunk = |number: u64| encode_chunk(&Chunk::Entries(entries((number - 1) * 2..number * 2)));
        for stops_at in [1, 3, 5, 7, 10] {
            let directory = tempfile::tempdir().unwrap();
            let open = || {
                let options = Options {
                    ballast_bytes: 0,
                    ..Options::default()
                };
                let store = Storage::open(directory.path(), options).unwrap();
                store.log.open_group(GROUP, Durability::Synced).unwrap();
                (store.log, store.state)
            };
            let (log, state) = open();
            let applied = Applied {
                last: Some(LogId::new(LeaderId { term: 3, node_id: 2 }, 19)),
                membership: StoredMembership::default(),
            };
            state
                .stage(&key(0), &encode_header(&SnapshotHeader { applied, first: 0 }))
                .unwrap();
            for number in (1..=10).filter(|number| *number != stops_at) {
                state.stage(&key(number), &chunk(number)).unwrap();
            }
            state.stage(&key(11), &[]).unwrap();
            install(&log, &state, GROUP, Durability::Synced).unwrap_err();
            assert_eq!(
                state.staged(&key(2)).unwrap().is_none(),
                stops_at > CHUNKS_PER_RELEASE
            );
            state.stage(&key(stops_at), &chunk(stops_at)).unwrap();
            drop((log, state));

            let (log, state) = open();
            let _pin = recover(&log, &state, GROUP, Durability::Synced).unwrap();
            assert_eq!(
                log.live_entries(GROUP, 0..20, usize::MAX).unwrap().entries,
                entries(0..20)
            );
            assert!((0..=11).all(|number| state.staged(&key(number)).unwrap().is_none()));
        }
    }

    #[test]
    fn entries_after_the_snapshot_are_kept() {
        assert_eq!(
            log_after_install(3, 2).bounds(GROUP),
            Bounds { first: 6, next: 6 }
        );
        assert_eq!(
            log_after_install(6, 2).bounds(GROUP),
            Bounds { first: 6, next: 6 }
        );
        assert_eq!(
            log_after_install(9, 2).bounds(GROUP),
            Bounds { first: 6, next: 9 }
        );
    }

    #[test]
    fn lossy_log_is_replaced_entirely() {
        let log = log_after_install(9, 0);
        assert_eq!(log.bounds(GROUP), Bounds { first: 6, next: 6 });
        assert_eq!(log.note(GROUP, Note::Lossy).unwrap(), None);
    }
}
