//! Detects groups that cannot commit.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_storage::GroupId;
use mainstem_transport::Service;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use crate::inbound::Member;
use crate::network::Network;
use crate::role;

/// Much longer than an election.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The commit index of each blocked group, and the time since which it has not advanced.
#[derive(Default)]
pub struct StallDetector(BTreeMap<GroupId, (u64, Instant)>);

impl StallDetector {
    pub fn check(&mut self, network: &Network) {
        let before = std::mem::take(&mut self.0);
        for (group, member) in network.members().iter() {
            let committed = member.shared.committed();
            let unchanged = before.get(group).filter(|(index, _)| *index == committed);
            let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
            let reason = blocking_reason(network, *group, member);
            if reason.is_some() {
                self.0.insert(*group, (committed, since));
            }
            let reason = reason.filter(|_| since.elapsed() >= STALL_TIMEOUT);
            match (
                member.shared.is_stalled.swap(reason.is_some(), Ordering::Relaxed),
                reason,
            ) {
                (false, Some(reason)) => {
                    tracing::warn!(group = group.0, "Raft group cannot commit: {reason}")
                }
                (true, None) => tracing::info!(group = group.0, "Raft group is no longer stalled"),
                _ => {}
            }
        }
    }
}

/// Returns the reason that the group cannot commit right now, as far as this replica can tell.
fn blocking_reason(network: &Network, group: GroupId, member: &Member) -> Option<&'static str> {
    let own_id = *member.raft.node_id();
    let membership = member
        .raft
        .server_metrics()
        .borrow_watched()
        .membership_config
        .clone();
    membership.voter_ids().find(|id| *id == own_id)?;
    let (role, _) = role::current(&member.raft, &member.shared);
    match role.leader {
        None => Some("it has no leader"),
        Some(leader) if leader != own_id => {
            (!network.transport.is_connected(leader, Service::Beat)).then_some("its leader is unreachable")
        }
        Some(_) if !role.leads => Some("it has lost its quorum"),
        Some(_) => (member.log.store().bounds(group).next > member.shared.committed())
            .then_some("no quorum has stored the latest entries; check the links and disks"),
    }
}
