//! Keeps a subscribed instance in its group, by the classic protocol or KIP-848, whether or not its client polls.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstem_topics::Scope;
use mainstem_topics::groups::Caller;
use tokio::sync::MutexGuard;
use tokio::time::timeout;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    ConsumerGroupHeartbeatRequest, HeartbeatRequest, JoinGroupRequest, SyncGroupRequest, TopicPartitions,
};

use super::assignor::{self, PartitionCounts};
use super::instance::{Instance, State};
use super::stored::{PatternCache, Protocol};
use crate::rest::error::{Code, Result};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Duration = Duration::from_millis(50);
const SESSION_TIMEOUT_MS: i32 = 15_000;
const REBALANCE_TIMEOUT_MS: i32 = 30_000;

struct Member<'a> {
    instance: &'a Instance,
    /// The subscription that was last sent to the group.
    topics: Vec<String>,
    pattern: PatternCache,
    /// The partition counts on which this member, as leader of a classic group, based its assignment.
    counts: PartitionCounts,
    /// Partitions that this member owns; KIP-848 only.
    owned: Vec<TopicPartitions>,
}

/// Maintains the group membership until the instance is discarded, or this node stops being its coordinator.
pub(super) async fn maintain(instance: &Instance) {
    let mut member = Member {
        instance,
        topics: Vec::new(),
        pattern: None,
        counts: PartitionCounts::new(),
        owned: Vec::new(),
    };
    while let Ok(state) = instance.lock().await {
        if !state.is_active || !state.stored.source.is_subscription() {
            drop(state);
            instance.source_changed.notified().await;
            continue;
        }
        let Some(owner) = instance.owner() else {
            drop(state);
            let _ = instance.delete().await;
            return;
        };
        let scope = instance.topics.scope(&owner);
        let delay = match state.stored.protocol {
            Protocol::Classic => member.classic_heartbeat(scope, state).await,
            Protocol::Consumer => member.consumer_heartbeat(scope, state).await,
        };
        if let Err(error) = &delay
            && error.code != Code::RETRIABLE
            && let Ok(mut state) = instance.lock().await
        {
            instance.assign(&mut state, None);
            state.error = Some(error.clone());
        }
        let _ = timeout(
            delay.unwrap_or(HEARTBEAT_INTERVAL),
            instance.source_changed.notified(),
        )
        .await;
    }
}

impl Member<'_> {
    fn caller(&self) -> Caller {
        Caller {
            client_id: self.instance.definition.name.clone(),
            host: "rest-proxy".into(),
            can_skip_assignment: true,
            ..Caller::default()
        }
    }

    /// Sends a heartbeat, and rejoins if necessary. Returns the time until the next call.
    async fn classic_heartbeat(
        &mut self,
        scope: Scope<'_>,
        mut state: MutexGuard<'_, State>,
    ) -> Result<Duration> {
        let instance = self.instance;
        let definition = &self.instance.definition;
        let topics = state.stored.source.topics_with_cache(scope, &mut self.pattern);
        let (member, generation) = state.membership.clone().unwrap_or_default();
        let heartbeat = HeartbeatRequest {
            group: definition.group.clone(),
            generation,
            member,
            instance: Some(definition.member.clone()),
        };
        let is_unchanged = topics == self.topics
            && self
                .counts
                .iter()
                .all(|(topic, count)| partition_count(scope, topic) == *count);
        if state.assigned.is_some() {
            if is_unchanged && scope.heartbeat(&heartbeat).await.error.is_none() {
                return Ok(HEARTBEAT_INTERVAL);
            }
            instance.auto_commit(scope, &mut state).await;
            instance.assign(&mut state, None);
        }
        let source = state.stored.source.clone();
        drop(state);
        self.topics = topics;
        let joined = self.join(scope, heartbeat.member).await;
        let mut state = instance.lock().await?;
        if !state.stored.source.is_subscription() {
            instance.leave().await;
            return Ok(BACKOFF);
        }
        match joined {
            Ok((membership, assignment)) => {
                state.membership = Some(membership);
                if state.stored.source == source {
                    let mut partitions = assignor::decode_assignment(&assignment);
                    partitions.retain(|(topic, partition)| self.topics.contains(topic) && *partition >= 0);
                    instance.assign(&mut state, Some(partitions));
                    instance.init_positions(scope, &mut state).await?;
                }
            }
            Err(ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::ILLEGAL_GENERATION) => {}
            Err(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID) => state.membership = None,
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)
                if scope.describe_assigned(&definition.group).await.is_ok() =>
            {
                self.rejoin_with(&mut state, Protocol::Consumer).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(BACKOFF)
    }

    async fn join(
        &mut self,
        scope: Scope<'_>,
        member: String,
    ) -> Result<((String, i32), bytes::Bytes), ErrorCode> {
        let group = self.instance.definition.group.clone();
        let instance = Some(self.instance.definition.member.clone());
        let request = JoinGroupRequest {
            group: group.clone(),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member,
            instance: instance.clone(),
            protocol_type: "consumer".into(),
            protocols: assignor::protocols(&self.topics),
            reason: None,
        };
        let joined = scope.join(request, self.caller()).await;
        if !joined.error.is_none() {
            return Err(joined.error);
        }
        // A rejoining static leader skips assignment and does not know the old partition counts. Recording 0 makes its next
        // heartbeat trigger a rebalance.
        let count = |topic: &str| {
            if joined.skips_assignment {
                0
            } else {
                partition_count(scope, topic)
            }
        };
        let (assignments, counts) = assignor::assign(
            joined.protocol.as_deref().unwrap_or_default(),
            &joined.members,
            count,
        );
        self.counts = counts;
        let request = SyncGroupRequest {
            group,
            generation: joined.generation,
            member: joined.member.clone(),
            instance,
            assignments,
            ..SyncGroupRequest::default()
        };
        let synced = scope.sync(request).await;
        if synced.error.is_none() {
            Ok(((joined.member, joined.generation), synced.assignment))
        } else {
            Err(synced.error)
        }
    }

    /// The KIP-848 counterpart of [`classic_heartbeat`](Self::classic_heartbeat).
    async fn consumer_heartbeat(
        &mut self,
        scope: Scope<'_>,
        mut state: MutexGuard<'_, State>,
    ) -> Result<Duration> {
        let instance = self.instance;
        let definition = &self.instance.definition;
        let topics = state.stored.source.topics_with_cache(scope, &mut self.pattern);
        let epoch = state.membership.as_ref().map_or(0, |(_, epoch)| *epoch);
        if epoch == 0 {
            self.owned.clear();
        }
        // The response to a full heartbeat carries the complete assignment.
        let is_full = state.assigned.is_none() || topics != self.topics;
        let request = ConsumerGroupHeartbeatRequest {
            group: definition.group.clone(),
            member: definition.member.clone(),
            instance: Some(definition.member.clone()),
            epoch,
            rebalance_timeout_ms: if is_full { REBALANCE_TIMEOUT_MS } else { -1 },
            topics: is_full.then(|| topics.clone()),
            owned: Some(self.owned.clone()),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let response = scope.consumer_group_heartbeat(request, self.caller()).await;
        match response.error {
            ErrorCode::NONE => {
                (self.topics, state.membership) = (topics, Some((definition.member.clone(), response.epoch)))
            }
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH => {
                self.rejoin_with(&mut state, Protocol::Consumer).await?
            }
            ErrorCode::GROUP_ID_NOT_FOUND => self.rejoin_with(&mut state, Protocol::Classic).await?,
            error => return Err((error, response.error_message.unwrap_or_default()).into()),
        }
        let Some(assignment) = response.assignment else {
            return Ok(BACKOFF.max(Duration::from_millis(response.interval_ms as u64)));
        };
        instance.auto_commit(scope, &mut state).await;
        let mut partitions = BTreeSet::new();
        for assigned in &assignment.topics {
            if let Some(topic) = scope.topic_by_id(&assigned.id) {
                partitions.extend(
                    assigned
                        .partitions
                        .iter()
                        .map(|partition| (topic.name.clone(), *partition)),
                );
            }
        }
        self.owned = assignment.topics;
        instance.assign(&mut state, Some(partitions));
        instance.init_positions(scope, &mut state).await?;
        Ok(BACKOFF)
    }

    /// Resets the membership, to rejoin with `protocol`. All members of a group must use the same protocol.
    async fn rejoin_with(&self, state: &mut State, protocol: Protocol) -> Result<()> {
        (state.stored.protocol, state.membership) = (protocol, None);
        self.instance.assign(state, None);
        self.instance.save(&state.stored).await
    }
}

fn partition_count(scope: Scope<'_>, topic: &str) -> u32 {
    scope.topic(topic).map_or(0, |topic| topic.partitions)
}
