//! Requests to consumer instances. They run on the group coordinator.

use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use bytes::Bytes;
use front_http_common::negotiate;
use mainstem_topics::Topic;
use serde::Deserialize;
use serde_json::{Value, json};
use wire_kafka::ErrorCode;

use crate::rest::consumer::{self, Commit, Definition, Partition, Protocol, Reset, SeekTarget, Source};
use crate::rest::error::{Code, Result};
use crate::rest::format::Format;
use crate::rest::request::{BoundedList, Context, Lenient, Millis, encode_path_segment, parse};

const MAX_NAME_BYTES: usize = 255;
const MAX_TOPICS: usize = 1000;

#[derive(Deserialize)]
struct CreateRequest {
    id: Option<String>,
    name: Option<String>,
    format: Option<Lenient<Format>>,
    #[serde(rename = "auto.offset.reset")]
    reset: Option<Reset>,
    #[serde(rename = "auto.commit.enable", alias = "enable.auto.commit")]
    auto_commit: Option<Lenient<bool>>,
    #[serde(rename = "fetch.min.bytes", alias = "responseMinBytes")]
    min_bytes: Option<Lenient<i32>>,
    #[serde(rename = "consumer.request.timeout.ms", alias = "requestWaitMs")]
    timeout_ms: Option<Lenient<u64>>,
    #[serde(rename = "group.protocol")]
    protocol: Option<Protocol>,
}

pub(super) async fn create(context: Context, body: Bytes) -> Result<Json<Value>> {
    let invalid = |message: &str| Code::INVALID_CONSUMER_CONFIG.with_message(message);
    let request: CreateRequest = parse(&body).map_err(|error| {
        if error.code == Code::UNPROCESSABLE {
            invalid(&error.message)
        } else {
            error
        }
    })?;
    let group = context.path.group.clone();
    let member = format!("rest-consumer-{:032x}", rand::random::<u128>());
    let name = request.id.or(request.name).unwrap_or_else(|| member.clone());
    let format = request.format.map_or(Format::Binary, |format| format.0);
    let min_bytes = request.min_bytes.map_or(0, |bytes| bytes.0);
    if [&group, &name]
        .iter()
        .any(|name| matches!(name.as_str(), "" | "." | "..") || name.len() > MAX_NAME_BYTES)
    {
        return Err(invalid("group and instance names must have 1 to 255 bytes"));
    } else if format == Format::String {
        return Err(invalid("the string format is only for producing"));
    } else if min_bytes < -1 {
        return Err(invalid("fetch.min.bytes must be at least -1"));
    }
    let base_uri = format!(
        "{}/consumers/{}/instances/{}",
        context.base_url(),
        encode_path_segment(&group),
        encode_path_segment(&name)
    );
    let response = json!({"instance_id": name, "base_uri": base_uri});
    let definition = Definition {
        group,
        name,
        member,
        owner: context.caller.principal.owner().map(str::to_owned),
        format,
        reset: request.reset.unwrap_or_default(),
        auto_commit: request.auto_commit.is_none_or(|enabled| enabled.0),
        min_bytes: min_bytes.max(0) as usize,
        timeout_ms: request.timeout_ms.map_or(1000, |timeout| timeout.0),
    };
    consumer::create(&context, definition, request.protocol.unwrap_or_default()).await?;
    Ok(Json(response))
}

pub(super) async fn delete(context: Context) -> Result<StatusCode> {
    consumer::find(&context).await?.close(context.scope()).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
struct SubscribeRequest {
    topics: Option<BoundedList<String, MAX_TOPICS>>,
    topic_pattern: Option<String>,
}

pub(super) async fn subscribe(context: Context, body: Bytes) -> Result<StatusCode> {
    let instance = consumer::find(&context).await?;
    let scope = context.scope();
    let SubscribeRequest {
        topics,
        topic_pattern,
    } = parse(&body)?;
    let source = match (topics, topic_pattern) {
        (Some(_), Some(_)) => {
            return Err(Code::ILLEGAL_STATE.with_message("topics and topic_pattern are mutually exclusive"));
        }
        (None, None) => return Err(Code::UNPROCESSABLE.with_message("topics or topic_pattern is required")),
        (None, Some(pattern)) => {
            consumer::compile_topic_pattern(&pattern)?;
            context.refresh_metadata().await;
            Source::Pattern(pattern)
        }
        (Some(BoundedList(names)), None) if names.is_empty() => Source::None,
        (Some(BoundedList(names)), None) => {
            for name in &names {
                match scope
                    .open_topic(
                        name,
                        (context.proxy.kafka)().auto_create && scope.may_create(name),
                    )
                    .await
                {
                    Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) => {}
                    topic => drop(scope.partition(Some(&topic?), 0, Topic::may_read)?),
                }
            }
            Source::Topics(names.into_iter().collect())
        }
    };
    instance.set_source(scope, source).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn subscription(context: Context) -> Result<Json<Value>> {
    let instance = consumer::find(&context).await?;
    let topics = instance.lock().await?.stored.source.topics(context.scope());
    Ok(Json(json!({"topics": topics})))
}

pub(super) async fn unsubscribe(context: Context) -> Result<StatusCode> {
    consumer::find(&context)
        .await?
        .set_source(context.scope(), Source::None)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

fn parse_partitions(body: &[u8]) -> Result<Vec<Partition>> {
    #[derive(Deserialize)]
    struct TopicPartition {
        topic: String,
        partition: Lenient<i32>,
    }
    #[derive(Deserialize)]
    struct Request {
        partitions: BoundedList<TopicPartition>,
    }
    Ok(parse::<Request>(body)?
        .partitions
        .0
        .into_iter()
        .map(|named| (named.topic, named.partition.0))
        .collect())
}

pub(super) async fn assign(context: Context, body: Bytes) -> Result<StatusCode> {
    let instance = consumer::find(&context).await?;
    let scope = context.scope();
    let partitions = parse_partitions(&body)?;
    context.refresh_metadata().await;
    for (name, partition) in &partitions {
        let topic = scope
            .topic(name)
            .ok_or_else(|| Code::TOPIC_NOT_FOUND.with_message(format!("Topic {name} not found")))?;
        scope
            .partition(Some(&topic), *partition, Topic::may_read)
            .map_err(consumer::partition_error)?;
    }
    let source = if partitions.is_empty() {
        Source::None
    } else {
        Source::Partitions(partitions.into_iter().collect())
    };
    instance.set_source(scope, source).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn assignment(context: Context) -> Result<Json<Value>> {
    let instance = consumer::find(&context).await?;
    let state = instance.lock_after_rebalance().await?;
    let partitions = state
        .assigned
        .iter()
        .flatten()
        .map(|(topic, partition)| json!({"topic": topic, "partition": partition}));
    Ok(Json(json!({"partitions": partitions.collect::<Value>()})))
}

#[derive(Deserialize)]
struct Offset {
    topic: String,
    partition: Lenient<i32>,
    offset: Lenient<i64>,
    metadata: Option<String>,
}

#[derive(Deserialize)]
struct Timestamp {
    topic: String,
    partition: Lenient<i32>,
    timestamp: Lenient<Millis>,
}

/// Rejects unknown fields, so that a misspelled `offsets` does not commit everything.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitRequest {
    offsets: Option<BoundedList<Offset>>,
}

pub(super) async fn commit(context: Context, body: Bytes) -> Result<Json<Value>> {
    let instance = consumer::find(&context).await?;
    // Clients pass the offset of the last processed record, whereas Kafka stores the next offset.
    let commit = |given: Offset| match given.offset.0.checked_add(1) {
        Some(offset @ 0..) => Ok(Commit {
            partition: (given.topic, given.partition.0),
            offset,
            metadata: given.metadata,
        }),
        _ => Err(Code::UNPROCESSABLE.with_message("offset is out of range")),
    };
    let given: Option<Vec<_>> = parse::<CommitRequest>(&body)?
        .offsets
        .map(|offsets| offsets.0.into_iter().map(commit).collect())
        .transpose()?;
    let mut state = instance.lock_after_rebalance().await?;
    let commits = given.unwrap_or_else(|| state.uncommitted(context.scope()));
    instance.commit(context.scope(), &mut state, commits).await?;
    Ok(Json(json!([])))
}

pub(super) async fn committed(context: Context, body: Bytes) -> Result<Json<Value>> {
    let instance = consumer::find(&context).await?;
    let mut offsets = Vec::new();
    for ((topic, partition), found) in instance
        .fetch_committed(context.scope(), parse_partitions(&body)?, false)
        .await?
    {
        if !found.error.is_none() {
            return Err(found.error.into());
        } else if found.offset >= 0 {
            offsets.push(json!({"topic": topic, "partition": partition, "offset": found.offset, "metadata": found.metadata}));
        }
    }
    Ok(Json(json!({"offsets": offsets})))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SeekRequest {
    offsets: BoundedList<Offset>,
    timestamps: BoundedList<Timestamp>,
}

pub(super) async fn seek(context: Context, body: Bytes) -> Result<StatusCode> {
    let SeekRequest { offsets, timestamps } = parse(&body)?;
    let mut targets: Vec<_> = offsets
        .0
        .into_iter()
        .map(|to| ((to.topic, to.partition.0), SeekTarget::Offset(to.offset.0)))
        .collect();
    targets.extend(
        timestamps
            .0
            .into_iter()
            .map(|to| ((to.topic, to.partition.0), SeekTarget::Time(to.timestamp.0.0))),
    );
    consumer::find(&context)
        .await?
        .seek(context.scope(), targets)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Seeks partitions to their beginning or end. An empty list means all assigned partitions.
pub(super) async fn seek_to_boundary(context: Context, body: Bytes, end: i64) -> Result<StatusCode> {
    let instance = consumer::find(&context).await?;
    let mut partitions = parse_partitions(&body)?;
    if partitions.is_empty() {
        partitions.extend(
            instance
                .lock_after_rebalance()
                .await?
                .assigned
                .clone()
                .unwrap_or_default(),
        );
    }
    let targets = partitions
        .into_iter()
        .map(|partition| (partition, SeekTarget::Time(end)))
        .collect();
    instance.seek(context.scope(), targets).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
pub(super) struct PollQuery {
    timeout: Option<i64>,
    max_bytes: Option<i64>,
}

pub(super) async fn poll(mut context: Context, Query(query): Query<PollQuery>) -> Result<impl IntoResponse> {
    let instance = consumer::find(&context).await?;
    let kind = instance.definition.format.media_type();
    let Some(kind) = negotiate(&context.headers, &[&kind])
        .or_else(|| negotiate(&context.headers, &super::PLAIN_MEDIA_TYPES))
    else {
        return Err(
            Code::FORMAT_MISMATCH.with_message(format!("the instance's format requires Accept: {kind}"))
        );
    };
    let timeout_ms = query
        .timeout
        .and_then(|timeout| timeout.try_into().ok())
        .unwrap_or(instance.definition.timeout_ms);
    let max_bytes = query
        .max_bytes
        .filter(|bytes| *bytes > 0)
        .map_or(usize::MAX, |bytes| bytes as usize);
    let records = instance.poll(&mut context, timeout_ms, max_bytes).await?;
    Ok(([(CONTENT_TYPE, kind.to_owned())], records))
}
