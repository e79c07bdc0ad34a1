//! Which nodes hold which group: who is part of the cluster, which groups there are, who leads them. Fronts never meet this.

mod balance;
mod converge;
mod grow;
mod keeper;
mod leave;
pub(crate) mod nodes;
mod placement;
mod plan;
mod step;
pub(crate) mod transfer;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_raft::Group;
use mainstem_storage::Kept;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::placement::{Beginnings, Pending};
use self::transfer::Held;
use super::Streams;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::{GroupRecord, MetaCommand, MetaMachine, MetaOutcome, NodeRecord, Start};
use crate::peers::{Answered, Peers, Question};
use crate::proposer::{Leader, Way};
use crate::replicas::lanes::Lanes;
use crate::service::start::Cluster;

/// Time between two looks at what the cluster should be like.
const LOOK: Duration = Duration::from_secs(1);

/// Time between two looks at who leads while this node is new: groups are led where they stay before most clients come.
const LEADERS_LOOK: Duration = Duration::from_millis(100);

/// Time between two tries of a node to become part of the cluster.
const ANNOUNCE: Duration = Duration::from_millis(250);

/// Time between two tries when it is part of the cluster, as far as it knows.
const ANNOUNCE_AGAIN: Duration = Duration::from_secs(5);

/// A node that lacks no more entries than this can take the lead without holding publishers up.
pub(crate) const NEAR_ENTRIES: u64 = 64;

/// How long a node that stops waits for others to take its groups over.
const HAND_OVER: Duration = Duration::from_secs(2);

/// Time after which a group is offered again that was not taken over.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(30);

/// For this long after its start a node counts as new. Joining takes less than a second, unless machines are busy.
const JOINING: Duration = Duration::from_secs(10);

/// Manages the cluster's membership, the placement of replicas and streams, and the balance of leaders. Every node runs one; only the
/// one on the metadata leader reassigns groups.
pub struct Controller {
    /// The owner of this controller.
    service: Weak<Streams>,
    meta: Arc<MetaMachine>,
    meta_group: Arc<Group>,
    meta_way: Arc<Way>,
    lanes: Arc<Lanes>,
    /// `None` on a standalone node.
    peers: Option<Arc<Peers>>,
    pub(crate) pending: Pending,
    /// Groups that were handed over on request.
    held: Held,
    /// When the node began.
    began: Instant,
    /// The others know of a later start of this node.
    is_rolled_back: AtomicBool,
    /// Those that follow the cluster: they end first.
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Controller {
    pub(crate) fn new(
        service: &Weak<Streams>,
        meta: &Arc<MetaMachine>,
        meta_group: &Arc<Group>,
        meta_way: &Arc<Way>,
        lanes: &Arc<Lanes>,
        peers: Option<Arc<Peers>>,
    ) -> Self {
        Self {
            service: Weak::clone(service),
            meta: Arc::clone(meta),
            meta_group: Arc::clone(meta_group),
            meta_way: Arc::clone(meta_way),
            lanes: Arc::clone(lanes),
            peers,
            pending: Pending::default(),
            held: Held::default(),
            began: Instant::now(),
            is_rolled_back: AtomicBool::new(false),
            tasks: Mutex::default(),
        }
    }

    /// Spawns the controller's tasks on a cluster node. `is_announced`: the cluster has recorded this start.
    pub(crate) fn start(service: &Arc<Streams>, cluster: &Cluster, is_announced: bool) {
        let own = NodeRecord {
            id: cluster.transport.node_id(),
            name: cluster.name.clone(),
            address: cluster.address.clone(),
            tags: cluster.tags.clone(),
        };
        let weak = || Arc::downgrade(service);
        let mut tasks = vec![
            tokio::spawn(announce(weak(), own, cluster.start, is_announced)),
            tokio::spawn(steward(weak(), cluster.groups_per_node)),
            tokio::spawn(learn_leaders(weak())),
        ];
        if service.node_id() == grow::ALONE {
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
            // It ends where it waits for something.
            let _ = task.await;
        }
    }

    /// Fails only while the service is being dropped.
    fn service(&self) -> Result<Arc<Streams>, Error> {
        self.service.upgrade().ok_or(Error::NotAvailable)
    }

    async fn change_names(&self, command: &MetaCommand) -> MetaOutcome {
        self.service()?.change_names(command).await
    }

    async fn refresh(&self) -> Result<(), Error> {
        self.service()?.refresh().await
    }

    fn node_id(&self) -> u64 {
        self.peers.as_ref().map_or(0, |peers| peers.node_id())
    }

    /// The node has begun a moment ago: it, or others, may be about to become part of the cluster.
    pub(crate) fn is_young(&self) -> bool {
        self.began.elapsed() < JOINING
    }

    /// The folder is an older one than the cluster has known of this node: it must not take part.
    pub fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.load(Ordering::Relaxed)
    }

    /// The nodes of the cluster, and where they are.
    pub(crate) fn nodes(&self) -> BTreeMap<u64, String> {
        self.meta.with_members(|members| {
            let node = |node: &Arc<NodeRecord>| (node.id, node.address.to_string());
            members.nodes().map(node).collect()
        })
    }

    /// The groups that there should be, as far as they are not there yet.
    fn missing_groups(&self, groups_per_node: usize) -> Vec<plan::Wanted> {
        self.meta
            .with_members(|members| plan::missing(members, groups_per_node))
    }

    /// Another node wants to be part of the cluster. This node leads the group of names, or says that it does not.
    pub(crate) async fn take_in(&self, node: NodeRecord) -> Answered<u64> {
        if self.meta_way.leader() != Leader::Here {
            return Answered::NotLeader;
        }
        let id = node.id;
        let is_known = self.meta.with_members(|members| {
            members.is_there(id) && members.node(id).is_some_and(|known| **known == node)
        });
        if is_known {
            return Answered::Done(id);
        }
        let Ok(service) = self.service() else {
            return Answered::NotLeader;
        };
        match service.propose_names(MetaCommand::PutNode(node).encode()).await {
            Answered::Done(_) => Answered::Done(id),
            Answered::Refused(error) => Answered::Refused(error),
            Answered::NotLeader => Answered::NotLeader,
            Answered::Unknown => Answered::Unknown,
        }
    }

    /// Announces this node; `true`: it was removed.
    async fn is_refused(&self, own: &NodeRecord) -> bool {
        let Some(peers) = &self.peers else { return false };
        let mut answered = self.take_in(own.clone()).await;
        for peer in peers.transport().peers() {
            if answered != Answered::NotLeader {
                break;
            }
            answered = peers.ask(peer.id, &Question::Join(own.clone())).await;
        }
        answered == Answered::Refused(Error::NodeGone)
    }

    /// Tells the cluster which start of this node this is; `true`: that is known, or refused for good.
    async fn tell_start(&self, node: u64, start: Start) -> bool {
        match self.change_names(&MetaCommand::Started { node, start }).await {
            Ok(_) => true,
            Err(Error::NodeRolledBack) => {
                self.is_rolled_back.store(true, Ordering::Relaxed);
                true
            }
            Err(_) => false,
        }
    }

    /// One look at the cluster, where this node leads the group of names: who votes there, which groups get other members,
    /// which are missing, and which streams are not where they belong.
    async fn look_after(&self, groups_per_node: usize, moves: &mut Beginnings) -> Result<(), Error> {
        if self.meta_way.leader() != Leader::Here {
            return Ok(());
        }
        self.replace_nodes().await?;
        self.look_after_names().await;
        if self.look_after_members().await? {
            return Ok(());
        }
        for plan::Wanted { kept, members } in self.missing_groups(groups_per_node) {
            self.add_group(kept, members).await?;
        }
        self.begin_moves(moves).await?;
        self.spread_over_zones().await
    }

    async fn add_group(&self, kept: Kept, members: BTreeSet<u64>) -> Result<u32, Error> {
        let id = self.meta.with_members(|members| members.next_group());
        self.change_names(&MetaCommand::AddGroup(GroupRecord::new(id, kept, members)))
            .await?;
        Ok(id)
    }

    /// A group for a stream that fits into none.
    pub(crate) async fn add_group_for(&self, config: &StreamConfig) -> Result<u32, Error> {
        self.add_group(crate::metadata::cluster::kept(config), self.nodes_for(config)?)
            .await
    }

    /// Before the node stops: hands each group that it leads to a member that has nearly all of the log, so that nobody
    /// waits for an election.
    pub(crate) async fn hand_all_over(&self) {
        let Some(peers) = &self.peers else { return };
        let Ok(service) = self.service() else { return };
        let mut groups = service.groups_here();
        groups.retain(|group| group.is_leader());
        let hand_over = groups.iter().map(|group| async move {
            let lag = group.lag();
            let near = lag
                .iter()
                .filter(|(_, lag)| lag.is_some_and(|lag| lag <= NEAR_ENTRIES));
            let voters = group.members().voters;
            let mut able = near.map(|(id, _)| *id).filter(|id| voters.contains(id));
            if let Some(to) = able.find(|id| peers.is_connected(*id))
                && let Err(error) = self.transfer(group, to).await
            {
                tracing::debug!(group = group.id().0, to, %error, "leadership transfer failed");
            }
        });
        // What is not handed over is elected by the others.
        let _ = tokio::time::timeout(HAND_OVER, futures_util::future::join_all(hand_over)).await;
    }

    /// Hands groups to the nodes that should lead them: each to one of its members, in turn, if that has nearly all of the
    /// log. `not_before`: groups that were not taken over are left alone for a while.
    async fn spread_leaders(&self, not_before: &mut BTreeMap<u32, Instant>) {
        let Some(peers) = &self.peers else { return };
        let lanes = self.lanes.all();
        let leading = lanes.iter().filter(|lane| lane.leads());
        for lane in leading.filter(|lane| !self.held.is_held(lane.number())) {
            let number = lane.number();
            if not_before.get(&number).is_some_and(|time| *time > Instant::now()) {
                continue;
            }
            let voters = lane.group.members().voters;
            let members: Vec<u64> = self.meta.with_members(|members| {
                let group = members.group(number).into_iter();
                let able = group.flat_map(|group| &group.members).copied();
                able.filter(|id| members.is_active(*id)).collect()
            });
            // While members change, nobody is handed what another one would be handed a moment later.
            if !members.iter().all(|id| voters.contains(id)) {
                continue;
            }
            let Some(preferred) = members.get(number as usize % members.len().max(1)) else {
                continue;
            };
            let lag = lane.group.lag().get(preferred).copied().flatten();
            let is_near = lag.is_some_and(|lag| lag <= NEAR_ENTRIES);
            // One that is slow to reach could not lead, and was replaced for that.
            let is_able = is_near && lane.group.is_heard(*preferred) && lane.group.can_take_over(*preferred);
            if *preferred == peers.node_id() || !peers.is_connected(*preferred) || !is_able {
                continue;
            }
            if let Err(error) = self.transfer(&lane.group, *preferred).await {
                tracing::info!(group = number, to = preferred, %error, "leadership transfer failed");
                not_before.insert(number, Instant::now() + HAND_OVER_PAUSE);
            }
        }
    }
}

/// Asks one node after another until this one is known as it is, and again at times: it may have been removed while it was
/// away, and nobody tells it anything any more.
async fn announce(streams: Weak<Streams>, own: NodeRecord, start: Start, mut is_started: bool) {
    let mut is_refused = false;
    loop {
        let Some(now) = streams.upgrade() else { return };
        if now.controller.is_refused(&own).await && !is_refused {
            is_refused = true;
            tracing::error!(
                node = own.id,
                "this node was removed from the cluster: to rejoin, start it with a new data directory \
                 (`data_dir`); the current one is left unchanged"
            );
        }
        let is_known = now
            .meta
            .with_members(|members| members.node(own.id).is_some_and(|known| **known == own));
        if is_known && !is_started {
            is_started = now.controller.tell_start(own.id, start).await;
        }
        drop(now);
        let pause = if is_started { ANNOUNCE_AGAIN } else { ANNOUNCE };
        tokio::time::sleep(pause).await;
    }
}

/// Keeps knowing who leads the groups of which this node has no replica. Who pulls and acknowledges through it asks nobody,
/// and would else be sent to a node that does not lead any more, or to none, for as long as nothing else is asked here.
async fn learn_leaders(streams: Weak<Streams>) {
    loop {
        let Some(now) = streams.upgrade() else { return };
        now.controller.look_for_leaders().await;
        drop(now);
        tokio::time::sleep(LOOK).await;
    }
}

/// Looks after the cluster where this node leads the group of names, and after its own groups.
async fn steward(streams: Weak<Streams>, groups_per_node: usize) {
    let mut not_before = BTreeMap::new();
    let mut moves = Beginnings::default();
    loop {
        let Some(now) = streams.upgrade() else { return };
        if let Err(error) = now.controller.look_after(groups_per_node, &mut moves).await {
            tracing::warn!(%error, "cluster reconciliation failed; will retry");
        }
        now.controller.converge().await;
        drop(now);
        let next = Instant::now() + LOOK;
        while Instant::now() < next {
            let Some(now) = streams.upgrade() else { return };
            now.activate_if_founder().await;
            now.controller.spread_leaders(&mut not_before).await;
            // Nodes that begin a cluster come one after the other: until all vote, the loss of one may leave no majority.
            if now.controller.is_young() && now.meta_way.leader() == Leader::Here {
                now.controller.look_after_names().await;
            }
            let pause = if now.controller.is_young() {
                LEADERS_LOOK
            } else {
                LOOK
            };
            drop(now);
            tokio::time::sleep(pause).await;
        }
    }
}
