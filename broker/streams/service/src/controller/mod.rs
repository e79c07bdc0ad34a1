//! The cluster controller: node membership, the set of data groups, and their replicas and leaders. Frontends never use it.

mod balance;
mod bucket_access;
mod converge;
mod crowding;
mod failed_disk;
mod grow;
mod leadership;
mod leave;
pub(crate) mod maintenance;
mod memory_groups;
pub(crate) mod nodes;
mod placement;
mod plan;
mod progress;
mod reassign;
mod rebuild;
mod replace;
pub(crate) mod service_state;
mod step;
pub(crate) mod transfer;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mainstem_raft::Group;
use mainstem_storage::Durability;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::memory_groups::UnusedGroups;
use self::placement::{MoveAttempts, PendingPlacements};
use self::transfer::PinnedLeaders;
use super::Streams;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::{GroupRecord, MetaCommand, MetaMachine, MetaOutcome, NodeRecord, StartId};
use crate::metadata::cluster_id::establish_cluster_id;
use crate::metadata::format_version::upgrade_cluster_format;
use crate::peers::{PeerRequest, PeerResponse, Peers};
use crate::proposer::{Leader, LeaderRoute};
use crate::replica_manager::replica_table::Replicas;
use crate::service::start::ClusterSetup;

/// Interval between controller passes.
const CONTROL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between leader balancing passes just after startup, so that leadership settles before most clients connect.
const STARTUP_BALANCE_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between attempts to join the cluster.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Interval between announcements once the node has joined.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum lag, in entries, at which a follower can take over leadership without stalling publishers.
pub(crate) const MAX_CAUGHT_UP_LAG: u64 = 64;

/// Time after startup during which a node counts as new. Joining takes less than a second unless the hosts are overloaded.
const JOIN_PERIOD: Duration = Duration::from_secs(10);

/// Manages the cluster's membership, the placement of replicas and streams, and the balance of leaders. Every node runs one; only the
/// one on the metadata leader reassigns groups.
pub struct Controller {
    /// The stream service, which owns this controller.
    service: Weak<Streams>,
    meta: Arc<MetaMachine>,
    meta_group: Arc<Group>,
    meta_route: Arc<LeaderRoute>,
    replicas: Arc<Replicas>,
    /// `None` on a standalone node.
    peers: Option<Arc<Peers>>,
    pub(crate) pending: PendingPlacements,
    /// Groups whose leadership was transferred on request. Leader balancing leaves them alone while they are pinned.
    pinned_leaders: PinnedLeaders,
    recent_moves: crowding::RecentMoves,
    started_at: Instant,
    /// The number of nodes in this node's peer list, including itself.
    pub(crate) configured_nodes: OnceLock<watch::Receiver<usize>>,
    /// Peers know of a later start of this node than its data directory records.
    is_rolled_back: watch::Sender<bool>,
    service_state: watch::Sender<service_state::ServiceState>,
    /// Background tasks that track the cluster. They are aborted first at shutdown.
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Controller {
    pub(crate) fn new(
        service: &Weak<Streams>,
        meta: &Arc<MetaMachine>,
        meta_group: &Arc<Group>,
        meta_route: &Arc<LeaderRoute>,
        replicas: &Arc<Replicas>,
        peers: Option<Arc<Peers>>,
    ) -> Self {
        Self {
            service: Weak::clone(service),
            meta: Arc::clone(meta),
            meta_group: Arc::clone(meta_group),
            meta_route: Arc::clone(meta_route),
            replicas: Arc::clone(replicas),
            peers,
            pending: PendingPlacements::default(),
            pinned_leaders: PinnedLeaders::default(),
            recent_moves: crowding::RecentMoves::default(),
            started_at: Instant::now(),
            configured_nodes: OnceLock::new(),
            is_rolled_back: watch::Sender::new(false),
            service_state: Default::default(),
            tasks: Mutex::default(),
        }
    }

    /// Spawns the controller's tasks on a cluster node. `is_announced`: the cluster has recorded this start.
    pub(crate) fn start(service: &Arc<Streams>, cluster: &ClusterSetup, is_announced: bool) {
        let own = NodeRecord {
            id: cluster.transport.node_id(),
            name: cluster.name.clone(),
            address: cluster.address.clone(),
            tags: cluster.tags.clone(),
        };
        Self::serve_maintenance(service);
        Self::serve_rebuild_check(service);
        let weak = || Arc::downgrade(service);
        let mut tasks = vec![
            tokio::spawn(activate_format_and_id(weak())),
            tokio::spawn(announce(weak(), own, cluster.start, is_announced)),
            tokio::spawn(run_controller(weak(), cluster.groups_per_node)),
            tokio::spawn(track_remote_leaders(weak())),
            tokio::spawn(leadership::hand_over_while_ineligible(weak())),
        ];
        if service.cluster().node_id() == grow::STANDALONE_NODE_ID {
            tasks.push(tokio::spawn(grow::adopt_groups(
                weak(),
                service.standalone_groups(),
            )));
        }
        service.controller.tasks.lock().extend(tasks);
    }

    /// Cancels the controller's tasks and waits until they have ended.
    pub(crate) async fn stop(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            task.abort();
            // The task stops at its next await point.
            let _ = task.await;
        }
    }

    /// Returns the stream service. Fails only while it is being dropped.
    fn service(&self) -> Result<Arc<Streams>, Error> {
        self.service.upgrade().ok_or(Error::NotAvailable)
    }

    async fn change_metadata(&self, command: &MetaCommand) -> MetaOutcome {
        self.service()?.change_metadata(command).await
    }

    async fn refresh(&self) -> Result<(), Error> {
        self.service()?.cluster().refresh().await
    }

    fn node_id(&self) -> u64 {
        self.peers.as_ref().map_or(0, |peers| peers.node_id())
    }

    /// Whether `node` is this node, or connected to it.
    fn is_online(&self, node: u64) -> bool {
        let peers = self.peers.as_ref();
        peers.is_none_or(|peers| node == peers.node_id() || peers.is_connected(node))
    }

    /// Whether this node started so recently that it or its peers may still be joining the cluster.
    pub(crate) fn started_recently(&self) -> bool {
        self.started_at.elapsed() < JOIN_PERIOD
    }

    /// Whether the data directory is older than the cluster last knew it. Such a node must not participate.
    pub fn is_rolled_back(&self) -> bool {
        *self.is_rolled_back.borrow()
    }

    /// Watches [`is_rolled_back`](Self::is_rolled_back).
    pub fn rollback_changes(&self) -> watch::Receiver<bool> {
        self.is_rolled_back.subscribe()
    }

    /// Returns the address of each cluster node.
    pub(crate) fn nodes(&self) -> BTreeMap<u64, String> {
        self.meta.with_members(|members| {
            let node = |node: &Arc<NodeRecord>| (node.id, node.address.to_string());
            members.nodes().map(node).collect()
        })
    }

    /// Returns the groups that should exist but do not yet.
    fn missing_groups(&self, groups_per_node: usize) -> Vec<plan::PlannedGroup> {
        self.meta
            .with_members(|members| plan::missing_groups(members, groups_per_node))
    }

    /// Handles a node's join request. Only the metadata leader can accept it.
    pub(crate) async fn handle_join(&self, node: NodeRecord) -> PeerResponse<u64> {
        if self.meta_route.leader() != Leader::Local {
            return PeerResponse::NotLeader;
        }
        if let Some(refusal) = self.refuse_removed(&node) {
            return PeerResponse::Refused(refusal);
        }
        let id = node.id;
        let is_known = self.meta.with_members(|members| {
            members.is_member(id) && members.node(id).is_some_and(|known| **known == node)
        });
        if is_known {
            return PeerResponse::Done(id);
        }
        let Ok(service) = self.service() else {
            return PeerResponse::NotLeader;
        };
        if service.cluster().must_await_id(id) {
            return PeerResponse::NotLeader;
        }
        let is_new = self.meta.with_members(|members| !members.is_member(id));
        let inherits_drain = is_new && self.inherits_drain(&node).await;
        match service
            .propose_metadata(MetaCommand::PutNode(node).encode())
            .await
        {
            PeerResponse::Done(_) => {
                if inherits_drain {
                    self.continue_drain(id).await;
                }
                PeerResponse::Done(id)
            }
            PeerResponse::Refused(error) => PeerResponse::Refused(error),
            PeerResponse::NotLeader => PeerResponse::NotLeader,
            PeerResponse::Unknown => PeerResponse::Unknown,
        }
    }

    /// Announces this node to the metadata leader, which refuses it if it has been removed.
    async fn announce_join(&self, own: &NodeRecord) {
        let Some(peers) = &self.peers else { return };
        let mut response = self.handle_join(own.clone()).await;
        for peer in peers.transport().peers() {
            if response != PeerResponse::NotLeader {
                break;
            }
            response = peers.request(peer.id, &PeerRequest::Join(own.clone())).await;
            // An empty node can reach several clusters, and must stay with the first that accepts it.
            if matches!(response, PeerResponse::Done(_)) {
                peers.transport().adopt_cluster_id(peer.id);
            }
        }
        self.on_join_response(&response);
    }

    /// Records this start of the node in the metadata group. Returns true if it was recorded or permanently refused.
    async fn record_start(&self, node: u64, start: StartId) -> bool {
        match self.change_metadata(&MetaCommand::Started { node, start }).await {
            Ok(_) => true,
            Err(Error::NodeRolledBack) => {
                self.is_rolled_back.send_replace(true);
                true
            }
            Err(_) => false,
        }
    }

    /// Runs one controller pass on the metadata leader: adjusts the metadata voters, reassigns replicas, creates missing groups,
    /// moves misplaced streams and removes unused groups.
    async fn reconcile_cluster(
        &self,
        groups_per_node: usize,
        moves: &mut MoveAttempts,
        unused: &mut UnusedGroups,
    ) -> Result<(), Error> {
        if self.meta_route.leader() != Leader::Local {
            return Ok(());
        }
        self.replace_nodes().await?;
        self.adjust_metadata_members().await;
        if self.reassign_replicas().await? {
            return Ok(());
        }
        for plan::PlannedGroup { durability, members } in self.missing_groups(groups_per_node) {
            self.add_group(durability, members).await?;
        }
        self.begin_moves(moves).await?;
        self.spread_over_zones().await?;
        self.remove_unused_groups(unused).await
    }

    async fn add_group(&self, durability: Durability, members: BTreeSet<u64>) -> Result<u32, Error> {
        let id = self.meta.with_members(|members| members.next_group());
        self.change_metadata(&MetaCommand::AddGroup(GroupRecord::new(id, durability, members)))
            .await?;
        Ok(id)
    }

    /// Creates a group for a stream that fits no existing one.
    pub(crate) async fn add_group_for(&self, config: &StreamConfig) -> Result<u32, Error> {
        self.add_group(
            crate::metadata::cluster::durability_of(config),
            self.nodes_for(config)?,
        )
        .await
    }
}

async fn activate_format_and_id(streams: Weak<Streams>) {
    upgrade_cluster_format(Weak::clone(&streams)).await;
    establish_cluster_id(streams).await;
}

/// Announces this node until the cluster has its current record, and periodically afterwards. A node that was removed while
/// offline has no other way to find out.
async fn announce(streams: Weak<Streams>, own: NodeRecord, start: StartId, mut is_started: bool) {
    loop {
        let Some(service) = streams.upgrade() else { return };
        service.controller.announce_join(&own).await;
        let is_removed = service.controller.is_removed();
        let is_known = service
            .meta
            .with_members(|members| members.node(own.id).is_some_and(|known| **known == own));
        if is_known && !is_started && !is_removed {
            is_started = service.controller.record_start(own.id, start).await;
        }
        // A leaving node must notice its removal soon: from then on, its clients are cut off from the cluster.
        let is_settled = is_removed || (is_started && !service.controller.is_leaving());
        drop(service);
        let delay = if is_settled {
            ANNOUNCE_INTERVAL
        } else {
            JOIN_RETRY_DELAY
        };
        tokio::time::sleep(delay).await;
    }
}

/// Periodically refreshes the cached leaders of groups without a local replica. Pulls and acknowledgements never trigger a
/// lookup, so they would otherwise keep going to a former leader, or nowhere.
async fn track_remote_leaders(streams: Weak<Streams>) {
    loop {
        let Some(service) = streams.upgrade() else { return };
        service.controller.refresh_remote_leaders().await;
        drop(service);
        tokio::time::sleep(CONTROL_INTERVAL).await;
    }
}

/// The controller loop. It manages the cluster while this node is the metadata leader, and always the groups that this node
/// leads.
async fn run_controller(streams: Weak<Streams>, groups_per_node: usize) {
    let mut not_before = BTreeMap::new();
    let mut moves = MoveAttempts::default();
    let mut unused = UnusedGroups::default();
    loop {
        let Some(service) = streams.upgrade() else { return };
        if let Err(error) = service
            .controller
            .reconcile_cluster(groups_per_node, &mut moves, &mut unused)
            .await
        {
            tracing::warn!(%error, "cluster reconciliation failed; will retry");
        }
        service.controller.converge().await;
        drop(service);
        let next = Instant::now() + CONTROL_INTERVAL;
        while Instant::now() < next {
            let Some(service) = streams.upgrade() else { return };
            service.controller.balance_leaders(&mut not_before).await;
            // Promote the nodes of a new cluster quickly: until all vote, losing one can cost the quorum.
            if service.controller.started_recently() && service.meta_route.leader() == Leader::Local {
                service.controller.adjust_metadata_members().await;
            }
            let delay = if service.controller.started_recently() {
                STARTUP_BALANCE_INTERVAL
            } else {
                CONTROL_INTERVAL
            };
            drop(service);
            tokio::time::sleep(delay).await;
        }
    }
}
