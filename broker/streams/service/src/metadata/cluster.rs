//! A node's part in a cluster: what is asked of other nodes, and where a stream is.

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

/// How long a request waits for somebody to lead its stream's group: an election takes one to two seconds.
pub(crate) const LEADER_PATIENCE: Duration = Duration::from_secs(4);

/// Time between two looks at whether a group is known.
const GROUP_LOOK: Duration = Duration::from_millis(20);

/// Streams of one question to another node at most.
const DESCRIBED: usize = 1024;

/// Which node answers for a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// This one.
    Here,
    /// Another one, by its number.
    There(u64),
    /// None leads the stream's group now, as far as is known.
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
    /// The node is, or was, part of a cluster: it never begins one again.
    pub async fn has_begun(&self) -> bool {
        self.meta_group.is_begun().await
    }

    /// Begins a cluster, of this node and those who want it to. Only where it is certain that there is none yet.
    ///
    /// # Errors
    /// What the group of names says.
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

    /// The nodes of the cluster, and where they are.
    pub fn nodes(&self) -> BTreeMap<u64, String> {
        self.controller.nodes()
    }

    /// Which node answers for a stream that is known here.
    pub fn place_of(&self, stream: &StreamRef) -> Place {
        match &self.peers {
            None => Place::Here,
            Some(_) => self.lanes.leader(stream.group()).into(),
        }
    }

    /// The nodes that have a replica of a stream, and those of them that can be reached, this one among them.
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

    /// The other nodes that can be reached, and the addresses by which this one does.
    pub fn others(&self) -> Vec<(u64, Box<str>)> {
        let Some(peers) = &self.peers else {
            return Vec::new();
        };
        self.meta.with_members(|members| {
            let there = members.nodes().filter(|node| peers.is_connected(node.id));
            there.map(|node| (node.id, node.address.clone())).collect()
        })
    }

    /// The nodes of the cluster, whether they can be reached or not.
    pub fn node_ids(&self) -> Vec<u64> {
        self.meta
            .with_members(|members| members.nodes().map(|node| node.id).collect())
    }

    /// The cluster's name; empty: the node is alone.
    pub fn cluster_name(&self) -> &str {
        self.peers.as_ref().map_or("", |peers| peers.cluster())
    }

    /// Since when this node leads the group of a stream, nanoseconds since the Unix epoch; `None`: it does not.
    pub fn leads_since(&self, stream: &StreamRef) -> Option<u64> {
        let lane = self.leading_lane(stream.group())?;
        Some(lane.leads_since_ns.load(Ordering::Relaxed))
    }

    /// There are, or may be, other nodes.
    pub fn is_clustered(&self) -> bool {
        self.peers.is_some()
    }

    /// Which node answers for the stream of that name; `None`: no such stream is known here.
    pub fn place(&self, account: &str, stream: &str) -> Option<Place> {
        let stream = self.registry.find(account, stream)?;
        Some(self.place_of(&stream))
    }

    /// Which node answers for a stream. While none does, waits for one.
    pub async fn place_when_led(&self, stream: &StreamRef) -> Place {
        match self.place_of(stream) {
            Place::Nowhere => {
                let led = self.lanes.wait_for_leader(stream.group());
                // Who asks is told if it takes too long.
                let _ = tokio::time::timeout(LEADER_PATIENCE, led).await;
                self.place_of(stream)
            }
            place => place,
        }
    }

    /// All names are known here that were known anywhere before this call.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: no majority of nodes can be reached.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.barrier().await
    }

    /// The stream of that name, also if another node created it just now.
    ///
    /// # Errors
    /// [`Error::StreamNotFound`]; [`Error::NotAvailable`] where nobody can say.
    pub async fn look_up(&self, account: &str, stream: &str) -> Result<StreamRef, Error> {
        match self.find(account, stream) {
            Err(Error::StreamNotFound) => {
                self.barrier().await?;
                self.find(account, stream)
            }
            found => found,
        }
    }

    /// The node does not lead the stream's group, although that was thought.
    pub fn forget_leader(&self, account: &str, stream: &str, node: u64) {
        if let (Some(peers), Some(stream)) = (&self.peers, self.registry.find(account, stream)) {
            peers.forget_leader(stream.group(), node);
        }
    }

    /// Whatever was changed about names before this call is known here when it returns.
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

    /// Waits a while until a group is known here that was added just now.
    pub(super) async fn await_group(&self, group: u32) {
        let known = async {
            while !self.lanes.knows(group) {
                tokio::time::sleep(GROUP_LOOK).await;
            }
        };
        // Who needs it sees that it is not there.
        let _ = tokio::time::timeout(LEADER_PATIENCE, known).await;
    }

    /// Which nodes hold a group.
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

    /// This node has a replica of the stream, which may be behind.
    pub fn has_replica(&self, account: &str, stream: &str) -> bool {
        let stream = self.registry.find(account, stream);
        stream.is_some_and(|stream| self.lanes.get(stream.group()).is_some())
    }

    /// What was acknowledged before this call, by whatever node, can be read from this node's replica of the stream after
    /// it. Many calls share one round between the nodes.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: no majority of replicas can be reached. [`Error::StreamNotFound`].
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

    /// The number of this node; 0: it is alone.
    pub fn node_id(&self) -> u64 {
        self.peers.as_ref().map_or(0, |peers| peers.node_id())
    }

    /// Why so many more bytes can not be stored in a stream, as far as limits of its account and of this node go.
    pub(crate) fn is_over(&self, stream: StreamId, bytes: usize) -> Option<Error> {
        self.registry.by_id(stream)?.is_over(bytes)
    }

    pub(crate) fn leader_of_group(&self, group: u32) -> Leader {
        self.lanes.leader(group)
    }

    /// The lane of a group that this node leads.
    pub(crate) fn leading_lane(&self, group: u32) -> Option<Arc<Lane>> {
        self.lanes.get(group).filter(|lane| lane.leads())
    }

    /// What a stream is and holds, as the node that leads its group says.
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

    /// The same for many. Those of groups that nobody answers for now are left out.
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

    /// The same, with those of groups that nobody answers for as their names say.
    pub(crate) async fn describe_or_name(&self, all: &[Arc<Placed>]) -> Vec<StreamInfo> {
        let mut described = self.describe_all(all).await.into_iter().peekable();
        let one = |placed: &Arc<Placed>| {
            let is_it = |info: &StreamInfo| info.config.name == placed.config.name;
            let is_missing = || self.peers.is_some().then(|| self.known_by_name(placed));
            described.next_if(is_it).or_else(is_missing)
        };
        all.iter().filter_map(one).collect()
    }

    /// A stream of which nothing is known but its name and what stands with it.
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

    /// What this node's replicas say of streams.
    pub(crate) fn describe_here(&self, ids: &[StreamId]) -> Vec<(StreamId, StreamInfo)> {
        let lanes = self.lanes.all();
        let holds = |lane: &&Arc<Lane>, id| lane.machine.with(|view| view.stream(id).is_some());
        let one = |id: &StreamId| {
            // Its name may come later than its data.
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

/// How a stream's group keeps its log.
pub(crate) fn kept(config: &StreamConfig) -> Kept {
    match (config.storage, config.persist_mode) {
        (Storage::File, PersistMode::Default) => Kept::Synced,
        (Storage::Memory, _) => Kept::Memory,
        (Storage::File, PersistMode::Async) => Kept::Async,
    }
}
