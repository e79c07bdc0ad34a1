//! Stand-ins for memory groups that wait for an offline node.
//!
//! A restarted in-memory replica has lost its vote and its log. While another member is offline, the rest cannot prove that they
//! have every committed entry, so the group has no leader although most of its nodes run. Its streams wait for the offline node.
//! New streams go to a new group, which has nothing to recover. Such a stand-in is removed once it is no longer used.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::select_all;
use mainstem_storage::Durability;
use tokio::time::{Instant, sleep, timeout};

use super::Controller;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::{GroupRecord, Members, MetaCommand};
use crate::peers::{PeerRequest, PeerResponse};

/// How long a group has to confirm a leader. It covers an election, so that a new stand-in does not get one of its own.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// How long a redundant group stays empty before it is removed. A new group is empty until its first stream is recorded.
const REMOVAL_DELAY: Duration = Duration::from_secs(60);

/// The metadata leader's record of when it first found each redundant group empty.
#[derive(Default)]
pub(super) struct UnusedGroups(BTreeMap<u32, Instant>);

/// Returns the replicated memory groups whose nodes share another one. The oldest group of these nodes is not redundant or,
/// while one of them is offline, the newest.
fn redundant_groups(members: &Members, is_online: impl Fn(u64) -> bool) -> Vec<u32> {
    let mut kept: BTreeMap<(usize, &BTreeSet<u64>), u32> = BTreeMap::new();
    let mut redundant = Vec::new();
    for group in members.groups() {
        if group.durability != Durability::Memory || group.replicas == 1 {
            continue;
        }
        let kept_id = kept.entry((group.replicas, &group.members)).or_insert(group.id);
        if *kept_id == group.id {
            continue;
        }
        if group.members.iter().all(|node| is_online(*node)) {
            redundant.push(group.id);
        } else {
            redundant.push(std::mem::replace(kept_id, group.id));
        }
    }
    redundant
}

impl Controller {
    /// Picks the group for a memory stream: the first of `candidates` if all its members are online, and otherwise one that has a
    /// leader. If none has, adds a stand-in. Fails with [`Error::NotAvailable`] if another request adds a group meanwhile.
    pub(super) async fn working_memory_group(
        &self,
        config: &StreamConfig,
        candidates: &[u32],
    ) -> Result<u32, Error> {
        let (records, next_id) = self.meta.with_members(|members| {
            let records = candidates.iter().filter_map(|id| members.group(*id).cloned());
            (Vec::from_iter(records), members.next_group())
        });
        let best = records.first().ok_or(Error::NotAvailable)?;
        if best.members.iter().all(|node| self.is_online(*node)) {
            return Ok(best.id);
        }
        let nodes = self.nodes_for(config)?;
        if nodes.iter().filter(|node| self.is_online(**node)).count() * 2 <= nodes.len() {
            // A stand-in would have no quorum either.
            return Ok(best.id);
        }
        let mut probes = Vec::new();
        for group in &records {
            for node in &group.members {
                probes.push(Box::pin(self.until_led_by(group.id, *node)));
            }
        }
        if let Ok((group, ..)) = timeout(PROBE_TIMEOUT, select_all(probes)).await {
            return Ok(group);
        }
        let stand_in = GroupRecord::new(next_id, Durability::Memory, nodes);
        self.change_metadata(&MetaCommand::AddGroup(stand_in)).await?;
        tracing::warn!(
            group = next_id,
            waiting = ?candidates,
            "added a group for new memory streams: the others have no leader while a node is offline"
        );
        Ok(next_id)
    }

    /// Returns `group` once a quorum has confirmed `node` as its leader. The leader that this node knows may have lost its quorum.
    async fn until_led_by(&self, group: u32, node: u64) -> u32 {
        loop {
            // Only a confirmed leader answers a membership query.
            let response = match (&self.peers, self.service()) {
                (Some(peers), _) if node != self.node_id() => {
                    peers.request(node, &PeerRequest::IsMember { group }).await
                }
                (_, Ok(service)) => service.handle_membership_query(group, node).await,
                (_, Err(_)) => PeerResponse::NotLeader,
            };
            if matches!(response, PeerResponse::Done(_)) {
                return group;
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Removes the redundant memory groups that have been empty for [`REMOVAL_DELAY`].
    pub(super) async fn remove_unused_groups(&self, unused: &mut UnusedGroups) -> Result<(), Error> {
        let empty = self.meta.with_all(|catalog, members| {
            let mut groups = redundant_groups(members, |node| self.is_online(node));
            groups.retain(|group| catalog.group_totals(*group).streams == 0);
            groups
        });
        unused.0.retain(|group, _| empty.contains(group));
        for group in empty {
            if unused.0.entry(group).or_insert_with(Instant::now).elapsed() >= REMOVAL_DELAY {
                // The removal is refused while a stream moves to the group. The delay then starts again.
                unused.0.remove(&group);
                self.change_metadata(&MetaCommand::RemoveGroup { group }).await?;
                tracing::info!(group, "removed an unused memory group");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_set_of_nodes_keeps_its_oldest_memory_group_or_in_an_outage_its_newest() {
        let mut members = Members::default();
        for id in [16, 17, 18] {
            members.put_group(GroupRecord::new(id, Durability::Memory, [1, 2, 3].into()));
        }
        members.put_group(GroupRecord::new(19, Durability::Memory, [2, 3, 4].into()));
        members.put_group(GroupRecord::new(20, Durability::Synced, [1, 2, 3].into()));
        assert_eq!(redundant_groups(&members, |_| true), [17, 18]);
        assert_eq!(redundant_groups(&members, |node| node != 3), [16, 17]);
    }
}
