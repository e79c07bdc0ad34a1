//! Cluster-aware lookups: locating streams and their leaders, read barriers, and fetching stream info from peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::Streams;
use crate::command::StreamId;
use crate::config::{PersistMode, Storage, StreamConfig};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::meta::{Members, Placed};
use crate::peers::{Answered, Question};
use crate::proposer::Leader;
use crate::replicas::groups;
use crate::replicas::lane::Lane;
use crate::types::{ClusterInfo, InfoOptions, Replica, StreamInfo, StreamSummary};
use mainstem_storage::Kept;

/// Time that a request waits for its group to have a leader. An election takes one to two seconds.
pub(crate) const LEADER_PATIENCE: Duration = Duration::from_secs(4);

/// Interval between checks for a newly added group.
const GROUP_LOOK: Duration = Duration::from_millis(20);

/// Maximum streams per describe request to a peer.
const DESCRIBED: usize = 1024;

/// The location of a stream's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Here,
    /// The peer with this node ID.
    There(u64),
    /// No reachable leader is known.
    Nowhere,
}

impl From<Leader> for Place {
    fn from(leader: Leader) -> Self {
        match leader {
            Leader::Here => Self::Here,
            Leader::There(node) => Self::There(node),
            Leader::Nobody => Self::Nowhere,
        }
    }
}

impl Streams {
    /// Whether this node is or was part of a cluster. If so, it must never bootstrap one.
    pub async fn has_begun(&self) -> bool {
        self.meta_group.is_begun().await
    }

    /// Bootstraps a cluster of this node and `others`. Call it only when it is certain that none exists yet.
    ///
    /// # Errors
    /// The metadata group cannot be initialized.
    pub async fn begin_cluster(
        &self,
        others: BTreeMap<u64, String>,
    ) -> Result<(), mainstem_raft::MemberError> {
        let mut founders = others;
        founders.insert(self.node_id(), self.own_address.to_string());
        self.meta_group.begin(founders).await?;
        self.gate.is_founder.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the address of each cluster node.
    pub fn nodes(&self) -> BTreeMap<u64, String> {
        self.controller.nodes()
    }

    pub fn place_of(&self, stream: &StreamRef) -> Place {
        match &self.peers {
            None => Place::Here,
            Some(_) => self.lanes.leader(stream.group()).into(),
        }
    }

    /// Returns the nodes with a replica of the stream, and the subset that is reachable, which includes this node.
    pub fn replicas_of(&self, stream: &StreamRef) -> (Vec<u64>, Vec<u64>) {
        let Some(peers) = &self.peers else {
            return (vec![self.node_id()], vec![self.node_id()]);
        };
        let group = stream.group();
        let all = |members: &Members| members.group(group).map(|group| group.members.clone());
        let all: Vec<u64> = self.meta.with_members(all).into_iter().flatten().collect();
        let is_there = |node: &u64| *node == peers.node_id() || peers.is_connected(*node);
        let there = all.iter().copied().filter(is_there).collect();
        (all, there)
    }

    /// Returns the ID and address of each connected peer.
    pub fn others(&self) -> Vec<(u64, Box<str>)> {
        let Some(peers) = &self.peers else {
            return Vec::new();
        };
        self.meta.with_members(|members| {
            let there = members.nodes().filter(|node| peers.is_connected(node.id));
            there.map(|node| (node.id, node.address.clone())).collect()
        })
    }

    /// Returns the IDs of all cluster nodes, reachable or not.
    pub fn node_ids(&self) -> Vec<u64> {
        self.meta
            .with_members(|members| members.nodes().map(|node| node.id).collect())
    }

    /// Returns the cluster name, which is empty on a standalone node.
    pub fn cluster_name(&self) -> &str {
        self.peers.as_ref().map_or("", |peers| peers.cluster())
    }

    /// Returns when this node became the stream's leader, in nanoseconds since the Unix epoch, or `None` if it is not the
    /// leader.
    pub fn leads_since(&self, stream: &StreamRef) -> Option<u64> {
        let lane = self.leading_lane(stream.group())?;
        Some(lane.leads_since_ns.load(Ordering::Relaxed))
    }

    /// Whether this node runs in cluster mode, even if it has no peers yet.
    pub fn is_clustered(&self) -> bool {
        self.peers.is_some()
    }

    /// Locates the leader of the named stream. Returns `None` if this node does not know the stream.
    pub fn place(&self, account: &str, stream: &str) -> Option<Place> {
        let stream = self.registry.find(account, stream)?;
        Some(self.place_of(&stream))
    }

    /// Locates a stream's leader, waiting up to [`LEADER_TIMEOUT`] if there is none.
    pub async fn place_when_led(&self, stream: &StreamRef) -> Place {
        match self.place_of(stream) {
            Place::Nowhere => {
                let led = self.lanes.wait_for_leader(stream.group());
                // After a timeout, the caller gets `Unknown`.
                let _ = tokio::time::timeout(LEADER_PATIENCE, led).await;
                self.place_of(stream)
            }
            place => place,
        }
    }

    /// Waits until this node has all metadata changes committed before the call.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the metadata group has no quorum.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.barrier().await
    }

    /// Finds a stream by name, even if another node has only just created it.
    ///
    /// # Errors
    /// [`Error::StreamNotFound`], or [`Error::NotAvailable`] if the metadata group has no quorum.
    pub async fn look_up(&self, account: &str, stream: &str) -> Result<StreamRef, Error> {
        match self.find(account, stream) {
            Err(Error::StreamNotFound) => {
                self.barrier().await?;
                self.find(account, stream)
            }
            found => found,
        }
    }

    /// Drops `node` as the cached leader of the stream's group.
    pub fn forget_leader(&self, account: &str, stream: &str, node: u64) {
        if let (Some(peers), Some(stream)) = (&self.peers, self.registry.find(account, stream)) {
            peers.forget_leader(stream.group(), node);
        }
    }

    /// Metadata read barrier: on return, all changes committed before the call are in the local registry.
    #[crate::boxed]
    pub(crate) async fn barrier(&self) -> Result<(), Error> {
        if self.peers.is_some() {
            let read = self.meta_group.read_barrier().await;
            read.map_err(|_| Error::NotAvailable)?;
            self.follow_names();
        } else {
            // A restore may be registering its streams.
            self.follow_all(Default::default);
        }
        Ok(())
    }

    /// Waits up to [`LEADER_TIMEOUT`] for this node to learn of a newly added group.
    pub(super) async fn await_group(&self, group: u32) {
        let known = async {
            while !self.lanes.knows(group) {
                tokio::time::sleep(GROUP_LOOK).await;
            }
        };
        // After a timeout, the caller's own lookup fails.
        let _ = tokio::time::timeout(LEADER_PATIENCE, known).await;
    }

    /// Describes a group's leader and replicas. Returns `None` on a standalone node.
    pub(crate) fn cluster_info(&self, group: u32) -> Option<ClusterInfo> {
        let peers = self.peers.as_ref()?;
        let leader = match self.lanes.leader(group) {
            Leader::Here => peers.node_id(),
            Leader::There(node) => node,
            Leader::Nobody => 0,
        };
        let lane = self.leading_lane(group);
        let lags = lane.as_ref().map(|lane| groups::lags(&lane.group));
        let since_ns = |lane: &Arc<Lane>| lane.leads_since_ns.load(Ordering::Relaxed);
        self.meta.with_members(|members| {
            let name = |id: u64| members.node(id).map(|node| node.name.clone());
            let others = members.group(group).into_iter().flat_map(|group| &group.members);
            let replica = |id: &u64| {
                let offline = *id != peers.node_id() && !peers.is_connected(*id);
                let lag = lags.as_ref().map(|lags| lags.get(id).copied().flatten());
                Replica {
                    node: *id,
                    name: name(*id).unwrap_or_default(),
                    offline,
                    current: !offline && lag.is_none_or(|lag| lag == Some(0)),
                    lag: lag.flatten().unwrap_or(0),
                }
            };
            let record = members.group(group);
            Some(ClusterInfo {
                name: peers.cluster().into(),
                group: record.map_or_else(Box::default, |record| {
                    groups::name(group, record.kept, record.members.len())
                }),
                leader: name(leader),
                leader_since_ns: lane.as_ref().map_or(0, since_ns),
                replicas: others.filter(|id| **id != leader).map(replica).collect(),
            })
        })
    }

    /// Whether this node has a replica of the stream, up to date or not.
    pub fn has_replica(&self, account: &str, stream: &str) -> bool {
        let stream = self.registry.find(account, stream);
        stream.is_some_and(|stream| self.lanes.get(stream.group()).is_some())
    }

    /// Read barrier for a stream: afterwards the local replica has everything that any node acknowledged before the call.
    /// Concurrent calls share one round trip.
    ///
    /// # Errors
    /// [`Error::NotAvailable`] if the group has no quorum, or [`Error::StreamNotFound`].
    pub async fn catch_up(&self, account: &str, stream: &str) -> Result<(), Error> {
        self.caught_up(account, stream).await.map(drop)
    }

    pub(crate) async fn confirm(&self, lane: &Lane) -> Result<(), Error> {
        match self.peers {
            Some(_) => lane.group.read_barrier().await.map_err(|_| Error::NotAvailable),
            None => Ok(()),
        }
    }

    pub fn outlet(&self) -> &Arc<dyn crate::Outlet> {
        &self.outlet
    }

    /// Returns this node's ID, or 0 if it is standalone.
    pub fn node_id(&self) -> u64 {
        self.peers.as_ref().map_or(0, |peers| peers.node_id())
    }

    /// Returns the error if storing `bytes` more in the stream would exceed its account's or this node's limit.
    pub(crate) fn is_over(&self, stream: StreamId, bytes: usize) -> Option<Error> {
        self.registry.by_id(stream)?.is_over(bytes)
    }

    pub(crate) fn leader_of_group(&self, group: u32) -> Leader {
        self.lanes.leader(group)
    }

    /// Returns the local replica of a group, if it is the leader.
    pub(crate) fn leading_lane(&self, group: u32) -> Option<Arc<Lane>> {
        self.lanes.get(group).filter(|lane| lane.leads())
    }

    /// Fetches a stream's info from its leader.
    #[crate::boxed]
    pub(crate) async fn describe_at_leader(&self, placed: &Arc<Placed>) -> Result<StreamInfo, Error> {
        let (Leader::There(node), Some(peers)) = (self.lanes.leader(placed.group), &self.peers) else {
            return self.describe(placed, &InfoOptions::default());
        };
        let asked = peers.ask::<Vec<(StreamId, StreamInfo)>>(node, &Question::Describe(vec![placed.id]));
        match asked.await {
            Answered::Done(found) => {
                let found = found.into_iter().find(|(id, _)| *id == placed.id);
                let (_, info) = found.ok_or(Error::StreamNotFound)?;
                let cluster = self.cluster_info(placed.group);
                Ok(StreamInfo { cluster, ..info })
            }
            _ => Err(Error::NotAvailable),
        }
    }

    /// Fetches the info of many streams from their leaders, omitting those whose leader is unavailable.
    pub(crate) async fn describe_all(&self, all: &[Arc<Placed>]) -> Vec<StreamInfo> {
        let mut found: BTreeMap<StreamId, StreamInfo> = BTreeMap::new();
        let mut elsewhere: BTreeMap<u64, Vec<StreamId>> = BTreeMap::new();
        for placed in all {
            match (self.lanes.leader(placed.group), &self.peers) {
                (Leader::There(node), Some(_)) => elsewhere.entry(node).or_default().push(placed.id),
                _ => {
                    if let Ok(info) = self.describe(placed, &InfoOptions::default()) {
                        found.insert(placed.id, info);
                    }
                }
            }
        }
        for (node, ids) in elsewhere {
            let Some(peers) = &self.peers else { break };
            for ids in ids.chunks(DESCRIBED) {
                let question = Question::Describe(ids.to_vec());
                if let Answered::Done(described) = peers.ask::<Vec<_>>(node, &question).await {
                    found.extend(described);
                }
            }
        }
        let with_place = |placed: &Arc<Placed>| {
            let cluster = self.cluster_info(placed.group);
            let info = found.remove(&placed.id)?;
            Some(StreamInfo { cluster, ..info })
        };
        all.iter().filter_map(with_place).collect()
    }

    /// Like [`describe_all`](Self::describe_all), but falls back to metadata for streams whose leader is unavailable.
    pub(crate) async fn describe_or_name(&self, all: &[Arc<Placed>]) -> Vec<StreamInfo> {
        let mut described = self.describe_all(all).await.into_iter().peekable();
        let one = |placed: &Arc<Placed>| {
            let is_it = |info: &StreamInfo| info.config.name == placed.config.name;
            let is_missing = || self.peers.is_some().then(|| self.known_by_name(placed));
            described.next_if(is_it).or_else(is_missing)
        };
        all.iter().filter_map(one).collect()
    }

    /// Builds a stream's info from its metadata record alone, with an empty state and no leader.
    fn known_by_name(&self, placed: &Placed) -> StreamInfo {
        let cluster = self.cluster_info(placed.group);
        StreamInfo {
            config: StreamConfig::clone(&placed.config),
            created_ns: placed.created_ns,
            state: StreamSummary::default(),
            subjects: None,
            deleted: None,
            cluster: cluster.map(|cluster| ClusterInfo {
                leader: None,
                ..cluster
            }),
        }
    }

    /// Describes streams from this node's replicas.
    pub(crate) fn describe_here(&self, ids: &[StreamId]) -> Vec<(StreamId, StreamInfo)> {
        let lanes = self.lanes.all();
        let holds = |lane: &&Arc<Lane>, id| lane.machine.with(|view| view.stream(id).is_some());
        let one = |id: &StreamId| {
            // The data can reach this node before the metadata record does.
            let named = self.meta.with(|names| names.get(*id));
            let lane = match named {
                Some(placed) => self.lane_of(&placed)?,
                None => Arc::clone(lanes.iter().find(|lane| holds(lane, *id))?),
            };
            let info = self.describe_in(&lane, *id, &InfoOptions::default()).ok()?;
            Some((*id, info))
        };
        ids.iter().filter_map(one).collect()
    }
}

/// Returns the durability that a stream's group must have.
pub(crate) fn kept(config: &StreamConfig) -> Kept {
    match (config.storage, config.persist_mode) {
        (Storage::File, PersistMode::Default) => Kept::Synced,
        (Storage::Memory, _) => Kept::Memory,
        (Storage::File, PersistMode::Async) => Kept::Async,
    }
}
