//! Offline repair for `mainstem doctor`: accepts a group's data loss so that it can start again. No group may be running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use mainstem_storage::{
    Batch, Bounds, Durability, GroupId, LogStore, Mismatch, Note, StateStore, StorageError,
};
use openraft::{BasicNode, EntryPayload, LogIdOptionExt};

use crate::apply::{Applier, ApplierParts, applied_key, read_applied};
use crate::codec::{self, Applied};
use crate::error::StartError;
use crate::flusher::Flusher;
use crate::groups::Options;
use crate::log_store::GroupLog;
use crate::machine::Machine;
use crate::shared::Shared;
use crate::single_voter::await_write;
use crate::types::{Data, Membership, StoredMembership};

/// Checks that a group's state continues where its log begins, and is not ahead of it. The store calls this while it is still
/// read-only: see [`mainstem_storage::Options::check_group`].
pub fn check_group(state: &dyn StateStore, id: GroupId, log: Bounds) -> Result<(), Mismatch> {
    let applied = read_applied(state, id).map_err(|error| Mismatch::State(error.to_string()))?;
    let group = id.0;
    let applied = applied.last.next_index();
    if applied < log.first {
        return Err(Mismatch::State(
            StartError::StaleState {
                group,
                applied,
                first: log.first,
            }
            .to_string(),
        ));
    }
    if applied > log.next {
        return Err(Mismatch::Log { next: applied });
    }
    Ok(())
}

/// Accepts the loss of log entries. The rows are unchanged, and the log continues after their applied index. Lost entries that
/// the rows refer to remain missing.
#[crate::boxed]
pub async fn accept_loss(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
) -> Result<(), StorageError> {
    let shared = Arc::new(Shared::new(id));
    let group = GroupLog::open(log.clone(), id, Durability::Synced, shared)?;
    let applied = read_applied(&**state, id)?.last;
    truncate_at_gap(log, id, applied.next_index()).await?;
    let last = group.last()?;
    let end = if applied.next_index() > last.next_index() {
        applied
    } else {
        last
    };
    let Some(end) = end else { return Ok(()) };
    if let Some(applied) = applied {
        // Applied entries are never replayed, so purging them hides any gaps among them.
        let note = codec::encode_log_id(&applied);
        await_write(|done| log.purge(id, applied.index + 1, note, done)).await?;
    }
    if group.committed() <= Some(end) {
        return Ok(());
    }
    await_write(|done| log.set_note(id, Note::Committed, codec::encode_log_id(&end), done)).await
}

/// Truncates the log at the first missing entry from index `from` on, because later entries cannot be applied.
async fn truncate_at_gap(log: &Arc<dyn LogStore>, id: GroupId, from: u64) -> Result<(), StorageError> {
    let bounds = log.bounds(id);
    for index in from.max(bounds.first)..bounds.next {
        match log.get(id, index) {
            Err(StorageError::Missing { .. }) => {
                return await_write(|done| log.truncate(id, index, done)).await;
            }
            other => drop(other?),
        }
    }
    Ok(())
}

/// Whether the log still holds every entry from index 0, and `is_intact` accepts the data of each. Rebuilding the state from
/// scratch requires this.
pub async fn is_complete(
    log: &Arc<dyn LogStore>,
    id: GroupId,
    is_intact: impl Fn(&Bytes) -> bool,
) -> Result<bool, StorageError> {
    let group = GroupLog::open(log.clone(), id, Durability::Synced, Arc::new(Shared::new(id)))?;
    let mut entries = group.entries(0..log.bounds(id).next);
    loop {
        match entries.read_next() {
            Ok(None) => return Ok(true),
            Ok(Some(entry)) => match entry.payload {
                EntryPayload::Normal(Data { bytes: data, .. }) if !is_intact(&data) => return Ok(false),
                _ => {}
            },
            Err(StorageError::Missing { .. } | StorageError::Damaged { .. }) => return Ok(false),
            Err(error) => return Err(error),
        }
        tokio::task::consume_budget().await;
    }
}

/// Applies the remaining log to a state machine. One with no rows needs a [complete](is_complete) log.
#[crate::boxed]
pub async fn rebuild(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
    machine: Arc<dyn Machine>,
) -> Result<(), StorageError> {
    let shared = Arc::new(Shared::new(id));
    let group = GroupLog::open(log.clone(), id, Durability::Synced, shared.clone())?;
    let mut applier = Applier::new(ApplierParts {
        group: id,
        durability: Durability::Synced,
        log: group.clone(),
        state: state.clone(),
        machine,
        flusher: Flusher::new(state.clone()),
        options: Options::default(),
        shared,
    })?;
    let mut entries = group.entries(applier.applied().next_index()..log.bounds(id).next);
    while let Some(entry) = entries.read_next()? {
        applier.apply_entry(entry)?;
        applier.checkpoint_if_due().await?;
    }
    applier.checkpoint().await
}

/// Whether the group's applied index is recorded and the log continues from it without a gap.
pub fn state_connects_to_log(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
) -> Result<bool, StorageError> {
    let is_known = state.get(&applied_key(id))?.is_some();
    Ok(is_known && read_applied(&**state, id)?.last.next_index() >= log.bounds(id).first)
}

/// Marks the whole log as applied, for a group with no rows. This node becomes the only voter.
pub fn mark_all_applied(
    log: &Arc<dyn LogStore>,
    state: &Arc<dyn StateStore>,
    id: GroupId,
    node_id: u64,
) -> Result<(), StorageError> {
    let shared = Arc::new(Shared::new(id));
    let last = GroupLog::open(log.clone(), id, Durability::Synced, shared)?.last()?;
    let nodes = BTreeMap::from([(node_id, BasicNode::default())]);
    let membership = Membership::new(vec![BTreeSet::from([node_id])], nodes)
        .map_err(|error| StorageError::Io(error.to_string()))?;
    let applied = Applied {
        last,
        membership: StoredMembership::new(last, membership),
    };
    let mut batch = Batch::default();
    batch.put(applied_key(id), codec::encode_applied(&applied).to_vec());
    state.write(batch)
}
