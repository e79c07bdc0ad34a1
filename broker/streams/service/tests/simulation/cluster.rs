//! Three nodes and their clients, stepped through simulated time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use mainstem_streams::{Action, Error, InfoOptions, LeaderPlacement, Streams};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::clients::{
    ACCOUNT, CONSUMER, Clients, STREAMS, WORK_QUEUE, consumer_config, describe_consumer, leads, stream_config,
};
use crate::executor::Scheduling;
use crate::ledger::Outcome;
use crate::net::Net;
use crate::node::{NODE_IDS, Node, address};
use crate::system;

const TICK: Duration = Duration::from_millis(2);
/// Simulated time within which a cluster without faults must do what is expected of it.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Crash,
    CrashAll,
    Isolate,
    CutLink,
    SlowNetwork,
    StallDisk,
    Pause,
    StepClock,
    StepDown,
}

impl Fault {
    pub const ALL: [Self; 9] = [
        Self::Crash,
        Self::CrashAll,
        Self::Isolate,
        Self::CutLink,
        Self::SlowNetwork,
        Self::StallDisk,
        Self::Pause,
        Self::StepClock,
        Self::StepDown,
    ];
}

pub struct Cluster {
    pub nodes: [Node; 3],
    pub random: SmallRng,
    net: Net,
    pub clients: Arc<Clients>,
    is_publishing: bool,
}

impl Cluster {
    /// Forms a cluster, creates the streams and their consumers, and starts the publishers.
    pub fn start(seed: u64, scheduling: Scheduling) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut cluster = Self {
            nodes: NODE_IDS.map(|id| Node::new(id, random.random(), scheduling)),
            random,
            net: Net::new(TICK),
            clients: Arc::default(),
            is_publishing: false,
        };
        cluster.heal();
        for stream in STREAMS {
            cluster.request("create a stream", |streams| async move {
                streams
                    .create_stream(ACCOUNT, stream_config(stream, 3), false)
                    .await
            });
            cluster.request("create a consumer", |streams| async move {
                streams
                    .consumers()
                    .create(ACCOUNT, stream, consumer_config(), Action::CreateOrUpdate, false)
                    .await
            });
        }
        cluster.is_publishing = true;
        cluster
    }

    fn tick(&mut self) {
        system::advance(TICK);
        for node in &mut self.nodes {
            node.step(&mut self.random);
        }
        let Some(server) = self.nodes.choose(&mut self.random).and_then(Node::server) else {
            return;
        };
        let stream = *STREAMS.choose(&mut self.random).unwrap();
        let last_seq = self.clients.ledger(stream).last_seq();
        match self.random.random_range(0..100) {
            0..6 if self.is_publishing => {
                for _ in 0..self.random.random_range(1..=3) {
                    self.clients.publish(&server, stream);
                }
            }
            6 if stream != WORK_QUEUE && last_seq > 0 => {
                server.runtime.spawn(Arc::clone(&self.clients).read(
                    Arc::clone(server.streams),
                    stream,
                    last_seq,
                ));
            }
            7..10 if last_seq > 0 && leads(server.streams, stream) => {
                server
                    .runtime
                    .spawn(describe_consumer(Arc::clone(server.streams), stream));
            }
            10..25 if leads(server.streams, stream) => {
                self.clients.consume(&server, stream, &mut self.random)
            }
            _ => {}
        }
    }

    pub fn run_for(&mut self, duration: Duration) {
        let end = system::elapsed() + duration;
        while system::elapsed() < end {
            self.tick();
        }
    }

    pub fn run_until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let deadline = system::elapsed() + TIMEOUT;
        while !is_done(self) {
            assert!(system::elapsed() < deadline, "timed out: {what}");
            self.tick();
        }
    }

    /// Sends a request to random nodes until one succeeds.
    fn request<T: Send + 'static, F>(&mut self, what: &str, request: impl Fn(Arc<Streams>) -> F) -> T
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let deadline = system::elapsed() + TIMEOUT;
        while system::elapsed() < deadline {
            self.run_for(Duration::from_millis(50));
            let Some(server) = self.nodes.choose(&mut self.random).and_then(Node::server) else {
                continue;
            };
            let task = server.runtime.spawn(request(Arc::clone(server.streams)));
            self.run_until(what, |_| task.is_finished());
            match task.now_or_never().unwrap().unwrap() {
                Ok(response) => return response,
                Err(error) => history!("cannot {what}: {error}"),
            }
        }
        panic!("timed out: {what}");
    }

    /// Starts an operation on each node that considers itself the stream's leader.
    fn spawn_on_leader<F: Future<Output = ()> + Send + 'static>(
        &self,
        stream: &str,
        operation: impl Fn(Arc<Streams>) -> F,
    ) {
        for server in self.nodes.iter().filter_map(Node::server) {
            if leads(server.streams, stream) {
                server.runtime.spawn(operation(Arc::clone(server.streams)));
            }
        }
    }

    /// Starts moving a random stream to another group, by switching it between one replica and three.
    pub fn start_move(&mut self) {
        let stream = *STREAMS.choose(&mut self.random).unwrap();
        self.start_move_of(stream);
    }

    pub fn start_move_of(&self, stream: &'static str) {
        self.spawn_on_leader(stream, |streams| async move {
            let Ok(info) = streams
                .stream_info(ACCOUNT, stream, &InfoOptions::default())
                .await
            else {
                return;
            };
            let replicas = if info.config.num_replicas == 1 { 3 } else { 1 };
            let updated = streams
                .update_stream(ACCOUNT, stream_config(stream, replicas), false)
                .await;
            history!("{stream}: move to {replicas} replicas: {:?}", updated.map(drop));
        });
    }

    /// Injects a fault at a random node. It lasts until [`heal`](Self::heal).
    pub fn inject(&mut self, fault: Fault) {
        let index = self.random.random_range(0..self.nodes.len());
        self.inject_at(index, fault);
    }

    /// Waits until a node leads the stream, and returns its index.
    pub fn leader_index(&mut self, stream: &str) -> usize {
        let is_leader = |node: &Node| node.server().is_some_and(|server| leads(server.streams, stream));
        self.run_until("elect a leader", |cluster| cluster.nodes.iter().any(is_leader));
        self.nodes.iter().position(is_leader).unwrap()
    }

    pub fn inject_at(&mut self, index: usize, fault: Fault) {
        let node = &mut self.nodes[index];
        history!("fault {fault:?} at node {}", node.id);
        match fault {
            Fault::Crash => self.crash(index),
            Fault::CrashAll => (0..NODE_IDS.len()).for_each(|index| self.crash(index)),
            Fault::Isolate => {
                for peer in NODE_IDS {
                    self.net.partition(address(node.id), address(peer));
                }
            }
            Fault::CutLink => self.net.partition(address(node.id), address(node.id % 3 + 1)),
            Fault::SlowNetwork => self.net.slow_down(
                address(node.id),
                Duration::from_millis(self.random.random_range(20..400)),
            ),
            Fault::StallDisk => node.is_disk_stalled = true,
            Fault::Pause => node.is_paused = true,
            Fault::StepClock => node.clock.skew_ns.store(
                self.random.random_range(-3600..3600) * 1_000_000_000,
                Ordering::Relaxed,
            ),
            Fault::StepDown => {
                for stream in STREAMS {
                    self.spawn_on_leader(stream, |streams| async move {
                        let result = streams
                            .controller()
                            .step_down(ACCOUNT, stream, &LeaderPlacement::default())
                            .await;
                        history!("{stream}: leader steps down: {result:?}");
                    });
                }
            }
        }
    }

    fn crash(&mut self, index: usize) {
        self.nodes[index].crash();
        for stream in STREAMS {
            self.clients.ledger(stream).record_crash(self.nodes[index].id);
        }
    }

    /// Ends all faults, and starts the nodes that are down.
    pub fn heal(&mut self) {
        history!("heal");
        self.net.heal();
        for node in &mut self.nodes {
            node.is_paused = false;
            node.is_disk_stalled = false;
            node.clock.skew_ns.store(0, Ordering::Relaxed);
            node.start(&self.net, &self.clients);
        }
    }

    /// Heals the cluster, checks that it recovers, and compares each stream with its ledger.
    pub fn verify(mut self) {
        self.heal();
        for stream in STREAMS {
            self.request("restore three replicas", |streams| async move {
                streams
                    .update_stream(ACCOUNT, stream_config(stream, 3), false)
                    .await
            });
        }
        for stream in STREAMS {
            let before = self.clients.ledger(stream).count(Outcome::Acknowledged);
            self.run_until("acknowledge new publishes", |cluster| {
                cluster.clients.ledger(stream).count(Outcome::Acknowledged) > before + 10
            });
        }
        self.is_publishing = false;
        for stream in STREAMS {
            self.verify_stream(stream);
        }
    }

    fn verify_stream(&mut self, stream: &'static str) {
        let clients = Arc::clone(&self.clients);
        for node in NODE_IDS {
            self.run_until("respond to every publish", |_| {
                clients.ledger(stream).count(Outcome::Pending { node }) == 0
            });
        }
        let mut last_seq = 0;
        self.run_until("drain the consumer", |cluster| {
            let (stored, consumer) = cluster.request("describe the stream", |streams| async move {
                let info = streams
                    .stream_info(ACCOUNT, stream, &InfoOptions::default())
                    .await?;
                Ok((
                    info.state,
                    streams.consumers().info(ACCOUNT, stream, CONSUMER).await?,
                ))
            });
            last_seq = stored.last_seq;
            let retained = if stream == WORK_QUEUE { 0 } else { last_seq };
            consumer.num_pending == 0 && consumer.num_ack_pending == 0 && stored.msgs == retained
        });
        clients.ledger(stream).check_complete(last_seq);
        if stream == WORK_QUEUE {
            return;
        }
        for node in NODE_IDS {
            self.request("read a whole replica", |streams| {
                let clients = Arc::clone(&clients);
                async move {
                    if streams.cluster().node_id() != node {
                        return Err(Error::NotAvailable);
                    }
                    for first in (1..=last_seq).step_by(200) {
                        let page = (first..=last_seq).take(200);
                        try_join_all(
                            page.map(|seq| Arc::clone(&clients).read(Arc::clone(&streams), stream, seq)),
                        )
                        .await?;
                    }
                    Ok(())
                }
            });
        }
    }
}
