//! Forces a group down to a single voter, as a last resort after permanent loss of quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_storage::{Completion, Durability, Entry as StoredEntry, GroupId, LogStore, Note, StorageError};
use openraft::entry::RaftEntry;
use openraft::{BasicNode, EntryPayload, LogIdOptionExt};
use tokio::sync::oneshot;

use crate::codec;
use crate::log_store::GroupLog;
use crate::shared::Shared;
use crate::types::{Entry, LeaderId, LogId, Membership, NodeId, Vote};

/// Makes this node the only voter of a group that is not running. The group must have been [opened](crate::Groups::open), so
/// that an interrupted snapshot installation is complete before anything is appended.
///
/// The whole local log counts as committed, including unacknowledged entries. Entries that only other replicas had are lost.
/// Those replicas must never rejoin: they are unaware of the change and would diverge.
///
/// Returns the log's next index before the change, or `None`, without doing anything, if the group has no log here.
///
/// # Errors
/// The log cannot be read or written.
#[crate::boxed]
pub async fn force_single_voter(
    log: &Arc<dyn LogStore>,
    id: GroupId,
    durability: Durability,
    node_id: NodeId,
) -> Result<Option<u64>, StorageError> {
    log.open_group(id, durability)?;
    let group = GroupLog::open(log.clone(), id, durability, Arc::new(Shared::new(id)))?;
    let Some(last) = group.last()? else {
        return Ok(None);
    };
    let vote = log.note(id, Note::Vote)?;
    let voted = vote.and_then(|vote| codec::decode_vote(&vote).ok());
    // Use a term above any that this node has seen.
    let term = voted
        .map_or(0, |vote| vote.leader_id.term)
        .max(last.leader_id.term)
        + 1;
    let nodes = BTreeMap::from([(node_id, BasicNode::default())]);
    let membership = Membership::new(vec![BTreeSet::from([node_id])], nodes)
        .map_err(|error| StorageError::Io(error.to_string()))?;
    let entry_id = LogId::new(LeaderId { term, node_id }, last.index + 1);
    let entry = Entry::new(entry_id, EntryPayload::Membership(membership));
    // Write the vote first: a log must never be newer than its node's vote.
    let vote = codec::encode_vote(&Vote::new(term, node_id));
    await_write(|done| log.set_note(id, Note::Vote, vote, done)).await?;
    let stored = StoredEntry {
        index: entry_id.index,
        data: codec::encode_entry(entry),
    };
    await_write(|done| log.append(id, vec![stored], done)).await?;
    let committed = codec::encode_log_id(&entry_id);
    await_write(|done| log.set_note(id, Note::Committed, committed, done)).await?;
    Ok(Some(Some(last).next_index()))
}

/// Starts a log operation and awaits its completion.
pub async fn await_write(start: impl FnOnce(Completion)) -> Result<(), StorageError> {
    let (done, result) = oneshot::channel();
    start(Box::new(move |outcome| {
        // The receiver is gone only if the caller was cancelled.
        let _ = done.send(outcome);
    }));
    result
        .await
        .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
}
