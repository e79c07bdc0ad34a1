//! Requests that make, grow and remove topics.

use futures_util::future::try_join_all;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{Error, StreamRef, Streams};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    CreatedTopic, DeleteTopicsRequest, DeleteTopicsResponse, DeletedTopic, DeletedTopicResult, GrownTopic,
    GrownTopicResult, NewTopic,
};

use crate::configs::{created, shown};
use crate::connection::Client;
use crate::desk::Desk;
use crate::error::{Refused, refused};
use crate::manage::{AT_ONCE, Doing, Wish, complete, find, make, may_create, plan};
use crate::orders::{Change, Order};
use crate::topics::{self, MAX_PARTITIONS, Topic};

pub(crate) const PLACED: &str = "manual replica assignment is not supported";

pub(crate) async fn create(desk: &Desk<'_>, request: &CreateTopicsRequest) -> CreateTopicsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for wanted in &request.topics {
        let made = create_one(desk, wanted, request.validate_only).await;
        topics.push(match made {
            Ok((partitions, config)) => CreatedTopic {
                name: wanted.name.clone(),
                id: desk.topic(&wanted.name).map(|topic| topic.id).unwrap_or_default(),
                partitions: partitions as i32,
                replicas: config.num_replicas as i16,
                configs: Some(shown(desk.client, &config).into_iter().map(created).collect()),
                ..CreatedTopic::default()
            },
            Err((error, why)) => CreatedTopic {
                name: wanted.name.clone(),
                error,
                error_message: (!why.is_empty()).then_some(why),
                configs: Some(Vec::new()),
                ..CreatedTopic::default()
            },
        });
    }
    CreateTopicsResponse {
        throttle_ms: 0,
        topics,
    }
}

async fn create_one(
    desk: &Desk<'_>,
    wanted: &NewTopic,
    validate_only: bool,
) -> Result<(u32, StreamConfig), Refused> {
    let (client, streams) = (desk.client, &desk.store.streams);
    let refuse = |error, why: &str| Err((error, why.to_owned()));
    if !topics::is_valid(&wanted.name) {
        let why = "topic names may contain only ASCII letters, digits, '.', '_' and '-'";
        return refuse(ErrorCode::INVALID_TOPIC_EXCEPTION, why);
    }
    if !may_create(client, &wanted.name) {
        return refuse(ErrorCode::TOPIC_AUTHORIZATION_FAILED, "");
    }
    if !are_everywhere(desk, wanted.assignments.iter().map(|of| &of.brokers).collect()).await {
        return refuse(ErrorCode::INVALID_REPLICA_ASSIGNMENT, PLACED);
    }
    match streams
        .look_up(client.account(), &topics::stream_of(&wanted.name, 0))
        .await
    {
        Ok(_) => return refuse(ErrorCode::TOPIC_ALREADY_EXISTS, "topic already exists"),
        Err(Error::StreamNotFound) => {}
        Err(error) => return Err(refused(error)),
    }
    let (partitions, replicas) = match wanted.assignments.first() {
        Some(first) => (wanted.assignments.len() as i32, first.brokers.len() as i16),
        None => (wanted.partitions, wanted.replicas),
    };
    let wish = Wish {
        name: &wanted.name,
        partitions,
        replicas,
        configs: &wanted.configs,
    };
    if validate_only {
        return plan(client, streams, &wish);
    }
    let topic = make(client, streams, &wish).await?;
    Ok((topic.partitions, (*topic.config).clone()))
}

/// Each of these partitions is wanted on all nodes, which is the one place that can be promised.
async fn are_everywhere(desk: &Desk<'_>, wanted: Vec<&Vec<i32>>) -> bool {
    if wanted.is_empty() {
        return true;
    }
    let all = desk.brokers().await;
    wanted
        .iter()
        .all(|ids| ids.len() == all.len() && all.iter().all(|broker| ids.contains(&broker.id)))
}

pub(crate) async fn delete(desk: &Desk<'_>, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let named = request.names.into_iter().map(|name| DeletedTopic {
        name: Some(name),
        ..DeletedTopic::default()
    });
    let mut topics = Vec::new();
    for DeletedTopic { name, id } in request.topics.into_iter().chain(named) {
        let name = name.or_else(|| Some(desk.topic_by_id(&id)?.name));
        let deleted = match &name {
            Some(name) => delete_one(desk.client, &desk.store.streams, name).await,
            None => Err((ErrorCode::UNKNOWN_TOPIC_ID, String::new())),
        };
        let (error, why) = deleted.err().unwrap_or_default();
        topics.push(DeletedTopicResult {
            name,
            id,
            error,
            error_message: (!why.is_empty()).then_some(why),
        });
    }
    DeleteTopicsResponse {
        throttle_ms: 0,
        topics,
    }
}

async fn delete_one(client: &Client, streams: &Streams, name: &str) -> Result<(), Refused> {
    let account = client.account();
    let parts = match find(client, streams, name, Doing::Delete).await {
        Ok(topic) => {
            let parts =
                (0..topic.partitions as i32).filter_map(|number| topic.partition(streams, account, number));
            parts
                .map(|part| (part, topic.mark().map(str::to_owned)))
                .collect()
        }
        Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, why)) => match left_of(streams, account, name) {
            left if left.is_empty() => return Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, why)),
            left => left,
        },
        Err(refused) => return Err(refused),
    };
    // Without its first partition there is no topic, and nobody comes to the others any more.
    let (first, others) = parts.split_at(1);
    for some in std::iter::once(first).chain(others.chunks(AT_ONCE)) {
        let deleted = some.iter().map(async |(part, mark)| {
            let deleted = Order::Delete
                .give(&client.front, streams, part, mark.as_deref())
                .await;
            match deleted {
                Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, _)) => Ok(()),
                deleted => deleted,
            }
        });
        try_join_all(deleted).await?;
    }
    // Whoever is answered may make it again.
    streams.refresh().await.map_err(refused)
}

/// Partitions without a first one: whoever deleted the topic did not come to their end.
fn left_of(streams: &Streams, account: &str, topic: &str) -> Vec<(StreamRef, Option<String>)> {
    let before = format!("{}:", topics::stream_of(topic, 0));
    let all = streams.stream_names(account, None, 0, usize::MAX);
    let left = all.items.iter().filter(|stream| stream.starts_with(&before));
    left.filter_map(|stream| {
        let config = streams.config(account, stream)?;
        let mark = topics::mark(&config)?.to_owned();
        Some((streams.find(account, stream).ok()?, Some(mark)))
    })
    .collect()
}

pub(crate) async fn create_partitions(
    desk: &Desk<'_>,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for wanted in request.topics {
        let grown = grow(desk, &wanted, request.validate_only).await;
        let (error, why) = grown.err().unwrap_or_default();
        topics.push(GrownTopicResult {
            name: wanted.name,
            error,
            error_message: (!why.is_empty()).then_some(why),
        });
    }
    CreatePartitionsResponse {
        throttle_ms: 0,
        topics,
    }
}

async fn grow(desk: &Desk<'_>, wanted: &GrownTopic, validate_only: bool) -> Result<(), Refused> {
    let (client, streams) = (desk.client, &desk.store.streams);
    let topic = find(client, streams, &wanted.name, Doing::Update).await?;
    let count = u32::try_from(wanted.count)
        .ok()
        .filter(|count| (1..=MAX_PARTITIONS).contains(count));
    let Some(partitions) = count.filter(|_| topic.is_own()) else {
        let why = match topic.is_own() {
            true => format!("partition count must be between 1 and {MAX_PARTITIONS}"),
            false => {
                "cannot add partitions: the topic is a stream that was not created through Kafka".to_owned()
            }
        };
        return Err((ErrorCode::INVALID_PARTITIONS, why));
    };
    let places: Vec<_> = wanted
        .assignments
        .iter()
        .flatten()
        .map(|of| &of.brokers)
        .collect();
    let is_other = places
        .iter()
        .any(|brokers| brokers.len() as i32 != topic.config.num_replicas.max(1));
    if is_other || !are_everywhere(desk, places).await {
        return Err((ErrorCode::INVALID_REPLICA_ASSIGNMENT, PLACED.to_owned()));
    }
    let change = Change {
        partitions,
        ..Change::default()
    };
    change.apply(&topic.config)?;
    let Some(first) = topic
        .partition(streams, client.account(), 0)
        .filter(|_| !validate_only)
    else {
        return Ok(());
    };
    let change = Order::Change(change);
    change.give(&client.front, streams, &first, topic.mark()).await?;
    streams.refresh().await.map_err(refused)?;
    match Topic::find(streams, client.account(), &wanted.name) {
        Some(topic) => complete(client, streams, &topic).await,
        None => Err(refused(Error::StreamNotFound)),
    }
}
