//! The groups that hold streams and cannot serve them, as far as this node can tell.

use std::collections::BTreeMap;

use super::groups::{Member, format_group_name};
use crate::Cluster;

/// Maximum stream names listed across all unavailable groups.
const MAX_LISTED_STREAMS: usize = 100;

/// A group whose streams are unavailable. It may have no replica on any node that is still running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnavailableGroup {
    pub name: Box<str>,
    pub members: Vec<Member>,
    pub stream_count: usize,
    /// The account and name of the group's streams. The list may be truncated.
    pub streams: Vec<(String, String)>,
}

impl Cluster<'_> {
    /// Returns the groups with streams whose local replica has no leader or cannot commit. A group with no local replica is
    /// included if no majority of its members is connected. Reads only local state, so it works without a quorum.
    pub fn unavailable_groups(self) -> Vec<UnavailableGroup> {
        let Some(peers) = &self.streams.peers else {
            return Vec::new();
        };
        let local: BTreeMap<_, _> = self.groups().into_iter().map(|group| (group.id, group)).collect();
        let usage = self.group_usage();
        let mut unavailable = BTreeMap::new();
        self.streams.meta.with_members(|nodes| {
            for (id, used) in usage {
                let Some(record) = nodes.group(id) else { continue };
                let member = |node: &u64| Member {
                    node: *node,
                    name: nodes
                        .node(*node)
                        .map(|node| node.name.clone())
                        .unwrap_or_default(),
                    is_voter: true,
                    is_connected: *node == peers.node_id() || peers.is_connected(*node),
                    lag: None,
                };
                let members: Vec<_> = record.members.iter().map(member).collect();
                let is_available = match local.get(&id) {
                    Some(group) => group.leader.is_some() && !group.is_stalled,
                    None => 2 * members.iter().filter(|member| member.is_connected).count() > members.len(),
                };
                if !is_available {
                    // Prefer the local replica's name for the group, derived from its voters, so that operators see one name.
                    let with_voters = local.get(&id).filter(|group| !group.members.is_empty());
                    let name = with_voters.map_or_else(
                        || format_group_name(id, record.durability, members.len()),
                        |group| group.name.clone(),
                    );
                    let group = UnavailableGroup {
                        name,
                        members,
                        stream_count: used.streams,
                        streams: Vec::new(),
                    };
                    unavailable.insert(id, group);
                }
            }
        });
        let mut listed = 0;
        self.streams.meta.with(|catalog| {
            for record in catalog.all() {
                if listed < MAX_LISTED_STREAMS
                    && let Some(group) = unavailable.get_mut(&record.group)
                {
                    group
                        .streams
                        .push((record.account.to_string(), record.config.name.to_string()));
                    listed += 1;
                }
            }
        });
        unavailable.into_values().collect()
    }

    /// Whether this node's disk has left a write pending for seconds, and has not kept up since.
    pub fn is_disk_stalled(self) -> bool {
        self.streams.groups.is_disk_stalled()
    }

    /// Returns the local groups that have committed entries and have applied none for seconds. It never waits for them, unlike
    /// calls that read their state.
    pub fn apply_stalled_groups(self) -> Vec<u32> {
        self.streams
            .groups
            .apply_stalled()
            .iter()
            .map(|group| group.0)
            .collect()
    }
}
