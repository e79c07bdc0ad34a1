//! Moves a Kafka group's offsets, or a JetStream consumer's position.

use std::collections::HashMap;

use front_clients::nats;
use futures_util::future::try_join_all;
use mainstem_auth::Actor;
use mainstem_core::auth::{Principal, Role};
use mainstem_topics::Scope;
use mainstem_topics::groups::lag::{self, GroupLag};
use mainstem_topics::groups::share::{self, ShareOffsetReset};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{CommitPartition, CommitTopic, OffsetCommitRequest, OffsetsTopic};

use super::log::Log;
use super::model::{MessageQuery, OffsetChange, OffsetChanges, Reset, ResetTo, SourceKind};
use super::{authorize, parse_time, require};
use crate::calls::NodeCall;
use crate::model::U64;
use crate::{Kind, Result, Service};

impl Service {
    pub async fn reset_offsets(&self, actor: &Actor, reset: &Reset) -> Result<OffsetChanges> {
        let (action, reader, source) = match (&reset.group, &reset.topic, &reset.consumer, &reset.stream) {
            (Some(group), Some(topic), None, None) => ("group.reset", group, topic),
            (None, None, Some(consumer), Some(stream)) if reset.partition.is_none() && !reset.share => {
                ("consumer.reset", consumer, stream)
            }
            _ => {
                return Err(Kind::Invalid
                    .with("pass either group, topic and optionally partition, or stream and consumer"));
            }
        };
        let goal = match (reset.to, reset.position, &reset.time) {
            (ResetTo::Earliest, None, None) => "earliest".to_owned(),
            (ResetTo::Latest, None, None) => "latest".to_owned(),
            (ResetTo::Position, Some(position), None) => position.0.to_string(),
            (ResetTo::Time, None, Some(time)) => time.clone(),
            _ => return Err(Kind::Invalid.with("pass position or time exactly if `to` names it")),
        };
        let work = async {
            if reset.group.is_some() {
                self.reset_group(actor.principal(), reader, source, reset).await
            } else {
                self.reset_consumer(actor.principal(), reader, source, reset)
                    .await
            }
        };
        let partition = reset
            .partition
            .map(|number| format!(":{number}"))
            .unwrap_or_default();
        let (role, action) = if reset.dry_run {
            (Role::Viewer, "offsets.preview")
        } else {
            (Role::Operator, action)
        };
        let target = format!("{reader} on {source}{partition} to {goal}");
        let items = actor.change(role, action, &target, work).await?;
        Ok(OffsetChanges { items })
    }

    async fn reset_group(
        &self,
        principal: &Principal,
        group: &str,
        topic: &str,
        reset: &Reset,
    ) -> Result<Vec<OffsetChange>> {
        require(
            (1..=i16::MAX as usize).contains(&group.len()),
            "a group name has 1 to 32767 bytes",
        )?;
        let store = self.store()?;
        let scope = store.topics.scope(principal);
        scope.check_group(group)?;
        authorize(
            scope.check_forwarder_group(group).is_ok(),
            "move the position of the forwarder",
            group,
        )?;
        let query = MessageQuery {
            kind: SourceKind::Topic,
            name: topic.to_owned(),
            partition: reset.partition,
            ..MessageQuery::default()
        };
        let logs = self.open_logs(principal, &query).await?;
        let positions: Vec<_> = logs.iter().map(|log| new_position(log, reset)).collect();
        let positions = try_join_all(positions).await?;
        let commit = CommitOffsets {
            account: scope.account().to_owned(),
            group: group.to_owned(),
            topic: topic.to_owned(),
            offsets: logs
                .iter()
                .filter_map(|log| log.partition)
                .zip(positions)
                .collect(),
            is_dry_run: reset.dry_run,
            must_be_share_group: reset.share,
        };
        let node = scope.coordinator().await?;
        let previous = self
            .call_node(node, &commit)
            .await
            .inspect_err(|_| store.topics.forget_coordinator(&commit.account, node))?;
        let changes = commit.offsets.into_iter().zip(previous);
        Ok(changes
            .map(|((partition, after), before)| OffsetChange {
                partition: Some(partition),
                before: before.map(U64),
                after: U64(after),
            })
            .collect())
    }

    /// Resets a JetStream consumer through the JetStream API, so that its permission and deliver-policy rules apply.
    async fn reset_consumer(
        &self,
        principal: &Principal,
        consumer: &str,
        stream: &str,
        reset: &Reset,
    ) -> Result<Vec<OffsetChange>> {
        require(!consumer.contains(['.', '*', '>']), "invalid consumer name")?;
        let log = self.open_log(principal, SourceKind::Stream, stream).await?;
        let client = nats::Client::connect(&self.clients, principal);
        let info = client
            .api(&format!("CONSUMER.INFO.{stream}.{consumer}"), &Value::Null)
            .await?;
        let config = &info["config"];
        let mut after = new_position(&log, reset).await?;
        if reset.to == ResetTo::Earliest {
            let since_ns = config["opt_start_time"].as_str().map(parse_time).transpose()?;
            after = log
                .bounds(since_ns)
                .await?
                .start
                .max(config["opt_start_seq"].as_u64().unwrap_or(0));
        }
        if !reset.dry_run {
            let response = client
                .api(
                    &format!("CONSUMER.RESET.{stream}.{consumer}"),
                    &json!({ "seq": after }),
                )
                .await?;
            after = response["reset_seq"].as_u64().unwrap_or(after);
        }
        let before = info["delivered"]["stream_seq"].as_u64().map(|last| U64(last + 1));
        Ok(vec![OffsetChange {
            partition: None,
            before,
            after: U64(after),
        }])
    }
}

async fn new_position(log: &Log<'_>, reset: &Reset) -> Result<u64> {
    let bounds = log
        .bounds(reset.time.as_deref().map(parse_time).transpose()?)
        .await?;
    Ok(match reset.to {
        ResetTo::Latest => bounds.end,
        _ => reset
            .position
            .unwrap_or_default()
            .0
            .clamp(bounds.start, bounds.end),
    })
}

/// Node call that commits offsets at the group coordinator, or resets a share group's, for a group without members.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct CommitOffsets {
    account: String,
    group: String,
    topic: String,
    /// Pairs of partition and offset.
    offsets: Vec<(i32, u64)>,
    is_dry_run: bool,
    #[serde(default)]
    must_be_share_group: bool,
}

impl CommitOffsets {
    /// Resets a share group, which is created unless it is `current`. Returns the previous offsets.
    async fn reset_share_group(
        &self,
        scope: &Scope<'_>,
        current: Option<GroupLag>,
    ) -> Result<Vec<Option<u64>>> {
        share::check_name(&self.group)?;
        if !self.is_dry_run {
            let resets = self.offsets.iter().map(|&(partition, offset)| ShareOffsetReset {
                topic: &self.topic,
                partition,
                offset: offset as i64,
            });
            for outcome in scope
                .reset_share_offsets(&self.group, &Vec::from_iter(resets))
                .await?
            {
                outcome?;
            }
        }
        let mut previous = HashMap::new();
        for found in current.into_iter().flat_map(|group| group.partitions) {
            if found.topic == self.topic && found.is_committed {
                previous.insert(found.partition, found.offset as u64);
            }
        }
        Ok(self
            .offsets
            .iter()
            .map(|(partition, _)| previous.remove(partition))
            .collect())
    }
}

impl NodeCall for CommitOffsets {
    const NAME: &'static str = "groups.commit";
    /// The previous offsets.
    type Reply = Vec<Option<u64>>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let store = service.store()?;
        let principal = Principal::service("admin", service.node.accounts.get_or_create(&self.account), None);
        let scope = store.topics.scope(&principal);
        let current = lag::group_positions(&store.topics, &self.account, Some(&self.group))
            .await?
            .and_then(|mut groups| groups.pop());
        let is_share_group = match &current {
            Some(group) => group.is_share_group(),
            None => self.must_be_share_group || !scope.group_settings(&self.group).await?.values.is_empty(),
        };
        if is_share_group {
            return self.reset_share_group(&scope, current).await;
        }
        if self.must_be_share_group {
            return Err(
                Kind::Conflict.with(format!("{:?} is a consumer group, not a share group", self.group))
            );
        }
        let wanted = OffsetsTopic {
            name: self.topic.clone(),
            partitions: self.offsets.iter().map(|(partition, _)| *partition).collect(),
        };
        let found = scope
            .fetch_committed_offsets(&self.group, Some(vec![wanted]), true)
            .await?
            .pop()
            .unwrap_or_default()
            .partitions;
        if found
            .iter()
            .any(|found| found.error == ErrorCode::UNSTABLE_OFFSET_COMMIT)
        {
            return Err(Kind::Conflict.with("an open transaction is about to commit offsets for this group"));
        }
        if !self.is_dry_run {
            let partitions = self
                .offsets
                .iter()
                .map(|&(partition, offset)| CommitPartition {
                    partition,
                    offset: offset as i64,
                    leader_epoch: -1,
                    metadata: None,
                })
                .collect();
            let request = OffsetCommitRequest {
                group: self.group,
                generation: -1,
                topics: vec![CommitTopic {
                    name: self.topic,
                    partitions,
                }],
                ..OffsetCommitRequest::default()
            };
            let response = scope.commit(request).await;
            for committed in response.topics.iter().flat_map(|topic| &topic.partitions) {
                match committed.error {
                    ErrorCode::NONE => {}
                    ErrorCode::UNKNOWN_MEMBER_ID => return Err(ErrorCode::NON_EMPTY_GROUP.into()),
                    error => return Err(error.into()),
                }
            }
        }
        Ok(found
            .iter()
            .map(|found| u64::try_from(found.offset).ok())
            .collect())
    }
}
