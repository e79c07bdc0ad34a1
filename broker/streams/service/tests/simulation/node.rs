//! A simulated machine, whose disk and clock outlive the broker process that runs on it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mainstem_storage::sim::{Disk, SimLog, SimStorage};
use mainstem_streams::{Clock, ClusterSetup, Options, ServiceParts, Sleep, StartId, Streams, TrustedClock};
use mainstem_transport::Transport;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::clients::Clients;
use crate::executor::{Executor, Scheduling};
use crate::net::Net;
use crate::system;

pub const NODE_IDS: [u64; 3] = [1, 2, 3];

pub fn address(id: u64) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, id as u8], 6222))
}

#[derive(Default)]
pub struct NodeClock {
    /// How far the node's wall clock is ahead of the true time.
    pub skew_ns: AtomicI64,
}

impl Clock for NodeClock {
    fn wall_ns(&self) -> u64 {
        let true_ns = system::EPOCH.as_nanos() as u64 + self.steady_ns();
        true_ns.saturating_add_signed(self.skew_ns.load(Ordering::Relaxed))
    }

    fn steady_ns(&self) -> u64 {
        system::elapsed().as_nanos() as u64
    }

    fn sleep_until(&self, steady_ns: u64) -> Sleep {
        Box::pin(tokio::time::sleep(
            Duration::from_nanos(steady_ns).saturating_sub(system::elapsed()),
        ))
    }

    fn precise_sleep_until(&self, steady_ns: u64) -> Sleep {
        self.sleep_until(steady_ns)
    }
}

pub struct Node {
    pub id: u64,
    pub disk: Disk,
    pub clock: Arc<NodeClock>,
    /// Whether the process is suspended, as by SIGSTOP.
    pub is_paused: bool,
    pub is_disk_stalled: bool,
    seed: u64,
    scheduling: Scheduling,
    starts: u64,
    process: Option<Process>,
}

struct Process {
    executor: Executor,
    log: Arc<SimLog>,
    /// The stream service, once it has started.
    streams: Arc<OnceLock<Arc<Streams>>>,
}

impl Drop for Process {
    fn drop(&mut self) {
        // The executor joins its blocking threads, which may be waiting for an fsync.
        self.log.resume_syncs();
    }
}

/// A node that accepts requests.
pub struct Server<'a> {
    pub id: u64,
    pub streams: &'a Arc<Streams>,
    pub runtime: &'a Runtime,
}

impl Node {
    pub fn new(id: u64, seed: u64, scheduling: Scheduling) -> Self {
        Self {
            id,
            disk: Disk::new(seed),
            clock: Arc::default(),
            is_paused: false,
            is_disk_stalled: false,
            seed,
            scheduling,
            starts: 0,
            process: None,
        }
    }

    pub fn server(&self) -> Option<Server<'_>> {
        if self.is_paused {
            return None;
        }
        let process = self.process.as_ref()?;
        Some(Server {
            id: self.id,
            streams: process.streams.get()?,
            runtime: &process.executor.runtime,
        })
    }

    /// Starts the broker process, unless it is running.
    pub fn start(&mut self, net: &Net, clients: &Arc<Clients>) {
        if self.process.is_some() {
            return;
        }
        self.starts += 1;
        let executor = Executor::new(self.scheduling);
        let handle = executor.runtime.handle().clone();
        let _context = handle.enter();
        let SimStorage { log, state } = SimStorage::open(&self.disk).unwrap();
        let cluster = self.cluster_setup(net);
        let transport = Arc::clone(&cluster.transport);
        let parts = ServiceParts {
            log: log.clone(),
            state,
            options: self.options(),
            events: clients.clone(),
            clock: TrustedClock::new(self.clock.clone()),
            cluster: Some(cluster),
        };
        let streams = Arc::new(OnceLock::new());
        let started = Arc::clone(&streams);
        let is_founder = self.id == 1 && self.starts == 1;
        tokio::spawn(async move {
            let streams = Streams::start(parts).await.unwrap();
            if is_founder {
                streams.cluster().bootstrap(BTreeMap::new()).await.unwrap();
            }
            started.get_or_init(|| streams);
        });
        transport.set_peers(NODE_IDS.map(|id| (id, address(id).to_string())).into());
        let connections = net.listen(address(self.id));
        tokio::spawn(async move {
            let (_stop, stopped) = watch::channel(false);
            transport.accept(connections, stopped).await.unwrap();
        });
        self.process = Some(Process {
            executor,
            log,
            streams,
        });
    }

    fn options(&self) -> Options {
        let mut options = Options {
            reader_threads: 0,
            watches_clock: true,
            ..Options::default()
        };
        options.raft.node_id = self.id;
        options.raft.seed = Some(self.seed ^ self.starts);
        options.raft.dirty_bytes = 1024;
        match self.scheduling {
            Scheduling::Deterministic => options.clean_interval = Duration::MAX,
            Scheduling::Threaded => {
                options.clean_interval = Duration::from_millis(500);
                options.raft.snapshot_bytes = 2048;
                options.raft.max_lag_bytes = 1024;
            }
        }
        options
    }

    fn cluster_setup(&self, net: &Net) -> ClusterSetup {
        let name = format!("n{}", self.id);
        let transport = Transport::new(mainstem_transport::Options {
            node_id: self.id,
            format_version: mainstem_streams::FORMAT_VERSION,
            cluster: "simulation".into(),
            name: name.clone(),
            network: Some(Arc::new(net.for_node(address(self.id)))),
            ..mainstem_transport::Options::default()
        });
        ClusterSetup {
            transport,
            cluster: "simulation".into(),
            name: name.into(),
            address: address(self.id).to_string().into(),
            is_new: false,
            is_recovering_alone: false,
            start: StartId {
                number: self.starts,
                nonce: self.seed ^ self.starts,
            },
            existing_members: BTreeSet::new(),
            tags: Vec::new(),
            groups_per_node: 1,
            members_changed: Arc::new(|_| ()),
        }
    }

    /// Cuts the power. The disk keeps a random part of its unsynced data, and nothing that the process writes while it ends.
    pub fn crash(&mut self) {
        self.disk = self.disk.fork();
        self.disk.crash();
        self.process = None;
    }

    /// Runs the node for one tick. An fsync takes 3 ticks on average, and a blocking job 10.
    pub fn step(&mut self, random: &mut SmallRng) {
        let Some(process) = &mut self.process else { return };
        if self.is_paused {
            return;
        }
        let _span = tracing::error_span!("node", id = self.id).entered();
        if !self.is_disk_stalled && random.random_ratio(1, 3) {
            process.log.resume_syncs();
            if random.random_ratio(3, 10) {
                process.executor.run_blocking_jobs();
            }
            // Recovery waits for fsyncs on the runtime's thread, so they are immediate until the service has started.
            if process.streams.get().is_some() {
                process.log.pause_syncs();
            }
        }
        process.executor.run_tasks();
    }
}
