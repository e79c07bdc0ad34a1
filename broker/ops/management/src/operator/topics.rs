//! Serves the NATS requests of `mainstem topic`. They need the same permissions as in the Kafka protocol.

use std::collections::BTreeMap;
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
use serde_json::Value;
use wire_kafka::{ErrorCode, RecordContents};

use super::{actor, invalid, own_account, parse_request};
use crate::model::verbs::Verb as _;
use crate::model::verbs::topics::{
    self as verbs, Changed, Fetched, FetchedPartition, GetTopic, NAMES, Offsets, PREFIX, ProducedBatch,
    Purged, RecordTemplate, Request, Setting, TopicChange, TopicInfo, TopicRow,
};
use crate::partitions::{end_offset, is_leaderless, open_for_reading};
use crate::{DataLossGuard, Result, Service, Store, topics};

const MAX_FETCH_BYTES: usize = 256 << 10;
/// Maximum partitions whose offsets one request looks up concurrently.
const MAX_CONCURRENT_LOOKUPS: usize = 128;
/// Limit on a batch's keys and headers, which the request has once and every record repeats.
const MAX_REPEATED_BYTES: usize = 32 << 20;

pub(super) struct TopicsHandler(pub(super) Arc<Service>);

impl admin_endpoint::AdminHandler for TopicsHandler {
    const PREFIX: &'static str = PREFIX;
    const VERBS: &'static [&'static str] = NAMES;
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
    let scope = store.topics.scope(actor.principal());
    let changed = |name: &str| Changed {
        topic: name.to_owned(),
        warning: scope
            .topic(name)
            .and_then(|topic| settings::warning(&topic.config, store.streams.has_bucket())),
    };
    Ok(
        match parse_request(Request::parse, admin_request.verb, &admin_request.body)? {
            Request::ListTopics(verb) => verb.reply(list(scope, &verb.topic).await),
            Request::GetTopic(verb) if verb.with_tier && store.streams.has_bucket() => {
                let (info, described) =
                    join(info(&store, scope, &verb), service.topic(&actor, &verb.topic)).await;
                let tier = described.ok().and_then(|topic| topic.tier);
                verb.reply(TopicInfo { tier, ..info? })
            }
            Request::GetTopic(verb) => verb.reply(info(&store, scope, &verb).await?),
            Request::CreateTopic(verb) => {
                service.create_topic_from(&actor, &spec(&verb.0)).await?;
                verb.reply(changed(&verb.0.topic))
            }
            Request::UpdateTopic(verb) => {
                let guard = DataLossGuard {
                    refuse_data_loss: verb.refuse_data_loss,
                };
                service.update_topic(&actor, &spec(&verb.change), guard).await?;
                verb.reply(changed(&verb.change.topic))
            }
            Request::PurgeTopic(verb) => verb.reply(Purged {
                topic: verb.topic.clone(),
                purged: service.purge_topic(&actor, &verb.topic).await?,
            }),
            Request::DeleteTopic(verb) => {
                service.delete_topic(&actor, &verb.topic).await?;
                verb.reply(Changed {
                    topic: verb.topic.clone(),
                    warning: None,
                })
            }
            Request::Produce(verb) => {
                let mut outcomes =
                    produce(&store, scope, &verb.record, std::slice::from_ref(&verb.value)).await?;
                let Produced {
                    partition, offset, ..
                } = outcomes.pop().transpose()?.unwrap_or_default();
                verb.reply(verbs::Produced { partition, offset })
            }
            Request::ProduceBatch(verb) => verb.reply(summarize(
                produce(&store, scope, &verb.record, &verb.values).await?,
            )),
            Request::Fetch(verb) => {
                verb.reply(fetch(scope, &open_for_reading(scope, &verb.topic).await?, &verb.cursors).await?)
            }
        },
    )
}

fn spec(change: &TopicChange) -> TopicSpec<'_> {
    TopicSpec {
        name: &change.topic,
        partitions: change.partitions,
        replicas: change.replicas,
        settings: change.config.clone(),
    }
}

/// Lists the topic `name`, or all topics if that is empty.
async fn list(scope: Scope<'_>, name: &str) -> Vec<TopicRow> {
    if name.is_empty() {
        return scope.topics().iter().map(list_row).collect();
    }
    let Some(topic) = scope.topic(name).filter(|topic| scope.may_see(topic)) else {
        return Vec::new();
    };
    vec![TopicRow {
        deletion_warning: topics::deletion_warning(scope, name).await,
        ..list_row(&topic)
    }]
}

fn list_row(topic: &Topic) -> TopicRow {
    TopicRow {
        topic: topic.name.clone(),
        partitions: topic.partitions,
        replicas: topic.config.num_replicas,
        stream: (!topic.is_created_as_topic()).then(|| mainstem_topics::stream_of(&topic.name, 0)),
        deletion_warning: None,
    }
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
) -> Result<Offsets> {
    let mut row = Offsets {
        partition,
        ..Offsets::default()
    };
    let Some(end) = end_offset(store, scope, &topic.name, partition).await? else {
        return Ok(row);
    };
    row.start = Some(offset(scope, topic, partition, BEGINNING).await?.min(end));
    row.end = Some(end);
    if let Some(time_ms) = time_ms {
        // Negative times have special meanings, and a negative result means that all records are older.
        let found = offset(scope, topic, partition, time_ms.max(0)).await?;
        row.at_time = Some(if found < 0 { end } else { found });
    }
    Ok(row)
}

async fn info(store: &Store, scope: Scope<'_>, request: &GetTopic) -> Result<TopicInfo> {
    let topic = open_for_reading(scope, &request.topic).await?;
    let partitions: Vec<_> = stream::iter(0..topic.partitions as i32)
        .map(|partition| partition_row(store, scope, &topic, partition, request.time_ms))
        .buffered(MAX_CONCURRENT_LOOKUPS)
        .try_collect()
        .await?;
    let config = topics::overrides(&topic.config)
        .map(|(setting, value)| Setting { setting, value })
        .collect();
    Ok(TopicInfo {
        topic: topic.name,
        partitions,
        config,
        tier: None,
    })
}

/// Appends a record for each of `values`, and returns the outcome of each.
async fn produce(
    store: &Store,
    scope: Scope<'_>,
    request: &RecordTemplate,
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
fn summarize(outcomes: Vec<Result<Produced, Refused>>) -> ProducedBatch {
    let partition = outcomes
        .iter()
        .flatten()
        .next()
        .map(|produced| produced.partition);
    let stored = outcomes.iter().flatten().count();
    let mut outcomes = outcomes.into_iter().enumerate();
    let failed = outcomes.find_map(|(index, outcome)| Some((index, describe(outcome.err()?))));
    ProducedBatch {
        partition,
        stored,
        failed,
    }
}

async fn fetch(scope: Scope<'_>, topic: &Topic, cursors: &[(i32, i64)]) -> Result<Fetched, Refused> {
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
        fetched.push(FetchedPartition {
            next,
            records: found.records.iter().map(encode).collect(),
            unavailable: is_leaderless(error),
            stalled: is_stalled,
        });
    }
    Ok(Fetched {
        partitions: topic.partitions,
        fetched,
    })
}

fn encode(record: &Record) -> verbs::Record {
    let base64 = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| BASE64_STANDARD.encode(bytes));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut headers = BTreeMap::<_, Vec<_>>::new();
    let mut exact_headers = Vec::new();
    for header in &record.headers {
        headers
            .entry(text(&header.name))
            .or_default()
            .push(header.value.as_deref().map(text));
        exact_headers.push((BASE64_STANDARD.encode(&header.name), base64(&header.value)));
    }
    verbs::Record {
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: base64(&record.key),
        value: base64(&record.value),
        headers,
        exact_headers,
    }
}
