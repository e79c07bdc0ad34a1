//! Removes a replica's log, rows and vote, so that no leftover can be mistaken for a member of the group.

use std::sync::Arc;

use mainstem_storage::{Batch, Durability, GroupId, LogStore, Note, StateStore, StorageError};

use crate::codec;
use crate::groups::Groups;
use crate::log_store::GroupLog;
use crate::shared::Shared;
use crate::single_voter::await_write;
use crate::snapshot;
use crate::types::{LeaderId, LogId};

/// Values of [`Note::Removing`]: the replica leaves the group (`REMOVED`), or stays a member and keeps its vote (`DISCARDED`).
const REMOVED: &[u8] = &[1];
const DISCARDED: &[u8] = &[2];

impl Groups {
    /// Whether this node has a replica of the group on disk. First completes any removal that a crash interrupted. The group
    /// must not be running.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn has_replica(&self, id: GroupId, durability: Durability) -> Result<bool, StorageError> {
        self.log.open_group(id, durability)?;
        if !self.is_read_only() {
            recover(&self.log, &self.state, id, durability)?;
        }
        Ok(self.log.bounds(id).next > 0 || self.log.note(id, Note::Vote)?.is_some())
    }

    /// Deletes all stored data of a group that was [shut down](crate::Group::shutdown). After a crash, the next open completes
    /// the removal. Use it only for a replica that is no longer a member.
    ///
    /// # Errors
    /// The store cannot be written. The next start then completes the removal.
    #[crate::boxed]
    pub async fn remove(&self, id: GroupId, durability: Durability) -> Result<(), StorageError> {
        self.erase(id, durability, REMOVED).await
    }

    /// Removes the log and rows of a [superseded](crate::Group::is_superseded) replica that was shut down. It stays a member, so it
    /// keeps its vote, and goes on refusing the candidates that its log would have refused.
    ///
    /// # Errors
    /// The store cannot be read or written.
    #[crate::boxed]
    pub async fn discard(&self, id: GroupId, durability: Durability) -> Result<(), StorageError> {
        let log = GroupLog::open(self.log.clone(), id, durability, Arc::new(Shared::new(id)))?;
        if let Some(last) = log.last()?.max(log.discarded()) {
            await_write(|done| {
                self.log
                    .set_note(id, Note::Discarded, codec::encode_log_id(&last), done)
            })
            .await?;
        }
        self.erase(id, durability, DISCARDED).await
    }

    async fn erase(
        &self,
        id: GroupId,
        durability: Durability,
        marker: &'static [u8],
    ) -> Result<(), StorageError> {
        let log = Arc::clone(&self.log);
        let state = Arc::clone(&self.state);
        #[allow(
            clippy::disallowed_methods,
            reason = "one at a time, when a node leaves a group"
        )]
        let removed = tokio::task::spawn_blocking(move || {
            if durability != Durability::Memory {
                let marker = bytes::Bytes::from_static(marker);
                snapshot::wait_blocking(|done| log.set_note(id, Note::Removing, marker, done))?;
            }
            remove(&log, &state, id, durability)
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
    durability: Durability,
) -> Result<(), StorageError> {
    if durability == Durability::Memory || log.note(id, Note::Removing)?.is_none() {
        return Ok(());
    }
    tracing::warn!(group = id.0, "completing interrupted replica removal");
    remove(log, state, id, durability)
}

/// Deletes the replica's data, and the removal marker last. Blocks.
fn remove(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
    durability: Durability,
) -> Result<(), StorageError> {
    let zero_log_id = codec::encode_log_id(&LogId::new(LeaderId { term: 0, node_id: 0 }, 0));
    snapshot::wait_blocking(|done| log.reset(id, 0, zero_log_id, done))?;
    let mut batch = Batch::default();
    batch.delete_range(id.0.to_be_bytes(), (id.0 + 1).to_be_bytes());
    state.write(batch)?;
    snapshot::discard_staged(state, id)?;
    if durability != Durability::Memory {
        // Flush the deletion. Otherwise a crash could restore rows whose log no longer exists.
        state.flush()?;
    }
    if log
        .note(id, Note::Removing)?
        .is_none_or(|marker| marker != DISCARDED)
    {
        for note in [Note::Vote, Note::Discarded] {
            snapshot::wait_blocking(|done| log.remove_note(id, note, done))?;
        }
    }
    for note in [
        Note::Purged,
        Note::Committed,
        Note::Installing,
        Note::Lossy,
        Note::Erased,
        Note::Removing,
    ] {
        snapshot::wait_blocking(|done| log.remove_note(id, note, done))?;
    }
    Ok(())
}
