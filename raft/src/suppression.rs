//! Suppresses heartbeats when no quorum responds.
//!
//! Followers hold no election while they receive heartbeats, even if their responses arrive too late to count and the leader
//! cannot commit. So a leader that is connected to a quorum but gets no timely responses pauses its heartbeats. It does not
//! pause if the followers are waiting for their disks, because any other leader would have to wait too.

use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::Service;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, TokioInstant};

use crate::peer::GroupNetwork;
use crate::shared::Shared;
use crate::types::Raft;

/// After this long without a quorum acknowledgement, a leader pauses its heartbeats for the same time. It exceeds the stalls of
/// a busy machine, whereas openraft's `quorum_loss_probe_interval` would react within a second.
const SUPPRESSION_PERIOD: Duration = Duration::from_secs(3);

/// A replica's heartbeat suppression state. It has an effect only on a leader.
pub struct HeartbeatSuppressor {
    raft: Raft,
    shared: Arc<Shared>,
    network: GroupNetwork,
    /// The time since which this node has been the leader and connected to a quorum.
    connected_since: Option<TokioInstant>,
    is_suppressed: bool,
}

impl HeartbeatSuppressor {
    pub fn new(raft: Raft, shared: Arc<Shared>, network: GroupNetwork) -> HeartbeatSuppressor {
        HeartbeatSuppressor {
            raft,
            shared,
            network,
            connected_since: None,
            is_suppressed: false,
        }
    }

    /// Pauses or resumes heartbeats as needed. Returns `true` if the caller should check again soon.
    pub fn check(&mut self) -> bool {
        let now = TokioInstant::now();
        let leads = self.leads_connected_quorum();
        self.connected_since = leads.then(|| self.connected_since.unwrap_or(now));
        let quorum_acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        let last_activity = [
            self.connected_since,
            quorum_acked.map(|at| *at),
            self.shared.followers.last_disk_wait(),
        ];
        let unacked_for = match last_activity.into_iter().flatten().max() {
            Some(last) if leads => now - last,
            _ => Duration::ZERO,
        };
        let is_suppressed = unacked_for.as_millis() / SUPPRESSION_PERIOD.as_millis() % 2 == 1;
        let config = self.raft.runtime_config();
        // Setting the switch wakes the group's task, even if the value is the same.
        if (leads || self.is_suppressed) && config.is_heartbeat_enabled() == is_suppressed {
            config.heartbeat(!is_suppressed);
        }
        self.is_suppressed = is_suppressed;
        leads
    }

    /// Whether this node leads a group with other voters and is connected to a majority.
    fn leads_connected_quorum(&self) -> bool {
        let Some(network) = &self.network.network else {
            return false;
        };
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let own_id = self.network.node_id;
        let mut voters = 0;
        let mut connected = 0;
        for id in server.membership_config.voter_ids() {
            voters += 1;
            connected += usize::from(id == own_id || network.transport.is_connected(id, Service::Beat));
        }
        server.state.is_leader() && voters > 1 && connected * 2 > voters
    }
}
