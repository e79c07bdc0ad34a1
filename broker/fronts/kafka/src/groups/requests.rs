//! What members of groups ask. What they commit and what operators see have files of their own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_streams::Place;
use tokio::sync::oneshot;
use tokio::time::timeout;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, Coordinator as Found,
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, LeavingMember, LeftMember, SyncGroupRequest,
    SyncGroupResponse,
};

use super::assigned::{Circumstances, Subscription, Topics};
use super::group::{Caller, Whom};
use super::{Entry, offsets};
use crate::brokers::id_of;
use crate::desk::Desk;
use crate::topics::Topic;

/// Time between two looks at whether a group still waits for somebody.
const LOOK: Duration = Duration::from_millis(100);

impl Desk<'_> {
    pub(crate) fn entry(&self, group: &str) -> Result<Arc<Entry>, ErrorCode> {
        self.store.group(self.client.account(), group)
    }

    fn caller(&self) -> Caller {
        Caller {
            client_id: self.client_id.unwrap_or_default().to_owned(),
            host: self.client.peer.ip().to_string(),
            version: self.version,
        }
    }

    /// Which node coordinates the account's groups and transactions: all of them the same one.
    pub(crate) async fn find_coordinator(&self, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
        let found = match request.kind {
            0 | 1 => self.coordinator().await,
            _ => Err((
                ErrorCode::INVALID_REQUEST,
                "share groups are not supported".to_owned(),
            )),
        };
        let (error, why, (node_id, host, port)) = match found {
            Ok(node) => (ErrorCode::NONE, None, node),
            Err((error, why)) => (error, Some(why), (-1, String::new(), -1)),
        };
        if self.version < 4 {
            return FindCoordinatorResponse {
                error,
                error_message: why,
                node_id,
                host,
                port,
                ..FindCoordinatorResponse::default()
            };
        }
        let of_key = |key| Found {
            key,
            node_id,
            host: host.clone(),
            port,
            error,
            error_message: why.clone(),
        };
        FindCoordinatorResponse {
            coordinators: request.keys.into_iter().map(of_key).collect(),
            ..FindCoordinatorResponse::default()
        }
    }

    async fn coordinator(&self) -> Result<(i32, String, i32), (ErrorCode, String)> {
        let (client, streams) = (self.client, &self.store.streams);
        let not_now = |why: &str| (ErrorCode::COORDINATOR_NOT_AVAILABLE, why.to_owned());
        let stream = offsets::stream(streams, client.account()).await;
        let stream = stream.map_err(|error| not_now(&error.to_string()))?;
        let node = match streams.place_when_led(&stream).await {
            Place::Here => id_of(streams.node_id()),
            Place::There(node) => id_of(node),
            Place::Nowhere => return Err(not_now("the offsets stream has no leader")),
        };
        let brokers = self.brokers().await;
        let broker = brokers.into_iter().find(|broker| broker.id == node);
        let broker = broker.ok_or_else(|| not_now("coordinator address is unknown"))?;
        Ok((broker.id, broker.host, broker.port.into()))
    }

    pub(crate) async fn join(&self, request: JoinGroupRequest) -> JoinGroupResponse {
        let refused = |error| JoinGroupResponse {
            error,
            generation: -1,
            protocol: Some(String::new()),
            ..JoinGroupResponse::default()
        };
        let entry = match self.entry(&request.group) {
            Ok(entry) => entry,
            Err(error) => return refused(error),
        };
        let (tell, answer) = oneshot::channel();
        match &mut *entry.members() {
            members if members.is_assigned() => return refused(ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
            members => members.classic.join(request, self.caller(), Instant::now(), tell),
        }
        self.heard(&entry, answer).await.unwrap_or_else(refused)
    }

    pub(crate) async fn sync(&self, request: SyncGroupRequest) -> SyncGroupResponse {
        let refused = |error| SyncGroupResponse {
            error,
            ..SyncGroupResponse::default()
        };
        let entry = match self.entry(&request.group) {
            Ok(entry) => entry,
            Err(error) => return refused(error),
        };
        let (tell, answer) = oneshot::channel();
        entry.members().classic.sync(request, Instant::now(), tell);
        self.heard(&entry, answer).await.unwrap_or_else(refused)
    }

    /// What a group has to say, when it does.
    async fn heard<T>(&self, entry: &Entry, mut answer: oneshot::Receiver<T>) -> Result<T, ErrorCode> {
        loop {
            match timeout(LOOK, &mut answer).await {
                Ok(answer) => return answer.map_err(|_| ErrorCode::NOT_COORDINATOR),
                // All others have gone to the node that coordinates now.
                Err(_) if self.store.coordinated(self.client.account())?.1 != entry.lead => {
                    return Err(ErrorCode::NOT_COORDINATOR);
                }
                Err(_) => drop(entry.members()),
            }
        }
    }

    pub(crate) fn beat_assigned(
        &self,
        request: ConsumerGroupHeartbeatRequest,
    ) -> ConsumerGroupHeartbeatResponse {
        let at = Circumstances {
            caller: self.caller(),
            now: Instant::now(),
            session: Duration::from_millis(self.client.front.config.load().session_timeout_ms),
            resolve: &|subscription| self.resolve(subscription),
        };
        let entry = self.entry(&request.group).map_err(|error| (error, String::new()));
        let answer = entry.and_then(|entry| match &mut *entry.members() {
            members if members.classic.len() == 0 => members.assigned.beat(request, &at),
            _ => Err((
                ErrorCode::GROUP_ID_NOT_FOUND,
                "the group has members using the classic protocol: stop them first".to_owned(),
            )),
        });
        answer.unwrap_or_else(|(error, why)| ConsumerGroupHeartbeatResponse {
            error,
            error_message: (!why.is_empty()).then_some(why),
            ..ConsumerGroupHeartbeatResponse::default()
        })
    }

    /// A pattern matches only what the client may read.
    fn resolve(&self, subscription: &Subscription) -> Result<Topics, ErrorCode> {
        let may_read = |topic: &Topic| self.may(topic, Topic::may_read);
        let mut topics: Vec<_> = subscription
            .names
            .iter()
            .filter_map(|name| self.topic(name))
            .collect();
        if !topics.iter().all(may_read) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        if let Some((_, pattern)) = &subscription.pattern {
            topics.extend(
                self.topics()
                    .into_iter()
                    .filter(|topic| pattern.is_match(&topic.name) && may_read(topic)),
            );
        }
        Ok(topics.iter().map(|topic| (topic.id, topic.partitions)).collect())
    }

    pub(crate) fn beat(&self, request: &HeartbeatRequest) -> HeartbeatResponse {
        let whom = Whom {
            member: &request.member,
            instance: request.instance.as_deref(),
        };
        let beaten = self.entry(&request.group).and_then(|entry| {
            entry
                .members()
                .classic
                .beat(whom, request.generation, Instant::now())
        });
        HeartbeatResponse {
            throttle_ms: 0,
            error: beaten.err().unwrap_or_default(),
        }
    }

    pub(crate) fn leave(&self, request: LeaveGroupRequest) -> LeaveGroupResponse {
        let entry = match self.entry(&request.group) {
            Ok(entry) => entry,
            Err(error) => {
                return LeaveGroupResponse {
                    error,
                    ..LeaveGroupResponse::default()
                };
            }
        };
        let members = match self.version {
            3.. => request.members,
            _ => vec![LeavingMember {
                member: request.member,
                ..LeavingMember::default()
            }],
        };
        let left = members.into_iter().map(|member| {
            let whom = Whom {
                member: &member.member,
                instance: member.instance.as_deref(),
            };
            let left = entry.members().leave(whom, Instant::now());
            LeftMember {
                error: left.err().unwrap_or_default(),
                member: member.member,
                instance: member.instance,
            }
        });
        let members: Vec<LeftMember> = left.collect();
        let first = members.first().map(|member| member.error);
        LeaveGroupResponse {
            throttle_ms: 0,
            error: first.filter(|_| self.version < 3).unwrap_or_default(),
            members,
        }
    }
}
