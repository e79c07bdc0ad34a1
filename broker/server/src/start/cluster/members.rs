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
    own: NodeId,
    transport: Arc<Transport>,
    live: Arc<Cluster>,
    known: Mutex<Known>,
    /// Notified when discovery reports the reachable nodes.
    met: Notify,
    /// The other members, to be saved for the next start.
    kept: watch::Sender<BTreeMap<NodeId, String>>,
}

#[derive(Default)]
struct Known {
    /// Reachable nodes, with the address at which each was reached.
    seen: BTreeMap<NodeId, String>,
    /// Cluster members, with their last known addresses.
    members: BTreeMap<NodeId, String>,
    /// Set after a cluster rename until a known member is reached under the new name. Until then, other reachable nodes may
    /// belong to a different cluster.
    is_renamed: bool,
}

impl Members {
    /// `saved` holds the other members' addresses from the previous run.
    pub(super) fn new(
        transport: &Arc<Transport>,
        live: &Arc<Cluster>,
        remembered: BTreeMap<NodeId, String>,
        is_renamed: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            own: transport.node_id(),
            transport: Arc::clone(transport),
            live: Arc::clone(live),
            met: Notify::new(),
            kept: watch::Sender::new(remembered.clone()),
            known: Mutex::new(Known {
                // A node without peers has no member to wait for.
                is_renamed: is_renamed && !remembered.is_empty(),
                members: remembered,
                ..Known::default()
            }),
        })
    }

    /// Subscribes to changes of the other members and their addresses.
    pub(super) fn to_remember(&self) -> watch::Receiver<BTreeMap<NodeId, String>> {
        self.kept.subscribe()
    }

    /// Returns the other members and their last known addresses.
    pub(super) fn remembered(&self) -> BTreeMap<NodeId, String> {
        self.kept.borrow().clone()
    }

    /// Returns the addresses to probe: those configured, and the other members' last known ones.
    pub(super) fn addresses(&self, options: &ClusterOptions) -> Vec<String> {
        let mut addresses: BTreeSet<String> = options.peers.iter().cloned().collect();
        addresses.extend(self.remembered().into_values());
        addresses.into_iter().collect()
    }

    /// Waits until a known member confirms that the renamed cluster is the same cluster.
    pub(super) async fn are_the_same(&self) {
        while self.lock().is_renamed {
            self.met.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    /// Records the result of a startup probe, unless reachable nodes are already known, since discovery has better information.
    pub(super) fn see_first(&self, seen: BTreeMap<NodeId, String>) {
        if self.lock().seen.is_empty() {
            self.set_seen(seen);
        }
    }

    pub(super) fn set_seen(&self, seen: BTreeMap<NodeId, String>) {
        let mut known = self.lock();
        known.set_seen(seen);
        self.met.notify_one();
        self.tell(&known);
    }

    /// Whether the links to all reachable nodes are up.
    pub(super) fn are_linked(&self) -> bool {
        let known = self.lock();
        let mut others = known.seen.keys().filter(|id| **id != self.own);
        others.all(|id| self.live.is_linked(*id))
    }

    /// Applies the replicated membership, which has each node's self-reported address.
    pub(super) fn set_recorded(&self, recorded: &BTreeMap<NodeId, String>) {
        let mut known = self.lock();
        known.set_recorded(recorded);
        self.tell(&known);
    }

    fn tell(&self, known: &Known) {
        let mut peers = known.peers();
        peers.remove(&self.own);
        self.transport.set_peers(peers.clone());
        self.live.set_peers(peers);
        let mut members = known.members.clone();
        members.remove(&self.own);
        self.kept.send_if_modified(|kept| {
            let is_other = *kept != members;
            *kept = members;
            is_other
        });
    }
}

impl Known {
    fn set_seen(&mut self, seen: BTreeMap<NodeId, String>) {
        self.is_renamed &= !seen.keys().any(|id| self.members.contains_key(id));
        self.seen = if self.is_renamed { BTreeMap::new() } else { seen };
        for (id, address) in &mut self.members {
            if let Some(seen) = self.seen.get(id) {
                address.clone_from(seen);
            }
        }
    }

    fn set_recorded(&mut self, recorded: &BTreeMap<NodeId, String>) {
        // A node that has restarted without data does not know the membership yet.
        if recorded.is_empty() {
            return;
        }
        // Prefer the address at which a node was reached: its self-reported name may not resolve for others.
        let place = |(id, said): (&NodeId, &String)| {
            let reached = self.seen.get(id).or_else(|| self.members.get(id));
            (*id, reached.unwrap_or(said).clone())
        };
        self.members = recorded.iter().map(place).collect();
    }

    fn peers(&self) -> BTreeMap<NodeId, String> {
        let mut peers = self.members.clone();
        peers.extend(self.seen.clone());
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_a_new_name_others_wait_for_members() {
        let members = places(&[(1, "one:1"), (2, "two:1")]);
        let mut known = Known {
            members: members.clone(),
            is_renamed: true,
            ..Known::default()
        };
        known.set_seen(places(&[(8, "eight:1"), (9, "nine:1")]));
        assert_eq!(known.peers(), members, "they may be of another cluster");
        known.set_seen(places(&[(2, "two:2"), (9, "nine:1")]));
        assert_eq!(
            known.peers(),
            places(&[(1, "one:1"), (2, "two:2"), (9, "nine:1")])
        );
        known.set_seen(places(&[(9, "nine:1")]));
        assert_eq!(known.peers().len(), 3);
    }

    fn places(of: &[(NodeId, &str)]) -> BTreeMap<NodeId, String> {
        of.iter().map(|(id, at)| (*id, (*at).to_owned())).collect()
    }

    #[test]
    fn where_a_node_was_reached_counts_more_than_what_it_says() {
        let mut known = Known::default();
        let recorded = places(&[(1, "one:1"), (2, "two:1")]);
        known.set_recorded(&recorded);
        assert_eq!(known.peers(), recorded);
        known.set_seen(places(&[(2, "10.0.0.2:1"), (9, "10.0.0.9:1")]));
        let reached = places(&[(1, "one:1"), (2, "10.0.0.2:1"), (9, "10.0.0.9:1")]);
        assert_eq!(known.peers(), reached);
        known.set_recorded(&recorded);
        assert_eq!(known.peers(), reached);
        // An unreachable member keeps its last address, and unreachable non-members are forgotten.
        known.set_seen(places(&[]));
        assert_eq!(known.peers(), places(&[(1, "one:1"), (2, "10.0.0.2:1")]));
        known.set_recorded(&places(&[(1, "one:1")]));
        assert_eq!(known.peers(), places(&[(1, "one:1")]));
        known.set_recorded(&places(&[]));
        assert_eq!(known.peers(), places(&[(1, "one:1")]));
    }
}
