//! Service options and startup.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::{Groups, RejoinPeers};
use mainstem_storage::{Durability, GroupId, Liveness, LogStore, StateStore, StorageError};
use mainstem_transport::{Service, Transport, node_names};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::rollback_check;
use crate::Streams;
use crate::api::striped_lock::StripedLock;
use crate::backup::Backups;
use crate::controller::Controller;
use crate::delivery::EngineInbox;
use crate::events::StreamEvents;
use crate::integrity::erasure::Eraser;
use crate::integrity::repair::Repair;
use crate::machine::GroupMachine;
use crate::meta::{Members, MetaMachine, StartId};
use crate::options::Options;
use crate::peers::{self, Peers};
use crate::proposer::{LeaderRoute, ProposalQueue};
use crate::readers::Readers;
use crate::reads::watermarks::HighWatermarks;
use crate::registry::Registry;
use crate::replica_manager::FailedGroups;
use crate::replica_manager::availability::Alarms;
use crate::replica_manager::cleaner::{self, Cleaner};
use crate::replica_manager::replica::{self, GroupIngress, Replica};
use crate::replica_manager::standalone::Standalone;
use crate::tier::Tier;
use crate::trusted_time::TrustedClock;

/// Delay between attempts to repair the log of the metadata group.
const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Group(mainstem_raft::StartError),
    #[error("the node ID file is missing from the data directory")]
    MissingNodeId,
    #[error("data directory is stale: it was rolled back")]
    RolledBack,
    #[error("the data directory uses format version {0}: start a newer release")]
    NewerFormat(u32),
    #[error("forced recovery failed: {0}")]
    Recovery(String),
    #[error("{0}")]
    Repair(crate::Error),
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
        use mainstem_raft::StartError::{LogTruncated, RolledBack, StaleState};
        matches!(
            self,
            Self::Group(LogTruncated { .. } | StaleState { .. } | RolledBack { .. })
                | Self::MissingNodeId
                | Self::RolledBack
        )
    }

    /// Whether the peers know of a later state of the data directory.
    pub fn is_rollback(&self) -> bool {
        matches!(
            self,
            Self::RolledBack | Self::Group(mainstem_raft::StartError::RolledBack { .. })
        )
    }
}

/// The dependencies and options that the service starts with.
pub struct ServiceParts {
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub options: Options,
    pub events: Arc<dyn StreamEvents>,
    pub clock: Arc<TrustedClock>,
    /// `None` on a standalone node.
    pub cluster: Option<ClusterSetup>,
}

/// This node's cluster configuration and identity.
pub struct ClusterSetup {
    pub transport: Arc<Transport>,
    /// The cluster's name.
    pub cluster: Box<str>,
    /// This node's name, as announced to the cluster.
    pub name: Box<str>,
    pub address: Box<str>,
    /// The node ID was just assigned, so the data directory must be empty.
    pub is_new: bool,
    /// Forced recovery after the permanent loss of a quorum: this node continues as the only voter, with the data it has.
    pub is_recovering_alone: bool,
    /// Identifies this start of the node, to detect a rolled back data directory.
    pub start: StartId,
    /// Existing members, which are asked about this node's earlier state before it participates.
    pub existing_members: BTreeSet<u64>,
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
    pub async fn start(parts: ServiceParts) -> Result<Arc<Self>, StartError> {
        let ServiceParts {
            log,
            state,
            options,
            events,
            clock,
            cluster,
        } = parts;
        let transport = cluster.as_ref().map(|cluster| Arc::clone(&cluster.transport));
        let groups = Groups::new(Arc::clone(&log), Arc::clone(&state), options.raft, transport)?;
        let is_recovering_alone = cluster
            .as_ref()
            .is_some_and(|cluster| cluster.is_recovering_alone);
        let meta_leader = match &cluster {
            Some(cluster) => rollback_check::check_rollback(cluster, &groups).await?,
            None => None,
        };
        let opening = groups.open(GroupId(replica::META), Durability::Synced)?;
        let readers = Readers::start(options.reader_threads, Tier::start(options.tier.clone())?)?;
        repair_metadata_log(&groups, &log, &readers, cluster.as_ref()).await;
        if is_recovering_alone {
            mainstem_raft::force_single_voter(
                &log,
                GroupId(replica::META),
                Durability::Synced,
                options.raft.node_id,
            )
            .await?;
        }
        let meta = MetaMachine::open(GroupId(replica::META), Arc::clone(&state))?;
        if let Some(cluster) = &cluster {
            // A member that is down cannot introduce itself.
            meta.with_members(|members| {
                for node in members.nodes() {
                    node_names::record(node.id, &node.name, node_names::Source::Membership);
                }
            });
            // Reject removed and outdated nodes before they can reach any group.
            cluster
                .transport
                .set_removed(meta.with_members(Members::removed_nodes));
            cluster
                .transport
                .require_format_version(meta.with_members(|members| members.format_version));
        }
        let peers = cluster.as_ref().map(|cluster| {
            Peers::new(
                Arc::clone(&cluster.transport),
                cluster.cluster.clone(),
                Arc::clone(&meta),
            )
        });
        let is_announced = match (&cluster, &peers, meta_leader) {
            (Some(cluster), Some(peers), Some(leader)) => {
                rollback_check::announce_start(cluster, peers, leader).await?
            }
            _ => false,
        };
        let machine = Arc::clone(&meta) as Arc<dyn mainstem_raft::Machine>;
        let meta_group = match &cluster {
            None => opening.start(machine).await?,
            Some(_) => opening.join(machine, RejoinPeers::default()).await?,
        };
        if let Some(cluster) = &cluster {
            let has_data = meta_group.is_initialized().await;
            if cluster.is_new && has_data {
                return Err(StartError::MissingNodeId);
            }
            cluster
                .transport
                .update_admission_rules(|rules| rules.identity.has_data = has_data);
        }
        let registry = Registry::new(&options);

        let meta_route = LeaderRoute::new(replica::META, Some(Arc::clone(&meta_group)), peers.clone());
        let replicas = Arc::default();
        let streams = Arc::new_cyclic(|streams| Self {
            options,
            groups,
            controller: Controller::new(streams, &meta, &meta_group, &meta_route, &replicas, peers.clone()),
            backups: Backups::new(streams, &meta, &replicas),
            meta_route,
            meta,
            meta_group,
            replicas,
            standalone: Standalone::new(Weak::clone(streams)),
            registry: Arc::new(registry),
            events,
            clock,
            readers,
            log,
            state,
            own_address: cluster
                .as_ref()
                .map(|cluster| cluster.address.clone())
                .unwrap_or_default(),
            peers,
            is_recovering_alone,
            moves_changed: Notify::new(),
            leadership_changed: tokio::sync::watch::Sender::default(),
            stream_locks: StripedLock::new(),
            compressed_streams: Mutex::default(),
            metadata_sync_lock: Mutex::default(),
            format_state: Default::default(),
            handlers: Default::default(),
            integrity: Default::default(),
            metering: Default::default(),
            replica_manager: Mutex::default(),
            stopping: watch::Sender::new(false),
            cleaner: Mutex::default(),
            cleaner_waker: Default::default(),
            runtime: tokio::runtime::Handle::current(),
        });
        Backups::serve_backups(&streams);
        Controller::serve_progress(&streams);
        let format_version = streams.cluster().load_format_version();
        if format_version > crate::FORMAT_VERSION {
            streams.meta_group.shutdown().await;
            return Err(StartError::NewerFormat(format_version));
        }
        streams.watch_clock().await;
        match cluster {
            None => streams.start_standalone().await?,
            Some(cluster) => streams.start_clustered(cluster, is_announced).await,
        }
        if is_recovering_alone {
            streams.recover_alone().await?;
        }
        streams.watch_elections(&streams.meta_group);
        streams.start_repairs();
        streams.start_tier_maintenance();
        let cleaner = streams.start_cleaner()?;
        *streams.cleaner.lock() = Some(cleaner);
        Ok(streams)
    }

    /// Opens the groups known from the last run, and starts the controller tasks. `is_announced` is true if the cluster has
    /// already recorded this start.
    async fn start_clustered(self: &Arc<Self>, cluster: ClusterSetup, is_announced: bool) {
        if self.cluster().awaits_min_format() && self.cluster().is_member() {
            tracing::warn!(
                "the cluster has format version {}: this node serves no streams until a majority runs this release. \
                 If the others still run the old one, restart this node with it, and see docs/operate/upgrading.md",
                self.cluster().load_format_version()
            );
        }
        let service = peers::PeerService::new(Arc::downgrade(self));
        cluster.transport.serve(Service::Ask, Arc::new(service));
        self.meta.take_changed();
        let mut failed = FailedGroups::new();
        self.open_assigned_groups(&mut failed).await;
        self.register_all();
        let replica_manager = tokio::spawn(crate::replica_manager::manage_replicas(
            Arc::downgrade(self),
            Arc::clone(&cluster.members_changed),
            failed,
        ));
        *self.replica_manager.lock() = Some(replica_manager);
        Controller::start(self, &cluster, is_announced);
    }

    fn start_cleaner(self: &Arc<Self>) -> std::io::Result<Cleaner> {
        let streams = Arc::downgrade(self);
        let service = Weak::clone(&streams);
        let groups = move || {
            service
                .upgrade()
                .map(|streams| streams.local_groups())
                .unwrap_or_default()
        };
        let mut alarms = Alarms::default();
        let mut eraser = Eraser::default();
        let on_tick = move || {
            let Some(streams) = streams.upgrade() else {
                return false;
            };
            alarms.check(&streams);
            // No event reports that a group of a cluster has stalled.
            eraser.advance(&streams.replicas.all()) || streams.is_clustered()
        };
        let parts = cleaner::CleanerParts {
            log: Arc::clone(&self.log),
            state: Arc::clone(&self.state),
            groups: Box::new(groups),
            on_tick: Box::new(on_tick),
            waker: self.cleaner_waker.clone(),
            base_interval: self.options.clean_interval,
        };
        Cleaner::start(parts, tokio::runtime::Handle::current())
    }

    /// Ensures that a data group without a local replica has an ingress.
    pub(crate) fn ensure_ingress(&self, number: u32, durability: Durability) {
        if let (ingress, Some(proposer)) = self.ingress(number, durability) {
            self.replicas.add_ingress(number, &ingress, proposer);
        }
    }

    /// Returns a data group's ingress. A new one is not registered yet, and is returned with its proposer task.
    fn ingress(&self, number: u32, durability: Durability) -> (Arc<GroupIngress>, Option<JoinHandle<()>>) {
        if let Some(ingress) = self.replicas.ingress(number) {
            return (ingress, None);
        }
        let ingress = Arc::new(GroupIngress {
            route: LeaderRoute::new(number, None, self.peers.clone()),
            proposals: ProposalQueue::new(Arc::clone(&self.events), &self.registry),
            inbox: EngineInbox::default(),
        });
        ingress.inbox.close();
        let route = Arc::clone(&ingress.route);
        let clock = Arc::clone(&self.clock);
        let proposer = ingress
            .proposals
            .proposer(route, clock, durability != Durability::Memory);
        (ingress, Some(tokio::spawn(proposer.run())))
    }

    /// Opens the local replica of a data group, and registers its ingress if that is new. `bootstrap` has the initial members,
    /// in case the group is not initialized yet; it is `None` on a standalone node.
    pub(crate) async fn open_replica(
        &self,
        number: u32,
        durability: Durability,
        bootstrap: Option<RejoinPeers>,
    ) -> Result<Arc<Replica>, StartError> {
        let (ingress, proposer) = self.ingress(number, durability);
        let opened = self
            .open_replica_with(&ingress, number, durability, bootstrap)
            .await;
        match (&opened, proposer) {
            (Ok(_), Some(proposer)) => self.replicas.add_ingress(number, &ingress, proposer),
            // The new ingress was never registered. Closing it ends its proposer.
            (Err(_), Some(_)) => ingress.proposals.close(),
            (_, None) => {}
        }
        opened
    }

    async fn open_replica_with(
        &self,
        ingress: &GroupIngress,
        number: u32,
        durability: Durability,
        bootstrap: Option<RejoinPeers>,
    ) -> Result<Arc<Replica>, StartError> {
        // Retain the whole log until a state machine is open to say which entries are live.
        self.log.set_liveness(
            GroupId(number),
            Arc::new(MachineLiveness(Weak::new(), Arc::downgrade(&self.events))),
        );
        let opening = self.groups.open(GroupId(number), durability)?;
        let record = self.meta.with_members(|members| members.group(number).cloned());
        let mut peers = record.map(|record| record.members.clone()).unwrap_or_default();
        peers.retain(|id| *id != self.cluster().node_id() && !self.is_recovering_alone);
        let repair = Repair {
            groups: &self.groups,
            log: &self.log,
            readers: &self.readers,
            peers,
        };
        repair
            .before_start(GroupId(number))
            .await
            .map_err(StartError::Repair)?;
        if self.is_recovering_alone && bootstrap.is_some() {
            mainstem_raft::force_single_voter(
                &self.log,
                GroupId(number),
                durability,
                self.cluster().node_id(),
            )
            .await?;
        }
        let inbox = ingress.inbox.clone();
        let cleaner = self.cleaner_waker.clone();
        let log = Arc::clone(&self.log);
        let state = Arc::clone(&self.state);
        let machine = GroupMachine::open(GroupId(number), log, state, move || {
            inbox.wake();
            cleaner.wake();
        })?;
        machine.set_block_cache(Arc::clone(self.readers.tier().blocks()));
        let watermarks = HighWatermarks::start(&machine);
        self.log.set_liveness(
            GroupId(number),
            Arc::new(MachineLiveness(
                Arc::downgrade(&machine),
                Arc::downgrade(&self.events),
            )),
        );
        let raft_machine = Arc::clone(&machine) as Arc<dyn mainstem_raft::Machine>;
        let group = match bootstrap {
            None => opening.start(raft_machine).await?,
            Some(bootstrap) => opening.join(raft_machine, bootstrap).await?,
        };
        machine.with(|view| self.registry.record_usage(view));
        self.clock
            .record_stored(machine.with(|view| view.last_timestamp_ns()));
        let state = crate::proposer::LocalState {
            machine: Arc::clone(&machine),
            readers: self.readers.clone(),
        };
        ingress.route.state.store(Some(Arc::new(state)));
        ingress.route.set_replica(Some(Arc::clone(&group)));
        ingress.inbox.reopen();
        Ok(Arc::new(Replica {
            route: Arc::clone(&ingress.route),
            group,
            machine,
            log: Arc::clone(&self.log),
            proposals: Arc::clone(&ingress.proposals),
            events: Arc::clone(&self.events),
            inbox: ingress.inbox.clone(),
            durability,
            readers: self.readers.clone(),
            watermarks,
            leader_since_ns: AtomicU64::new(0),
            has_slow_reads: false.into(),
        }))
    }
}

/// Waits until the metadata group's log can be replayed, or is known to be beyond repair.
async fn repair_metadata_log(
    groups: &Groups,
    log: &Arc<dyn LogStore>,
    readers: &Readers,
    cluster: Option<&ClusterSetup>,
) {
    loop {
        // The list of members may itself be in the damaged entries.
        let known = cluster
            .filter(|cluster| !cluster.is_recovering_alone)
            .map(|cluster| cluster.transport.peers());
        let peers = known.into_iter().flatten().map(|peer| peer.id).collect();
        let repair = Repair {
            groups,
            log,
            readers,
            peers,
        };
        let Err(error) = repair.before_start(GroupId(replica::META)).await else {
            return;
        };
        tracing::error!("cannot open the metadata group: {error}");
        tokio::time::sleep(REPAIR_RETRY_DELAY).await;
    }
}

/// Tells the log cleaner which data a state machine still needs. The references are weak, because the machine owns the log.
struct MachineLiveness(Weak<GroupMachine>, Weak<dyn StreamEvents>);

impl Liveness for MachineLiveness {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        // Without the machine, assume that everything is live.
        self.0
            .upgrade()
            .map_or(u64::MAX, |machine| machine.live_bytes(range))
    }

    fn take_changed(&self) -> Option<Vec<Range<u64>>> {
        self.0.upgrade()?.take_changed()
    }

    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes> {
        let Some(machine) = self.0.upgrade() else {
            return Some(entry.clone());
        };
        let stripped = machine.strip(index, entry)?;
        let thinned = self.1.upgrade().and_then(|events| {
            machine.compact_batches(index, &stripped, |batch, gone| events.compact_batch(batch, gone))
        });
        Some(thinned.unwrap_or(stripped))
    }
}
