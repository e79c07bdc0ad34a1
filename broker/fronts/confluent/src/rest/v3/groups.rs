//! Consumer groups, their members and their lag. These requests run on the group coordinator.

use std::collections::{BTreeSet, HashMap};

use mainstem_topics::Topic;
use mainstem_topics::groups::lag;
use serde_json::{Value, json};
use wire_kafka::ErrorCode;
use wire_kafka::messages::ListGroupsRequest;

use super::resource::{Reply, Resource, reply};
use crate::rest::consumer::{Partition, decode_assignment};
use crate::rest::error::{Code, Result};
use crate::rest::request::Context;

struct Group {
    resource: Resource,
    kind: &'static str,
    state: String,
    assignor: String,
    members: Vec<Member>,
}

#[derive(Default)]
struct Member {
    id: String,
    instance: Option<String>,
    client: String,
    partitions: BTreeSet<Partition>,
}

struct Lag<'a> {
    partition: Partition,
    member: &'a Member,
    offset: i64,
    end: u64,
    lag: u64,
}

impl Group {
    async fn load(context: &Context, name: &str) -> Result<Self> {
        let scope = context.scope();
        let resource = Resource::cluster(context).child("consumer-group", "consumer_group_id", name);
        if let Ok(group) = scope.describe_assigned(name).await {
            let members = group.members.into_iter().map(|member| Member {
                partitions: member
                    .assignment
                    .topics
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(|id| (topic.name.clone(), *id)))
                    .collect(),
                id: member.member,
                instance: member.instance,
                client: member.client_id,
            });
            return Ok(Self {
                resource,
                kind: "CONSUMER",
                state: group.state,
                assignor: group.assignor,
                members: members.collect(),
            });
        }
        let group = scope.describe_classic(name).await?;
        if group.state == "Dead" {
            return Err(Code::NOT_FOUND.with_message(format!("consumer group {name} not found")));
        }
        let members = group.members.into_iter().map(|member| {
            let mut partitions = decode_assignment(&member.assignment);
            partitions.retain(|(name, id)| {
                scope
                    .partition(scope.topic(name).as_ref(), *id, Topic::may_see)
                    .is_ok()
            });
            Member {
                id: member.member,
                instance: member.instance,
                client: member.client_id,
                partitions,
            }
        });
        Ok(Self {
            resource,
            kind: "CLASSIC",
            state: group.state,
            assignor: group.protocol,
            members: members.collect(),
        })
    }

    fn describe(&self, context: &Context) -> Value {
        let fields = json!({
            "is_simple": false,
            "is_mixed_consumer_group": false,
            "type": self.kind,
            "state": self.state.replace("Rebalance", "_Rebalance").to_uppercase(),
            "partition_assignor": self.assignor,
            "coordinator": Resource::cluster(context).broker(context.broker_id()).link(""),
            "consumers": self.resource.link("/consumers"),
            "lag_summary": self.resource.link("/lag-summary"),
        });
        self.resource.describe("KafkaConsumerGroup", fields)
    }

    fn consumer_resource(&self, member: &Member) -> Resource {
        self.resource.child("consumer", "consumer_id", member.id.as_str())
    }

    fn lag_resource(&self, (topic, partition): &Partition) -> Resource {
        self.resource
            .child("lag", "topic_name", topic.as_str())
            .partition(*partition)
    }

    /// Returns the lag of each readable partition that is assigned or has a committed offset, largest first.
    async fn lags(&self, context: &Context) -> Result<Vec<Lag<'_>>> {
        static NO_MEMBER: Member = Member {
            id: String::new(),
            instance: None,
            client: String::new(),
            partitions: BTreeSet::new(),
        };
        let scope = context.scope();
        let groups = lag::account_lag(
            &context.proxy.topics,
            scope.account(),
            Some(&context.path.group),
            lag::LEADER_TIMEOUT,
        )
        .await;
        let owners: HashMap<_, _> = self
            .members
            .iter()
            .flat_map(|member| member.partitions.iter().map(move |partition| (partition, member)))
            .collect();
        let mut lags = Vec::new();
        for found in groups
            .map_err(|error| Code::RETRIABLE.with_message(error))?
            .into_iter()
            .flat_map(|group| group.partitions)
        {
            let partition = (found.topic, found.partition);
            if matches_path(context, &partition)
                && scope
                    .topic(&partition.0)
                    .is_some_and(|topic| scope.is_permitted(&topic, Topic::may_read))
            {
                let (end, lag) = found.end.zip(found.lag).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
                lags.push(Lag {
                    member: owners.get(&partition).copied().unwrap_or(&NO_MEMBER),
                    partition,
                    offset: found.offset,
                    end,
                    lag,
                });
            }
        }
        lags.sort_by_key(|lag| std::cmp::Reverse(lag.lag));
        Ok(lags)
    }
}

fn matches_path(context: &Context, (topic, partition): &Partition) -> bool {
    context
        .path
        .partition
        .is_none_or(|wanted| wanted == *partition && context.path.topic == *topic)
}

fn partition_link(context: &Context, (topic, partition): &Partition) -> Value {
    Resource::cluster(context)
        .topic(topic)
        .partition(*partition)
        .link("")
}

pub(super) async fn list(context: Context) -> Reply {
    let listed = context.scope().list_groups(&ListGroupsRequest::default()).await;
    if !listed.error.is_none() {
        return Err(listed.error.into());
    }
    let mut groups = Vec::new();
    for listed in listed.groups {
        match Group::load(&context, &listed.group).await {
            Err(error) if error.code == Code::NOT_FOUND => {}
            group => groups.push(Group {
                members: Vec::new(),
                ..group?
            }),
        }
    }
    Resource::cluster(&context).list(
        "/consumer-groups",
        "KafkaConsumerGroup",
        false,
        groups.iter().map(|group| group.describe(&context)),
    )
}

pub(super) async fn get(context: Context) -> Reply {
    reply(
        &Group::load(&context, &context.path.group)
            .await?
            .describe(&context),
    )
}

pub(super) async fn consumers(context: Context) -> Reply {
    let group = Group::load(&context, &context.path.group).await?;
    let wanted = &context.path.consumer;
    let items = group
        .members
        .iter()
        .filter(|member| wanted.is_empty() || member.id == *wanted)
        .map(|member| {
            let consumer = group.consumer_resource(member);
            let fields = json!({
                "instance_id": member.instance,
                "client_id": member.client,
                "assignments": consumer.link("/assignments"),
            });
            consumer.describe("KafkaConsumer", fields)
        });
    group
        .resource
        .list("/consumers", "KafkaConsumer", !wanted.is_empty(), items)
}

pub(super) async fn assignments(context: Context) -> Reply {
    let group = Group::load(&context, &context.path.group).await?;
    let member = group
        .members
        .iter()
        .find(|member| member.id == context.path.consumer)
        .ok_or_else(|| Code::NOT_FOUND.with_message("consumer not found"))?;
    let consumer = group.consumer_resource(member);
    let items = member
        .partitions
        .iter()
        .filter(|partition| matches_path(&context, partition))
        .map(|partition| {
            let fields = json!({
                "partition": partition_link(&context, partition),
                "lag": group.lag_resource(partition).link(""),
            });
            consumer
                .child("assignment", "topic_name", partition.0.as_str())
                .partition(partition.1)
                .describe("KafkaConsumerAssignment", fields)
        });
    consumer.list(
        "/assignments",
        "KafkaConsumerAssignment",
        context.path.partition.is_some(),
        items,
    )
}

pub(super) async fn lags(context: Context) -> Reply {
    let group = Group::load(&context, &context.path.group).await?;
    let items = group.lags(&context).await?.into_iter().map(|lag| {
        let fields = json!({
            "consumer_id": lag.member.id,
            "instance_id": lag.member.instance,
            "client_id": lag.member.client,
            "current_offset": lag.offset,
            "log_end_offset": lag.end,
            "lag": lag.lag,
        });
        group
            .lag_resource(&lag.partition)
            .describe("KafkaConsumerLag", fields)
    });
    group.resource.list(
        "/lags",
        "KafkaConsumerLag",
        context.path.partition.is_some(),
        items,
    )
}

pub(super) async fn lag_summary(context: Context) -> Reply {
    let group = Group::load(&context, &context.path.group).await?;
    let lags = group.lags(&context).await?;
    let max = lags
        .first()
        .ok_or_else(|| Code::NOT_FOUND.with_message("the consumer group has no committed offsets"))?;
    let fields = json!({
        "total_lag": lags.iter().map(|lag| lag.lag).sum::<u64>(),
        "max_lag": max.lag,
        "max_lag_consumer_id": max.member.id,
        "max_lag_instance_id": max.member.instance,
        "max_lag_client_id": max.member.client,
        "max_lag_topic_name": max.partition.0,
        "max_lag_partition_id": max.partition.1,
        "max_lag_consumer": group.consumer_resource(max.member).link(""),
        "max_lag_partition": partition_link(&context, &max.partition),
    });
    reply(
        &group
            .resource
            .singleton_child("lag-summary")
            .describe("KafkaConsumerGroupLagSummary", fields),
    )
}
