//! The data groups that this node knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::lane::{Entrance, Lane};
use crate::proposer::Leader;

/// The ingress of every known data group, and this node's replicas. Lookups take no lock.
#[derive(Default)]
pub(crate) struct Lanes {
    here: ArcSwap<BTreeMap<u32, Arc<Lane>>>,
    /// Includes the groups without a local replica.
    entrances: ArcSwap<BTreeMap<u32, Arc<Entrance>>>,
    /// The engine and proposer tasks, by group. Engines are stopped before proposers.
    engines: Tasks,
    proposers: Tasks,
}

type Tasks = Mutex<BTreeMap<u32, JoinHandle<()>>>;

impl Lanes {
    pub(crate) fn get(&self, number: u32) -> Option<Arc<Lane>> {
        self.here.load().get(&number).cloned()
    }

    /// Returns the local replicas, ordered by group number.
    pub(crate) fn all(&self) -> Vec<Arc<Lane>> {
        self.here.load().values().cloned().collect()
    }

    pub(crate) fn any(&self, look: impl Fn(&Lane) -> bool) -> bool {
        self.here.load().values().any(|lane| look(lane))
    }

    pub(crate) fn knows(&self, number: u32) -> bool {
        self.entrances.load().contains_key(&number)
    }

    /// Returns the numbers of all known groups.
    pub(crate) fn known(&self) -> Vec<u32> {
        self.entrances.load().keys().copied().collect()
    }

    /// Returns a group's ingress, whether or not it has a local replica.
    pub(crate) fn entrance(&self, number: u32) -> Option<Arc<Entrance>> {
        self.entrances.load().get(&number).cloned()
    }

    pub(crate) fn leader(&self, number: u32) -> Leader {
        let entrances = self.entrances.load();
        entrances
            .get(&number)
            .map_or(Leader::Nobody, |entrance| entrance.way.leader())
    }

    /// Waits until the group has a leader. Returns at once if the group is unknown.
    pub(crate) async fn wait_for_leader(&self, number: u32) {
        if let Some(entrance) = self.entrance(number) {
            entrance.way.wait_for_leader().await;
        }
    }

    /// Registers a group's ingress and proposer task.
    pub(crate) fn enter(&self, number: u32, entrance: &Arc<Entrance>, proposer: JoinHandle<()>) {
        self.entrances
            .rcu(|known| with(known, number, Some(Arc::clone(entrance))));
        put(&self.proposers, number, proposer);
    }

    /// Registers a local replica of a group that already has an ingress.
    pub(crate) fn add(&self, lane: &Arc<Lane>, engine: JoinHandle<()>) {
        self.here
            .rcu(|lanes| with(lanes, lane.number(), Some(Arc::clone(lane))));
        put(&self.engines, lane.number(), engine);
    }

    /// Removes the local replica, waiting until its engine has stopped. Publishes are then forwarded to other nodes.
    pub(crate) async fn remove(&self, lane: &Lane) {
        lane.desk.close();
        lane.heights.close();
        join(&self.engines, Some(lane.number())).await;
        lane.way.set_replica(None);
        lane.way.counters.store(None);
        self.here.rcu(|lanes| with(lanes, lane.number(), None));
    }

    /// Removes a deleted group's ingress, after its proposer has exited.
    pub(crate) async fn leave(&self, number: u32) {
        if let Some(entrance) = self.entrance(number) {
            entrance.door.close();
        }
        join(&self.proposers, Some(number)).await;
        self.entrances.rcu(|known| with(known, number, None));
    }

    /// Stops all engines and proposers, after accepted commands have completed.
    pub(crate) async fn close(&self) {
        for lane in self.all() {
            lane.desk.close();
            lane.heights.close();
        }
        join(&self.engines, None).await;
        for entrance in self.entrances.load().values() {
            entrance.door.close();
        }
        join(&self.proposers, None).await;
    }
}

/// Returns a copy of the map with the entry for `number` set or removed.
fn with<T>(map: &BTreeMap<u32, Arc<T>>, number: u32, value: Option<Arc<T>>) -> BTreeMap<u32, Arc<T>> {
    let mut map = map.clone();
    match value {
        Some(value) => drop(map.insert(number, value)),
        None => drop(map.remove(&number)),
    }
    map
}

fn put(tasks: &Tasks, number: u32, task: JoinHandle<()>) {
    let mut tasks = tasks.lock();
    tasks.insert(number, task);
}

/// Waits for the task of one group, or for all.
async fn join(tasks: &Tasks, number: Option<u32>) {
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
