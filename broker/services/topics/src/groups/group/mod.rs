//! Sans-I/O state of a classic consumer group: its members and their assignments. The caller supplies the time.
//!
//! Timeouts are checked only when a request arrives. Requests that wait for a response poll the group, and live members send
//! heartbeats, so an expired member is still noticed promptly.

mod joining;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;
use wire_kafka::messages::{
    DescribedGroup, DescribedMember, GroupProtocol, JoinGroupResponse, MemberAssignment, SyncGroupRequest,
    SyncGroupResponse,
};
use wire_kafka::{ErrorCode, Reader, Value as _};

use super::ENTRY_OVERHEAD_BYTES;
use super::member_list::Unresolved;
use super::members::Assignments;

/// Minimum interval between checks for expired members.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) type Responder<T> = oneshot::Sender<T>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Empty,
    /// Waiting for all members to rejoin (`PreparingRebalance`).
    Joining,
    /// Waiting for the leader's assignment (`CompletingRebalance`).
    Syncing,
    Stable,
}

impl State {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Joining => "PreparingRebalance",
            Self::Syncing => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

#[derive(Default)]
pub(crate) struct Group {
    state: State,
    generation: i32,
    protocol_type: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// Member IDs given to clients that must rejoin with them (KIP-394), and their deadlines.
    pending_members: BTreeMap<String, Instant>,
    /// The deadline of the current join or sync phase.
    deadline: Option<Instant>,
    /// The initial rebalance delay applies: wait for the deadline even if all known members have joined.
    in_initial_delay: bool,
    /// The time of the last check for expired members.
    last_expiry_check: Option<Instant>,
    /// The group has changes that must be stored.
    pub(super) is_changed: bool,
}

struct Member {
    instance: Option<String>,
    client: Caller,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    protocols: Vec<GroupProtocol>,
    assignment: Bytes,
    last_seen: Instant,
    join_responder: Option<Responder<JoinGroupResponse>>,
    sync_responder: Option<Responder<SyncGroupResponse>>,
}

/// The client that sent a request.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    pub client_id: String,
    pub host: String,
    /// The client can rejoin with an assigned member ID (KIP-394).
    pub requires_member_id: bool,
    /// As a returning static leader, the client can be told to skip the assignment (KIP-814).
    pub can_skip_assignment: bool,
}

/// Identifies a member by member ID and optional instance ID.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberRef<'a> {
    pub(crate) member: &'a str,
    pub(crate) instance: Option<&'a str>,
}

impl Group {
    pub(crate) fn state(&self) -> State {
        self.state
    }

    pub(crate) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        let member = |item: &Member| {
            item.client.client_id.len()
                + item.instance.as_ref().map_or(0, String::len)
                + protocol_bytes(&item.protocols)
                + item.assignment.len()
        };
        let ids = self
            .members
            .keys()
            .chain(self.pending_members.keys())
            .map(|id| ENTRY_OVERHEAD_BYTES + id.len());
        self.protocol_type.len() + ids.chain(self.members.values().map(member)).sum::<usize>()
    }

    /// Whether the group has neither members nor pending joins.
    pub(crate) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.pending_members.is_empty()
    }

    /// Handles `SyncGroup`. The leader's request supplies the assignments for all members.
    pub(crate) fn sync(
        &mut self,
        request: SyncGroupRequest,
        now: Instant,
        responder: Responder<SyncGroupResponse>,
    ) {
        self.expire_members(now);
        let member_ref = MemberRef {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        if let Err(error) = self.check_generation(member_ref, request.generation, now) {
            let _ = responder.send(sync_error(error));
            return;
        }
        if request
            .protocol_type
            .is_some_and(|name| name != self.protocol_type)
            || request.protocol.is_some_and(|name| name != self.protocol)
        {
            let _ = responder.send(sync_error(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
            return;
        }
        match self.state {
            State::Syncing => {
                if let Some(member) = self.members.get_mut(&request.member) {
                    member.sync_responder = Some(responder);
                }
                if self.leader == request.member {
                    self.assign(request.assignments, now);
                }
            }
            State::Stable => {
                let _ = responder.send(self.sync_response(&request.member));
            }
            State::Joining | State::Empty => {
                let _ = responder.send(sync_error(ErrorCode::REBALANCE_IN_PROGRESS));
            }
        }
    }

    fn assign(&mut self, assignments: Vec<MemberAssignment>, now: Instant) {
        for member in self.members.values_mut() {
            member.assignment = Bytes::new();
        }
        for MemberAssignment { member, assignment } in assignments {
            if let Some(member) = self.members.get_mut(&member) {
                member.assignment = assignment;
            }
        }
        self.state = State::Stable;
        self.is_changed = true;
        self.deadline = None;
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let response = self.sync_response(&id);
            if let Some(member) = self.members.get_mut(&id)
                && let Some(responder) = member.sync_responder.take()
            {
                member.last_seen = now;
                let _ = responder.send(response);
            }
        }
    }

    fn sync_response(&self, id: &str) -> SyncGroupResponse {
        let assignment = self.members.get(id).map(|member| member.assignment.clone());
        SyncGroupResponse {
            protocol_type: Some(self.protocol_type.clone()),
            protocol: Some(self.protocol.clone()),
            assignment: assignment.unwrap_or_default(),
            ..SyncGroupResponse::default()
        }
    }

    /// Handles `Heartbeat`.
    pub(crate) fn heartbeat(
        &mut self,
        member_ref: MemberRef<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        self.expire_members(now);
        self.check_generation(member_ref, generation, now)?;
        match self.state {
            State::Joining => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// Checks whether offsets may be committed in this generation. Generation -1 is for a non-member, and requires an empty
    /// group.
    pub(crate) fn may_commit(
        &mut self,
        member_ref: MemberRef<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        self.expire_members(now);
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.check_generation(member_ref, generation, now)?;
        match self.state {
            State::Syncing => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// Handles `LeaveGroup` for one member.
    pub(crate) fn leave(&mut self, member_ref: MemberRef<'_>, now: Instant) -> Result<(), ErrorCode> {
        self.expire_members(now);
        let id = match (member_ref.member, member_ref.instance) {
            ("", Some(instance)) => self
                .static_member_id(instance)
                .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?,
            (member, _) if self.pending_members.remove(member).is_some() => member.to_owned(),
            (member, _) => {
                self.check_member(member_ref)?;
                member.to_owned()
            }
        };
        self.remove(&id, now);
        Ok(())
    }

    fn remove(&mut self, id: &str, now: Instant) {
        let Some(mut member) = self.members.remove(id) else {
            return self.try_complete_join(now);
        };
        member.fail_pending(ErrorCode::UNKNOWN_MEMBER_ID);
        self.is_changed = true;
        match self.state {
            State::Empty => {}
            _ if self.members.is_empty() => {
                self.state = State::Joining;
                self.on_no_joins(now);
            }
            _ => self.start_rebalance(now),
        }
    }

    /// Checks that the member exists and is not fenced.
    fn check_member(&self, member_ref: MemberRef<'_>) -> Result<(), ErrorCode> {
        if let Some(instance) = member_ref.instance {
            let id = self
                .static_member_id(instance)
                .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if id != member_ref.member {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
        }
        if self.members.contains_key(member_ref.member) {
            Ok(())
        } else {
            Err(ErrorCode::UNKNOWN_MEMBER_ID)
        }
    }

    fn check_generation(
        &mut self,
        member_ref: MemberRef<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        self.check_member(member_ref)?;
        if generation != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        if let Some(member) = self.members.get_mut(member_ref.member) {
            member.last_seen = now;
        }
        Ok(())
    }

    /// Applies timeouts: removes expired members and ends an overdue join or sync phase.
    pub(crate) fn expire_members(&mut self, now: Instant) {
        // Rate-limited, because every member of a large group triggers this.
        if self
            .last_expiry_check
            .is_some_and(|last_expiry_check| now < last_expiry_check + EXPIRY_CHECK_INTERVAL)
        {
            return;
        }
        self.last_expiry_check = Some(now);
        self.pending_members.retain(|_, deadline| now < *deadline);
        let is_expired = |member: &Member| {
            let waits = member.join_responder.is_some() || member.sync_responder.is_some();
            !waits && now >= member.last_seen + member.session_timeout
        };
        let has_missed_sync = |state: State, deadline: Option<Instant>, member: &Member| {
            state == State::Syncing
                && deadline.is_some_and(|deadline| now >= deadline)
                && member.sync_responder.is_none()
        };
        let state = self.state;
        let deadline = self.deadline;
        let expired = self.members.iter();
        let expired =
            expired.filter(|(_, member)| is_expired(member) || has_missed_sync(state, deadline, member));
        let expired: Vec<String> = expired.map(|(id, _)| id.clone()).collect();
        for id in expired {
            self.remove(&id, now);
        }
        self.try_complete_join(now);
    }

    /// Whether any member subscribes to the topic. An unreadable subscription counts as a match.
    pub(crate) fn subscribes_to(&self, topic: &str) -> bool {
        let mut all = self
            .members
            .values()
            .map(|member| member.metadata(&self.protocol).and_then(subscribed_topics));
        all.any(|topics| topics.is_none_or(|topics| topics.iter().any(|name| name == topic)))
    }

    /// The members' encoded assignments. Empty for a group of another kind than consumers, such as Kafka Connect's workers.
    pub(crate) fn consumer_assignments(&self) -> Vec<Bytes> {
        let consumers = self.members.values().filter(|_| self.protocol_type == "consumer");
        consumers.map(|member| member.assignment.clone()).collect()
    }

    pub(super) fn member_list(&self) -> impl Iterator<Item = Unresolved> {
        let is_consumer = self.protocol_type == "consumer";
        self.members.iter().map(move |(id, member)| Unresolved {
            id: id.clone(),
            instance: member.instance.clone(),
            client: member.client.clone(),
            assignments: Assignments {
                classic: Vec::from_iter(is_consumer.then(|| member.assignment.clone())),
                assigned: Vec::new(),
            },
        })
    }

    /// The group's entry in a `DescribeGroups` response.
    pub(crate) fn describe(&self, group: &str) -> DescribedGroup {
        let members = self.members.iter().map(|(id, member)| DescribedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            client_id: member.client.client_id.clone(),
            client_host: member.client.host.clone(),
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
            assignment: member.assignment.clone(),
        });
        DescribedGroup {
            group: group.to_owned(),
            state: self.state.name().to_owned(),
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }
}

impl Member {
    fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols
            .iter()
            .find(|item| item.name == protocol)
            .map(|item| &item.metadata)
    }

    fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|item| item.name == protocol)
    }

    /// Fails the member's pending join and sync requests.
    fn fail_pending(&mut self, error: ErrorCode) {
        if let Some(responder) = self.join_responder.take() {
            let _ = responder.send(JoinGroupResponse {
                error,
                generation: -1,
                protocol: Some(String::new()),
                ..JoinGroupResponse::default()
            });
        }
        if let Some(responder) = self.sync_responder.take() {
            let _ = responder.send(sync_error(error));
        }
    }
}

/// The sorted topics of an encoded consumer subscription, which follow its two version bytes.
pub(super) fn subscribed_topics(subscription: &Bytes) -> Option<Vec<String>> {
    let mut topics = Vec::<String>::read(&mut Reader::new(subscription.get(2..)?, 0, false)).ok()?;
    topics.sort_unstable();
    Some(topics)
}

fn sync_error(error: ErrorCode) -> SyncGroupResponse {
    SyncGroupResponse {
        error,
        protocol_type: Some(String::new()),
        protocol: Some(String::new()),
        ..SyncGroupResponse::default()
    }
}

pub(super) fn protocol_bytes(protocols: &[GroupProtocol]) -> usize {
    protocols
        .iter()
        .map(|item| size_of::<GroupProtocol>() + item.name.len() + item.metadata.len())
        .sum()
}
