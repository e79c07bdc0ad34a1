//! Tracks a replica's role and the group's leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, TokioInstant};
use tokio::sync::watch;

use crate::peer::GroupNetwork;
use crate::shared::Shared;
use crate::suppression::HeartbeatSuppressor;
use crate::types::{NodeId, Raft};

/// A leader without a quorum acknowledgement for this long no longer counts as the leader, because another may have been
/// elected.
pub const QUORUM_TIMEOUT: Duration = Duration::from_millis(1100);
/// Minimum delay before checking the quorum again.
const RECHECK_DELAY: Duration = Duration::from_millis(100);

/// A replica's view of its group's leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The current leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    pub term: u64,
    /// This node is the leader, has applied everything that earlier leaders committed, and recently heard from a quorum.
    pub leads: bool,
}

/// Keeps `role` up to date until the group stops.
pub async fn track_role(raft: Raft, shared: Arc<Shared>, network: GroupNetwork, role: watch::Sender<Role>) {
    let mut server = raft.server_metrics();
    let mut suppressor = HeartbeatSuppressor::new(raft.clone(), shared.clone(), network);
    loop {
        // Subscribe before reading the role, so that no change is missed.
        let applied = shared.applied_leader_changed();
        let _ = server.borrow_and_update();
        let (latest, recheck_in) = current(&raft, &shared);
        let recheck_in = recheck_in.or(suppressor.check().then_some(RECHECK_DELAY));
        role.send_if_modified(|role| std::mem::replace(role, latest) != latest);
        let has_stopped = tokio::select! {
            changed = server.changed() => changed.is_err(),
            () = applied => false,
            () = tokio::time::sleep(recheck_in.unwrap_or_default()), if recheck_in.is_some() => false,
        };
        if has_stopped {
            role.send_replace(Role::default());
            return;
        }
    }
}

/// Returns the current role, and the delay after which it must be rechecked even without a notification.
pub fn current(raft: &Raft, shared: &Shared) -> (Role, Option<Duration>) {
    let node_id = *raft.node_id();
    // Use the server metrics, which [`track`] watches. The other metrics may lag behind them.
    let server = raft.server_metrics();
    let server = server.borrow_watched();
    let term = server.vote.leader_id.term;
    let leads = server.state.is_leader() && shared.applied_leader() == Some((term, node_id));
    let mut role = Role {
        leader: server.current_leader,
        term,
        leads,
    };
    let is_sole_voter = server.membership_config.voter_ids().all(|voter| voter == node_id);
    if !leads || is_sole_voter {
        return (role, None);
    }
    let acked = raft.metrics().borrow_watched().last_quorum_acked;
    let since_ack = acked.map_or(QUORUM_TIMEOUT, |acked| TokioInstant::now() - *acked);
    role.leads = since_ack < QUORUM_TIMEOUT;
    (
        role,
        Some(QUORUM_TIMEOUT.saturating_sub(since_ack).max(RECHECK_DELAY)),
    )
}
