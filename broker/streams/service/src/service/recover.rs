//! Forced recovery: after the permanent loss of a quorum, an operator restarts this node as the only member, with the data it
//! has.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Streams;
use crate::error::Error;
use crate::meta::{Members, MetaCommand, NodeState};
use crate::service::start::StartError;

/// Timeout for becoming leader of the metadata group, in which this node is the only voter.
const LEAD: Duration = Duration::from_secs(30);

impl Streams {
    /// Completes a forced recovery, after this node has been made the only voter of its groups. All other nodes are marked as
    /// removed, so that they cannot return with their old state. Streams without a local replica become unavailable.
    ///
    /// # Errors
    /// The metadata cannot be changed or made durable.
    pub(super) async fn recover_alone(&self) -> Result<(), StartError> {
        let leads = tokio::time::timeout(LEAD, self.meta_way.lead()).await;
        if !matches!(leads, Ok(Some(_))) {
            return Err(StartError::Recovery(
                "this node is not the leader of the metadata group".into(),
            ));
        }
        let own = self.node_id();
        let others = |members: &Members| -> BTreeSet<u64> {
            let all = members.nodes().map(|node| node.id);
            all.filter(|id| *id != own).collect()
        };
        for node in self.meta.with_members(others) {
            let state = NodeState::Gone;
            let gone = self.change_names(&MetaCommand::SetState { node, state }).await;
            gone.map_err(|error: Error| StartError::Recovery(error.to_string()))?;
        }
        self.shut_out();
        // The next start must know the removed nodes before it accepts any connection.
        let durable = self.meta_group.snapshot().await;
        durable.map_err(|error| StartError::Recovery(error.to_string()))?;
        for stream in self.out_of_reach(own) {
            tracing::error!(stream, "stream is unavailable: this node had no replica of it");
        }
        Ok(())
    }

    fn out_of_reach(&self, own: u64) -> Vec<String> {
        self.meta.with_all(|names, members| {
            let is_lost = |group: u32| {
                let group = members.group(group);
                group.is_some_and(|group| !group.members.contains(&own))
            };
            let lost = names.all().filter(|placed| is_lost(placed.group));
            lost.map(|placed| format!("{} of account {}", placed.config.name, placed.account))
                .collect()
        })
    }
}
