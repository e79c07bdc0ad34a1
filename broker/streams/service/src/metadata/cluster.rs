//! The cluster's nodes, the locations of streams and their leaders, and read barriers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_storage::Durability;

use crate::Cluster;
use crate::config::{PersistMode, Storage, StreamConfig};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::meta::Members;
use crate::proposer::Leader;
use crate::replica_manager::groups;
use crate::replica_manager::replica::Replica;
use crate::types::{ClusterInfo, ReplicaInfo};

/// Time that a request waits for its group to have a leader. An election takes one to two seconds.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// Interval between checks for a newly added group.
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The location of a stream's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLocation {
    Local,
    /// The peer with this node ID.
    Remote(u64),
    /// No reachable leader is known.
    Unknown,
}

impl From<Leader> for LeaderLocation {
    fn from(leader: Leader) -> Self {
        match leader {
            Leader::Local => Self::Local,
            Leader::Remote(node) => Self::Remote(node),
            Leader::Unknown => Self::Unknown,
        }
    }
}

impl<'a> Cluster<'a> {
    /// Whether this node is or was part of a cluster. If so, it must never bootstrap one.
    pub async fn is_bootstrapped(self) -> bool {
        self.streams.meta_group.is_initialized().await
    }

    /// Bootstraps a cluster of this node and `others`. Call it only when it is certain that none exists yet.
    ///
    /// # Errors
    /// The metadata group cannot be initialized.
    pub async fn bootstrap(self, others: BTreeMap<u64, String>) -> Result<(), mainstem_raft::MemberError> {
        let mut founders = others;
        founders.insert(self.node_id(), self.streams.own_address.to_string());
        self.streams.meta_group.initialize(founders).await?;
        Ok(())
    }

    /// Returns the address of each cluster node.
    pub fn nodes(self) -> BTreeMap<u64, String> {
        self.streams.controller.nodes()
    }

    pub fn leader_location(self, stream: &StreamRef) -> LeaderLocation {
        match &self.streams.peers {
            None => LeaderLocation::Local,
            Some(_) => self.streams.replicas.leader(stream.group()).into(),
        }
    }

    /// Returns the nodes with a replica of the stream, and the subset that is reachable, which includes this node.
    pub fn replicas_of(self, stream: &StreamRef) -> (Vec<u64>, Vec<u64>) {
        let Some(peers) = &self.streams.peers else {
            return (vec![self.node_id()], vec![self.node_id()]);
        };
        let group = stream.group();
        let all = |members: &Members| members.group(group).map(|group| group.members.clone());
        let all: Vec<u64> = self
            .streams
            .meta
            .with_members(all)
            .into_iter()
            .flatten()
            .collect();
        let is_reachable = |node: &u64| *node == peers.node_id() || peers.is_connected(*node);
        let reachable = all.iter().copied().filter(is_reachable).collect();
        (all, reachable)
    }

    /// Returns the name of a cluster node. `None` on a standalone node.
    pub fn node_name(self, id: u64) -> Option<String> {
        self.streams
            .meta
            .with_members(|members| Some(members.node(id)?.name.to_string()))
    }

    /// Returns the ID and address of each connected peer.
    pub fn connected_peers(self) -> Vec<(u64, Box<str>)> {
        let Some(peers) = &self.streams.peers else {
            return Vec::new();
        };
        self.streams.meta.with_members(|members| {
            let reachable = members.nodes().filter(|node| peers.is_connected(node.id));
            reachable.map(|node| (node.id, node.address.clone())).collect()
        })
    }

    /// Returns the IDs of all cluster nodes, reachable or not.
    pub fn node_ids(self) -> Vec<u64> {
        self.streams
            .meta
            .with_members(|members| members.nodes().map(|node| node.id).collect())
    }

    /// Returns the cluster name, which is empty on a standalone node.
    pub fn name(self) -> &'a str {
        self.streams.peers.as_ref().map_or("", |peers| peers.cluster())
    }

    /// Returns when this node became the stream's leader, in nanoseconds since the Unix epoch, or `None` if it is not the
    /// leader.
    pub fn leads_since(self, stream: &StreamRef) -> Option<u64> {
        let replica = self.leading_replica(stream.group())?;
        Some(replica.leader_since_ns.load(Ordering::Relaxed))
    }

    /// Locates the leader of the named stream. Returns `None` if this node does not know the stream.
    pub fn leader_location_by_name(self, account: &str, stream: &str) -> Option<LeaderLocation> {
        let stream = self.streams.registry.find(account, stream)?;
        Some(self.leader_location(&stream))
    }

    /// Locates a stream's leader, waiting up to [`LEADER_TIMEOUT`] if there is none.
    pub async fn await_leader_location(self, stream: &StreamRef) -> LeaderLocation {
        match self.leader_location(stream) {
            LeaderLocation::Unknown => {
                let elected = self.streams.replicas.wait_for_leader(stream.group());
                // After a timeout, the caller gets `Unknown`.
                let _ = tokio::time::timeout(LEADER_TIMEOUT, elected).await;
                self.leader_location(stream)
            }
            location => location,
        }
    }

    /// Waits until this node has all metadata changes committed before the call.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the metadata group has no quorum.
    pub async fn refresh(self) -> Result<(), Error> {
        self.barrier().await
    }

    /// Drops `node` as the cached leader of the stream's group.
    pub fn forget_leader(self, account: &str, stream: &str, node: u64) {
        if let (Some(peers), Some(stream)) =
            (&self.streams.peers, self.streams.registry.find(account, stream))
        {
            peers.forget_leader(stream.group(), node);
        }
    }

    /// Metadata read barrier: on return, all changes committed before the call are in the local registry.
    pub(crate) fn barrier(self) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.streams.peers.is_some() {
                let read = self.streams.meta_group.read_barrier().await;
                read.map_err(|_| Error::NotAvailable)?;
                self.streams.sync_registry();
            } else {
                // A restore may be registering its streams.
                self.streams.sync_streams(Default::default);
            }
            Ok(())
        })
    }

    /// Waits up to [`LEADER_TIMEOUT`] for this node to learn of a newly added group.
    pub(super) async fn await_group(self, group: u32) {
        let known = async {
            while !self.streams.replicas.knows(group) {
                tokio::time::sleep(GROUP_POLL_INTERVAL).await;
            }
        };
        // After a timeout, the caller's own lookup fails.
        let _ = tokio::time::timeout(LEADER_TIMEOUT, known).await;
    }

    /// Describes a group's leader and replicas. Returns `None` on a standalone node.
    pub(crate) fn cluster_info(self, group: u32) -> Option<ClusterInfo> {
        let peers = self.streams.peers.as_ref()?;
        let leader = match self.streams.replicas.leader(group) {
            Leader::Local => peers.node_id(),
            Leader::Remote(node) => node,
            Leader::Unknown => 0,
        };
        let replica = self.leading_replica(group);
        let lags = replica
            .as_ref()
            .map(|replica| groups::replica_lags(&replica.group));
        let since_ns = |replica: &Arc<Replica>| replica.leader_since_ns.load(Ordering::Relaxed);
        self.streams.meta.with_members(|members| {
            let name = |id: u64| members.node(id).map(|node| node.name.clone());
            let others = members.group(group).into_iter().flat_map(|group| &group.members);
            let replica_info = |id: &u64| {
                let offline = *id != peers.node_id() && !peers.is_connected(*id);
                let lag = lags.as_ref().map(|lags| lags.get(id).copied().flatten());
                ReplicaInfo {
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
                    groups::format_group_name(group, record.durability, record.members.len())
                }),
                leader: name(leader),
                leader_since_ns: replica.as_ref().map_or(0, since_ns),
                replicas: others.filter(|id| **id != leader).map(replica_info).collect(),
            })
        })
    }

    /// Whether this node has a replica of the stream, up to date or not.
    pub fn has_replica(self, account: &str, stream: &str) -> bool {
        let stream = self.streams.registry.find(account, stream);
        stream.is_some_and(|stream| self.streams.replicas.get(stream.group()).is_some())
    }

    pub(crate) async fn replica_barrier(self, replica: &Replica) -> Result<(), Error> {
        match self.streams.peers {
            Some(_) => replica
                .group
                .read_barrier()
                .await
                .map_err(|_| Error::NotAvailable),
            None => Ok(()),
        }
    }

    /// Returns this node's ID, or 0 if it is standalone.
    pub fn node_id(self) -> u64 {
        self.streams.peers.as_ref().map_or(0, |peers| peers.node_id())
    }

    pub(crate) fn leader_of_group(self, group: u32) -> Leader {
        self.streams.replicas.leader(group)
    }

    /// Returns the local replica of a group, if it is the leader.
    pub(crate) fn leading_replica(self, group: u32) -> Option<Arc<Replica>> {
        self.streams
            .replicas
            .get(group)
            .filter(|replica| replica.is_leader())
    }
}

/// Returns the durability that a stream's group must have.
pub(crate) fn durability_of(config: &StreamConfig) -> Durability {
    match (config.storage, config.persist_mode) {
        (Storage::File, PersistMode::Default) => Durability::Synced,
        (Storage::Memory, _) => Durability::Memory,
        (Storage::File, PersistMode::Async) => Durability::Async,
    }
}
