//! Tracks a replica's role and the group's leader.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, TokioInstant};
use tokio::sync::watch;

use crate::peer::GroupNetwork;
use crate::shared::Shared;
use crate::types::{NodeId, Raft};
use crate::voice::Voice;

/// A leader without a quorum acknowledgement for this long no longer counts as the leader, because another may have been
/// elected.
pub const SILENCE: Duration = Duration::from_millis(1100);
/// Minimum delay before checking the quorum again.
const SOON: Duration = Duration::from_millis(100);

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
pub async fn follow(raft: Raft, shared: Arc<Shared>, network: GroupNetwork, role: watch::Sender<Role>) {
    let mut server = raft.server_metrics();
    let mut voice = Voice::new(raft.clone(), shared.clone(), network);
    loop {
        // Subscribe before reading the role, so that no change is missed.
        let applied = shared.leader_applied();
        let _ = server.borrow_and_update();
        let (now, check) = look(&raft, &shared);
        let check = check.or(voice.check().then_some(SOON));
        role.send_if_modified(|role| std::mem::replace(role, now) != now);
        let is_over = tokio::select! {
            changed = server.changed() => changed.is_err(),
            () = applied => false,
            () = tokio::time::sleep(check.unwrap_or_default()), if check.is_some() => false,
        };
        if is_over {
            role.send_replace(Role::default());
            return;
        }
    }
}

/// Returns the current role, and the delay after which it must be rechecked even without a notification.
pub fn look(raft: &Raft, shared: &Shared) -> (Role, Option<Duration>) {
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
    let is_alone = server.membership_config.voter_ids().all(|voter| voter == node_id);
    if !leads || is_alone {
        return (role, None);
    }
    let acked = raft.metrics().borrow_watched().last_quorum_acked;
    let silence = acked.map_or(SILENCE, |acked| TokioInstant::now() - *acked);
    role.leads = silence < SILENCE;
    (role, Some(SILENCE.saturating_sub(silence).max(SOON)))
}
