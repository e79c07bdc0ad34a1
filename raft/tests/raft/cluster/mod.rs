//! An in-process cluster on simulated disks, connected by real sockets or a simulated network.
#![allow(dead_code)] // each test module uses only some of these helpers

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::{Group, Groups, MemberError, Members, Options, ProposeError, StartError};
use mainstem_storage::{Durability, GroupId};
use mainstem_transport::{Network, Options as TransportOptions, Transport};
use tokio::sync::watch;

use crate::sim::list_machine::ListMachine;
use crate::sim::net::Net;
use crate::sim::{CrashImage, Disk};

pub const GROUP: GroupId = GroupId(7);

/// Generous timeout for operations that should succeed.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of the rollback check at startup, since peers may be partitioned away.
const ROLLBACK_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// A running node.
pub struct Node {
    pub id: u64,
    pub disk: Disk,
    pub transport: Arc<Transport>,
    pub groups: Arc<Groups>,
    pub group: Arc<Group>,
    pub machine: Arc<ListMachine>,
    stop: watch::Sender<bool>,
}

/// A test cluster. `nodes` holds only the running nodes.
pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    addresses: BTreeMap<u64, SocketAddr>,
    voters: BTreeSet<u64>,
    durability: Durability,
    options: Options,
    /// `None` uses real sockets and real time.
    simulated: Option<Simulated>,
}

/// A simulated environment, running on tokio's pausable clock.
#[derive(Clone)]
pub struct Simulated {
    pub net: Net,
    /// Duration of an fsync.
    pub fsync_latency: Duration,
    /// Seed of all randomness.
    pub seed: u64,
}

/// Gives each node its own loopback IP address, so that its port is not reassigned while it is down.
fn free_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0x7f01_0001);
    let own = Ipv4Addr::from(NEXT.fetch_add(1, Ordering::Relaxed));
    TcpListener::bind((own, 0)).unwrap().local_addr().unwrap()
}

impl Cluster {
    /// Starts `voters` initial voters, and `others` nodes that wait to be added.
    pub async fn start(voters: u64, others: u64) -> Cluster {
        Cluster::start_with(
            voters,
            others,
            Options {
                snapshot_bytes: 1 << 20,
                ..Options::default()
            },
        )
        .await
    }

    /// Starts a cluster whose group is in memory only.
    pub async fn start_in_memory(voters: u64, others: u64) -> Cluster {
        Cluster::start_with_durability(voters, others, Options::default(), Durability::Memory).await
    }

    /// Sets the initial voters passed to nodes launched from now on.
    pub fn set_voters(&mut self, voters: BTreeSet<u64>) {
        self.voters = voters;
    }

    pub async fn start_with(voters: u64, others: u64, options: Options) -> Cluster {
        Cluster::start_with_durability(voters, others, options, Durability::Synced).await
    }

    async fn start_with_durability(
        voters: u64,
        others: u64,
        options: Options,
        durability: Durability,
    ) -> Cluster {
        let cluster = Cluster {
            nodes: BTreeMap::new(),
            addresses: (1..=voters + others).map(|id| (id, free_address())).collect(),
            voters: (1..=voters).collect(),
            durability,
            options,
            simulated: None,
        };
        cluster.launch_all().await
    }

    pub async fn simulate(voters: u64, options: Options, simulated: Simulated) -> Cluster {
        let address = |id: u64| SocketAddr::from(([10, 0, 0, id as u8], 1));
        let cluster = Cluster {
            nodes: BTreeMap::new(),
            addresses: (1..=voters).map(|id| (id, address(id))).collect(),
            voters: (1..=voters).collect(),
            durability: Durability::Synced,
            options,
            simulated: Some(simulated),
        };
        cluster.launch_all().await
    }

    async fn launch_all(mut self) -> Cluster {
        for id in self.addresses.keys().copied().collect::<Vec<_>>() {
            let disk = self.disk(CrashImage::default());
            self.launch(id, disk).await;
        }
        self
    }

    fn network(&self, id: u64) -> Option<Arc<dyn Network>> {
        let simulated = self.simulated.as_ref()?;
        Some(Arc::new(simulated.net.for_node(self.addresses[&id])))
    }

    pub fn is_simulated(&self) -> bool {
        self.simulated.is_some()
    }

    /// Delays all simulated traffic to and from a node, until [`Cluster::heal`].
    pub fn slow_down(&self, id: u64, delay: Duration) {
        let simulated = self.simulated.as_ref().unwrap();
        simulated.net.slow_down(self.addresses[&id], delay);
    }

    fn disk(&self, image: CrashImage) -> Disk {
        match &self.simulated {
            Some(simulated) => Disk::with_fsync_latency(image, simulated.fsync_latency),
            None => Disk::from(image),
        }
    }

    fn peers(&self) -> BTreeMap<u64, String> {
        let peers = self.addresses.iter();
        peers.map(|(id, address)| (*id, address.to_string())).collect()
    }

    pub fn members(&self) -> Members {
        let mut members = self.peers();
        members.retain(|id, _| self.voters.contains(id));
        members
    }

    /// Starts a node from its disk, and panics if a rollback is detected.
    pub async fn launch(&mut self, id: u64, disk: Disk) {
        self.try_launch(id, disk).await.unwrap();
    }

    /// Starts a node from its disk, or fails if its peers detect a rollback.
    pub async fn try_launch(&mut self, id: u64, disk: Disk) -> Result<(), StartError> {
        let transport = Transport::new(TransportOptions {
            node_id: id,
            cluster: "test".into(),
            name: format!("n{id}"),
            network: self.network(id),
            format_version: 8,
            ..TransportOptions::default()
        });
        let options = Options {
            node_id: id,
            seed: self.simulated.as_ref().map(|simulated| simulated.seed),
            ..self.options
        };
        let log = Arc::new(disk.clone());
        let state = Arc::new(disk.clone());
        let groups = Groups::new(log, state, options, Some(transport.clone())).unwrap();
        let stop = self.listen(id, &transport).await;
        transport.set_peers(self.peers());
        let others = self.nodes.keys().copied().collect();
        if let Err(error) = groups.check_for_rollback(&others, ROLLBACK_CHECK_TIMEOUT).await {
            transport.set_peers(BTreeMap::new());
            stop.send(true).unwrap();
            return Err(error);
        }
        let pending = groups.open(GROUP, self.durability).unwrap();
        let machine = ListMachine::open(GROUP, &disk);
        let group = pending.join(machine.clone(), self.members()).await.unwrap();
        let node = Node {
            id,
            disk,
            transport,
            groups,
            group,
            machine,
            stop,
        };
        self.nodes.insert(id, node);
        Ok(())
    }

    async fn listen(&self, id: u64, transport: &Arc<Transport>) -> watch::Sender<bool> {
        let (stop, stopped) = watch::channel(false);
        let listens = transport.clone();
        let address = self.addresses[&id];
        match &self.simulated {
            Some(simulated) => {
                let connections = simulated.net.listen(address);
                tokio::spawn(async move { listens.accept(connections, stopped).await.unwrap() });
            }
            None => {
                let listener = bind(address).await;
                tokio::spawn(async move { listens.listen(listener, stopped).await.unwrap() });
            }
        }
        stop
    }

    /// Crashes a node. Returns its disk, which keeps half of the unsynced writes.
    pub fn kill(&mut self, id: u64) -> Disk {
        let node = self.nodes.remove(&id).unwrap();
        let image = node.disk.crash((50, 50));
        node.transport.set_peers(BTreeMap::new());
        node.stop.send(true).unwrap();
        self.disk(image)
    }

    /// Shuts a node down gracefully and returns its disk.
    pub async fn stop(&mut self, id: u64) -> Disk {
        let node = self.nodes.remove(&id).unwrap();
        node.group.shutdown().await;
        node.transport.set_peers(BTreeMap::new());
        node.stop.send(true).unwrap();
        self.disk(node.disk.crash((100, 100)))
    }

    /// Removes a node's replica and reopens it empty, without restarting the node.
    pub async fn reopen_replica(&mut self, id: u64) {
        let durability = self.durability;
        let members = self.members();
        let node = self.nodes.get_mut(&id).unwrap();
        node.group.shutdown().await;
        node.groups.remove(GROUP, durability).await.unwrap();
        let pending = node.groups.open(GROUP, durability).unwrap();
        node.machine = ListMachine::open(GROUP, &node.disk);
        node.group = pending.join(node.machine.clone(), members).await.unwrap();
    }

    /// Partitions the nodes in `isolated` from all others, in both directions.
    pub fn partition(&self, isolated: &[u64]) {
        for (id, node) in &self.nodes {
            let is_isolated = isolated.contains(id);
            let blocked = self.nodes.keys().copied();
            let blocked = blocked
                .filter(|other| isolated.contains(other) != is_isolated)
                .collect();
            node.transport.set_blocked_peers(blocked);
        }
    }

    pub fn heal(&self) {
        for node in self.nodes.values() {
            node.transport.set_blocked_peers(BTreeSet::new());
        }
        if let Some(simulated) = &self.simulated {
            simulated.net.heal();
        }
    }

    /// Waits for a leader among these nodes.
    pub async fn wait_leader_among(&self, among: &[u64]) -> u64 {
        let roles = among.iter().map(|id| {
            let mut role = self.nodes[id].group.role();
            Box::pin(async move {
                role.wait_for(|role| role.leads).await.unwrap();
                *id
            })
        });
        let leads = futures_util::future::select_all(roles);
        tokio::time::timeout(TEST_TIMEOUT, leads)
            .await
            .expect("no leader")
            .0
    }

    pub async fn leader(&self) -> u64 {
        self.wait_leader_among(&self.nodes.keys().copied().collect::<Vec<_>>())
            .await
    }

    /// Proposes a number on the leader among these nodes. Retries only if the proposal certainly had no effect. Returns whether
    /// it was acknowledged.
    pub async fn propose_at(&self, among: &[u64], number: u64) -> bool {
        loop {
            let leader = self.wait_leader_among(among).await;
            let proposal = self.nodes[&leader].group.propose(encode(number));
            match tokio::time::timeout(TEST_TIMEOUT, proposal)
                .await
                .expect("no outcome")
            {
                Ok(_) => return true,
                // The proposal had no effect, so retrying is safe.
                Err(ProposeError::NotLeader) => tokio::time::sleep(Duration::from_millis(10)).await,
                Err(ProposeError::Unknown) => return false,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Runs a membership change on the leader among these nodes, retrying until it succeeds.
    pub async fn change_membership<F: Future<Output = Result<(), MemberError>>>(
        &self,
        among: &[u64],
        change: impl Fn(Arc<Group>) -> F,
    ) {
        let changed = async {
            loop {
                let leader = self.wait_leader_among(among).await;
                match change(self.nodes[&leader].group.clone()).await {
                    Ok(()) => return,
                    Err(MemberError::Stopped) => panic!("the group has stopped"),
                    // An earlier change is still in progress, or the node lost leadership.
                    Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, changed)
            .await
            .expect("nothing changed");
    }

    pub async fn add_learner(&self, among: &[u64], id: u64) {
        self.change_membership(among, |group| async move { group.add_learner(id, "there").await })
            .await;
    }

    /// Removes a learner and waits until no node in `among` tracks its progress.
    pub async fn remove_learner(&self, among: &[u64], id: u64) {
        self.change_membership(
            among,
            |group| async move { group.remove_learners([id].into()).await },
        )
        .await;
        let forgotten = async {
            while among
                .iter()
                .any(|other| self.nodes[other].group.lag().contains_key(&id))
            {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, forgotten)
            .await
            .expect("it is not forgotten");
    }

    pub async fn set_members(&self, among: &[u64], voters: BTreeSet<u64>) {
        self.change_membership(among, |group| {
            let voters = voters.clone();
            async move { group.set_members(voters).await }
        })
        .await;
    }

    /// Transfers leadership to `to`.
    pub async fn transfer_leadership(&self, among: &[u64], to: u64) {
        self.change_membership(among, |group| async move {
            match group.role().borrow().leader {
                Some(leader) if leader == to => return Ok(()),
                _ => {}
            }
            group.transfer_leader(to).await
        })
        .await;
    }

    /// Waits until the leader reports no lag for the node.
    pub async fn wait_caught_up(&self, among: &[u64], id: u64) {
        let has_no_lag = |other: &u64| self.nodes[other].group.lag().get(&id) == Some(&Some(0));
        let caught_up = async {
            while !among.iter().any(has_no_lag) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, caught_up)
            .await
            .expect("it lags behind");
    }

    pub async fn propose(&self, numbers: impl IntoIterator<Item = u64>) {
        let all: Vec<u64> = self.nodes.keys().copied().collect();
        self.propose_all_at(&all, numbers).await;
    }

    pub async fn propose_all_at(&self, among: &[u64], numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            // On a busy machine, an election can leave the outcome unknown.
            while !self.propose_at(among, number).await && !self.took_effect(among, number).await {}
        }
    }

    /// Whether a proposal with an unknown outcome took effect. If not, it never will.
    async fn took_effect(&self, among: &[u64], number: u64) -> bool {
        let found = async {
            loop {
                let node = &self.nodes[&self.wait_leader_among(among).await];
                let is_confirmed = node.group.read_barrier().await.is_ok();
                let now = node.group.metrics();
                // The leader has applied its whole log, so an entry that is not in it can never commit.
                if is_confirmed && node.group.is_leader() && now.applied == now.last_index {
                    return node.machine.numbers().contains(&number);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, found)
            .await
            .expect("no outcome")
    }

    /// Waits until all nodes have applied the same complete log, since abandoned proposals may still take effect.
    pub async fn wait_idle(&self) {
        let is_idle = || {
            let mut all = self.nodes.values().map(|node| node.group.metrics());
            let first = all.next().unwrap();
            first.applied == first.last_index
                && all.all(|other| (other.applied, other.last_index) == (first.applied, first.last_index))
        };
        let idle = async {
            while !is_idle() {
                tokio::time::sleep(Duration::from_millis(10)).await;
                self.leader().await;
            }
        };
        if tokio::time::timeout(TEST_TIMEOUT, idle).await.is_err() {
            let state = |(id, node): (&u64, &Node)| {
                let group = &node.group;
                let role = *group.role().borrow();
                format!(
                    "{id}: {:?} {role:?} {:?} {:?}",
                    group.metrics(),
                    group.failure(),
                    group.lag()
                )
            };
            let all: Vec<_> = self.nodes.iter().map(state).collect();
            panic!("it does not rest: {all:#?}");
        }
    }

    /// Waits until all running replicas have applied every acknowledged entry, asserts that they are equal, and returns their
    /// numbers.
    pub async fn wait_converged(&self) -> Vec<u64> {
        for node in self.nodes.values() {
            // On a busy machine an election may take more than one attempt.
            let sees_all = async { while node.group.read_barrier().await.is_err() {} };
            tokio::time::timeout(TEST_TIMEOUT, sees_all)
                .await
                .expect("no barrier");
        }
        let mut machines = self.nodes.values().map(|node| node.machine.numbers());
        let first = machines.next().unwrap();
        for other in machines {
            assert_eq!(first, other);
        }
        first
    }
}

/// Binds with retries, because the node's previous instance may still hold the address.
async fn bind(address: SocketAddr) -> TcpListener {
    loop {
        match TcpListener::bind(address) {
            Ok(listener) => return listener,
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

pub fn encode(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}
