//! Membership requests: find coordinator, join, sync, heartbeat and leave.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::limits::Limit;
use mainstem_streams::{Error, LeaderLocation};
use tokio::sync::oneshot;
use tokio::time::timeout;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveMemberResult, LeavingMember, SyncGroupRequest,
    SyncGroupResponse,
};

use super::assigned::{HeartbeatContext, MAX_PATTERN_BYTES, PartitionCounts, Subscription, text_bytes};
use super::group::{Caller, MemberRef, protocol_bytes};
use super::{GroupEntry, MAX_MEMBERS, offsets};
use crate::error::{Refused, plain, refused};
use crate::scope::Scope;
use crate::topic::Topic;

/// Interval at which a waiting request checks the group's timeouts.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Scope<'_> {
    pub(crate) async fn group_entry(&self, group: &str) -> Result<Arc<GroupEntry>, ErrorCode> {
        self.authorize_group(group)?;
        self.store.group(self.account(), group).await
    }

    pub(super) fn authorize_group(&self, group: &str) -> Result<(), ErrorCode> {
        if !self.is_enabled {
            return Err(ErrorCode::GROUP_AUTHORIZATION_FAILED);
        }
        self.check_group(group)
    }

    /// Returns the group after reserving `bytes` of its account's memory.
    pub(super) async fn entry_with_reservation(
        &self,
        group: &str,
        bytes: usize,
    ) -> Result<Arc<GroupEntry>, ErrorCode> {
        let entry = self.group_entry(group).await?;
        if bytes > 0 {
            self.store.reserve_group_memory(&entry, bytes)?;
        }
        Ok(entry)
    }

    /// The node that coordinates all groups and transactions of the account.
    #[crate::boxed]
    pub async fn coordinator(&self) -> Result<u64, Refused> {
        let streams = &self.store.streams;
        if !self.is_enabled {
            return Err(refused(Error::AccountDisabled));
        }
        let unavailable = |reason: &str| (ErrorCode::COORDINATOR_NOT_AVAILABLE, reason.to_owned());
        let stream = offsets::get_or_create_stream(streams, self.account()).await;
        let stream = stream.map_err(|error| unavailable(&error.to_string()))?;
        match streams.cluster().await_leader_location(&stream).await {
            LeaderLocation::Local => Ok(streams.cluster().node_id()),
            LeaderLocation::Remote(node) => Ok(node),
            LeaderLocation::Unknown => Err(unavailable("the offsets stream has no leader")),
        }
    }

    #[crate::boxed]
    pub async fn join(&self, request: JoinGroupRequest, caller: Caller) -> JoinGroupResponse {
        let refused = |error| JoinGroupResponse {
            error,
            generation: -1,
            protocol: Some(String::new()),
            ..JoinGroupResponse::default()
        };
        let options = **self.store.options.load();
        let sessions_ms = options.min_session_ms as i64..=options.max_session_ms as i64;
        if !sessions_ms.contains(&request.session_timeout_ms.into()) {
            let timeout_ms = i64::from(request.session_timeout_ms);
            if timeout_ms > *sessions_ms.end() {
                Limit::KafkaSessionTimeout
                    .report(format_args!("refused a session timeout of {timeout_ms} ms"));
            }
            return refused(ErrorCode::INVALID_SESSION_TIMEOUT);
        }
        self.await_new_topics(&request).await;
        // The member ID repeats the client ID.
        let texts = [&caller.client_id, &caller.client_id, &request.protocol_type]
            .into_iter()
            .chain(&request.instance);
        let bytes = text_bytes(texts) + protocol_bytes(&request.protocols);
        let entry = match self.entry_with_reservation(&request.group, bytes).await {
            Ok(entry) => entry,
            Err(error) => return refused(error),
        };
        let (responder, response) = oneshot::channel();
        match &mut *entry.members() {
            members if members.is_server_assigned() || members.share.is_some() => {
                return refused(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }
            members => members.classic.join(request, caller, Instant::now(), responder),
        }
        self.await_response(&entry, response)
            .await
            .unwrap_or_else(refused)
    }

    #[crate::boxed]
    pub async fn sync(&self, request: SyncGroupRequest) -> SyncGroupResponse {
        let refused = |error| SyncGroupResponse {
            error,
            ..SyncGroupResponse::default()
        };
        let bytes = request.assignments.iter().map(|item| item.assignment.len()).sum();
        let entry = match self.entry_with_reservation(&request.group, bytes).await {
            Ok(entry) => entry,
            Err(error) => return refused(error),
        };
        let (responder, response) = oneshot::channel();
        entry.members().classic.sync(request, Instant::now(), responder);
        self.await_response(&entry, response)
            .await
            .unwrap_or_else(refused)
    }

    /// Waits for the group's response to a join or sync, and stores the membership before returning it.
    async fn await_response<T>(
        &self,
        entry: &GroupEntry,
        mut response: oneshot::Receiver<T>,
    ) -> Result<T, ErrorCode> {
        loop {
            match timeout(POLL_INTERVAL, &mut response).await {
                Ok(response) => {
                    entry.save(self.store).await?;
                    return response.map_err(|_| ErrorCode::NOT_COORDINATOR);
                }
                // This node is no longer the same coordinator, so the other members have moved on and the wait would never end.
                Err(_) if self.store.coordinated_stream(self.account())?.1 != entry.leadership => {
                    return Err(ErrorCode::NOT_COORDINATOR);
                }
                Err(_) => drop(entry.members()),
            }
        }
    }

    pub async fn consumer_group_heartbeat(
        &self,
        request: ConsumerGroupHeartbeatRequest,
        caller: Caller,
    ) -> ConsumerGroupHeartbeatResponse {
        let texts = || {
            request
                .topics
                .iter()
                .flatten()
                .chain(&request.instance)
                .chain(&request.rack)
                .chain([&request.member, &caller.client_id])
        };
        let bytes = match (&request.topics, &request.pattern) {
            (None, None) => 0,
            (_, Some(pattern)) if !pattern.is_empty() => text_bytes(texts()) + MAX_PATTERN_BYTES,
            _ => text_bytes(texts()),
        };
        let response = async {
            let entry = self
                .entry_with_reservation(&request.group, bytes)
                .await
                .map_err(plain)?;
            let response = self.apply_heartbeat(&entry, request, caller);
            entry.save(self.store).await.map_err(plain)?;
            response
        };
        response
            .await
            .unwrap_or_else(|(error, reason)| ConsumerGroupHeartbeatResponse {
                error,
                error_message: (!reason.is_empty()).then_some(reason),
                ..ConsumerGroupHeartbeatResponse::default()
            })
    }

    fn apply_heartbeat(
        &self,
        entry: &GroupEntry,
        request: ConsumerGroupHeartbeatRequest,
        caller: Caller,
    ) -> Result<ConsumerGroupHeartbeatResponse, Refused> {
        let context = HeartbeatContext {
            caller,
            now: Instant::now(),
            session: Duration::from_millis(self.store.options.load().session_timeout_ms),
            resolve: &|subscription| self.resolve_subscription(subscription),
        };
        match &mut *entry.members() {
            members if members.share.is_some() => {
                let reason = format!("Group {} is not a consumer group.", entry.name);
                Err((ErrorCode::GROUP_ID_NOT_FOUND, reason))
            }
            members if members.classic.len() == 0 => members.assigned.heartbeat(request, &context),
            _ => Err((
                ErrorCode::GROUP_ID_NOT_FOUND,
                "the group has members using the classic protocol: stop them first".to_owned(),
            )),
        }
    }

    /// Resolves a subscription to topics. A pattern matches only topics that the client may read.
    fn resolve_subscription(&self, subscription: &Subscription) -> Result<PartitionCounts, ErrorCode> {
        let mut counts = self.resolve_names(&subscription.names)?;
        if let Some((_, pattern)) = &subscription.pattern {
            for topic in self.topics() {
                if pattern.is_match(&topic.name) && self.is_permitted(&topic, Topic::may_read) {
                    counts.insert(topic.id, topic.partitions);
                }
            }
        }
        Ok(counts)
    }

    /// The topics of these names that exist. The principal must be allowed to read them all.
    pub(super) fn resolve_names(&self, names: &[String]) -> Result<PartitionCounts, ErrorCode> {
        let mut counts = PartitionCounts::new();
        for topic in names.iter().filter_map(|name| self.topic(name)) {
            if !self.is_permitted(&topic, Topic::may_read) {
                return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
            }
            counts.insert(topic.id, topic.partitions);
        }
        Ok(counts)
    }

    #[crate::boxed]
    pub async fn heartbeat(&self, request: &HeartbeatRequest) -> HeartbeatResponse {
        let member_ref = MemberRef {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        let result = self.group_entry(&request.group).await.and_then(|entry| {
            entry
                .members()
                .classic
                .heartbeat(member_ref, request.generation, Instant::now())
        });
        HeartbeatResponse {
            throttle_ms: 0,
            error: result.err().unwrap_or_default(),
        }
    }

    #[crate::boxed]
    pub async fn leave(
        &self,
        group: &str,
        members: Vec<LeavingMember>,
    ) -> Result<Vec<LeaveMemberResult>, ErrorCode> {
        let entry = self.group_entry(group).await?;
        if members.len() > MAX_MEMBERS {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let left = members.into_iter().map(|member| {
            let member_ref = MemberRef {
                member: &member.member,
                instance: member.instance.as_deref(),
            };
            let left = entry.members().leave(member_ref, Instant::now());
            LeaveMemberResult {
                error: left.err().unwrap_or_default(),
                member: member.member,
                instance: member.instance,
            }
        });
        let left = left.collect();
        entry.save(self.store).await?;
        Ok(left)
    }
}
