//! The join phase of a rebalance, which determines the next generation's members and leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use wire_kafka::ErrorCode;
use wire_kafka::messages::{GroupMember, GroupProtocol, JoinGroupRequest, JoinGroupResponse};

use super::{Caller, Group, Member, State, Tell, Whom, failed, topics};
use crate::groups::MAX_MEMBERS;

/// Delay before an empty group's first rebalance, because several members usually start together.
const GATHERING: Duration = Duration::from_millis(250);

/// Maximum assignment protocols per member. Comparing them takes quadratic time.
const MAX_PROTOCOLS: usize = 64;

impl Group {
    /// Handles `JoinGroup`. The response is sent once all members have joined.
    pub(crate) fn join(
        &mut self,
        request: JoinGroupRequest,
        client: Caller,
        now: Instant,
        tell: Tell<JoinGroupResponse>,
    ) {
        self.pass(now);
        let mut tell = Some(tell);
        if let Err((error, member)) = self.take(request, client, now, &mut tell)
            && let Some(tell) = tell
        {
            // The client may have disconnected.
            let _ = tell.send(JoinGroupResponse {
                error,
                generation: -1,
                protocol: Some(String::new()),
                member,
                ..JoinGroupResponse::default()
            });
        }
    }

    /// Adds the member, and moves `responder` into it. On failure, returns the error and the member ID for the response.
    fn take(
        &mut self,
        request: JoinGroupRequest,
        client: Caller,
        now: Instant,
        tell: &mut Option<Tell<JoinGroupResponse>>,
    ) -> Result<(), (ErrorCode, String)> {
        if let Some(error) = self.cannot_join(&request) {
            return Err((error, request.member));
        }
        let session = Duration::from_millis(request.session_timeout_ms as u64);
        let mut replaced = None;
        let id = match (&*request.member, request.instance.as_deref()) {
            ("", None) if client.requires_member_id => {
                // Assign the ID first, so that a client that times out and retries is not counted twice.
                let id = new_id(&client);
                self.promised.insert(id.clone(), now + session);
                return Err((ErrorCode::MEMBER_ID_REQUIRED, id));
            }
            ("", instance) => {
                let id = new_id(&client);
                replaced = instance.and_then(|instance| self.id_of(instance));
                if let Some(before) = &replaced {
                    self.replace(before, &id);
                }
                id
            }
            (member, instance) => match self.find(Whom { member, instance }) {
                Ok(()) => request.member.clone(),
                Err(ErrorCode::UNKNOWN_MEMBER_ID) if self.promised.remove(member).is_some() => {
                    request.member.clone()
                }
                Err(error) => return Err((error, request.member)),
            },
        };
        let is_same = replaced.is_none() && self.has_same(&id, &request.protocols);
        let returned =
            replaced.filter(|_| self.state == State::Stable && self.has_same_topics(&id, &request));
        let assignment = self.members.get(&id).map(|member| member.assignment.clone());
        let rebalance = u64::try_from(request.rebalance_timeout_ms).map_or(session, Duration::from_millis);
        self.protocol_type = request.protocol_type;
        let member = Member {
            instance: request.instance,
            client,
            session,
            rebalance,
            protocols: request.protocols,
            assignment: assignment.unwrap_or_default(),
            heard: now,
            joining: tell.take(),
            syncing: None,
        };
        self.members.insert(id.clone(), member);
        if let Some(before) = returned.filter(|_| self.elect() == self.protocol) {
            self.welcome_back(&before, &id);
            return Ok(());
        }
        match self.state {
            // The member missed its join response.
            State::Syncing if is_same => self.tell_joined(&id, now),
            // A leader that rejoins wants a new assignment, so only followers skip the rebalance.
            State::Stable if is_same && self.leader != id => self.tell_joined(&id, now),
            _ => self.begin_joining(now),
        }
        Ok(())
    }

    /// Whether the member exists with exactly these protocols.
    fn has_same(&self, id: &str, protocols: &[GroupProtocol]) -> bool {
        self.members
            .get(id)
            .is_some_and(|member| member.protocols == protocols)
    }

    /// Compares only topics, because the rest of a subscription, such as the owned partitions, differs after any restart.
    fn has_same_topics(&self, id: &str, request: &JoinGroupRequest) -> bool {
        let before = self
            .members
            .get(id)
            .and_then(|member| member.metadata(&self.protocol));
        let now = request
            .protocols
            .iter()
            .find(|of| of.name == self.protocol)
            .map(|of| &of.metadata);
        request.protocol_type != "consumer" || before.and_then(topics) == now.and_then(topics)
    }

    fn cannot_join(&self, request: &JoinGroupRequest) -> Option<ErrorCode> {
        if request.protocols.len() > MAX_PROTOCOLS {
            return Some(ErrorCode::INVALID_REQUEST);
        }
        let others = || {
            let others = self.members.iter().filter(|(id, member)| {
                **id != request.member && (member.instance.is_none() || member.instance != request.instance)
            });
            others.map(|(_, member)| member)
        };
        let all_can = |name: &str| others().all(|member| member.can(name));
        let fits = request.protocols.iter().any(|protocol| all_can(&protocol.name));
        let is_other_type = others().next().is_some() && request.protocol_type != self.protocol_type;
        if !fits || is_other_type || request.protocol_type.is_empty() {
            return Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let is_full = others().count() + self.promised.len() >= MAX_MEMBERS;
        is_full.then_some(ErrorCode::GROUP_MAX_SIZE_REACHED)
    }

    /// The member ID of a static member.
    pub(super) fn id_of(&self, instance: &str) -> Option<String> {
        let mut members = self.members.iter();
        let is_it = |member: &Member| member.instance.as_deref() == Some(instance);
        members
            .find(|(_, member)| is_it(member))
            .map(|(id, _)| id.clone())
    }

    /// Moves a static member to a new member ID, and fences the old one.
    fn replace(&mut self, before: &str, id: &str) {
        if let Some(mut member) = self.members.remove(before) {
            member.refuse(ErrorCode::FENCED_INSTANCE_ID);
            self.members.insert(id.to_owned(), member);
            self.is_changed = true;
        }
        if self.leader == before {
            self.leader = id.to_owned();
        }
    }

    /// Responds to a returning static member, which keeps its assignment without a rebalance.
    fn welcome_back(&mut self, before: &str, id: &str) {
        let mut answer = self.joined(id);
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let can_skip_assignment = member.client.can_skip_assignment;
        if self.leader == id {
            // A new assignment would reach no other member, so the leader must skip it. Older clients cannot, so report a
            // different leader to them.
            answer.skips_assignment = can_skip_assignment;
            if !can_skip_assignment {
                answer.leader = before.to_owned();
                answer.members = Vec::new();
            }
        }
        if let Some(tell) = member.joining.take() {
            let _ = tell.send(answer);
        }
    }

    /// Starts a rebalance, unless one is in progress.
    pub(super) fn begin_joining(&mut self, now: Instant) {
        if self.state != State::Joining {
            for member in self.members.values_mut() {
                if let Some(tell) = member.syncing.take() {
                    let _ = tell.send(failed(ErrorCode::REBALANCE_IN_PROGRESS));
                }
            }
            self.is_gathering = self.state == State::Empty;
            let patience = match self.is_gathering {
                true => GATHERING,
                false => self.rebalance(),
            };
            self.until = Some(now + patience);
            self.state = State::Joining;
            self.is_changed = true;
        }
        self.go_on(now);
    }

    fn rebalance(&self) -> Duration {
        let members = self.members.values();
        members.map(|member| member.rebalance).max().unwrap_or_default()
    }

    /// Ends the join phase if all members have joined or its deadline has passed.
    pub(super) fn go_on(&mut self, now: Instant) {
        let is_due = self.until.is_some_and(|until| now >= until);
        let has_all =
            self.promised.is_empty() && self.members.values().all(|member| member.joining.is_some());
        if self.state == State::Joining && (is_due || (has_all && !self.is_gathering)) {
            self.complete(now);
        }
    }

    /// Starts the next generation with the members that have joined. Static members stay until their sessions expire.
    fn complete(&mut self, now: Instant) {
        self.is_changed = true;
        self.members
            .retain(|_, member| member.joining.is_some() || member.instance.is_some());
        let joined = |members: &BTreeMap<String, Member>, id: &String| {
            members.get(id).is_some_and(|member| member.joining.is_some())
        };
        if !joined(&self.members, &self.leader) {
            let ids = self.members.keys();
            let Some(leader) = ids.clone().find(|id| joined(&self.members, id)) else {
                return self.wait_on(now);
            };
            self.leader = leader.clone();
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.elect();
        self.state = State::Syncing;
        self.until = Some(now + self.rebalance());
        self.is_gathering = false;
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            self.tell_joined(&id, now);
        }
    }

    /// Handles a join phase that no member has joined: empties the group, or extends the deadline for its static members.
    pub(super) fn wait_on(&mut self, now: Instant) {
        match self.members.is_empty() {
            true => {
                self.state = State::Empty;
                self.generation = self.generation.checked_add(1).unwrap_or(1);
                self.protocol.clear();
                self.leader.clear();
                self.until = None;
            }
            false => self.until = Some(now + self.rebalance()),
        }
    }

    /// Selects the protocol that most members prefer, among those that all support.
    fn elect(&self) -> String {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut liked = member.protocols.iter().map(|protocol| &*protocol.name);
            if let Some(best) = liked.find(|name| self.members.values().all(|member| member.can(name))) {
                *votes.entry(best).or_default() += 1;
            }
        }
        let elected = votes.into_iter().max_by_key(|(_, votes)| *votes);
        elected.map_or_else(String::new, |(name, _)| name.to_owned())
    }

    fn tell_joined(&mut self, id: &str, now: Instant) {
        let answer = self.joined(id);
        if let Some(member) = self.members.get_mut(id) {
            member.heard = now;
            if let Some(tell) = member.joining.take() {
                let _ = tell.send(answer);
            }
        }
    }

    fn joined(&self, id: &str) -> JoinGroupResponse {
        let metadata = |member: &Member| {
            let mut protocols = member.protocols.iter();
            let elected = protocols.find(|protocol| protocol.name == self.protocol);
            elected
                .map(|protocol| protocol.metadata.clone())
                .unwrap_or_default()
        };
        let members = self.members.iter().map(|(id, member)| GroupMember {
            member: id.clone(),
            instance: member.instance.clone(),
            metadata: metadata(member),
        });
        JoinGroupResponse {
            generation: self.generation,
            protocol_type: Some(self.protocol_type.clone()),
            protocol: Some(self.protocol.clone()),
            leader: self.leader.clone(),
            member: id.to_owned(),
            members: match self.leader == id {
                true => members.collect(),
                false => Vec::new(),
            },
            ..JoinGroupResponse::default()
        }
    }
}

fn new_id(client: &Caller) -> String {
    format!("{}-{:016x}", client.client_id, rand::random::<u64>())
}
