//! Which nodes hold which group: who is part of the cluster, which groups there are, who leads them. Fronts never meet this.

pub(crate) mod balance;
mod converge;
mod grow;
mod keeper;
mod leave;
pub(crate) mod nodes;
pub(crate) mod placement;
pub(crate) mod plan;
mod step;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_storage::Kept;
use mainstem_transport::Service;
use tokio::time::Instant;

use self::placement::Beginnings;
use super::Streams;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::meta::{GroupRecord, MetaCommand, NodeRecord, Start};
use crate::peers::{self, Answered, Question};
use crate::proposer::Leader;
use crate::replicas::Failed;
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

impl Streams {
    /// Starts what was known when the node stopped, and the tasks that keep it so. `is_announced`: the cluster knows of this
    /// start.
    pub(crate) async fn start_in(self: &Arc<Self>, cluster: Cluster, is_announced: bool) {
        let desk = peers::Desk::new(Arc::downgrade(self));
        cluster.transport.serve(Service::Ask, Arc::new(desk));
        self.meta.take_changed();
        self.follow_groups(&mut Failed::new()).await;
        self.register_all();
        let own = NodeRecord {
            id: cluster.transport.node_id(),
            name: cluster.name.clone(),
            address: cluster.address.clone(),
            tags: cluster.tags.clone(),
        };
        let weak = || Arc::downgrade(self);
        let follower = tokio::spawn(crate::replicas::follow(
            weak(),
            Arc::clone(&cluster.members_changed),
        ));
        *self
            .follower
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner) = Some(follower);
        let mut tasks = vec![
            tokio::spawn(announce(weak(), own, cluster.start, is_announced)),
            tokio::spawn(steward(weak(), cluster.groups_per_node)),
            tokio::spawn(learn_leaders(weak())),
        ];
        if self.node_id() == grow::ALONE {
            tasks.push(tokio::spawn(grow::adopt_groups(weak(), self.standalone_groups())));
        }
        self.tasks
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .extend(tasks);
    }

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
        match self.propose_names(MetaCommand::PutNode(node).encode()).await {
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
        let mut groups = self.groups_here();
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

impl Streams {
    /// The nodes of the cluster, and where they are.
    pub fn nodes(&self) -> BTreeMap<u64, String> {
        self.meta.with_members(|members| {
            let node = |node: &Arc<NodeRecord>| (node.id, node.address.to_string());
            members.nodes().map(node).collect()
        })
    }
}

/// Asks one node after another until this one is known as it is, and again at times: it may have been removed while it was
/// away, and nobody tells it anything any more.
async fn announce(streams: Weak<Streams>, own: NodeRecord, start: Start, mut is_started: bool) {
    let mut is_refused = false;
    loop {
        let Some(now) = streams.upgrade() else { return };
        if now.is_refused(&own).await && !is_refused {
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
            is_started = now.tell_start(own.id, start).await;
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
        now.look_for_leaders().await;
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
        if let Err(error) = now.look_after(groups_per_node, &mut moves).await {
            tracing::warn!(%error, "cluster reconciliation failed; will retry");
        }
        now.converge().await;
        drop(now);
        let next = Instant::now() + LOOK;
        while Instant::now() < next {
            let Some(now) = streams.upgrade() else { return };
            now.activate_if_founder().await;
            now.spread_leaders(&mut not_before).await;
            // Nodes that begin a cluster come one after the other: until all vote, the loss of one may leave no majority.
            if now.is_young() && now.meta_way.leader() == Leader::Here {
                now.look_after_names().await;
            }
            let pause = if now.is_young() { LEADERS_LOOK } else { LOOK };
            drop(now);
            tokio::time::sleep(pause).await;
        }
    }
}
