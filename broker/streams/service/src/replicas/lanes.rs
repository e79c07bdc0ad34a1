//! The data groups that this node knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::lane::{Entrance, Lane};
use crate::proposer::Leader;

/// All data groups. Readers take no lock.
#[derive(Default)]
pub(crate) struct Lanes {
    here: ArcSwap<BTreeMap<u32, Arc<Lane>>>,
    /// The ways into all of them.
    entrances: ArcSwap<BTreeMap<u32, Arc<Entrance>>>,
    /// Tasks that deliver, and tasks that propose: the first end before the second.
    engines: Tasks,
    proposers: Tasks,
}

type Tasks = Mutex<BTreeMap<u32, JoinHandle<()>>>;

impl Lanes {
    /// A group of which this node has a replica.
    pub(crate) fn get(&self, number: u32) -> Option<Arc<Lane>> {
        self.here.load().get(&number).cloned()
    }

    /// Those of which this node has replicas, in the order of their numbers.
    pub(crate) fn all(&self) -> Vec<Arc<Lane>> {
        self.here.load().values().cloned().collect()
    }

    pub(crate) fn any(&self, look: impl Fn(&Lane) -> bool) -> bool {
        self.here.load().values().any(|lane| look(lane))
    }

    pub(crate) fn knows(&self, number: u32) -> bool {
        self.entrances.load().contains_key(&number)
    }

    /// Their numbers.
    pub(crate) fn known(&self) -> Vec<u32> {
        self.entrances.load().keys().copied().collect()
    }

    /// The way into a group, wherever its replicas are.
    pub(crate) fn entrance(&self, number: u32) -> Option<Arc<Entrance>> {
        self.entrances.load().get(&number).cloned()
    }

    pub(crate) fn leader(&self, number: u32) -> Leader {
        let entrances = self.entrances.load();
        entrances
            .get(&number)
            .map_or(Leader::Nobody, |entrance| entrance.way.leader())
    }

    /// Returns when somebody leads the group.
    pub(crate) async fn wait_for_leader(&self, number: u32) {
        if let Some(entrance) = self.entrance(number) {
            entrance.way.wait_for_leader().await;
        }
    }

    /// There is a way into a group, and a task that proposes what comes in.
    pub(crate) fn enter(&self, number: u32, entrance: &Arc<Entrance>, proposer: JoinHandle<()>) {
        self.entrances
            .rcu(|known| with(known, number, Some(Arc::clone(entrance))));
        put(&self.proposers, number, proposer);
    }

    /// This node has a replica of a group that there is a way into.
    pub(crate) fn add(&self, lane: &Arc<Lane>, engine: JoinHandle<()>) {
        self.here
            .rcu(|lanes| with(lanes, lane.number(), Some(Arc::clone(lane))));
        put(&self.engines, lane.number(), engine);
    }

    /// This node gives its replica up. Returns when nothing is delivered from it any more; what is published goes to the
    /// other replicas from now on.
    pub(crate) async fn remove(&self, lane: &Lane) {
        lane.desk.close();
        lane.heights.close();
        join(&self.engines, Some(lane.number())).await;
        lane.way.set_replica(None);
        lane.way.counters.store(None);
        self.here.rcu(|lanes| with(lanes, lane.number(), None));
    }

    /// The group is gone.
    pub(crate) async fn leave(&self, number: u32) {
        if let Some(entrance) = self.entrance(number) {
            entrance.door.close();
        }
        join(&self.proposers, Some(number)).await;
        self.entrances.rcu(|known| with(known, number, None));
    }

    /// What was taken in is proposed and answered, and then nothing runs here any more.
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

/// The map with another value at a number, or none.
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
        // A task that panicked has nothing more to say.
        let _ = task.await;
    }
}
