//! Replaces a node that came back with another data directory, and so with another ID.
//!
//! The two IDs are two Raft members, each with its own votes and logs. The old one is removed at once, unless streams depend on
//! it. It is then only drained, so that it can return and serve them: its volume may just not have been mounted.

use super::Controller;
use crate::error::Error;
use crate::meta::{Members, MetaCommand, NodeRecord, NodeState};

/// Whether two node records have the same name and address, so that only one of the nodes can be running.
pub(super) fn is_same_host(one: &NodeRecord, other: &NodeRecord) -> bool {
    (&one.name, &one.address) == (&other.name, &other.address)
}

/// Returns the connected member that has taken the name and address of an unreachable node.
pub(super) fn successor(members: &Members, id: u64, is_connected: impl Fn(u64) -> bool) -> Option<u64> {
    let old = members.node(id).filter(|_| !is_connected(id))?;
    let new = members
        .nodes()
        .find(|new| is_same_host(old, new) && is_connected(new.id))?;
    Some(new.id)
}

impl Controller {
    /// Whether a node that rejoins with a new ID must stay draining, because streams depend on its earlier ID, which may return.
    /// Call it before the node is a member: afterwards, an operator's drain looks like the drain that follows any replacement.
    pub(super) async fn inherits_drain(&self, new: &NodeRecord) -> bool {
        let earlier: Vec<(u64, NodeState)> = self.meta.with_members(|members| {
            let same_host = members.nodes().filter(|old| is_same_host(old, new));
            same_host.map(|old| (old.id, members.state(old.id))).collect()
        });
        if earlier.is_empty() || earlier.iter().any(|(_, state)| *state != NodeState::Draining) {
            return false;
        }
        let survey = self.survey_cluster().await;
        earlier
            .iter()
            .any(|(old, _)| !self.streams_depending_on(*old, &survey).is_empty())
    }

    /// Marks a node as draining because its [earlier ID was draining](Self::inherits_drain).
    pub(super) async fn continue_drain(&self, node: u64) {
        match self.set_node_state(node, NodeState::Draining).await {
            Ok(()) => tracing::warn!(
                node,
                "a draining node rejoined without its data, and stays draining"
            ),
            Err(error) => tracing::warn!(node, "failed to continue a node's drain; drain it again: {error}"),
        }
    }

    /// Removes or drains each unreachable node whose name and address now belong to a connected one.
    pub(super) async fn replace_nodes(&self) -> Result<(), Error> {
        let replaced: Vec<(u64, u64)> = self.meta.with_members(|members| {
            let with_successor = |old: u64| Some((old, successor(members, old, |id| self.is_reachable(id))?));
            members.nodes().filter_map(|old| with_successor(old.id)).collect()
        });
        if replaced.is_empty() {
            return Ok(());
        }
        let survey = self.survey_cluster().await;
        let state = |id| self.meta.with_members(|members| members.state(id));
        for (old, new) in replaced {
            if survey.connected.contains(&old) {
                continue;
            }
            let is_active = state(old) == NodeState::Active;
            // Reactivate a returning node first: only the still-active ID that it replaces shows that no operator drained it.
            if is_active && state(new) == NodeState::Draining {
                self.set_node_state(new, NodeState::Active).await?;
                tracing::info!(node = new, "a node returned with its earlier data directory");
            }
            let dependent = self.streams_depending_on(old, &survey);
            if dependent.is_empty() {
                self.set_node_state(old, NodeState::Gone).await?;
                tracing::warn!(
                    old,
                    new,
                    "a node rejoined with a new node ID: removing its old ID"
                );
            } else if is_active {
                self.set_node_state(old, NodeState::Draining).await?;
                let record = self.meta.with_members(|members| members.node(old).cloned());
                let name = record.map(|node| node.name.clone()).unwrap_or_default();
                tracing::error!(
                    streams = super::nodes::format_list(dependent),
                    "a node rejoined without its data, and these streams are unavailable: start it with its \
                     earlier data directory, or give them up with `mainstem cluster remove {name} --force \
                     --accept-loss`"
                );
            }
        }
        Ok(())
    }

    pub(super) async fn set_node_state(&self, node: u64, state: NodeState) -> Result<(), Error> {
        self.change_metadata(&MetaCommand::SetState { node, state })
            .await
            .map(drop)
    }
}
