//! Removes a replica's log, rows and vote, so that no leftover can be mistaken for a member of the group.

use std::sync::Arc;

use mainstem_storage::{Batch, GroupId, Kept, LogStore, Note, StateStore, StorageError};

use crate::codec;
use crate::groups::Groups;
use crate::log_store::GroupLog;
use crate::shared::Shared;
use crate::snapshot;
use crate::sole::finished;
use crate::types::{LeaderId, LogId};

/// Values of [`Note::Removing`].
const REMOVED: &[u8] = &[1];
const DISCARDED: &[u8] = &[2];

impl Groups {
    /// Whether this node has a replica of the group on disk. First completes any removal that a crash interrupted. The group
    /// must not be running.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn has_replica(&self, id: GroupId, kept: Kept) -> Result<bool, StorageError> {
        self.log.open_group(id, kept)?;
        if !self.is_read_only() {
            recover(&self.log, &self.state, id, kept)?;
        }
        Ok(self.log.bounds(id).next > 0 || self.log.note(id, Note::Vote)?.is_some())
    }

    /// Deletes all stored data of a group that was [shut down](crate::Group::shutdown). After a crash, the next open completes
    /// the removal. Use it only for a replica that is no longer a member.
    ///
    /// # Errors
    /// The store cannot be written. The next start then completes the removal.
    pub async fn remove(&self, id: GroupId, kept: Kept) -> Result<(), StorageError> {
        self.erase(id, kept, REMOVED).await
    }

    /// Removes the log and rows of a [superseded](crate::Group::is_superseded) replica that was shut down. It stays a member, so it
    /// keeps its vote, and goes on refusing the candidates that its log would have refused.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub async fn discard(&self, id: GroupId, kept: Kept) -> Result<(), StorageError> {
        let log = GroupLog::open(self.log.clone(), id, kept, Arc::new(Shared::new(id)))?;
        if let Some(last) = log.last()?.max(log.discarded()) {
            finished(|done| {
                self.log
                    .set_note(id, Note::Discarded, codec::encode_log_id(&last), done)
            })
            .await?;
        }
        self.erase(id, kept, DISCARDED).await
    }

    async fn erase(&self, id: GroupId, kept: Kept, mark: &'static [u8]) -> Result<(), StorageError> {
        let (log, state) = (Arc::clone(&self.log), Arc::clone(&self.state));
        #[allow(
            clippy::disallowed_methods,
            reason = "one at a time, when a node leaves a group"
        )]
        let removed = tokio::task::spawn_blocking(move || {
            if kept != Kept::Memory {
                let mark = bytes::Bytes::from_static(mark);
                snapshot::wait(|done| log.set_note(id, Note::Leaving, mark, done))?;
            }
            remove(&log, &state, id, kept)
        })
        .await;
        removed.unwrap_or_else(|_| Err(StorageError::Io("replica removal task failed".into())))
    }
}

/// Completes a removal that a crash interrupted. Call it before reading anything else of the group. Blocks.
pub fn recover(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
    kept: Kept,
) -> Result<(), StorageError> {
    if kept == Kept::Memory || log.note(id, Note::Leaving)?.is_none() {
        return Ok(());
    }
    tracing::warn!(group = id.0, "completing interrupted replica removal");
    remove(log, state, id, kept)
}

/// Deletes the replica's data, and the removal marker last. Blocks.
fn remove(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
    kept: Kept,
) -> Result<(), StorageError> {
    let nothing = codec::encode_log_id(&LogId::new(LeaderId { term: 0, node_id: 0 }, 0));
    snapshot::wait(|done| log.reset(id, 0, nothing, done))?;
    let mut batch = Batch::default();
    batch.delete_range(id.0.to_be_bytes(), (id.0 + 1).to_be_bytes());
    state.write(batch)?;
    snapshot::forget(state, id)?;
    if kept != Kept::Memory {
        // Flush the deletion. Otherwise a crash could restore rows whose log no longer exists.
        state.flush()?;
    }
    if log.note(id, Note::Leaving)?.is_none_or(|mark| mark != DISCARDED) {
        for note in [Note::Vote, Note::Discarded] {
            snapshot::wait(|done| log.remove_note(id, note, done))?;
        }
    }
    for note in [
        Note::Purged,
        Note::Committed,
        Note::Installing,
        Note::Lossy,
        Note::Leaving,
    ] {
        snapshot::wait(|done| log.remove_note(id, note, done))?;
    }
    Ok(())
}
