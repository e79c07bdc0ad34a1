//! Forced recovery: after the permanent loss of a quorum, an operator restarts this node as the only member, with the data it
//! has.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Streams;
use crate::error::Error;
use crate::meta::{Members, MetaCommand, NodeState, TierChange};
use crate::service::start::StartError;

/// Timeout for becoming leader of the metadata group, in which this node is the only voter.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

impl Streams {
    /// Completes a forced recovery, after this node has been made the only voter of its groups. All other nodes are marked as
    /// removed, so that they cannot return with their old state. Streams without a local replica become unavailable.
    ///
    /// # Errors
    /// The metadata cannot be changed or made durable.
    pub(super) async fn recover_alone(&self) -> Result<(), StartError> {
        let leads = tokio::time::timeout(ELECTION_TIMEOUT, self.meta_route.wait_until_leading()).await;
        if !matches!(leads, Ok(Some(_))) {
            return Err(StartError::Recovery(
                "this node is not the leader of the metadata group".into(),
            ));
        }
        let own = self.cluster().node_id();
        let others = |members: &Members| -> BTreeSet<u64> {
            let all = members.nodes().map(|node| node.id);
            all.filter(|id| *id != own).collect()
        };
        for node in self.meta.with_members(others) {
            let state = NodeState::Gone;
            let removed = self.change_metadata(&MetaCommand::SetState { node, state }).await;
            removed.map_err(|error: Error| StartError::Recovery(error.to_string()))?;
        }
        // This directory may be a copy, or outdated. So the existing objects stay readable, but this cluster never deletes them.
        if !self.meta.with_tiers(|tiers| tiers.is_empty()) {
            let disowned = self
                .change_metadata(&MetaCommand::ChangeTiers(TierChange::Disown))
                .await;
            disowned.map_err(|error| StartError::Recovery(error.to_string()))?;
            tracing::warn!(
                "the existing objects in tiered storage stay readable, but this cluster will never delete them"
            );
        }
        // The transport already has the new ID of the recovered cluster, unless the old one had none.
        if let Some(id) = self
            .peers
            .as_ref()
            .and_then(|peers| peers.transport().cluster_id())
        {
            let replaced = self.cluster().replace_id(id).await;
            replaced.map_err(|error| StartError::Recovery(error.to_string()))?;
        }
        self.update_rejected_peers();
        // The next start must know the removed nodes before it accepts any connection.
        let durable = self.meta_group.snapshot().await;
        durable.map_err(|error| StartError::Recovery(error.to_string()))?;
        for stream in self.streams_without_replica(own) {
            tracing::error!(stream, "stream is unavailable: this node had no replica of it");
        }
        Ok(())
    }

    fn streams_without_replica(&self, own: u64) -> Vec<String> {
        self.meta.with_all(|catalog, members| {
            let is_lost = |group: u32| {
                let group = members.group(group);
                group.is_some_and(|group| !group.members.contains(&own))
            };
            let lost = catalog.all().filter(|record| is_lost(record.group));
            lost.map(|record| format!("{} of account {}", record.config.name, record.account))
                .collect()
        })
    }
}
