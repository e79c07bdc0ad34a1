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
const HOPELESS: Duration = Duration::from_secs(3);

/// A replica's heartbeat suppression state. It has an effect only on a leader.
pub struct Voice {
    raft: Raft,
    shared: Arc<Shared>,
    network: GroupNetwork,
    /// The time since which this node has been the leader and connected to a quorum.
    since: Option<TokioInstant>,
    is_silent: bool,
}

impl Voice {
    pub fn new(raft: Raft, shared: Arc<Shared>, network: GroupNetwork) -> Voice {
        Voice {
            raft,
            shared,
            network,
            since: None,
            is_silent: false,
        }
    }

    /// Pauses or resumes heartbeats as needed. Returns `true` if the caller should check again soon.
    pub fn check(&mut self) -> bool {
        let now = TokioInstant::now();
        let leads = self.leads_majority();
        self.since = leads.then(|| self.since.unwrap_or(now));
        let answered = self.raft.metrics().borrow_watched().last_quorum_acked;
        let signs = [
            self.since,
            answered.map(|at| *at),
            self.shared.followers.waits_for_disk(),
        ];
        let unheard = match signs.into_iter().flatten().max() {
            Some(last) if leads => now - last,
            _ => Duration::ZERO,
        };
        let is_silent = unheard.as_millis() / HOPELESS.as_millis() % 2 == 1;
        if leads || self.is_silent {
            self.raft.runtime_config().heartbeat(!is_silent);
        }
        self.is_silent = is_silent;
        leads
    }

    /// Whether this node leads a group with other voters and is connected to a majority.
    fn leads_majority(&self) -> bool {
        let Some(network) = &self.network.network else {
            return false;
        };
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let own = self.network.node_id;
        let (mut voters, mut connected) = (0, 0);
        for id in server.membership_config.voter_ids() {
            voters += 1;
            connected += usize::from(id == own || network.transport.is_connected(id, Service::Beat));
        }
        server.state.is_leader() && voters > 1 && connected * 2 > voters
    }
}
