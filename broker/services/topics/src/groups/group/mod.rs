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

use super::OVERHEAD_BYTES;

/// Minimum interval between checks for expired members.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) type Tell<T> = oneshot::Sender<T>;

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
    promised: BTreeMap<String, Instant>,
    /// The deadline of the current join or sync phase.
    until: Option<Instant>,
    /// The initial rebalance delay applies: wait for the deadline even if all known members have joined.
    is_gathering: bool,
    /// The time of the last check for expired members.
    passed: Option<Instant>,
    /// The group has changes that must be stored.
    pub(super) is_changed: bool,
}

struct Member {
    instance: Option<String>,
    client: Caller,
    session: Duration,
    rebalance: Duration,
    protocols: Vec<GroupProtocol>,
    assignment: Bytes,
    heard: Instant,
    joining: Option<Tell<JoinGroupResponse>>,
    syncing: Option<Tell<SyncGroupResponse>>,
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
pub(crate) struct Whom<'a> {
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
        let member = |of: &Member| {
            of.client.client_id.len()
                + of.instance.as_ref().map_or(0, String::len)
                + protocol_bytes(&of.protocols)
                + of.assignment.len()
        };
        let ids = self
            .members
            .keys()
            .chain(self.promised.keys())
            .map(|id| OVERHEAD_BYTES + id.len());
        self.protocol_type.len() + ids.chain(self.members.values().map(member)).sum::<usize>()
    }

    /// Whether the group has neither members nor pending joins.
    pub(crate) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.promised.is_empty()
    }

    /// Handles `SyncGroup`. The leader's request supplies the assignments for all members.
    pub(crate) fn sync(&mut self, request: SyncGroupRequest, now: Instant, tell: Tell<SyncGroupResponse>) {
        self.pass(now);
        let whom = Whom {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        if let Err(error) = self.check(whom, request.generation, now) {
            let _ = tell.send(failed(error));
            return;
        }
        if request
            .protocol_type
            .is_some_and(|name| name != self.protocol_type)
            || request.protocol.is_some_and(|name| name != self.protocol)
        {
            let _ = tell.send(failed(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
            return;
        }
        match self.state {
            State::Syncing => {
                if let Some(member) = self.members.get_mut(&request.member) {
                    member.syncing = Some(tell);
                }
                if self.leader == request.member {
                    self.assign(request.assignments, now);
                }
            }
            State::Stable => {
                let _ = tell.send(self.synced(&request.member));
            }
            State::Joining | State::Empty => {
                let _ = tell.send(failed(ErrorCode::REBALANCE_IN_PROGRESS));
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
        self.until = None;
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let answer = self.synced(&id);
            if let Some(member) = self.members.get_mut(&id)
                && let Some(tell) = member.syncing.take()
            {
                member.heard = now;
                let _ = tell.send(answer);
            }
        }
    }

    fn synced(&self, id: &str) -> SyncGroupResponse {
        let assignment = self.members.get(id).map(|member| member.assignment.clone());
        SyncGroupResponse {
            protocol_type: Some(self.protocol_type.clone()),
            protocol: Some(self.protocol.clone()),
            assignment: assignment.unwrap_or_default(),
            ..SyncGroupResponse::default()
        }
    }

    /// Handles `Heartbeat`.
    pub(crate) fn beat(&mut self, whom: Whom<'_>, generation: i32, now: Instant) -> Result<(), ErrorCode> {
        self.pass(now);
        self.check(whom, generation, now)?;
        match self.state {
            State::Joining => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// Checks whether offsets may be committed in this generation. Generation -1 is for a non-member, and requires an empty
    /// group.
    pub(crate) fn may_commit(
        &mut self,
        whom: Whom<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        self.pass(now);
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        self.check(whom, generation, now)?;
        match self.state {
            State::Syncing => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// Handles `LeaveGroup` for one member.
    pub(crate) fn leave(&mut self, whom: Whom<'_>, now: Instant) -> Result<(), ErrorCode> {
        self.pass(now);
        let id = match (whom.member, whom.instance) {
            ("", Some(instance)) => self.id_of(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?,
            (member, _) if self.promised.remove(member).is_some() => member.to_owned(),
            (member, _) => {
                self.find(whom)?;
                member.to_owned()
            }
        };
        self.remove(&id, now);
        Ok(())
    }

    fn remove(&mut self, id: &str, now: Instant) {
        let Some(mut member) = self.members.remove(id) else {
            return self.go_on(now);
        };
        member.refuse(ErrorCode::UNKNOWN_MEMBER_ID);
        self.is_changed = true;
        match self.state {
            State::Empty => {}
            _ if self.members.is_empty() => {
                self.state = State::Joining;
                self.wait_on(now);
            }
            _ => self.begin_joining(now),
        }
    }

    /// Checks that the member exists and is not fenced.
    fn find(&self, whom: Whom<'_>) -> Result<(), ErrorCode> {
        if let Some(instance) = whom.instance {
            let id = self.id_of(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if id != whom.member {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
        }
        match self.members.contains_key(whom.member) {
            true => Ok(()),
            false => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    fn check(&mut self, whom: Whom<'_>, generation: i32, now: Instant) -> Result<(), ErrorCode> {
        self.find(whom)?;
        if generation != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        if let Some(member) = self.members.get_mut(whom.member) {
            member.heard = now;
        }
        Ok(())
    }

    /// Applies timeouts: removes expired members and ends an overdue join or sync phase.
    pub(crate) fn pass(&mut self, now: Instant) {
        // Rate-limited, because every member of a large group triggers this.
        if self.passed.is_some_and(|passed| now < passed + PAUSE) {
            return;
        }
        self.passed = Some(now);
        self.promised.retain(|_, until| now < *until);
        let is_gone = |member: &Member| {
            let waits = member.joining.is_some() || member.syncing.is_some();
            !waits && now >= member.heard + member.session
        };
        let has_missed_sync = |state: State, until: Option<Instant>, member: &Member| {
            state == State::Syncing && until.is_some_and(|until| now >= until) && member.syncing.is_none()
        };
        let (state, until) = (self.state, self.until);
        let gone = self.members.iter();
        let gone = gone.filter(|(_, member)| is_gone(member) || has_missed_sync(state, until, member));
        let gone: Vec<String> = gone.map(|(id, _)| id.clone()).collect();
        for id in gone {
            self.remove(&id, now);
        }
        self.go_on(now);
    }

    /// Whether any member subscribes to the topic. An unreadable subscription counts as a match.
    pub(crate) fn reads(&self, topic: &str) -> bool {
        let mut all = self
            .members
            .values()
            .map(|member| member.metadata(&self.protocol).and_then(topics));
        all.any(|topics| topics.is_none_or(|topics| topics.iter().any(|name| name == topic)))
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
            .find(|of| of.name == protocol)
            .map(|of| &of.metadata)
    }

    fn can(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|of| of.name == protocol)
    }

    /// Fails the member's pending join and sync requests.
    fn refuse(&mut self, error: ErrorCode) {
        if let Some(tell) = self.joining.take() {
            let _ = tell.send(JoinGroupResponse {
                error,
                generation: -1,
                protocol: Some(String::new()),
                ..JoinGroupResponse::default()
            });
        }
        if let Some(tell) = self.syncing.take() {
            let _ = tell.send(failed(error));
        }
    }
}

/// The sorted topics of an encoded consumer subscription, which follow its two version bytes.
fn topics(subscription: &Bytes) -> Option<Vec<String>> {
    let mut topics = Vec::<String>::read(&mut Reader::new(subscription.get(2..)?, 0, false)).ok()?;
    topics.sort_unstable();
    Some(topics)
}

fn failed(error: ErrorCode) -> SyncGroupResponse {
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
        .map(|of| size_of::<GroupProtocol>() + of.name.len() + of.metadata.len())
        .sum()
}
