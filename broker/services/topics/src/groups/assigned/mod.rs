//! Sans-I/O state of a KIP-848 group, in which the broker assigns the partitions. The caller supplies the time.
//!
//! Each change starts a new epoch with a target assignment for each member. A member converges through its own heartbeats: it
//! revokes the partitions that it must lose, reports that, enters the epoch, and receives the partitions that others have
//! released. So no partition ever has two owners.

mod assignor;
mod member;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mainstem_rpc::topics::AssignedGroup as Stored;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    ConsumerGroupHeartbeatRequest as Beat, ConsumerGroupHeartbeatResponse, DescribedConsumers,
};

use self::assignor::Assignor;
use self::member::Member;
pub(crate) use self::member::{MAX_PATTERN_BYTES, Subscription, text_bytes};
use super::group::Caller;
use super::member_list::Unresolved;
use super::{ENTRY_OVERHEAD_BYTES, MAX_MEMBERS};
use crate::error::Refused;
use crate::topic::TopicId;

/// The partition count of each topic.
pub(crate) type PartitionCounts = BTreeMap<TopicId, u32>;
type Partitions = BTreeSet<(TopicId, i32)>;

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// The epoch with which a static member announces a restart. Its partitions stay reserved for it.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// Maximum heartbeat interval, and the shorter one for a member that is still reconciling.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const RECONCILING_INTERVAL: Duration = Duration::from_millis(200);

/// The context of a heartbeat.
pub(crate) struct HeartbeatContext<'a> {
    pub(crate) caller: Caller,
    pub(crate) now: Instant,
    pub(crate) session: Duration,
    /// Resolves a subscription to the topics that the member may read.
    pub(crate) resolve: &'a dyn Fn(&Subscription) -> Result<PartitionCounts, ErrorCode>,
}

#[derive(Default)]
pub(crate) struct AssignedGroup {
    epoch: i32,
    /// Members or their topics have changed since the target assignment was computed.
    is_stale: bool,
    members: BTreeMap<String, Member>,
    /// Partitions that are assigned, or whose revocation is not yet acknowledged.
    owned_partitions: Partitions,
    /// The time of the last check for expired members.
    last_expiry_check: Option<Instant>,
    /// The group has changes that must be stored.
    pub(super) is_changed: bool,
}

fn refuse<T>(error: ErrorCode, reason: &str) -> Result<T, Refused> {
    Err((error, reason.to_owned()))
}

impl AssignedGroup {
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        self.members
            .iter()
            .map(|(id, member)| ENTRY_OVERHEAD_BYTES + id.len() + member.bytes())
            .sum()
    }

    pub(crate) fn state(&self) -> &'static str {
        match self
            .members
            .values()
            .all(|member| member.is_reconciled(self.epoch))
        {
            _ if self.members.is_empty() => "Empty",
            _ if self.is_stale => "Assigning",
            true => "Stable",
            false => "Reconciling",
        }
    }

    pub(crate) fn subscribes_to(&self, topic: &TopicId) -> bool {
        self.members
            .values()
            .any(|member| member.topics.contains_key(topic))
    }

    /// The partitions that members own or are about to receive.
    pub(crate) fn assigned_partitions(&self) -> Vec<(TopicId, i32)> {
        let targets = self.members.values().flat_map(|member| &member.target);
        self.owned_partitions.iter().chain(targets).copied().collect()
    }

    pub(super) fn member_list(&self) -> impl Iterator<Item = Unresolved> {
        self.members.iter().map(|(id, member)| member.to_unresolved(id))
    }

    pub(crate) fn to_stored(&self) -> Stored {
        Stored {
            epoch: self.epoch,
            is_stale: self.is_stale,
            members: self
                .members
                .iter()
                .map(|(id, member)| member.to_stored(id))
                .collect(),
        }
    }

    /// Rebuilds a group from its stored form. Returns `None` if that is invalid.
    pub(crate) fn restore(stored: Stored, now: Instant, session: Duration) -> Option<Self> {
        let mut group = Self {
            epoch: stored.epoch,
            is_stale: stored.is_stale,
            ..Self::default()
        };
        for member in stored.members {
            group.members.insert(
                member.id.clone(),
                Member::restore(member, now, session, &mut group.owned_partitions)?,
            );
        }
        Some(group)
    }

    pub(crate) fn heartbeat(
        &mut self,
        mut request: Beat,
        context: &HeartbeatContext<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, Refused> {
        self.expire_members(context.now);
        if request.epoch == JOIN_EPOCH {
            self.join(&mut request, context)?;
        }
        let Some(member) = self.members.get_mut(&request.member) else {
            return refuse(ErrorCode::UNKNOWN_MEMBER_ID, "unknown member: rejoin the group");
        };
        let before = member.to_stored("");
        let mut response = ConsumerGroupHeartbeatResponse {
            member: Some(request.member.clone()),
            epoch: request.epoch,
            ..ConsumerGroupHeartbeatResponse::default()
        };
        match request.epoch {
            STATIC_LEAVE_EPOCH if member.instance.is_some() => {
                member.leave_temporarily(&mut self.owned_partitions)
            }
            STATIC_LEAVE_EPOCH | LEAVE_EPOCH => self.remove(&request.member),
            _ => {
                self.is_stale |= member.apply_heartbeat(&request, context)?;
                self.assign();
                if let Some(member) = self.members.get_mut(&request.member) {
                    response.assignment =
                        member.reconcile(&request, self.epoch, &mut self.owned_partitions, context.now);
                    let interval = if member.is_reconciled(self.epoch) {
                        HEARTBEAT_INTERVAL
                    } else {
                        RECONCILING_INTERVAL
                    };
                    (response.epoch, response.interval_ms) =
                        (member.epoch, interval.min(context.session / 3).as_millis() as i32);
                }
            }
        }
        self.is_changed |= self
            .members
            .get(&request.member)
            .is_some_and(|member| member.to_stored("") != before);
        Ok(response)
    }

    fn join(&mut self, request: &mut Beat, context: &HeartbeatContext<'_>) -> Result<(), Refused> {
        if request.rebalance_timeout_ms < 0 || (request.topics.is_none() && request.pattern.is_none()) {
            return refuse(
                ErrorCode::INVALID_REQUEST,
                "a joining member must specify its topics and rebalance timeout",
            );
        }
        if request.member.is_empty() {
            request.member = format!("{:032x}", rand::random::<u128>());
        }
        let mut new = Member::new(request, context);
        new.apply_heartbeat(request, context)?;
        let is_same = |(id, member): &(&String, &Member)| {
            **id != request.member && member.instance.is_some() && member.instance == request.instance
        };
        let before = match self.members.iter().find(is_same) {
            Some((_, member)) if member.epoch != STATIC_LEAVE_EPOCH => {
                return refuse(
                    ErrorCode::UNRELEASED_INSTANCE_ID,
                    "instance id is in use by another member",
                );
            }
            Some((id, _)) => id.clone(),
            None => request.member.clone(),
        };
        match self.members.remove(&before) {
            Some(before) => self.is_stale |= new.take_over(before, &mut self.owned_partitions),
            None if self.members.len() >= MAX_MEMBERS => {
                return refuse(
                    ErrorCode::GROUP_MAX_SIZE_REACHED,
                    "group has reached its maximum size",
                );
            }
            None => self.is_stale = true,
        }
        self.remove(&request.member);
        self.members.insert(request.member.clone(), new);
        self.is_changed = true;
        Ok(())
    }

    fn remove(&mut self, id: &str) {
        if let Some(member) = self.members.remove(id) {
            member.release_all(&mut self.owned_partitions);
            self.is_changed = true;
            self.is_stale = true;
        }
    }

    /// Removes a member at an operator's request, by member ID or instance ID.
    pub(crate) fn remove_by_operator(&mut self, id: &str, instance: Option<&str>) -> Result<(), ErrorCode> {
        let is_target = |(member_id, member): &(&String, &Member)| {
            *member_id == id || (instance.is_some() && member.instance.as_deref() == instance)
        };
        let (id, _) = self
            .members
            .iter()
            .find(is_target)
            .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        self.remove(&id.clone());
        Ok(())
    }

    /// The assignor that most members request.
    fn assignor(&self) -> Assignor {
        let votes = |assignor| {
            self.members
                .values()
                .filter(|member| member.assignor == Some(assignor))
                .count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    fn assign(&mut self) {
        if !std::mem::take(&mut self.is_stale) {
            return;
        }
        self.epoch = self.epoch.saturating_add(1);
        self.is_changed = true;
        let assignor = self.assignor();
        let mut members: Vec<&mut Member> = self.members.values_mut().collect();
        // Sort by instance ID, so that a static member keeps its position when it rejoins with a new member ID.
        members.sort_by(|one, other| one.instance.cmp(&other.instance));
        let subscriptions: Vec<_> = members
            .iter()
            .map(|member| (&member.topics, &member.target))
            .collect();
        let targets = assignor.assign(&subscriptions);
        for (member, target) in members.into_iter().zip(targets) {
            member.target = target;
        }
    }

    /// Checks that a member may commit offsets with `epoch`: any epoch since its last revocation is valid.
    pub(crate) fn may_commit(&self, member: &str, epoch: i32) -> Result<(), ErrorCode> {
        let member = self.members.get(member).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if (member.min_commit_epoch..=member.epoch).contains(&epoch) {
            Ok(())
        } else {
            Err(ErrorCode::STALE_MEMBER_EPOCH)
        }
    }

    /// Removes members whose session has expired or that missed their revocation deadline.
    pub(crate) fn expire_members(&mut self, now: Instant) {
        if self
            .last_expiry_check
            .is_some_and(|last_expiry_check| now < last_expiry_check + RECONCILING_INTERVAL)
        {
            return;
        }
        self.last_expiry_check = Some(now);
        let expired = self.members.iter().filter(|(_, member)| member.is_expired(now));
        for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.remove(&id);
        }
    }

    /// Builds the group's `ConsumerGroupDescribe` entry. `name` resolves a topic ID, if the requester may see the topic.
    pub(crate) fn describe(
        &self,
        group: &str,
        name: &dyn Fn(&TopicId) -> Option<String>,
    ) -> DescribedConsumers {
        DescribedConsumers {
            group: group.to_owned(),
            state: self.state().to_owned(),
            epoch: self.epoch,
            assignment_epoch: self.epoch,
            assignor: self.assignor().name().to_owned(),
            members: self
                .members
                .iter()
                .map(|(id, member)| member.describe(id, name))
                .collect(),
            ..DescribedConsumers::default()
        }
    }
}
