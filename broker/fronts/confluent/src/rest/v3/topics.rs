//! Topics, partitions and replicas.

use axum::http::StatusCode;
use axum::http::header::LOCATION;
use axum::response::IntoResponse;
use bytes::Bytes;
use mainstem_topics::TopicSpec;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::configs::Setting;
use super::resource::{Reply, Resource, reply};
use crate::rest::error::{Code, Result};
use crate::rest::request::{BoundedList, Context, Lenient, parse};

fn describe(topic: &Resource, partitions: u32, replicas: i32) -> Value {
    let fields = json!({
        "is_internal": false,
        "replication_factor": replicas.max(1),
        "partitions_count": partitions,
        "partitions": topic.link("/partitions"),
        "configs": topic.link("/configs"),
        "partition_reassignments": topic.link("/partitions/-/reassignment"),
        "authorized_operations": [],
    });
    topic.describe("KafkaTopic", fields)
}

pub(super) async fn list(context: Context) -> Reply {
    let cluster = Resource::cluster(&context);
    let items = context.scope().topics().into_iter().map(|topic| {
        describe(
            &cluster.topic(&topic.name),
            topic.partitions,
            topic.config.num_replicas,
        )
    });
    cluster.list("/topics", "KafkaTopic", false, items)
}

pub(super) async fn get(context: Context) -> Reply {
    let topic = context.topic(Code::UNKNOWN_TOPIC).await?;
    reply(&describe(
        &Resource::cluster(&context).topic(&topic.name),
        topic.partitions,
        topic.config.num_replicas,
    ))
}

#[derive(Deserialize)]
struct CreateTopicRequest {
    topic_name: String,
    partitions_count: Option<Lenient<i32>>,
    replication_factor: Option<Lenient<i16>>,
    replicas_assignments: Option<Box<RawValue>>,
    #[serde(default)]
    configs: BoundedList<Setting>,
    validate_only: Option<bool>,
}

pub(super) async fn create(context: Context, body: Bytes) -> Result<impl IntoResponse> {
    let request: CreateTopicRequest = parse(&body)?;
    if request
        .replicas_assignments
        .is_some_and(|given| given.get().contains(|c: char| c.is_ascii_digit()))
    {
        return Err(Code::KAFKA_BAD_REQUEST.with_message("manual replica assignment is not supported"));
    }
    let spec = TopicSpec {
        name: &request.topic_name,
        partitions: request
            .partitions_count
            .map(|count| count.0)
            .filter(|count| *count != -1),
        replicas: request
            .replication_factor
            .map(|count| count.0)
            .filter(|count| *count != -1),
        settings: request.configs.0.into_iter().map(Setting::into_pair).collect(),
    };
    let validate_only = request.validate_only.unwrap_or_default();
    let (partitions, config) = context.scope().create_topic(&spec, validate_only).await?;
    let topic = Resource::cluster(&context).topic(spec.name);
    let body = reply(&describe(&topic, partitions, config.num_replicas))?;
    Ok((
        if validate_only {
            StatusCode::OK
        } else {
            StatusCode::CREATED
        },
        [(LOCATION, topic.url)],
        body,
    ))
}

pub(super) async fn add_partitions(context: Context, body: Bytes) -> Reply {
    #[derive(Deserialize)]
    struct AddPartitionsRequest {
        partitions_count: Lenient<i32>,
    }
    context
        .scope()
        .grow_topic(
            &context.path.topic,
            parse::<AddPartitionsRequest>(&body)?.partitions_count.0,
            false,
        )
        .await?;
    get(context).await
}

pub(super) async fn delete(context: Context) -> Result<StatusCode> {
    context.scope().delete_topic(&context.path.topic).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn partitions(context: Context) -> Reply {
    let placements = context.placements(&context.topic(Code::UNKNOWN_TOPIC).await?);
    let topic = Resource::cluster(&context).topic(&context.path.topic);
    let items = placements.into_iter().map(|placement| {
        let partition = topic.partition(placement.partition);
        let fields = json!({
            "leader": (placement.leader >= 0).then(|| partition.link(&format!("/replicas/{}", placement.leader))),
            "replicas": partition.link("/replicas"),
            "reassignment": partition.link("/reassignment"),
        });
        partition.describe("KafkaPartition", fields)
    });
    topic.list(
        "/partitions",
        "KafkaPartition",
        context.path.partition.is_some(),
        items,
    )
}

pub(super) async fn replicas(context: Context) -> Reply {
    let placements = context.placements(&context.topic(Code::UNKNOWN_TOPIC).await?);
    let cluster = Resource::cluster(&context);
    let path = &context.path;
    let partition = cluster
        .topic(&path.topic)
        .partition(path.partition.unwrap_or_default());
    let replicas = placements.into_iter().flat_map(|placement| placement.replicas);
    let items = replicas
        .filter(|replica| path.broker.is_none_or(|wanted| wanted == replica.broker))
        .map(|replica| {
            let fields = json!({
                "is_leader": replica.leader,
                "is_in_sync": replica.in_sync,
                "broker": cluster.broker(replica.broker).link(""),
            });
            partition
                .child("replica", "broker_id", replica.broker)
                .describe("KafkaReplica", fields)
        });
    partition.list("/replicas", "KafkaReplica", path.broker.is_some(), items)
}
