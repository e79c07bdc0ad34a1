//! Serves the NATS requests of `mainstem topic`. They need the same permissions as in the Kafka protocol.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use mainstem_core::auth::Principal;
use mainstem_rpc::http::{Cursor, Record};
use mainstem_topics::error::Refused;
use mainstem_topics::records::{BEGINNING, END};
use mainstem_topics::{Scope, Topic, TopicSpec};
use serde::Deserialize;
use serde_json::{Value, json};
use wire_kafka::{ErrorCode, RecordContents};

use super::{actor, invalid, own_account, parse_body};
use crate::{Result, Service, topics};

const MAX_FETCH_BYTES: usize = 256 << 10;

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
    headers: Vec<(String, String)>,
    /// Pairs of partition and offset to fetch from.
    cursors: Vec<(i32, i64)>,
}

impl admin_endpoint::AdminHandler for TopicsHandler {
    const PREFIX: &'static str = "$JS.API.TOPIC.";
    const VERBS: &'static [&'static str] =
        &["LIST", "INFO", "CREATE", "UPDATE", "DELETE", "PRODUCE", "FETCH"];
    const IS_BROADCAST: bool = false;
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Always allowed here, because [`Scope`] checks each operation.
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
    let store = service
        .store()
        .ok()
        .filter(|_| admin_request.is_from_client)
        .ok_or_else(|| invalid("connect directly to a node that has streams"))?;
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
        "LIST" => {
            let row = |topic: Topic| json!({"topic": topic.name, "partitions": topic.partitions, "replicas": topic.config.num_replicas});
            return Ok(scope.topics().into_iter().map(row).collect());
        }
        "INFO" => return Ok(info(scope, &scope.open_topic(name, false).await?).await?),
        "FETCH" => return Ok(fetch(scope, &scope.open_topic(name, false).await?, &request.cursors).await?),
        "PRODUCE" => {
            let creates = store.topics.auto_creates();
            return Ok(produce(
                scope,
                &scope.open_topic(name, creates).await?,
                &request,
                store.topics.now_ms(),
            )
            .await?);
        }
        "CREATE" => service.create_topic_from(&actor, &spec).await?,
        "UPDATE" => service.update_topic(&actor, &spec).await?,
        _ => service.delete_topic(&actor, name).await?,
    }
    Ok(json!({"topic": name}))
}

async fn offset(scope: Scope<'_>, topic: &Topic, partition: i32, which: i64) -> Result<i64, Refused> {
    scope
        .offset(&topic.name, partition, which)
        .await
        .map_err(|error| (error, String::new()))
}

async fn info(scope: Scope<'_>, topic: &Topic) -> Result<Value, Refused> {
    let mut partitions = Vec::new();
    for partition in 0..topic.partitions as i32 {
        let start = offset(scope, topic, partition, BEGINNING).await?;
        let end = offset(scope, topic, partition, END).await?;
        partitions.push(json!({"partition": partition, "start": start, "end": end}));
    }
    let config: Value = topics::overrides(&topic.config)
        .map(|(name, value)| json!({"setting": name, "value": value}))
        .collect();
    Ok(json!({"topic": topic.name, "partitions": partitions, "config": config}))
}

async fn produce(
    scope: Scope<'_>,
    topic: &Topic,
    request: &Request,
    timestamp_ms: i64,
) -> Result<Value, Refused> {
    let value = BASE64_STANDARD
        .decode(&request.value)
        .map_err(|_| (ErrorCode::INVALID_REQUEST, "the value is not base64".to_owned()))?;
    let headers = Vec::from_iter(
        request
            .headers
            .iter()
            .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))),
    );
    let entry = RecordContents {
        timestamp_ms,
        key: request.key.as_deref().map(str::as_bytes),
        value: Some(&value),
        headers: &headers,
    };
    let produced = scope
        .produce(topic, &[(None, entry)])
        .await
        .wait_for_commit()
        .await
        .pop()
        .transpose()?
        .unwrap_or_default();
    Ok(json!({"partition": produced.partition, "offset": produced.offset}))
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
        let next = match ErrorCode(found.error as i16) {
            ErrorCode::NONE | ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER => {
                found.next_offset
            }
            ErrorCode::OFFSET_OUT_OF_RANGE => offset(scope, topic, cursor.partition, BEGINNING).await?,
            error => return Err((error, String::new())),
        };
        fetched.push(json!({"next": next, "records": found.records.iter().map(to_json).collect::<Value>()}));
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
    // Released clients print `headers` verbatim, so the exact bytes need a separate field.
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
