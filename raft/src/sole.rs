//! Making a group one of a single node: the last resort when most of its members are gone for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_storage::{Done, Entry as StoredEntry, GroupId, Kept, LogStore, Note, StorageError};
use openraft::entry::RaftEntry;
use openraft::{BasicNode, EntryPayload, LogIdOptionExt};
use tokio::sync::oneshot;

use crate::codec;
use crate::log_store::GroupLog;
use crate::shared::Shared;
use crate::types::{Entry, LeaderId, LogId, Membership, NodeId, Vote};

/// Makes this node the only voter of a group that is not running. It has been [opened](crate::Groups::open): a snapshot that a
/// crash interrupted is whole by then, and nothing comes behind what it lacks.
///
/// What its log has is kept and counts as committed, also what was never acknowledged; what only the others had is lost. They
/// must never take part in the group again: they know nothing of this, and would go on without it.
///
/// Returns the index behind the log's last entry before; `None`: nothing is known of the group here, and nothing was done.
///
/// # Errors
/// The log can not be read or written.
pub async fn make_sole(
    log: &Arc<dyn LogStore>,
    id: GroupId,
    kept: Kept,
    node_id: NodeId,
) -> Result<Option<u64>, StorageError> {
    log.open_group(id, kept)?;
    let group = GroupLog::open(log.clone(), id, kept, Arc::new(Shared::new(id)))?;
    let Some(last) = group.last()? else {
        return Ok(None);
    };
    let vote = log.note(id, Note::Vote)?;
    let voted = vote.and_then(|vote| codec::decode_vote(&vote).ok());
    // Newer than all that the others may know.
    let term = voted
        .map_or(0, |vote| vote.leader_id.term)
        .max(last.leader_id.term)
        + 1;
    let nodes = BTreeMap::from([(node_id, BasicNode::default())]);
    let membership = Membership::new(vec![BTreeSet::from([node_id])], nodes)
        .map_err(|error| StorageError::Io(error.to_string()))?;
    let entry_id = LogId::new(LeaderId { term, node_id }, last.index + 1);
    let entry = Entry::new(entry_id, EntryPayload::Membership(membership));
    // The vote first: a log may not be newer than what its node voted for.
    let vote = codec::encode_vote(&Vote::new(term, node_id));
    finished(|done| log.set_note(id, Note::Vote, vote, done)).await?;
    let stored = StoredEntry {
        index: entry_id.index,
        data: codec::encode_entry(entry),
    };
    finished(|done| log.append(id, vec![stored], done)).await?;
    let committed = codec::encode_log_id(&entry_id);
    finished(|done| log.set_note(id, Note::Committed, committed, done)).await?;
    Ok(Some(Some(last).next_index()))
}

/// Waits for the log's writer.
pub async fn finished(start: impl FnOnce(Done)) -> Result<(), StorageError> {
    let (done, result) = oneshot::channel();
    start(Box::new(move |outcome| {
        // Nobody stops waiting for this.
        let _ = done.send(outcome);
    }));
    result
        .await
        .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
}
