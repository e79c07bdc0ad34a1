//! The replica manager: opens the replicas that group records assign to this node, and retires those that they no longer do.

pub(crate) mod availability;
pub(crate) mod cleaner;
mod forwarder;
pub(crate) mod groups;
mod readiness;
pub(crate) mod replica;
pub(crate) mod replica_table;
pub(crate) mod standalone;
mod supervise;
pub(crate) mod unavailable;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_raft::RejoinPeers;
use mainstem_storage::{Durability, GroupId, StorageError};

use self::replica::Replica;
use crate::Streams;
use crate::meta::{GroupRecord, Members};
use crate::peers::{PeerRequest, PeerResponse};
use crate::proposer::Leader;
use crate::service::start::{MembersChanged, StartError};

/// Maximum interval between checks that the local replicas match the metadata.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for asking a leader whether this node is still a member.
const MEMBERSHIP_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Groups that failed to open, so that each failure is logged once.
pub(crate) type FailedGroups = BTreeSet<u32>;

impl Streams {
    /// Opens the replicas assigned to this node, and creates an ingress for every other group.
    pub(crate) async fn open_assigned_groups(self: &Arc<Self>, failed: &mut FailedGroups) {
        for record in self.group_records() {
            if *self.stopping.borrow() {
                return;
            }
            if self.replicas.get(record.id).is_some() {
                continue;
            }
            let is_new = !self.replicas.knows(record.id);
            match self
                .open_if_assigned(&record, is_new || failed.contains(&record.id))
                .await
            {
                Ok(()) => drop(failed.remove(&record.id)),
                Err(error) if failed.insert(record.id) => {
                    tracing::error!(group = record.id, "cannot open group: {error}");
                }
                Err(_) => {}
            }
            // Without a replica, the group is served through other nodes. Its streams must be registered even if it has failed to
            // open, because messages for an unknown stream would be acknowledged as unroutable.
            self.ensure_ingress(record.id, record.durability);
            if is_new {
                self.register_group(record.id);
            }
        }
    }

    /// Makes the transport reject removed nodes, nodes too old for the active format, and nodes with data that were never members.
    pub(crate) fn update_rejected_peers(&self) {
        if let Some(peers) = &self.peers {
            peers
                .transport()
                .set_removed(self.meta.with_members(Members::removed_nodes));
            peers
                .transport()
                .require_format_version(self.cluster().load_format_version());
            // The nodes that bootstrapped the cluster have no record until they announce themselves.
            let mut known: BTreeSet<u64> = self.meta_group.members().addresses.into_keys().collect();
            self.meta
                .with_members(|members| known.extend(members.all_known_nodes().map(|node| node.id)));
            peers.transport().update_admission_rules(|rules| {
                rules.identity.has_data |= !known.is_empty();
                rules.identity.members.append(&mut known);
            });
        }
    }

    /// Updates the bootstrap members of memory groups, so that after a restart they consult current members and do not wait for
    /// removed nodes.
    fn update_bootstrap_members(&self) {
        for replica in self
            .replicas
            .all()
            .iter()
            .filter(|replica| replica.durability == Durability::Memory)
        {
            let record = self
                .meta
                .with_members(|members| members.group(replica.number()).cloned());
            if let Some(record) = record {
                replica.group.set_rejoin_peers(self.bootstrap_members(&record));
            }
        }
    }

    /// Shuts a replica's Raft group down, and subtracts its data from account usage.
    async fn shut_down_replica(&self, replica: &Replica) {
        replica.group.shutdown().await;
        replica.machine.with(|view| self.registry.release_usage(view));
    }

    /// Reopens lost and superseded replicas empty. A memory group that no replica holds any more is bootstrapped again once all
    /// its replicas have been reset.
    async fn reset_lost_replicas(self: &Arc<Self>) {
        for replica in self
            .replicas
            .all()
            .iter()
            .filter(|replica| replica.group.is_lost() || replica.group.is_superseded())
        {
            let record = self
                .meta
                .with_members(|members| members.group(replica.number()).cloned());
            let Some(record) = record else { continue };
            if let Err(error) = self.reopen_replica(replica, &record).await {
                tracing::error!(group = record.id, "failed to reopen replica: {error}");
            }
        }
    }

    async fn reopen_replica(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        record: &GroupRecord,
    ) -> Result<(), StartError> {
        self.replicas.remove(replica).await;
        self.shut_down_replica(replica).await;
        if record.durability == Durability::Memory {
            self.groups.remove(GroupId(record.id), record.durability).await?;
        } else if replica.group.is_superseded() {
            tracing::warn!(
                group = record.id,
                "discarding an outdated replica to make room for its snapshot"
            );
            self.groups.discard(GroupId(record.id), record.durability).await?;
        }
        self.open_group(record).await
    }

    fn bootstrap_members(&self, record: &GroupRecord) -> RejoinPeers {
        let (members, founders) = self.meta.with_members(|members| {
            let remaining = |set: &BTreeSet<u64>| -> BTreeSet<u64> {
                let remaining = set.iter().filter(|id| members.is_member(**id));
                remaining.copied().collect()
            };
            (remaining(&record.members), remaining(&record.initial_voters))
        });
        RejoinPeers {
            // If all founders have been removed, their replacements bootstrap the group.
            initial_voters: self.addresses(if founders.is_empty() { &members } else { &founders }),
            voter_sets: vec![founders, members],
        }
    }

    pub(crate) fn group_records(&self) -> Vec<Arc<GroupRecord>> {
        self.meta
            .with_members(|members| members.groups().cloned().collect())
    }

    /// `is_first_time`: the group has not been opened since this node started.
    async fn open_if_assigned(
        self: &Arc<Self>,
        record: &GroupRecord,
        is_first_time: bool,
    ) -> Result<(), StartError> {
        let is_member = record.members.contains(&self.cluster().node_id());
        // A memory replica leaves nothing on disk. A founder still reopens it, because the others may need its response during a
        // membership change.
        let is_memory_founder = record.durability == Durability::Memory
            && record.initial_voters.len() > 1
            && record.initial_voters.contains(&self.cluster().node_id());
        // An unassigned replica stays open until the group confirms that it is no longer a member.
        if is_member || (is_first_time && (is_memory_founder || self.has_stored_replica(record)?)) {
            self.open_group(record).await?;
        }
        Ok(())
    }

    fn has_stored_replica(&self, record: &GroupRecord) -> Result<bool, StartError> {
        Ok(self.groups.has_replica(GroupId(record.id), record.durability)?)
    }

    async fn open_group(self: &Arc<Self>, record: &GroupRecord) -> Result<(), StartError> {
        let mut founders = self.addresses(&record.initial_voters);
        if founders.is_empty() {
            // All initial voters have left, and this node is rejoining. The other members have the log, and this node must not
            // vote without it.
            founders = self.addresses(&record.members);
            founders.remove(&self.cluster().node_id());
        }
        let bootstrap = RejoinPeers {
            initial_voters: founders,
            voter_sets: vec![record.initial_voters.clone(), record.members.clone()],
        };
        let replica = self
            .open_replica(record.id, record.durability, Some(bootstrap))
            .await?;
        let engine = self.supervise(&replica);
        self.replicas.add(&replica, engine);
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
    async fn retire_unassigned(self: &Arc<Self>) {
        for replica in self.replicas.all() {
            if *self.stopping.borrow() {
                return;
            }
            let record = self
                .meta
                .with_members(|members| members.group(replica.number()).cloned());
            match record {
                None => self.retire_deleted_group(&replica).await,
                Some(record) if record.members.contains(&self.cluster().node_id()) || replica.is_leader() => {
                }
                Some(record) if self.is_removed_from(&record).await => {
                    if let Err(error) = self.retire_replica(&replica, &record).await {
                        tracing::error!(group = record.id, "failed to remove replica: {error}");
                    }
                }
                Some(_) => {}
            }
        }
        for number in self.replicas.known_groups() {
            let is_recorded = self.meta.with_members(|members| members.group(number).is_some());
            if !is_recorded && self.replicas.get(number).is_none() {
                self.replicas.remove_ingress(number).await;
            }
        }
    }

    /// Whether the group's leader confirms that this node is neither a voter nor a learner. Returns false if the node is
    /// stopping.
    async fn is_removed_from(&self, record: &GroupRecord) -> bool {
        tokio::select! {
            biased;
            () = self.wait_for_shutdown() => false,
            is_out = self.query_removed_from(record) => is_out,
        }
    }

    async fn query_removed_from(&self, record: &GroupRecord) -> bool {
        let Some(peers) = &self.peers else { return false };
        let leader = match self.replicas.leader(record.id) {
            Leader::Remote(node) => Some(node),
            Leader::Local | Leader::Unknown => None,
        };
        let others = record.members.iter().copied();
        for node in leader.into_iter().chain(others) {
            let response = peers.request_with_timeout::<u64>(
                node,
                &PeerRequest::IsMember { group: record.id },
                MEMBERSHIP_QUERY_TIMEOUT,
            );
            if let PeerResponse::Done(is_member) = response.await {
                return is_member == 0;
            }
        }
        false
    }

    /// Retires a replica. It is stopped first and membership is checked again, so that it is deleted only if no quorum can have
    /// relied on its acknowledgements.
    async fn retire_replica(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        record: &GroupRecord,
    ) -> Result<(), StartError> {
        self.persist_metadata().await?;
        self.replicas.remove(replica).await;
        self.shut_down_replica(replica).await;
        if !self.is_removed_from(record).await {
            return self.open_group(record).await;
        }
        self.groups.remove(GroupId(record.id), record.durability).await?;
        tracing::info!(group = record.id, "the replica moved to another node");
        Ok(())
    }

    /// Makes the current metadata durable. With an older record, this node could restart and bootstrap a second instance of a
    /// group that it has retired.
    async fn persist_metadata(&self) -> Result<(), StorageError> {
        self.meta_group.snapshot().await
    }

    /// Retires the replica of a deleted group. The group should have no streams; if it does, its data stays on disk.
    async fn retire_deleted_group(&self, replica: &Arc<Replica>) {
        self.replicas.remove(replica).await;
        self.replicas.remove_ingress(replica.number()).await;
        self.shut_down_replica(replica).await;
        let streams = replica.machine.with(|view| view.streams().count());
        // A memory group without a leader still has the streams that were deleted from the metadata.
        if streams > 0 && replica.durability != Durability::Memory {
            let group = replica.number();
            tracing::error!(
                group,
                streams,
                "a deleted group still has streams on this node: keeping them on disk"
            );
            return;
        }
        let id = GroupId(replica.number());
        let removed = match self.persist_metadata().await {
            Ok(()) => self.groups.remove(id, replica.durability).await,
            error => error,
        };
        if let Err(error) = removed {
            tracing::warn!(group = id.0, %error, "failed to remove the data of a deleted group");
        }
    }

    /// Answers whether `node` is or may become a member of a group that this node leads: 1 if so, 0 if not.
    pub(crate) async fn handle_membership_query(&self, group: u32, node: u64) -> PeerResponse<u64> {
        let Some(replica) = self.cluster().leading_replica(group) else {
            return PeerResponse::NotLeader;
        };
        // Confirm leadership first: a newer leader may have changed the membership.
        if self.cluster().replica_barrier(&replica).await.is_err() {
            return PeerResponse::NotLeader;
        }
        let members = replica.group.members();
        let is_wanted = self.meta.with_members(|all| {
            all.group(group)
                .is_some_and(|group| group.members.contains(&node))
        });
        let is_settled = members.is_committed && !members.is_changing;
        let is_member = is_wanted || !is_settled || members.addresses.contains_key(&node);
        PeerResponse::Done(u64::from(is_member))
    }
}

/// Keeps the local replicas in line with the metadata until the node stops. The task must not be aborted: a group that it is
/// opening would keep running with no owner.
pub(crate) async fn manage_replicas(
    streams: Weak<Streams>,
    members_changed: MembersChanged,
    mut failed: FailedGroups,
) {
    while let Some(service) = streams.upgrade().filter(|service| !*service.stopping.borrow()) {
        // Update addresses and streams first, since groups can take long to open.
        members_changed(&service.cluster().nodes());
        service.update_rejected_peers();
        service.sync_registry();
        service.open_assigned_groups(&mut failed).await;
        service.update_bootstrap_members();
        service.reset_lost_replicas().await;
        service.retire_unassigned().await;
        let meta = Arc::clone(&service.meta);
        let mut stopping = service.stopping.subscribe();
        drop(service);
        tokio::select! {
            // The timeout covers Raft membership changes, which the metadata does not signal.
            _ = tokio::time::timeout(POLL_INTERVAL, meta.changed()) => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}
