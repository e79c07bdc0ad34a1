//! Service options and startup.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mainstem_raft::{Circle, Groups};
use mainstem_storage::{GroupId, Kept, Liveness, LogStore, StateStore, StorageError};
use mainstem_transport::{Service, Transport};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::before;
use crate::Streams;
use crate::api::turns::Turns;
use crate::backup::Backups;
use crate::clock::Clock;
use crate::controller::Controller;
use crate::engine::Desk;
use crate::machine::GroupMachine;
use crate::meta::{Members, MetaMachine, Start};
use crate::options::Options;
use crate::outlet::Outlet;
use crate::peers::{self, Peers};
use crate::proposer::{Door, Way};
use crate::readers::Readers;
use crate::reads::heights::Heights;
use crate::registry::Registry;
use crate::replicas::Failed;
use crate::replicas::availability::Alarms;
use crate::replicas::cleaner::{self, Cleaner};
use crate::replicas::lane::{self, Entrance, Lane};
use crate::replicas::standalone::Standalone;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Group(mainstem_raft::StartError),
    #[error("the node ID file is missing from the data directory")]
    NoNumber,
    #[error("data directory is stale: it was rolled back")]
    RolledBack,
    #[error("the data directory uses format version {0}: start a newer release")]
    NewerFormat(u32),
    #[error("forced recovery failed: {0}")]
    Recovery(String),
    #[error("cannot start thread: {0}")]
    Thread(#[from] std::io::Error),
}

impl From<mainstem_raft::StartError> for StartError {
    fn from(error: mainstem_raft::StartError) -> Self {
        match error {
            mainstem_raft::StartError::Storage(error) => Self::Storage(error),
            error => Self::Group(error),
        }
    }
}

impl StartError {
    /// Whether the node has lost data. [`accept_loss`](super::accept_loss) can repair a log and state that do not match.
    pub fn is_loss(&self) -> bool {
        use mainstem_raft::StartError::{Behind, Old, RolledBack};
        matches!(
            self,
            Self::Group(Behind { .. } | Old { .. } | RolledBack { .. }) | Self::NoNumber | Self::RolledBack
        )
    }
}

/// The dependencies and options that the service starts with.
pub struct Parts {
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub options: Options,
    pub outlet: Arc<dyn Outlet>,
    pub clock: Arc<dyn Clock>,
    /// `None` on a standalone node.
    pub cluster: Option<Cluster>,
}

/// This node's cluster configuration and identity.
pub struct Cluster {
    pub transport: Arc<Transport>,
    /// The cluster's name.
    pub cluster: Box<str>,
    /// This node's name, as announced to the cluster.
    pub name: Box<str>,
    pub address: Box<str>,
    /// The node ID was just assigned, so the data directory must be empty.
    pub is_new: bool,
    /// Forced recovery after the permanent loss of a quorum: this node continues as the only voter, with the data it has.
    pub recovers: bool,
    /// Identifies this start of the node, to detect a rolled back data directory.
    pub start: Start,
    /// Existing members, which are asked about this node's earlier state before it participates.
    pub others: BTreeSet<u64>,
    pub tags: Vec<Box<str>>,
    /// Number of data groups that each node should lead.
    pub groups_per_node: usize,
    pub members_changed: MembersChanged,
}

/// Callback that gets the address of every node whenever membership may have changed.
pub type MembersChanged = Arc<dyn Fn(&BTreeMap<u64, String>) + Send + Sync>;

impl Streams {
    /// Starts the service on an open store, on the current tokio runtime. Known streams are announced to the frontends before
    /// this returns. A standalone node then has everything it ever acknowledged. A cluster node has what it knew when it
    /// stopped, and catches up from its peers.
    #[crate::boxed]
    pub async fn start(parts: Parts) -> Result<Arc<Self>, StartError> {
        let Parts {
            log,
            state,
            options,
            outlet,
            clock,
            cluster,
        } = parts;
        let transport = cluster.as_ref().map(|cluster| Arc::clone(&cluster.transport));
        let groups = Groups::new(Arc::clone(&log), Arc::clone(&state), options.raft, transport)?;
        let recovers = cluster.as_ref().is_some_and(|cluster| cluster.recovers);
        let names_leader = match &cluster {
            Some(cluster) => before::look_back(cluster, &groups).await?,
            None => None,
        };
        let opening = groups.open(GroupId(lane::META), Kept::Synced)?;
        if recovers {
            mainstem_raft::make_sole(&log, GroupId(lane::META), Kept::Synced, options.raft.node_id).await?;
        }
        let meta = MetaMachine::open(GroupId(lane::META), Arc::clone(&state))?;
        if let Some(cluster) = &cluster {
            // Reject removed and outdated nodes before they can reach any group.
            cluster.transport.set_gone(meta.with_members(Members::gone));
            cluster
                .transport
                .require_level(meta.with_members(|members| members.level));
        }
        let peers = cluster.as_ref().map(|cluster| {
            Peers::new(
                Arc::clone(&cluster.transport),
                cluster.cluster.clone(),
                Arc::clone(&meta),
            )
        });
        let is_announced = match (&cluster, &peers, names_leader) {
            (Some(cluster), Some(peers), Some(leader)) => before::tell_start(cluster, peers, leader).await?,
            _ => false,
        };
        let machine = Arc::clone(&meta) as Arc<dyn mainstem_raft::Machine>;
        let meta_group = match &cluster {
            None => opening.start(machine).await?,
            Some(_) => opening.join(machine, Circle::default()).await?,
        };
        if cluster.as_ref().is_some_and(|cluster| cluster.is_new) && meta_group.is_begun().await {
            return Err(StartError::NoNumber);
        }
        let registry = Registry::new(&options);
        let readers = Readers::start(options.reader_threads)?;
        let meta_way = Way::new(lane::META, Some(Arc::clone(&meta_group)), peers.clone());
        let lanes = Arc::default();
        let streams = Arc::new_cyclic(|streams| Self {
            options,
            groups,
            controller: Controller::new(streams, &meta, &meta_group, &meta_way, &lanes, peers.clone()),
            backups: Backups::new(streams, &meta, &lanes),
            meta_way,
            meta,
            meta_group,
            lanes,
            standalone: Standalone::new(Weak::clone(streams)),
            registry: Arc::new(registry),
            outlet,
            clock,
            readers,
            log,
            state,
            own_address: cluster
                .as_ref()
                .map(|cluster| cluster.address.clone())
                .unwrap_or_default(),
            peers,
            recovers,
            moves_changed: Notify::new(),
            leads_changed: tokio::sync::watch::Sender::default(),
            turns: Turns::new(),
            compressed: Mutex::default(),
            following: Mutex::default(),
            gate: Default::default(),
            handlers: Default::default(),
            follower: Mutex::default(),
            stopping: watch::Sender::new(false),
            cleaner: Mutex::default(),
        });
        Backups::serve_backups(&streams);
        let level = streams.load_level();
        if level > crate::LEVEL {
            streams.meta_group.shutdown().await;
            return Err(StartError::NewerFormat(level));
        }
        match cluster {
            None => streams.start_alone().await?,
            Some(cluster) => streams.start_in(cluster, is_announced).await,
        }
        if recovers {
            streams.recover_alone().await?;
        }
        streams.watch_elections(&streams.meta_group);
        let cleaner = streams.start_cleaner()?;
        *streams.cleaner.lock() = Some(cleaner);
        Ok(streams)
    }

    /// Opens the groups known from the last run, and starts the controller tasks. `is_announced` says that the cluster has
    /// already recorded this start.
    async fn start_in(self: &Arc<Self>, cluster: Cluster, is_announced: bool) {
        let desk = peers::Desk::new(Arc::downgrade(self));
        cluster.transport.serve(Service::Ask, Arc::new(desk));
        self.meta.take_changed();
        self.follow_groups(&mut Failed::new()).await;
        self.register_all();
        let follower = tokio::spawn(crate::replicas::follow(
            Arc::downgrade(self),
            Arc::clone(&cluster.members_changed),
        ));
        *self.follower.lock() = Some(follower);
        Controller::start(self, &cluster, is_announced);
    }

    fn start_cleaner(self: &Arc<Self>) -> std::io::Result<Cleaner> {
        let streams = Arc::downgrade(self);
        let alarms = Mutex::new(Alarms::default());
        let groups = move || {
            let Some(streams) = streams.upgrade() else {
                return Vec::new();
            };
            // Checked with each cleaner pass, so that alarms need no timer of their own.
            alarms.lock().check(&streams);
            streams.groups_here()
        };
        let parts = cleaner::Parts {
            log: Arc::clone(&self.log),
            state: Arc::clone(&self.state),
            groups: Box::new(groups),
            every: self.options.clean_every,
        };
        Cleaner::start(parts, tokio::runtime::Handle::current())
    }

    /// Ensures that a data group without a local replica has an ingress.
    pub(crate) fn enter(&self, number: u32, kept: Kept) {
        if let (entrance, Some(proposer)) = self.entrance(number, kept) {
            self.lanes.enter(number, &entrance, proposer);
        }
    }

    /// Returns a data group's ingress. A new one is not registered yet, and is returned with its proposer task.
    fn entrance(&self, number: u32, kept: Kept) -> (Arc<Entrance>, Option<JoinHandle<()>>) {
        if let Some(entrance) = self.lanes.entrance(number) {
            return (entrance, None);
        }
        let entrance = Arc::new(Entrance {
            way: Way::new(number, None, self.peers.clone()),
            door: Door::new(Arc::clone(&self.outlet), &self.registry),
            desk: Desk::default(),
        });
        entrance.desk.close();
        let (way, clock) = (Arc::clone(&entrance.way), Arc::clone(&self.clock));
        let proposer = entrance.door.proposer(way, clock, kept != Kept::Memory);
        (entrance, Some(tokio::spawn(proposer.run())))
    }

    /// Opens the local replica of a data group, and registers its ingress if that is new. `bootstrap` has the initial members,
    /// in case the group is not initialized yet; it is `None` on a standalone node.
    pub(crate) async fn open_lane(
        &self,
        number: u32,
        kept: Kept,
        circle: Option<Circle>,
    ) -> Result<Arc<Lane>, StartError> {
        let (entrance, proposer) = self.entrance(number, kept);
        let opened = self.open_behind(&entrance, number, kept, circle).await;
        match (&opened, proposer) {
            (Ok(_), Some(proposer)) => self.lanes.enter(number, &entrance, proposer),
            // The new ingress was never registered. Closing it ends its proposer.
            (Err(_), Some(_)) => entrance.door.close(),
            (_, None) => {}
        }
        opened
    }

    async fn open_behind(
        &self,
        entrance: &Entrance,
        number: u32,
        kept: Kept,
        circle: Option<Circle>,
    ) -> Result<Arc<Lane>, StartError> {
        // Retain the whole log until a state machine is open to say which entries are live.
        self.log.set_liveness(
            GroupId(number),
            Arc::new(Needs(Weak::new(), Arc::downgrade(&self.outlet))),
        );
        let opening = self.groups.open(GroupId(number), kept)?;
        if self.recovers && circle.is_some() {
            mainstem_raft::make_sole(&self.log, GroupId(number), kept, self.node_id()).await?;
        }
        let (woken, (heights, listener)) = (entrance.desk.clone(), Heights::new());
        let told = Arc::clone(&heights);
        let (log, state) = (Arc::clone(&self.log), Arc::clone(&self.state));
        let machine = GroupMachine::open(GroupId(number), log, state, move || {
            woken.wake();
            told.changed();
        })?;
        tokio::spawn(listener.run(Arc::downgrade(&heights), Arc::downgrade(&machine)));
        self.log.set_liveness(
            GroupId(number),
            Arc::new(Needs(Arc::downgrade(&machine), Arc::downgrade(&self.outlet))),
        );
        let of_group = Arc::clone(&machine) as Arc<dyn mainstem_raft::Machine>;
        let group = match circle {
            None => opening.start(of_group).await?,
            Some(circle) => opening.join(of_group, circle).await?,
        };
        machine.with(|view| self.registry.count(view));
        let counters = crate::proposer::Counters {
            machine: Arc::clone(&machine),
            readers: self.readers.clone(),
        };
        entrance.way.counters.store(Some(Arc::new(counters)));
        entrance.way.set_replica(Some(Arc::clone(&group)));
        entrance.desk.reopen();
        Ok(Arc::new(Lane {
            way: Arc::clone(&entrance.way),
            group,
            machine,
            log: Arc::clone(&self.log),
            door: Arc::clone(&entrance.door),
            outlet: Arc::clone(&self.outlet),
            desk: entrance.desk.clone(),
            kept,
            readers: self.readers.clone(),
            heights,
            leads_since_ns: AtomicU64::new(0),
        }))
    }
}

/// Tells the log cleaner which data a state machine still needs. The references are weak, because the machine owns the log.
struct Needs(Weak<GroupMachine>, Weak<dyn Outlet>);

impl Liveness for Needs {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        // Without the machine, assume that everything is live.
        self.0
            .upgrade()
            .map_or(u64::MAX, |machine| machine.live_bytes(range))
    }

    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes> {
        let Some(machine) = self.0.upgrade() else {
            return Some(entry.clone());
        };
        let stripped = machine.strip(index, entry)?;
        let thinned = self
            .1
            .upgrade()
            .and_then(|outlet| machine.thin(index, &stripped, |batch, gone| outlet.thin(batch, gone)));
        Some(thinned.unwrap_or(stripped))
    }
}
