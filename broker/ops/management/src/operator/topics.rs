//! Serves the NATS requests of `mainstem topic`. They need the same permissions as in the Kafka protocol.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use futures_util::future::join;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use mainstem_core::auth::Principal;
use mainstem_rpc::http::{Cursor, Record};
use mainstem_topics::error::{Refused, describe};
use mainstem_topics::records::{BEGINNING, Produced};
use mainstem_topics::{Scope, Topic, TopicSpec, settings};
use serde::Deserialize;
use serde_json::{Value, json};
use wire_kafka::{ErrorCode, RecordContents};

use super::{actor, invalid, own_account, parse_body};
use crate::partitions::{end_offset, is_leaderless, open_for_reading};
use crate::{Result, Service, Store, topics};

const MAX_FETCH_BYTES: usize = 256 << 10;
/// Maximum partitions whose offsets one request looks up concurrently.
const MAX_CONCURRENT_LOOKUPS: usize = 128;
/// Limit on a batch's keys and headers, which the request has once and every record repeats.
const MAX_REPEATED_BYTES: usize = 32 << 20;

pub(super) struct TopicsHandler(pub(super) Arc<Service>);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    topic: String,
    partitions: Option<i32>,
    replicas: Option<i16>,
    config: Vec<(String, Option<String>)>,
    key: Option<String>,
    /// The record value, in Base64.
    value: String,
    /// The values of a batch, in Base64. They share the key, the headers and the partition.
    values: Vec<String>,
    partition: Option<i32>,
    headers: Vec<(String, String)>,
    /// Pairs of partition and offset to fetch from.
    cursors: Vec<(i32, i64)>,
    /// Makes `INFO` report each partition's first offset at or after this time.
    time_ms: Option<i64>,
    /// Makes `INFO` report the topic's use of tiered storage, which takes a call to every node.
    with_tier: bool,
}

impl admin_endpoint::AdminHandler for TopicsHandler {
    const PREFIX: &'static str = "$JS.API.TOPIC.";
    const VERBS: &'static [&'static str] = &[
        "LIST",
        "INFO",
        "CREATE",
        "UPDATE",
        "PURGE",
        "DELETE",
        "PRODUCE",
        "PRODUCE_BATCH",
        "FETCH",
    ];
    const IS_BROADCAST: bool = false;
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Permits every request, because [`Scope`] authorizes each operation itself.
    fn permits(_: &Principal, _verb: &str, _body: &[u8]) -> bool {
        true
    }

    async fn handle(
        &self,
        _: &AdminEndpoint<Self>,
        admin_request: &AdminRequest,
    ) -> Option<Result<Value, String>> {
        Some(
            respond(&self.0, admin_request)
                .await
                .map_err(|error| error.message),
        )
    }
}

async fn respond(service: &Service, admin_request: &AdminRequest) -> Result<Value> {
    let store = match service.store() {
        Ok(store) if admin_request.is_from_client => store,
        _ => return Err(invalid("connect directly to a node that has streams")),
    };
    let actor = actor(service, admin_request, own_account(service, admin_request)?)?;
    let request: Request = parse_body(&admin_request.body)?;
    let scope = store.topics.scope(actor.principal());
    let name = &*request.topic;
    let spec = TopicSpec {
        name,
        partitions: request.partitions,
        replicas: request.replicas,
        settings: request.config.clone(),
    };
    match admin_request.verb {
        "LIST" if name.is_empty() => return Ok(scope.topics().iter().map(list_row).collect()),
        "LIST" => {
            let Some(topic) = scope.topic(name).filter(|topic| scope.may_see(topic)) else {
                return Ok(json!([]));
            };
            let mut row = list_row(&topic);
            if let Some(warning) = topics::deletion_warning(scope, name).await {
                row["deletion_warning"] = warning.into();
            }
            return Ok(json!([row]));
        }
        "INFO" if request.with_tier && store.streams.has_bucket() => {
            let (response, described) =
                join(info(&store, scope, &request), service.topic(&actor, name)).await;
            let mut response = response?;
            if let Some(tier) = described.ok().and_then(|topic| topic.tier) {
                response["tier"] = json!(tier);
            }
            return Ok(response);
        }
        "INFO" => return info(&store, scope, &request).await,
        "FETCH" => return Ok(fetch(scope, &open_for_reading(scope, name).await?, &request.cursors).await?),
        "PRODUCE" => {
            let mut outcomes = produce(&store, scope, &request, std::slice::from_ref(&request.value)).await?;
            let produced = outcomes.pop().transpose()?.unwrap_or_default();
            return Ok(json!({"partition": produced.partition, "offset": produced.offset}));
        }
        "PRODUCE_BATCH" => {
            return Ok(summarize(
                produce(&store, scope, &request, &request.values).await?,
            ));
        }
        "PURGE" => return Ok(json!({"topic": name, "purged": service.purge_topic(&actor, name).await?})),
        "CREATE" => service.create_topic_from(&actor, &spec).await?,
        "UPDATE" => {
            service
                .update_topic(&actor, &spec, parse_body(&admin_request.body)?)
                .await?
        }
        _ => service.delete_topic(&actor, name).await?,
    }
    let mut response = json!({"topic": name});
    let has_bucket = store.streams.has_bucket();
    if admin_request.verb != "DELETE"
        && let Some(warning) = scope
            .topic(name)
            .and_then(|topic| settings::warning(&topic.config, has_bucket))
    {
        response["warning"] = warning.into();
    }
    Ok(response)
}

fn list_row(topic: &Topic) -> Value {
    let mut row =
        json!({"topic": topic.name, "partitions": topic.partitions, "replicas": topic.config.num_replicas});
    if !topic.is_created_as_topic() {
        row["stream"] = mainstem_topics::stream_of(&topic.name, 0).into();
    }
    row
}

async fn offset(scope: Scope<'_>, topic: &Topic, partition: i32, which: i64) -> Result<i64, Refused> {
    scope
        .offset(&topic.name, partition, which)
        .await
        .map_err(|error| (error, String::new()))
}

/// Describes a partition's offsets, which are null if it has no leader.
async fn partition_row(
    store: &Store,
    scope: Scope<'_>,
    topic: &Topic,
    partition: i32,
    time_ms: Option<i64>,
) -> Result<Value> {
    let Some(end) = end_offset(store, scope, &topic.name, partition).await? else {
        return Ok(json!({"partition": partition, "start": null, "end": null}));
    };
    let start = offset(scope, topic, partition, BEGINNING).await?.min(end);
    let mut row = json!({"partition": partition, "start": start, "end": end});
    if let Some(time_ms) = time_ms {
        // Negative times have special meanings, and a negative result means that all records are older.
        let found = offset(scope, topic, partition, time_ms.max(0)).await?;
        row["at_time"] = json!(if found < 0 { end } else { found });
    }
    Ok(row)
}

async fn info(store: &Store, scope: Scope<'_>, request: &Request) -> Result<Value> {
    let topic = open_for_reading(scope, &request.topic).await?;
    let partitions: Vec<_> = stream::iter(0..topic.partitions as i32)
        .map(|partition| partition_row(store, scope, &topic, partition, request.time_ms))
        .buffered(MAX_CONCURRENT_LOOKUPS)
        .try_collect()
        .await?;
    let config: Value = topics::overrides(&topic.config)
        .map(|(name, value)| json!({"setting": name, "value": value}))
        .collect();
    Ok(json!({"topic": topic.name, "partitions": partitions, "config": config}))
}

/// Appends a record for each of `values`, and returns the outcome of each.
async fn produce(
    store: &Store,
    scope: Scope<'_>,
    request: &Request,
    values: &[String],
) -> Result<Vec<Result<Produced, Refused>>> {
    let topic = scope
        .open_topic(&request.topic, store.topics.auto_creates())
        .await?;
    let values = values.iter().map(|value| BASE64_STANDARD.decode(value));
    let values: Result<Vec<_>, _> = values.collect();
    let values = values.map_err(|_| invalid("the value is not base64"))?;
    let key = request.key.as_deref().map(str::as_bytes);
    let headers = Vec::from_iter(
        request
            .headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))),
    );
    // Each header also takes two bytes for its lengths.
    let header_bytes = request
        .headers
        .iter()
        .map(|(name, value)| 2 + name.len() + value.len());
    let repeated_bytes = header_bytes.sum::<usize>() + key.map_or(0, <[u8]>::len);
    if repeated_bytes.saturating_mul(values.len()) > MAX_REPEATED_BYTES {
        return Err(invalid(format!(
            "the keys and headers of a batch exceed {MAX_REPEATED_BYTES} bytes"
        )));
    }
    let timestamp_ms = store.topics.now_ms();
    let records = Vec::from_iter(values.iter().map(|value| {
        let contents = RecordContents {
            timestamp_ms,
            key,
            value: Some(value),
            headers: &headers,
        };
        (request.partition, contents)
    }));
    Ok(scope.produce(&topic, &records).await.wait_for_commit().await)
}

/// Describes a batch: its partition, how many records were stored, and the index and error of the first that was not.
fn summarize(outcomes: Vec<Result<Produced, Refused>>) -> Value {
    let partition = outcomes
        .iter()
        .flatten()
        .next()
        .map(|produced| produced.partition);
    let stored = outcomes.iter().flatten().count();
    let mut outcomes = outcomes.into_iter().enumerate();
    let failed = outcomes.find_map(|(index, outcome)| Some((index, describe(outcome.err()?))));
    json!({"partition": partition, "stored": stored, "failed": failed})
}

async fn fetch(scope: Scope<'_>, topic: &Topic, cursors: &[(i32, i64)]) -> Result<Value, Refused> {
    let cursors = Vec::from_iter(cursors.iter().map(|&(partition, offset)| Cursor {
        topic: topic.name.clone(),
        partition,
        offset,
    }));
    let mut fetched = Vec::new();
    for (found, cursor) in scope
        .read(&cursors, MAX_FETCH_BYTES)
        .await
        .into_iter()
        .zip(&cursors)
    {
        let error = ErrorCode(found.error as i16);
        let is_stalled = error == ErrorCode::KAFKA_STORAGE_ERROR && topic.config.is_tiered();
        let next = match error {
            ErrorCode::NONE => found.next_offset,
            _ if is_leaderless(error) => found.next_offset,
            _ if is_stalled => cursor.offset,
            ErrorCode::OFFSET_OUT_OF_RANGE => offset(scope, topic, cursor.partition, BEGINNING).await?,
            error => return Err((error, String::new())),
        };
        let records: Value = found.records.iter().map(to_json).collect();
        let mut partition = json!({"next": next, "records": records, "unavailable": is_leaderless(error)});
        if is_stalled {
            partition["stalled"] = true.into();
        }
        fetched.push(partition);
    }
    Ok(json!({"partitions": topic.partitions, "fetched": fetched}))
}

fn to_json(record: &Record) -> Value {
    let base64 = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| BASE64_STANDARD.encode(bytes));
    let mut headers = std::collections::BTreeMap::<_, Vec<_>>::new();
    for header in &record.headers {
        headers
            .entry(String::from_utf8_lossy(&header.name))
            .or_default()
            .push(header.value.as_deref().map(String::from_utf8_lossy));
    }
    // The command line of 0.1.0 requires `headers`, which is text. Other readers use the exact bytes.
    let exact_headers: Value = record
        .headers
        .iter()
        .map(|header| json!([BASE64_STANDARD.encode(&header.name), base64(&header.value)]))
        .collect();
    json!({
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        "key": base64(&record.key),
        "value": base64(&record.value),
        "headers": headers,
        "exact_headers": exact_headers,
    })
}
