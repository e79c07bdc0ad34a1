//! Tracks the cluster's nodes and their addresses, from discovery and from the replicated membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_cluster::Cluster;
use mainstem_config::options::ClusterOptions;
use mainstem_transport::{NodeId, Transport};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

/// Keeps the peer lists of the transport and the live links up to date.
pub(in crate::start) struct Members {
    own_id: NodeId,
    transport: Arc<Transport>,
    live: Arc<Cluster>,
    peers_state: Mutex<PeerAddresses>,
    /// Notified when discovery reports the reachable nodes.
    reachable_changed: Notify,
    /// The other members, to be saved for the next start.
    to_save: watch::Sender<BTreeMap<NodeId, String>>,
    /// The highest ID of this node and its peers.
    highest_id: watch::Sender<NodeId>,
}

#[derive(Default)]
struct PeerAddresses {
    /// Reachable nodes, with the address at which each was reached.
    reachable: BTreeMap<NodeId, String>,
    /// Cluster members, with their last known addresses.
    members: BTreeMap<NodeId, String>,
    /// Set after a cluster rename until a known member is reached under the new name. Until then, other reachable nodes may
    /// belong to a different cluster.
    is_renamed: bool,
    /// This node was removed from the cluster.
    is_removed: bool,
}

impl Members {
    /// `saved` holds the other members' addresses from the previous run.
    pub(super) fn new(
        transport: &Arc<Transport>,
        live: &Arc<Cluster>,
        saved: BTreeMap<NodeId, String>,
        is_renamed: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            own_id: transport.node_id(),
            transport: Arc::clone(transport),
            live: Arc::clone(live),
            reachable_changed: Notify::new(),
            to_save: watch::Sender::new(saved.clone()),
            highest_id: watch::Sender::new(saved.keys().copied().fold(transport.node_id(), NodeId::max)),
            peers_state: Mutex::new(PeerAddresses {
                // A node without peers has no member to wait for.
                is_renamed: is_renamed && !saved.is_empty(),
                members: saved,
                ..PeerAddresses::default()
            }),
        })
    }

    /// Subscribes to changes of the other members and their addresses.
    pub(super) fn subscribe(&self) -> watch::Receiver<BTreeMap<NodeId, String>> {
        self.to_save.subscribe()
    }

    /// Subscribes to the highest node ID, on which all nodes agree once they know each other.
    pub(super) fn highest_id(&self) -> watch::Receiver<NodeId> {
        self.highest_id.subscribe()
    }

    /// Returns the other members and their last known addresses.
    pub(super) fn last_known(&self) -> BTreeMap<NodeId, String> {
        self.to_save.borrow().clone()
    }

    /// Returns the addresses to probe: those configured, and the other members' last known ones.
    pub(super) fn addresses(&self, options: &ClusterOptions) -> Vec<String> {
        let mut addresses: BTreeSet<String> = options.peers.iter().cloned().collect();
        addresses.extend(self.last_known().into_values());
        addresses.into_iter().collect()
    }

    /// Waits until a known member confirms that the renamed cluster is the same cluster.
    pub(super) async fn wait_for_rename_confirmation(&self) {
        while self.lock().is_renamed {
            self.reachable_changed.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, PeerAddresses> {
        self.peers_state.lock()
    }

    /// Records the result of a startup probe, unless reachable nodes are already known, since discovery has better information.
    pub(super) fn set_initial_reachable(&self, seen: BTreeMap<NodeId, String>) {
        if self.lock().reachable.is_empty() {
            self.set_reachable(seen);
        }
    }

    pub(super) fn set_reachable(&self, seen: BTreeMap<NodeId, String>) {
        let mut peers_state = self.lock();
        peers_state.set_reachable(seen);
        self.reachable_changed.notify_one();
        self.publish(&peers_state);
    }

    /// Whether the links to all reachable nodes are up.
    pub(super) fn are_linked(&self) -> bool {
        let peers_state = self.lock();
        let mut others = peers_state.reachable.keys().filter(|id| **id != self.own_id);
        others.all(|id| self.live.is_linked(*id))
    }

    /// Applies the replicated membership, which has each node's self-reported address.
    pub(super) fn set_membership(&self, recorded: &BTreeMap<NodeId, String>) {
        let mut peers_state = self.lock();
        peers_state.set_membership(recorded);
        self.publish(&peers_state);
    }

    /// Closes the live links for good, because this node was removed. The peers then do not count as down.
    pub(super) fn close_links(&self) {
        let mut peers_state = self.lock();
        peers_state.is_removed = true;
        self.publish(&peers_state);
    }

    fn publish(&self, peers_state: &PeerAddresses) {
        let mut peers = peers_state.peers();
        // Discovery also finds removed nodes, and remembers them for a while.
        peers.retain(|id, _| *id != self.own_id && !self.transport.is_removed(*id));
        self.transport.set_peers(peers.clone());
        let highest = peers.keys().copied().fold(self.own_id, NodeId::max);
        self.highest_id
            .send_if_modified(|id| std::mem::replace(id, highest) != highest);
        if peers_state.is_removed {
            peers.clear();
        }
        self.live.set_peers(peers);
        let mut members = peers_state.members.clone();
        members.remove(&self.own_id);
        self.to_save.send_if_modified(|to_save| {
            let has_changed = *to_save != members;
            *to_save = members;
            has_changed
        });
    }
}

impl PeerAddresses {
    fn set_reachable(&mut self, reachable: BTreeMap<NodeId, String>) {
        self.is_renamed &= !reachable.keys().any(|id| self.members.contains_key(id));
        self.reachable = if self.is_renamed {
            BTreeMap::new()
        } else {
            reachable
        };
        for (id, address) in &mut self.members {
            if let Some(reachable) = self.reachable.get(id) {
                address.clone_from(reachable);
            }
        }
    }

    fn set_membership(&mut self, recorded: &BTreeMap<NodeId, String>) {
        // A node that has restarted without data does not know the membership yet.
        if recorded.is_empty() {
            return;
        }
        // Prefer the address at which a node was reached: its self-reported name may not resolve for others.
        let with_address = |(id, reported): (&NodeId, &String)| {
            let reached = self.reachable.get(id).or_else(|| self.members.get(id));
            (*id, reached.unwrap_or(reported).clone())
        };
        self.members = recorded.iter().map(with_address).collect();
    }

    fn peers(&self) -> BTreeMap<NodeId, String> {
        let mut peers = self.members.clone();
        peers.extend(self.reachable.clone());
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_rename_unknown_nodes_are_ignored_until_a_member_is_seen() {
        let members = address_map(&[(1, "one:1"), (2, "two:1")]);
        let mut peers_state = PeerAddresses {
            members: members.clone(),
            is_renamed: true,
            ..PeerAddresses::default()
        };
        peers_state.set_reachable(address_map(&[(8, "eight:1"), (9, "nine:1")]));
        assert_eq!(peers_state.peers(), members, "they may be of another cluster");
        peers_state.set_reachable(address_map(&[(2, "two:2"), (9, "nine:1")]));
        assert_eq!(
            peers_state.peers(),
            address_map(&[(1, "one:1"), (2, "two:2"), (9, "nine:1")])
        );
        peers_state.set_reachable(address_map(&[(9, "nine:1")]));
        assert_eq!(peers_state.peers().len(), 3);
    }

    fn address_map(entries: &[(NodeId, &str)]) -> BTreeMap<NodeId, String> {
        entries.iter().map(|(id, at)| (*id, (*at).to_owned())).collect()
    }

    #[test]
    fn observed_address_overrides_reported_address() {
        let mut peers_state = PeerAddresses::default();
        let recorded = address_map(&[(1, "one:1"), (2, "two:1")]);
        peers_state.set_membership(&recorded);
        assert_eq!(peers_state.peers(), recorded);
        peers_state.set_reachable(address_map(&[(2, "10.0.0.2:1"), (9, "10.0.0.9:1")]));
        let reached = address_map(&[(1, "one:1"), (2, "10.0.0.2:1"), (9, "10.0.0.9:1")]);
        assert_eq!(peers_state.peers(), reached);
        peers_state.set_membership(&recorded);
        assert_eq!(peers_state.peers(), reached);
        // An unreachable member keeps its last address, and unreachable non-members are forgotten.
        peers_state.set_reachable(address_map(&[]));
        assert_eq!(
            peers_state.peers(),
            address_map(&[(1, "one:1"), (2, "10.0.0.2:1")])
        );
        peers_state.set_membership(&address_map(&[(1, "one:1")]));
        assert_eq!(peers_state.peers(), address_map(&[(1, "one:1")]));
        peers_state.set_membership(&address_map(&[]));
        assert_eq!(peers_state.peers(), address_map(&[(1, "one:1")]));
    }
}
