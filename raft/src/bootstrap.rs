//! Bootstraps a group: sets its initial voters, and elects a sole voter immediately.

use std::collections::BTreeMap;

use openraft::error::{InitializeError, RaftError};
use openraft::{BasicNode, LogIdOptionExt};

use crate::members::Members;
use crate::types::{NodeId, Raft};

/// Initializes a group that has no log with `members` as its voters, if this node is among them.
pub async fn bootstrap_group(raft: &Raft, members: Members) -> Result<(), String> {
    let is_initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
    // A replica that has voted counts as initialized, but cannot campaign until it knows the membership.
    if is_initialized && raft.voter_ids().eq([*raft.node_id()]) {
        // A sole voter need not wait for the election timeout.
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
        // `NotAllowed`: another node initialized the group first and has contacted this one.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Makes this node the leader, and waits until it has applied the existing log and one entry of its own term.
pub async fn become_leader(raft: &Raft, node_id: NodeId, next: u64) -> Result<(), String> {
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
        |metrics| {
            metrics.current_leader == Some(node_id)
                && metrics.last_applied.next_index() >= next.max(1)
                && metrics.last_applied.index() == metrics.last_log_index
        },
        "this node is leader and has applied all entries",
    );
    ready.await.map(drop).map_err(|error| error.to_string())
}
