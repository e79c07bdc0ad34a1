//! Which groups this node has replicas of, as their records say: it opens those that it is to have, and gives up those that
//! it is not part of any more.

pub(crate) mod availability;
pub(crate) mod cleaner;
mod current;
pub(crate) mod groups;
pub(crate) mod lane;
pub(crate) mod lanes;
mod onward;
pub(crate) mod standalone;
mod supervise;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_raft::Circle;
use mainstem_storage::{GroupId, Kept, StorageError};

use self::lane::Lane;
use crate::Streams;
use crate::meta::{GroupRecord, Members};
use crate::peers::{Answered, Question};
use crate::proposer::Leader;
use crate::service::start::{MembersChanged, StartError};

/// Time between two looks at whether replicas can be given up.
const LOOK: Duration = Duration::from_secs(1);

/// How long it may take to say whether a group counts a node.
const ANSWER: Duration = Duration::from_secs(2);

/// Groups that could not be opened: that is said once.
pub(crate) type Failed = BTreeSet<u32>;

impl Streams {
    /// Opens the groups that this node is to have replicas of, and makes ways into all others.
    pub(crate) async fn follow_groups(self: &Arc<Self>, failed: &mut Failed) {
        for record in self.group_records() {
            if *self.stopping.borrow() {
                return;
            }
            if self.lanes.get(record.id).is_some() {
                continue;
            }
            match self.follow_group(&record).await {
                Ok(()) => drop(failed.remove(&record.id)),
                Err(error) if failed.insert(record.id) => {
                    tracing::error!(group = record.id, "cannot open group: {error}");
                }
                Err(_) => {}
            }
        }
    }

    /// Nodes that are gone or too old take part in nothing, whatever they think.
    pub(crate) fn shut_out(&self) {
        if let Some(peers) = &self.peers {
            peers.transport().set_gone(self.meta.with_members(Members::gone));
            peers.transport().require_level(self.load_level());
        }
    }

    /// Memory groups that start again ask those that are members now, and do not wait for nodes that are gone.
    fn tell_circles(&self) {
        for lane in self.lanes.all().iter().filter(|lane| lane.kept == Kept::Memory) {
            let record = self
                .meta
                .with_members(|members| members.group(lane.number()).cloned());
            if let Some(record) = record {
                lane.group.set_circle(self.circle(&record));
            }
        }
    }

    /// Nothing is applied to the replica any more, and what it holds does not count.
    async fn end(&self, lane: &Lane) {
        lane.group.shutdown().await;
        lane.machine.with(|view| self.registry.give_up(view));
    }

    /// Memory groups that no replica has any more begin anew when all of their replicas have forgotten them.
    /// A superseded replica is also reopened empty.
    async fn forget_lost(self: &Arc<Self>) {
        for lane in self
            .lanes
            .all()
            .iter()
            .filter(|lane| lane.group.is_lost() || lane.group.is_superseded())
        {
            let record = self
                .meta
                .with_members(|members| members.group(lane.number()).cloned());
            let Some(record) = record else { continue };
            if let Err(error) = self.begin_again(lane, &record).await {
                tracing::error!(group = record.id, "failed to reopen replica: {error}");
            }
        }
    }

    async fn begin_again(self: &Arc<Self>, lane: &Arc<Lane>, record: &GroupRecord) -> Result<(), StartError> {
        self.lanes.remove(lane).await;
        self.end(lane).await;
        if record.kept == Kept::Memory {
            self.groups.remove(GroupId(record.id), record.kept).await?;
        } else if lane.group.is_superseded() {
            tracing::warn!(
                group = record.id,
                "discarding an outdated replica to make room for its snapshot"
            );
            self.groups.discard(GroupId(record.id), record.kept).await?;
        }
        self.open_group(record).await
    }

    fn circle(&self, record: &GroupRecord) -> Circle {
        let (members, founders) = self.meta.with_members(|members| {
            let there = |set: &BTreeSet<u64>| -> BTreeSet<u64> {
                let there = set.iter().filter(|id| members.is_there(**id));
                there.copied().collect()
            };
            (there(&record.members), there(&record.founders))
        });
        Circle {
            // Where all that could begin it are gone, those do that came instead.
            founders: self.addresses(if founders.is_empty() { &members } else { &founders }),
            asked: vec![founders, members],
        }
    }

    pub(crate) fn group_records(&self) -> Vec<Arc<GroupRecord>> {
        self.meta
            .with_members(|members| members.groups().cloned().collect())
    }

    async fn follow_group(self: &Arc<Self>, record: &GroupRecord) -> Result<(), StartError> {
        let is_new = !self.lanes.knows(record.id);
        let is_member = record.members.contains(&self.node_id());
        // One in memory leaves no trace. While its group changes members, the others may wait for what it says.
        let was_settled = record.kept == Kept::Memory
            && record.founders.len() > 1
            && record.founders.contains(&self.node_id());
        // A replica that is on its way out counts until the group says that it does not.
        match is_member || (is_new && (was_settled || self.has_replica_of(record)?)) {
            true => self.open_group(record).await?,
            false => self.enter(record.id, record.kept),
        }
        if is_new {
            self.register_group(record.id);
        }
        Ok(())
    }

    fn has_replica_of(&self, record: &GroupRecord) -> Result<bool, StartError> {
        Ok(self.groups.has_replica(GroupId(record.id), record.kept)?)
    }

    async fn open_group(self: &Arc<Self>, record: &GroupRecord) -> Result<(), StartError> {
        let mut founders = self.addresses(&record.founders);
        if founders.is_empty() {
            // All of them left and came back: the others have the log, and this node must not vote without it.
            founders = self.addresses(&record.members);
            founders.remove(&self.node_id());
        }
        let circle = Circle {
            founders,
            asked: vec![record.founders.clone(), record.members.clone()],
        };
        let lane = self.open_lane(record.id, record.kept, Some(circle)).await?;
        let engine = self.supervise(&lane);
        self.lanes.add(&lane, engine);
        Ok(())
    }

    fn addresses(&self, members: &BTreeSet<u64>) -> BTreeMap<u64, String> {
        self.meta.with_members(|nodes| {
            let address = |id: &u64| {
                nodes
                    .node(*id)
                    .map_or_else(String::new, |node| node.address.to_string())
            };
            members.iter().map(|id| (*id, address(id))).collect()
        })
    }

    /// Gives up the replicas that their groups do not count any more.
    async fn leave_groups(self: &Arc<Self>) {
        for lane in self.lanes.all() {
            if *self.stopping.borrow() {
                return;
            }
            let record = self
                .meta
                .with_members(|members| members.group(lane.number()).cloned());
            match record {
                None => self.leave_removed(&lane).await,
                Some(record) if record.members.contains(&self.node_id()) || lane.leads() => {}
                Some(record) if self.is_out(&record).await => {
                    if let Err(error) = self.leave_group(&lane, &record).await {
                        tracing::error!(group = record.id, "failed to remove replica: {error}");
                    }
                }
                Some(_) => {}
            }
        }
        for number in self.lanes.known() {
            let is_recorded = self.meta.with_members(|members| members.group(number).is_some());
            if !is_recorded && self.lanes.get(number).is_none() {
                self.lanes.leave(number).await;
            }
        }
    }

    /// The group says that this node has no part in it, neither as a voter nor as a learner. While this node stops it is not
    /// asked.
    async fn is_out(&self, record: &GroupRecord) -> bool {
        tokio::select! {
            biased;
            () = self.stops() => false,
            is_out = self.asks_whether_out(record) => is_out,
        }
    }

    async fn asks_whether_out(&self, record: &GroupRecord) -> bool {
        let Some(peers) = &self.peers else { return false };
        let leader = match self.lanes.leader(record.id) {
            Leader::There(node) => Some(node),
            Leader::Here | Leader::Nobody => None,
        };
        let others = record.members.iter().copied();
        for node in leader.into_iter().chain(others) {
            let asked = peers.ask_within::<u64>(node, &Question::Counts { group: record.id }, ANSWER);
            if let Answered::Done(counts) = asked.await {
                return counts == 0;
            }
        }
        false
    }

    /// Gives a replica up. It stops first, and what it acknowledged before that is counted by then: what is not part of the
    /// group after that never was counted on.
    async fn leave_group(self: &Arc<Self>, lane: &Arc<Lane>, record: &GroupRecord) -> Result<(), StartError> {
        self.keep_names().await?;
        self.lanes.remove(lane).await;
        self.end(lane).await;
        if !self.is_out(record).await {
            return self.open_group(record).await;
        }
        self.groups.remove(GroupId(record.id), record.kept).await?;
        tracing::info!(group = record.id, "the replica moved to another node");
        Ok(())
    }

    /// What is known of groups now stands at the next start, whatever happens. By an older record this node would begin a group
    /// anew that it has given up, beside the one that there is.
    async fn keep_names(&self) -> Result<(), StorageError> {
        self.meta_group.snapshot().await
    }

    /// The group is gone. It held no stream, as far as all know: what it holds all the same stays on the disk.
    async fn leave_removed(&self, lane: &Arc<Lane>) {
        self.lanes.remove(lane).await;
        self.lanes.leave(lane.number()).await;
        self.end(lane).await;
        let streams = lane.machine.with(|view| view.streams().count());
        if streams > 0 {
            let group = lane.number();
            tracing::error!(
                group,
                streams,
                "a deleted group still has streams on this node: keeping them on disk"
            );
            return;
        }
        let id = GroupId(lane.number());
        let removed = match self.keep_names().await {
            Ok(()) => self.groups.remove(id, lane.kept).await,
            error => error,
        };
        if let Err(error) = removed {
            tracing::warn!(group = id.0, %error, "failed to remove the data of a deleted group");
        }
    }

    /// Whether a group that this node leads counts a node, or is about to; 0: it does not.
    pub(crate) async fn counts(&self, group: u32, node: u64) -> Answered<u64> {
        let Some(lane) = self.leading_lane(group) else {
            return Answered::NotLeader;
        };
        // Another one may lead by now, and know better.
        if self.confirm(&lane).await.is_err() {
            return Answered::NotLeader;
        }
        let members = lane.group.members();
        let is_wanted = self.meta.with_members(|all| {
            all.group(group)
                .is_some_and(|group| group.members.contains(&node))
        });
        let is_settled = members.is_committed && !members.is_changing;
        let counts = is_wanted || !is_settled || members.addresses.contains_key(&node);
        Answered::Done(u64::from(counts))
    }
}

/// Follows the group of names until the node stops. It ends by itself: if it were cut off, a group that it is opening would run
/// on without anybody who knows it.
pub(crate) async fn follow(streams: Weak<Streams>, members_changed: MembersChanged) {
    let mut failed = Failed::new();
    while let Some(now) = streams.upgrade().filter(|now| !*now.stopping.borrow()) {
        // Where nodes are, and which names there are, does not wait for groups that take long to open.
        members_changed(&now.nodes());
        now.shut_out();
        now.follow_names();
        now.follow_groups(&mut failed).await;
        now.tell_circles();
        now.forget_lost().await;
        now.leave_groups().await;
        let meta = Arc::clone(&now.meta);
        let mut stopping = now.stopping.subscribe();
        drop(now);
        tokio::select! {
            // Longer than that nothing changes without a sign but who is counted.
            _ = tokio::time::timeout(LOOK, meta.changed()) => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}
