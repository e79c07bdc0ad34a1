//! Heartbeats, and giving each partition of a share group a consumer with the group's current settings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mainstem_rpc::topics::ShareAction;
use tokio::time::timeout;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::commands::{self, PartitionCommand};
use super::membership::{FirstSubscription, HeartbeatContext, JOIN_EPOCH};
use super::{check_name, dead_letters};
use crate::error::{Refused, error_fields, plain};
use crate::groups::assigned::text_bytes;
use crate::groups::{Caller, GroupEntry};
use crate::scope::Scope;
use crate::service::Topics;
use crate::topic::{Topic, TopicId};

/// How long a request waits for another that is configuring the group's consumers. Group maintenance does what is left.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// A topic whose consumers must be created or updated.
struct OutdatedTopic {
    id: TopicId,
    /// `None` if this node does not know the topic.
    topic: Option<Topic>,
    first: FirstSubscription,
    /// The number of partitions that must have a consumer: all if a member subscribes to the topic, and otherwise none.
    needed: u32,
}

impl Scope<'_> {
    #[crate::boxed]
    pub async fn share_group_heartbeat(
        &self,
        request: &ShareGroupHeartbeatRequest,
        caller: Caller,
    ) -> ShareGroupHeartbeatResponse {
        self.try_share_heartbeat(request, caller)
            .await
            .unwrap_or_else(|refusal| {
                let (error, error_message) = error_fields(Err(refusal));
                ShareGroupHeartbeatResponse {
                    error,
                    error_message,
                    ..ShareGroupHeartbeatResponse::default()
                }
            })
    }

    async fn try_share_heartbeat(
        &self,
        request: &ShareGroupHeartbeatRequest,
        caller: Caller,
    ) -> Result<ShareGroupHeartbeatResponse, Refused> {
        let is_joining = request.epoch == JOIN_EPOCH;
        if request.member.is_empty() || (is_joining && request.topics.as_ref().is_none_or(Vec::is_empty)) {
            let reason = "a member must specify its ID, and its topics when it joins";
            return Err((ErrorCode::INVALID_REQUEST, reason.to_owned()));
        }
        check_name(&request.group)?;
        let names = request.topics.iter().flatten().chain(&request.rack);
        let bytes = match names.clone().next() {
            Some(_) => text_bytes(names.chain([&request.member, &caller.client_id])),
            None => 0,
        };
        let entry = self
            .entry_with_reservation(&request.group, bytes)
            .await
            .map_err(plain)?;
        let mut join_guard = None;
        if is_joining {
            self.resolve_names(request.topics.as_deref().unwrap_or_default())
                .map_err(plain)?;
            entry.become_share_group(self.store).await?;
            // A reset or a deletion requires the group to stay empty until it has ended.
            join_guard = Some(entry.offsets.lock().await);
        }
        let response = self.apply_share_heartbeat(&entry, request, caller)?;
        drop(join_guard);
        entry.save(self.store).await.map_err(plain)?;
        if response.assignment.is_none() {
            return Ok(response);
        }
        let mut refusals = entry.configure_consumers(self.store).await;
        // A member learns of a refusal when it subscribes. Later ones are logged, and do not stop its other partitions.
        for name in request.topics.iter().flatten() {
            if let Some(refusal) = refusals.remove(name) {
                if let Some(share) = &mut entry.members().share {
                    share.remove_member(&request.member);
                }
                return Err(refusal);
            }
        }
        Ok(response)
    }

    fn apply_share_heartbeat(
        &self,
        entry: &GroupEntry,
        request: &ShareGroupHeartbeatRequest,
        caller: Caller,
    ) -> Result<ShareGroupHeartbeatResponse, Refused> {
        let members = &mut *entry.members();
        if let Some(letters) = members.settings.dead_letter_topic()
            && request.topics.iter().flatten().any(|topic| topic == letters)
        {
            return Err((ErrorCode::INVALID_REQUEST, dead_letters::cycle_reason(letters)));
        }
        let context = HeartbeatContext {
            caller,
            deadline: Instant::now() + members.settings.session_timeout(),
            wall_ns: self.store.streams.wall_ns(),
            resolve: &|names| self.resolve_names(names),
        };
        let share = members
            .share
            .as_mut()
            .ok_or(plain(ErrorCode::UNKNOWN_MEMBER_ID))?;
        Ok(ShareGroupHeartbeatResponse {
            interval_ms: members.settings.heartbeat_interval().as_millis() as i32,
            ..share.heartbeat(request, context)?
        })
    }
}

impl GroupEntry {
    /// Makes this a share group, unless it has the members or offsets of a consumer group.
    pub(super) async fn become_share_group(&self, store: &Topics) -> Result<(), Refused> {
        if self.members().share.is_some() {
            return Ok(());
        }
        let mut cached = self.offsets.lock().await;
        let loaded = self.load_offsets(store, cached.take()).await.map_err(plain)?;
        let has_offsets = !cached.insert(loaded).0.is_empty();
        let mut members = self.members();
        if members.share.is_none() && (has_offsets || members.len() > 0) {
            let reason = format!("Group {} is not a share group.", self.name);
            return Err((ErrorCode::GROUP_ID_NOT_FOUND, reason));
        }
        members.share.get_or_insert_default().is_changed = true;
        Ok(())
    }

    /// Creates the missing consumers of a share group, and applies its settings to the others. Returns the lasting refusals by
    /// topic name. It has nothing to do unless topics, partitions, settings or the coordinator have changed.
    pub(in crate::groups) async fn configure_consumers(&self, store: &Topics) -> BTreeMap<String, Refused> {
        let mut refusals = BTreeMap::new();
        if !self.outdated_topics(store).is_empty()
            && let Ok(_guard) = timeout(LOCK_TIMEOUT, self.offsets.lock()).await
        {
            Box::pin(self.configure_outdated(store, &mut refusals)).await;
        }
        refusals
    }

    async fn configure_outdated(&self, store: &Topics, refusals: &mut BTreeMap<String, Refused>) {
        let account = self.stream.account();
        let mut outdated = self.outdated_topics(store);
        if outdated.iter().any(|outdated| outdated.topic.is_none()) {
            // This node may not have learned of a new topic yet.
            if store.streams.cluster().refresh_account(account).await.is_err() {
                return;
            }
            outdated = self.outdated_topics(store);
        }
        let settings = self.members().settings.clone();
        let mut calls = Vec::new();
        for topic in &outdated {
            calls.push(commands::run(store, topic.commands(store, self), Some(&settings)));
        }
        let outcomes = futures_util::future::join_all(calls).await;
        let mut members = self.members();
        let Some(share) = &mut members.share else {
            return;
        };
        for (outdated, outcomes) in outdated.into_iter().zip(outcomes) {
            let Some(topic) = outdated.topic else {
                share.remove_topic(&outdated.id);
                continue;
            };
            // A partition of a new topic has no command until its stream exists.
            if outcomes.len() == topic.partitions as usize && outcomes.iter().all(Result::is_ok) {
                share.configured.insert(topic.id, outdated.needed);
            }
            let mut errors = outcomes.into_iter().filter_map(Result::err);
            if let Some(refusal) = errors.find(|(error, _)| !commands::is_transient(*error)) {
                if store
                    .share_refusal_log
                    .lock()
                    .should_log(mainstem_routing::supervisor::LOG_INTERVAL)
                {
                    tracing::warn!(%account, group = self.name, topic = topic.name, reason = refusal.1, "cannot set up a share group on a partition; retrying");
                }
                refusals.insert(topic.name, refusal);
            }
        }
    }

    fn outdated_topics(&self, store: &Topics) -> Vec<OutdatedTopic> {
        let members = self.members();
        let mut outdated = Vec::new();
        let Some(share) = &members.share else {
            return outdated;
        };
        for (id, first) in &share.topics {
            let topic = Topic::find_by_id(&store.streams, self.stream.account(), id);
            let partitions = topic.as_ref().map(|topic| topic.partitions);
            let configured = share.configured.get(id).copied();
            if partitions.is_some() && configured == partitions {
                continue;
            }
            let needed = if share.subscribes_to(id) {
                partitions.unwrap_or(0)
            } else {
                0
            };
            if topic.is_none() || configured < Some(needed) {
                outdated.push(OutdatedTopic {
                    id: *id,
                    topic,
                    first: *first,
                    needed,
                });
            }
        }
        outdated
    }
}

impl OutdatedTopic {
    fn commands(&self, store: &Topics, group: &GroupEntry) -> Vec<PartitionCommand> {
        let Some(topic) = &self.topic else {
            return Vec::new();
        };
        let mut commands = commands::for_topic(store, group, topic, ShareAction::Update);
        for command in &mut commands {
            let partition = command.partition as u32;
            if partition < self.needed.min(self.first.partitions) {
                command.action = ShareAction::Create;
                command.subscribed_ns = self.first.at_ns;
            } else if partition < self.needed {
                // All records of a partition that was added later are newer than the group's start.
                command.action = ShareAction::CreateAtStart;
            }
        }
        commands
    }
}
