//! Beginning a group: its first voters, and who leads where nobody else can.

use std::collections::BTreeMap;

use openraft::error::{InitializeError, RaftError};
use openraft::{BasicNode, LogIdOptionExt};

use crate::members::Members;
use crate::types::{NodeId, Raft};

/// Gives a group without a log its first voters, if this node is one of them.
pub async fn begin(raft: &Raft, members: Members) -> Result<(), String> {
    let is_initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
    // A replica that has voted and knows no members yet is no candidate.
    if is_initialized && raft.voter_ids().eq([*raft.node_id()]) {
        // Nobody else can lead: it need not wait until it has heard nothing for long enough.
        let elected = raft.trigger().elect(false).await;
        return elected.map_err(|error| error.to_string());
    }
    if is_initialized || !members.contains_key(raft.node_id()) {
        return Ok(());
    }
    let nodes: BTreeMap<NodeId, BasicNode> = members
        .into_iter()
        .map(|(id, address)| (id, BasicNode::new(address)))
        .collect();
    match raft.initialize(nodes).await {
        // Another one was faster, and leads already.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Makes the node the leader, and waits until it has applied all that the log had before and one entry of its own.
pub async fn lead(raft: &Raft, node_id: NodeId, next: u64) -> Result<(), String> {
    let initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
    if !initialized {
        let members = BTreeMap::from([(node_id, BasicNode::default())]);
        raft.initialize(members)
            .await
            .map_err(|error| error.to_string())?;
    } else if !raft.voter_ids().any(|voter| voter == node_id) {
        return Err(format!("node {node_id} is not a voter of the group"));
    } else if raft.voter_ids().count() > 1 {
        return Err("cannot run standalone: the group has other voters".into());
    } else if !raft.is_leader() {
        raft.trigger()
            .elect(false)
            .await
            .map_err(|error| error.to_string())?;
    }
    let wait = raft.wait(None);
    let ready = wait.metrics(
        |now| {
            now.current_leader == Some(node_id)
                && now.last_applied.next_index() >= next.max(1)
                && now.last_applied.index() == now.last_log_index
        },
        "this node is leader and has applied all entries",
    );
    ready.await.map(drop).map_err(|error| error.to_string())
}
