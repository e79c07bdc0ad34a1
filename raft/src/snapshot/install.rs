//! Replacing a group's log and rows by what was put aside.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use mainstem_storage::log::Done;
use mainstem_storage::state::Replacement;
use mainstem_storage::{Batch, GroupId, Kept, LogStore, Note, Pin, StateStore, StorageError};

use super::{Head, Piece, aside_key, aside_keys, decode_head, decode_piece, row_keys};
use crate::apply::applied_key;
use crate::codec::{self, Applied, Malformed};
use crate::types::LogId;

/// Replaces a group's log and rows by what was put aside, which is whole and durable. Blocking. Gives what they stand on
/// now, and what keeps cleaning from the entries: to be held until the group's liveness knows of them. May be done again
/// after it was interrupted.
pub fn install(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    group: GroupId,
    kept: Kept,
) -> Result<(Applied, Pin), StorageError> {
    let Head { applied, first } = read_head(&**state, group)?;
    let Some(last) = applied.last else {
        return Err(invalid(group, Malformed("snapshot has no last applied entry")));
    };
    if kept != Kept::Memory {
        wait(|done| log.set_note(group, Note::Installing, Bytes::from_static(&[1]), done))?;
        // Votes stay; the committed index is behind what is replaced.
        wait(|done| log.set_note(group, Note::Committed, codec::encode_log_id(&last), done))?;
    }
    // What stays in the log is unknown to the state that there still is, which would let it be cleaned away.
    let _what_stays = log.pin(group)?;
    let is_replaced = replace_log(log, group, first, &last)?;
    // Of what is below the log's beginning, nobody can say what is needed until the rows are there.
    let pin = log.pin(group)?;
    let mut rows = Replacement::begin(&**state, row_keys(group))?;
    let mut aside = state.rows();
    aside.seek(&aside_key(group, 1))?;
    let end = aside_keys(group).end;
    while let Some((_, piece)) = aside.current().filter(|(key, _)| *key < &end[..]) {
        match decode_piece(&Bytes::copy_from_slice(piece)).map_err(|error| invalid(group, error))? {
            Piece::Entries(entries) if is_replaced => wait(|done| log.restore(group, entries, done))?,
            Piece::Entries(_) => {}
            Piece::Rows(all) => {
                for (key, value) in all {
                    rows.put(key, value)?;
                }
            }
        }
        aside.next()?;
    }
    drop(aside);
    rows.finish(applied_key(group), codec::encode_applied(&applied).to_vec())?;
    if kept != Kept::Memory {
        wait(|done| log.remove_note(group, Note::Installing, done))?;
    }
    forget(state, group)?;
    Ok((applied, pin))
}

fn read_head(state: &dyn StateStore, group: GroupId) -> Result<Head, StorageError> {
    let head = state.get(&aside_key(group, 0))?;
    let head = head.ok_or_else(|| invalid(group, Malformed("snapshot header is missing")))?;
    decode_head(&head).map_err(|error| invalid(group, error))
}

fn invalid(group: GroupId, error: Malformed) -> StorageError {
    let what = format!("cannot read the received snapshot of group {}: {error}", group.0);
    StorageError::Io(what)
}

/// Has a log go on behind an entry, with nothing in it but what is below `first`; `false`: all up to there is in it, and stays.
fn replace_log(
    log: &Arc<dyn LogStore>,
    group: GroupId,
    first: u64,
    last: &LogId,
) -> Result<bool, StorageError> {
    let (next, note) = (last.index + 1, codec::encode_log_id(last));
    let is_whole = log.note(group, Note::Lossy)?.is_none();
    if is_whole && log.bounds(group).next > next {
        // Openraft cuts a log that has another entry there. So it is the same one, and what follows it, which the leader may
        // count on, is not in the snapshot.
        wait(|done| log.purge(group, next, note, done))?;
        return Ok(false);
    }
    if first == 0 {
        wait(|done| log.reset(group, next, note, done))?;
        // What was lost of it comes with the snapshot.
        wait(|done| log.remove_note(group, Note::Lossy, done))?;
        return Ok(true);
    }
    // What is not committed goes, and what an interrupted installation restored.
    wait(|done| log.truncate(group, first, done))?;
    wait(|done| log.purge(group, next, note, done))?;
    Ok(true)
}

/// The entry behind which the log goes on when [`recover`] has ended an installation; `None`: none was interrupted.
pub fn interrupted(
    log: &dyn LogStore,
    state: &dyn StateStore,
    group: GroupId,
) -> Result<Option<LogId>, StorageError> {
    match log.note(group, Note::Installing)? {
        Some(_) => Ok(read_head(state, group)?.applied.last),
        None => Ok(None),
    }
}

/// Ends what a crash interrupted. To be called before anything else is read of the group. Blocking. Gives the pin of what was
/// installed.
pub fn recover(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    group: GroupId,
    kept: Kept,
) -> Result<Option<Pin>, StorageError> {
    if kept == Kept::Memory {
        return Ok(None);
    }
    if log.note(group, Note::Installing)?.is_some() {
        tracing::warn!(group = group.0, "retrying interrupted snapshot installation");
        return install(log, state, group, kept).map(|(_, pin)| Some(pin));
    }
    let mut aside = state.rows();
    aside.seek(&aside_keys(group).start)?;
    let end = aside_keys(group).end;
    let is_left = aside.current().is_some_and(|(key, _)| key < &end[..]);
    drop(aside);
    if is_left {
        forget(state, group)?;
    }
    Ok(None)
}

/// Drops what was put aside.
pub fn forget(state: &Arc<dyn StateStore>, group: GroupId) -> Result<(), StorageError> {
    let keys = aside_keys(group);
    let mut batch = Batch::default();
    batch.delete_range(keys.start, keys.end);
    state.write(batch)
}

/// Waits for the log's writer, on a thread that may block.
pub fn wait(start: impl FnOnce(Done)) -> Result<(), StorageError> {
    let (done, finished) = sync_channel(1);
    start(Box::new(move |result| {
        // It is waited for below.
        let _ = done.send(result);
    }));
    finished
        .recv()
        .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
}

#[cfg(test)]
mod tests {
    use mainstem_storage::sim::{Disk, SimStorage};
    use mainstem_storage::{Bounds, Entry};

    use super::super::{encode_head, encode_piece};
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

    /// Installs a snapshot that ends with entry 5, and has entries from `first` on, in a log that has some.
    fn installed(has: u64, first: u64) -> Arc<dyn LogStore> {
        let store = SimStorage::open(&Disk::new(1)).unwrap();
        let (log, state): (Arc<dyn LogStore>, Arc<dyn StateStore>) = (store.log, store.state);
        log.open_group(GROUP, Kept::Synced).unwrap();
        wait(|done| log.append(GROUP, entries(0..has), done)).unwrap();
        if first == 0 {
            wait(|done| log.set_note(GROUP, Note::Lossy, Bytes::from_static(&[1]), done)).unwrap();
        }
        let leader = LeaderId { term: 3, node_id: 2 };
        let applied = Applied {
            last: Some(LogId::new(leader, 5)),
            membership: StoredMembership::default(),
        };
        let mut batch = Batch::default();
        batch.put(aside_key(GROUP, 0), encode_head(&Head { applied, first }));
        let piece = encode_piece(&Piece::Entries(entries(first..6)));
        batch.put(aside_key(GROUP, 1), piece.to_vec());
        state.write(batch).unwrap();
        let (_, _pin) = install(&log, &state, GROUP, Kept::Synced).unwrap();
        for entry in entries(0..log.bounds(GROUP).next) {
            assert_eq!(log.get(GROUP, entry.index).unwrap(), entry.data);
        }
        log
    }

    #[test]
    fn what_follows_a_snapshot_in_the_log_stays() {
        assert_eq!(installed(3, 2).bounds(GROUP), Bounds { first: 6, next: 6 });
        assert_eq!(installed(6, 2).bounds(GROUP), Bounds { first: 6, next: 6 });
        assert_eq!(installed(9, 2).bounds(GROUP), Bounds { first: 6, next: 9 });
    }

    #[test]
    fn a_log_that_lacks_something_is_replaced_as_a_whole() {
        let log = installed(9, 0);
        assert_eq!(log.bounds(GROUP), Bounds { first: 6, next: 6 });
        assert_eq!(log.note(GROUP, Note::Lossy).unwrap(), None);
    }
}
