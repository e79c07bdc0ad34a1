//! An in-process test node: streams on a simulated disk, and their topologies.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mainstem_exchanges::{Destination, Exchange, Message, Refusal, Topologies, Topology};
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_storage::{LogStore, StateStore};
use mainstem_streams::{
    Advisory, Clock, ClusterSetup, ConsumerInput, ConsumerRef, Delivery, DeliveryCapacity, FrontId, Options,
    Published, Service, ServiceParts, Sleep, Status, StreamEvents, Streams, SystemClock, Target,
    TrustedClock,
};
use tokio::runtime::Handle;
use wire_amqp::{Properties, Table, Value};

pub const ACCOUNT: &str = "A";

/// Ignores all stream events.
struct NoopEvents;

impl StreamEvents for NoopEvents {
    fn deliver(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _deliveries: &[Delivery<'_>],
    ) -> DeliveryCapacity {
        DeliveryCapacity::Available
    }

    fn send_status(&self, _to: &Target, _consumer: &ConsumerRef, _status: &Status) {}

    fn added_bytes(&self, _consumer: &ConsumerRef, _delivery: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _account: &str, _subject: &[u8]) -> bool {
        false
    }

    fn on_published(&self, _: FrontId, _account: &str, _outcomes: &mut dyn Iterator<Item = Published<'_>>) {}

    fn on_ack_committed(&self, _account: &str, _reply: Bytes) {}

    fn forward_to_leader(&self, _consumer: &ConsumerRef, _message: ConsumerInput) {}

    fn publish_advisory(&self, _account: &str, _advisory: Advisory) {}
}

/// The system clock, with a wall time that tests can advance.
#[derive(Default)]
pub struct AdjustableClock {
    clock: OnceLock<SystemClock>,
    offset_ns: AtomicU64,
}

impl AdjustableClock {
    fn clock(&self) -> &SystemClock {
        self.clock.get_or_init(SystemClock::new)
    }

    pub fn advance(&self, by: Duration) {
        self.offset_ns.fetch_add(by.as_nanos() as u64, Ordering::Relaxed);
    }
}

impl Clock for AdjustableClock {
    fn wall_ns(&self) -> u64 {
        self.clock().wall_ns() + self.offset_ns.load(Ordering::Relaxed)
    }

    fn steady_ns(&self) -> u64 {
        self.clock().steady_ns()
    }

    fn precise_sleep_until(&self, until_ns: u64) -> Sleep {
        self.clock().precise_sleep_until(until_ns)
    }

    fn sleep_until(&self, until_ns: u64) -> Sleep {
        self.clock().sleep_until(until_ns)
    }
}

pub struct Node {
    pub streams: Arc<Streams>,
    pub topologies: Arc<Topologies>,
    pub clock: Arc<AdjustableClock>,
}

impl Node {
    /// Starts a node on a simulated disk without latency.
    pub async fn start_on_disk(disk: &Disk, cluster: Option<ClusterSetup>) -> Self {
        let SimStorage { log, state } = SimStorage::open(disk).unwrap();
        Self::start(log, state, cluster).await
    }

    pub async fn start(
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateStore>,
        cluster: Option<ClusterSetup>,
    ) -> Self {
        let mut options = Options::default();
        if let Some(cluster) = &cluster {
            options.raft.node_id = cluster.transport.node_id();
        }
        let clock = Arc::new(AdjustableClock::default());
        let parts = ServiceParts {
            log,
            state,
            options,
            events: Arc::new(NoopEvents),
            clock: TrustedClock::new(Arc::clone(&clock) as Arc<dyn Clock>),
            cluster,
        };
        let streams = Streams::start(parts).await.unwrap();
        let topologies = Topologies::new(Arc::clone(&streams), Handle::current());
        streams
            .cluster()
            .serve(Service::Topology, &topologies, Topologies::handle_peer_request);
        Self {
            streams,
            topologies,
            clock,
        }
    }

    pub async fn stop(self) {
        drop(self.topologies);
        self.streams.shutdown().await;
    }

    pub async fn topology(&self) -> Arc<Topology> {
        self.topologies.load(ACCOUNT).await.unwrap()
    }
}

/// Declares a durable exchange without arguments.
pub async fn declare(topology: &Topology, name: &str, kind: &str) {
    let exchange = Exchange::new(kind, &Table::default());
    topology.declare(name, &exchange, None).await.unwrap();
}

pub fn auto_delete(kind: &str) -> Exchange {
    Exchange {
        auto_delete: true,
        ..Exchange::new(kind, &Table::default())
    }
}

pub async fn bind(topology: &Topology, source: &str, queue: &str, key: &str) {
    let queue = Destination::Queue(queue);
    let none = Table::default();
    let bound = topology.bind(source, queue, key.as_bytes(), &none, None);
    bound.await.unwrap();
}

pub async fn unbind(topology: &Topology, source: &str, queue: &str, key: &str) {
    let queue = Destination::Queue(queue);
    let none = Table::default();
    let unbound = topology.unbind(source, queue, key.as_bytes(), &none);
    unbound.await.unwrap();
}

pub async fn bind_exchange(topology: &Topology, source: &str, exchange: &str, key: &str) {
    let exchange = Destination::Exchange(exchange);
    let none = Table::default();
    let bound = topology.bind(source, exchange, key.as_bytes(), &none, None);
    bound.await.unwrap();
}

/// The queues that get a message, sorted by name.
pub fn route(topology: &Topology, exchange: &str, key: &str) -> Result<Vec<String>, Refusal> {
    route_with(topology, exchange, key, &[])
}

pub fn route_with(
    topology: &Topology,
    exchange: &str,
    key: &str,
    headers: &[(&str, Value<'_>)],
) -> Result<Vec<String>, Refusal> {
    let mut buffer = Vec::new();
    let properties = Properties {
        headers: Some(Table::build(&mut buffer, headers.iter().copied())),
        ..Properties::default()
    };
    let message = Message {
        keys: &[key.as_bytes()],
        properties: &properties,
    };
    let mut queues = Vec::new();
    topology.route(exchange, &message, mainstem_exchanges::Delays::Pass, |queue| {
        queues.push(queue.to_owned())
    })?;
    queues.sort();
    Ok(queues)
}
