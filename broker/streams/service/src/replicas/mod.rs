//! The replica manager: opens the replicas that group records assign to this node, and retires those that they no longer do.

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

/// Maximum interval between passes.
const LOOK: Duration = Duration::from_secs(1);

/// Timeout for asking a leader whether this node is still a member.
const ANSWER: Duration = Duration::from_secs(2);

/// Groups that failed to open, so that each failure is logged once.
pub(crate) type Failed = BTreeSet<u32>;

impl Streams {
    /// Opens the replicas assigned to this node, and creates an ingress for every other group.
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

    /// Makes the transport reject removed nodes, and nodes too old for the active format.
    pub(crate) fn shut_out(&self) {
        if let Some(peers) = &self.peers {
            peers.transport().set_gone(self.meta.with_members(Members::gone));
            peers.transport().require_level(self.load_level());
        }
    }

    /// Updates the bootstrap members of memory groups, so that after a restart they consult current members and do not wait for
    /// removed nodes.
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

    /// Shuts a replica's Raft group down, and subtracts its data from account usage.
    async fn end(&self, lane: &Lane) {
        lane.group.shutdown().await;
        lane.machine.with(|view| self.registry.give_up(view));
    }

    /// Reopens lost and superseded replicas empty. A memory group that no replica holds any more is bootstrapped again once all
    /// its replicas have been reset.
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
            // If all founders have been removed, their replacements bootstrap the group.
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
        // A memory replica leaves nothing on disk. A founder still reopens it, because the others may need its response during a
        // membership change.
        let was_settled = record.kept == Kept::Memory
            && record.founders.len() > 1
            && record.founders.contains(&self.node_id());
        // An unassigned replica stays open until the group confirms that it is no longer a member.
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
            // All founders have left, and this node is returning. The others have the log, and it must not vote without it.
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

    /// Retires the replicas of groups that were deleted, or of which this node is no longer a member.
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

    /// Whether the group's leader confirms that this node is neither a voter nor a learner. Returns false if the node is
    /// stopping.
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

    /// Retires a replica. It is stopped first and membership is checked again, so that it is deleted only if no quorum can have
    /// relied on its acknowledgements.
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

    /// Makes the current metadata durable. With an older record, this node could restart and bootstrap a second instance of a
    /// group that it has retired.
    async fn keep_names(&self) -> Result<(), StorageError> {
        self.meta_group.snapshot().await
    }

    /// Retires the replica of a deleted group. The group should have no streams; if it does, its data stays on disk.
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

    /// Answers whether `node` is or may become a member of a group that this node leads: 1 if so, 0 if not.
    pub(crate) async fn counts(&self, group: u32, node: u64) -> Answered<u64> {
        let Some(lane) = self.leading_lane(group) else {
            return Answered::NotLeader;
        };
        // Confirm leadership first: a newer leader may have changed the membership.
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

/// Keeps the local replicas in line with the metadata until the node stops. The task must not be aborted: a group that it is
/// opening would keep running with no owner.
pub(crate) async fn follow(streams: Weak<Streams>, members_changed: MembersChanged) {
    let mut failed = Failed::new();
    while let Some(now) = streams.upgrade().filter(|now| !*now.stopping.borrow()) {
        // Update addresses and streams first, since groups can take long to open.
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
            // The timeout covers Raft membership changes, which the metadata does not signal.
            _ = tokio::time::timeout(LOOK, meta.changed()) => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}
