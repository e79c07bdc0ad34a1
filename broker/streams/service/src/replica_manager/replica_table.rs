//! The data groups that this node knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::replica::{GroupIngress, Replica};
use crate::proposer::Leader;

/// The ingress of every known data group, and this node's replicas. Lookups take no lock.
#[derive(Default)]
pub(crate) struct Replicas {
    local: ArcSwap<BTreeMap<u32, Arc<Replica>>>,
    /// Includes the groups without a local replica.
    ingresses: ArcSwap<BTreeMap<u32, Arc<GroupIngress>>>,
    /// The engine and proposer tasks, by group. Engines are stopped before proposers.
    engines: Tasks,
    proposers: Tasks,
}

type Tasks = Mutex<BTreeMap<u32, JoinHandle<()>>>;

impl Replicas {
    pub(crate) fn get(&self, number: u32) -> Option<Arc<Replica>> {
        self.local.load().get(&number).cloned()
    }

    /// Returns the local replicas, ordered by group number.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.local.load().values().cloned().collect()
    }

    pub(crate) fn any(&self, predicate: impl Fn(&Replica) -> bool) -> bool {
        self.local.load().values().any(|replica| predicate(replica))
    }

    pub(crate) fn knows(&self, number: u32) -> bool {
        self.ingresses.load().contains_key(&number)
    }

    /// Returns the numbers of all known groups.
    pub(crate) fn known_groups(&self) -> Vec<u32> {
        self.ingresses.load().keys().copied().collect()
    }

    /// Returns a group's ingress, whether or not it has a local replica.
    pub(crate) fn ingress(&self, number: u32) -> Option<Arc<GroupIngress>> {
        self.ingresses.load().get(&number).cloned()
    }

    pub(crate) fn leader(&self, number: u32) -> Leader {
        let ingresses = self.ingresses.load();
        ingresses
            .get(&number)
            .map_or(Leader::Unknown, |ingress| ingress.route.leader())
    }

    /// Waits until the group has a leader. Returns at once if the group is unknown.
    pub(crate) async fn wait_for_leader(&self, number: u32) {
        if let Some(ingress) = self.ingress(number) {
            ingress.route.wait_for_leader().await;
        }
    }

    /// Registers a group's ingress and proposer task.
    pub(crate) fn add_ingress(&self, number: u32, ingress: &Arc<GroupIngress>, proposer: JoinHandle<()>) {
        self.ingresses
            .rcu(|known_groups| with_entry(known_groups, number, Some(Arc::clone(ingress))));
        insert_task(&self.proposers, number, proposer);
    }

    /// Registers a local replica of a group that already has an ingress.
    pub(crate) fn add(&self, replica: &Arc<Replica>, engine: JoinHandle<()>) {
        self.local
            .rcu(|replicas| with_entry(replicas, replica.number(), Some(Arc::clone(replica))));
        insert_task(&self.engines, replica.number(), engine);
    }

    /// Removes the local replica, waiting until its engine has stopped. Publishes are then forwarded to other nodes.
    pub(crate) async fn remove(&self, replica: &Replica) {
        replica.inbox.close();
        replica.watermarks.close();
        join_tasks(&self.engines, Some(replica.number())).await;
        replica.route.set_replica(None);
        replica.route.state.store(None);
        self.local
            .rcu(|replicas| with_entry(replicas, replica.number(), None));
    }

    /// Removes a deleted group's ingress, after its proposer has exited.
    pub(crate) async fn remove_ingress(&self, number: u32) {
        if let Some(ingress) = self.ingress(number) {
            ingress.proposals.close();
        }
        join_tasks(&self.proposers, Some(number)).await;
        self.ingresses
            .rcu(|known_groups| with_entry(known_groups, number, None));
    }

    /// Stops all engines and proposers, after accepted commands have completed.
    pub(crate) async fn close(&self) {
        for replica in self.all() {
            replica.inbox.close();
            replica.watermarks.close();
        }
        join_tasks(&self.engines, None).await;
        for ingress in self.ingresses.load().values() {
            ingress.proposals.close();
        }
        join_tasks(&self.proposers, None).await;
    }
}

/// Returns a copy of the map with the entry for `number` set or removed.
fn with_entry<T>(map: &BTreeMap<u32, Arc<T>>, number: u32, value: Option<Arc<T>>) -> BTreeMap<u32, Arc<T>> {
    let mut map = map.clone();
    match value {
        Some(value) => drop(map.insert(number, value)),
        None => drop(map.remove(&number)),
    }
    map
}

fn insert_task(tasks: &Tasks, number: u32, task: JoinHandle<()>) {
    let mut tasks = tasks.lock();
    tasks.insert(number, task);
}

/// Waits for the task of one group, or for all.
async fn join_tasks(tasks: &Tasks, number: Option<u32>) {
    let ending: Vec<_> = {
        let mut tasks = tasks.lock();
        match number {
            Some(number) => tasks.remove(&number).into_iter().collect(),
            None => std::mem::take(&mut *tasks).into_values().collect(),
        }
    };
    for task in ending {
        // A task that panicked has ended too.
        let _ = task.await;
    }
}
