//! The join phase of a rebalance, which determines the next generation's members and leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use wire_kafka::ErrorCode;
use wire_kafka::messages::{GroupMember, GroupProtocol, JoinGroupRequest, JoinGroupResponse};

use super::{Caller, Group, Member, MemberRef, Responder, State, subscribed_topics, sync_error};
use crate::groups::MAX_MEMBERS;

/// Delay before an empty group's first rebalance, because several members usually start together.
const INITIAL_REBALANCE_DELAY: Duration = Duration::from_millis(250);

/// Maximum assignment protocols per member. Comparing them takes quadratic time.
const MAX_PROTOCOLS: usize = 64;

impl Group {
    /// Handles `JoinGroup`. The response is sent once all members have joined.
    pub(crate) fn join(
        &mut self,
        request: JoinGroupRequest,
        client: Caller,
        now: Instant,
        responder: Responder<JoinGroupResponse>,
    ) {
        self.expire_members(now);
        let mut responder = Some(responder);
        if let Err((error, member)) = self.admit(request, client, now, &mut responder)
            && let Some(responder) = responder
        {
            // The client may have disconnected.
            let _ = responder.send(JoinGroupResponse {
                error,
                generation: -1,
                protocol: Some(String::new()),
                member,
                ..JoinGroupResponse::default()
            });
        }
    }

    /// Adds the member, and moves `responder` into it. On failure, returns the error and the member ID for the response.
    fn admit(
        &mut self,
        request: JoinGroupRequest,
        client: Caller,
        now: Instant,
        responder: &mut Option<Responder<JoinGroupResponse>>,
    ) -> Result<(), (ErrorCode, String)> {
        if let Some(error) = self.join_error(&request) {
            return Err((error, request.member));
        }
        let session = Duration::from_millis(request.session_timeout_ms as u64);
        let mut replaced = None;
        let id = match (&*request.member, request.instance.as_deref()) {
            ("", None) if client.requires_member_id => {
                // Assign the ID first, so that a client that times out and retries is not counted twice.
                let id = new_member_id(&client);
                self.pending_members.insert(id.clone(), now + session);
                return Err((ErrorCode::MEMBER_ID_REQUIRED, id));
            }
            ("", instance) => {
                let id = new_member_id(&client);
                replaced = instance.and_then(|instance| self.static_member_id(instance));
                if let Some(before) = &replaced {
                    self.replace_member_id(before, &id);
                }
                id
            }
            (member, instance) => match self.check_member(MemberRef { member, instance }) {
                Ok(()) => request.member.clone(),
                Err(ErrorCode::UNKNOWN_MEMBER_ID) if self.pending_members.remove(member).is_some() => {
                    request.member.clone()
                }
                Err(error) => return Err((error, request.member)),
            },
        };
        let is_same = replaced.is_none() && self.has_same_protocols(&id, &request.protocols);
        let returned =
            replaced.filter(|_| self.state == State::Stable && self.has_same_topics(&id, &request));
        let assignment = self.members.get(&id).map(|member| member.assignment.clone());
        let rebalance = u64::try_from(request.rebalance_timeout_ms).map_or(session, Duration::from_millis);
        self.protocol_type = request.protocol_type;
        let member = Member {
            instance: request.instance,
            client,
            session_timeout: session,
            rebalance_timeout: rebalance,
            protocols: request.protocols,
            assignment: assignment.unwrap_or_default(),
            last_seen: now,
            join_responder: responder.take(),
            sync_responder: None,
        };
        self.members.insert(id.clone(), member);
        if let Some(before) = returned.filter(|_| self.select_protocol() == self.protocol) {
            self.rejoin_static_member(&before, &id);
            return Ok(());
        }
        match self.state {
            // The member missed its join response.
            State::Syncing if is_same => self.send_join_response(&id, now),
            // A leader that rejoins wants a new assignment, so only followers skip the rebalance.
            State::Stable if is_same && self.leader != id => self.send_join_response(&id, now),
            _ => self.start_rebalance(now),
        }
        Ok(())
    }

    /// Whether the member exists with exactly these protocols.
    fn has_same_protocols(&self, id: &str, protocols: &[GroupProtocol]) -> bool {
        self.members
            .get(id)
            .is_some_and(|member| member.protocols == protocols)
    }

    /// Whether a rejoining member subscribes to the same topics as before. The rest of a subscription, such as the owned
    /// partitions, differs after any restart.
    fn has_same_topics(&self, id: &str, request: &JoinGroupRequest) -> bool {
        let before = self
            .members
            .get(id)
            .and_then(|member| member.metadata(&self.protocol));
        let now = request
            .protocols
            .iter()
            .find(|protocol| protocol.name == self.protocol)
            .map(|protocol| &protocol.metadata);
        request.protocol_type != "consumer"
            || before.and_then(subscribed_topics) == now.and_then(subscribed_topics)
    }

    fn join_error(&self, request: &JoinGroupRequest) -> Option<ErrorCode> {
        if request.protocols.len() > MAX_PROTOCOLS {
            return Some(ErrorCode::INVALID_REQUEST);
        }
        let others = || {
            let others = self.members.iter().filter(|(id, member)| {
                **id != request.member && (member.instance.is_none() || member.instance != request.instance)
            });
            others.map(|(_, member)| member)
        };
        let all_support = |name: &str| others().all(|member| member.supports(name));
        let is_compatible = request
            .protocols
            .iter()
            .any(|protocol| all_support(&protocol.name));
        let is_other_type = others().next().is_some() && request.protocol_type != self.protocol_type;
        if !is_compatible || is_other_type || request.protocol_type.is_empty() {
            return Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let is_full = others().count() + self.pending_members.len() >= MAX_MEMBERS;
        is_full.then_some(ErrorCode::GROUP_MAX_SIZE_REACHED)
    }

    /// The member ID of a static member.
    pub(super) fn static_member_id(&self, instance: &str) -> Option<String> {
        let mut members = self.members.iter();
        let is_match = |member: &Member| member.instance.as_deref() == Some(instance);
        members
            .find(|(_, member)| is_match(member))
            .map(|(id, _)| id.clone())
    }

    /// Moves a static member to a new member ID, and fences the old one.
    fn replace_member_id(&mut self, before: &str, id: &str) {
        if let Some(mut member) = self.members.remove(before) {
            member.fail_pending(ErrorCode::FENCED_INSTANCE_ID);
            self.members.insert(id.to_owned(), member);
            self.is_changed = true;
        }
        if self.leader == before {
            self.leader = id.to_owned();
        }
    }

    /// Responds to a returning static member, which keeps its assignment without a rebalance.
    fn rejoin_static_member(&mut self, before: &str, id: &str) {
        let mut response = self.join_response(id);
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let can_skip_assignment = member.client.can_skip_assignment;
        if self.leader == id {
            // A new assignment would reach no other member, so the leader must skip it. Older clients cannot, so report a
            // different leader to them.
            response.skips_assignment = can_skip_assignment;
            if !can_skip_assignment {
                response.leader = before.to_owned();
                response.members = Vec::new();
            }
        }
        if let Some(responder) = member.join_responder.take() {
            let _ = responder.send(response);
        }
    }

    /// Starts a rebalance, unless one is in progress.
    pub(super) fn start_rebalance(&mut self, now: Instant) {
        if self.state != State::Joining {
            for member in self.members.values_mut() {
                if let Some(responder) = member.sync_responder.take() {
                    let _ = responder.send(sync_error(ErrorCode::REBALANCE_IN_PROGRESS));
                }
            }
            self.in_initial_delay = self.state == State::Empty;
            let timeout = if self.in_initial_delay {
                INITIAL_REBALANCE_DELAY
            } else {
                self.rebalance_timeout()
            };
            self.deadline = Some(now + timeout);
            self.state = State::Joining;
            self.is_changed = true;
        }
        self.try_complete_join(now);
    }

    fn rebalance_timeout(&self) -> Duration {
        let members = self.members.values();
        members
            .map(|member| member.rebalance_timeout)
            .max()
            .unwrap_or_default()
    }

    /// Ends the join phase if all members have joined or its deadline has passed.
    pub(super) fn try_complete_join(&mut self, now: Instant) {
        let is_due = self.deadline.is_some_and(|until| now >= until);
        let has_all = self.pending_members.is_empty()
            && self
                .members
                .values()
                .all(|member| member.join_responder.is_some());
        if self.state == State::Joining && (is_due || (has_all && !self.in_initial_delay)) {
            self.complete_join(now);
        }
    }

    /// Starts the next generation with the members that have joined. Static members stay until their sessions expire.
    fn complete_join(&mut self, now: Instant) {
        self.is_changed = true;
        self.members
            .retain(|_, member| member.join_responder.is_some() || member.instance.is_some());
        let joined = |members: &BTreeMap<String, Member>, id: &String| {
            members
                .get(id)
                .is_some_and(|member| member.join_responder.is_some())
        };
        if !joined(&self.members, &self.leader) {
            let ids = self.members.keys();
            let Some(leader) = ids.clone().find(|id| joined(&self.members, id)) else {
                return self.on_no_joins(now);
            };
            self.leader = leader.clone();
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.select_protocol();
        self.state = State::Syncing;
        self.deadline = Some(now + self.rebalance_timeout());
        self.in_initial_delay = false;
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            self.send_join_response(&id, now);
        }
    }

    /// Handles a join phase that no member has joined: empties the group, or extends the deadline for its static members.
    pub(super) fn on_no_joins(&mut self, now: Instant) {
        if self.members.is_empty() {
            self.state = State::Empty;
            self.generation = self.generation.checked_add(1).unwrap_or(1);
            self.protocol.clear();
            self.leader.clear();
            self.deadline = None;
        } else {
            self.deadline = Some(now + self.rebalance_timeout());
        }
    }

    /// Selects the protocol that most members prefer, among those that all support.
    fn select_protocol(&self) -> String {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let mut preferences = member.protocols.iter().map(|protocol| &*protocol.name);
            if let Some(best) =
                preferences.find(|name| self.members.values().all(|member| member.supports(name)))
            {
                *votes.entry(best).or_default() += 1;
            }
        }
        let elected = votes.into_iter().max_by_key(|(_, votes)| *votes);
        elected.map_or_else(String::new, |(name, _)| name.to_owned())
    }

    fn send_join_response(&mut self, id: &str, now: Instant) {
        let response = self.join_response(id);
        if let Some(member) = self.members.get_mut(id) {
            member.last_seen = now;
            if let Some(responder) = member.join_responder.take() {
                let _ = responder.send(response);
            }
        }
    }

    fn join_response(&self, id: &str) -> JoinGroupResponse {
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
            members: if self.leader == id {
                members.collect()
            } else {
                Vec::new()
            },
            ..JoinGroupResponse::default()
        }
    }
}

fn new_member_id(client: &Caller) -> String {
    format!("{}-{:016x}", client.client_id, rand::random::<u64>())
}
