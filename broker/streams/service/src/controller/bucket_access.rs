//! Keeps the groups with tiered streams led by nodes that can use the bucket. A leader that cannot would stall the readers of remote
//! messages, and fill the disks of all replicas.
//!
//! A node is chosen only if its own probe has just succeeded, so an outage of the bucket itself moves no group.

use std::time::Duration;

use super::Controller;
use crate::machine::StreamState;
use crate::peers::{PeerRequest, PeerResponse};
use crate::replica_manager::replica::Replica;

/// Timeout for a peer's answer, which needs no request to the bucket.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

impl Controller {
    /// Whether the group's leader needs the bucket. The cluster has a marker only once it has uploaded.
    pub(super) fn needs_bucket(&self, replica: &Replica) -> bool {
        self.meta.with_tiers(|tiers| tiers.marker().is_some())
            && replica
                .machine
                .with(|view| view.streams().any(StreamState::uses_tier))
    }

    /// Picks the next leader of a group that needs the bucket: the `preferred` node, or any other if this one cannot use the bucket.
    pub(super) async fn leader_with_bucket(&self, replica: &Replica, preferred: Option<u64>) -> Option<u64> {
        let peers = self.peers.as_ref()?;
        let mut candidates = Vec::from_iter(preferred);
        if !replica.readers.tier().has_working_bucket() {
            let voters = replica.group.members().voters.into_iter();
            candidates.extend(
                voters.filter(|id| Some(*id) != preferred && self.can_take_over(&replica.group, *id)),
            );
        }
        for node in candidates {
            let answer = peers.request::<u64>(node, &PeerRequest::ConfirmBucket);
            if let Ok(PeerResponse::Done(1)) = tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
                return Some(node);
            }
        }
        None
    }
}
