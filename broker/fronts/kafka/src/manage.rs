//! How topics are made and found, and who may do what to them.

use futures_util::future::try_join_all;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{CAPTURES_KEY, Error, Streams};
use wire_kafka::ErrorCode;
use wire_kafka::messages::NewConfig;

use crate::connection::Client;
use crate::error::{Refused, refused};
use crate::orders::Order;
use crate::settings;
use crate::topics::{self, MARK_KEY, MAX_PARTITIONS, PARTITIONS_KEY, Topic};

const NOTHING: &str = "nothing";

/// Partitions that are made or removed at once.
pub(crate) const AT_ONCE: usize = 64;

/// A topic as a client wants it.
pub(crate) struct Wish<'a> {
    pub(crate) name: &'a str,
    /// -1: as by default.
    pub(crate) partitions: i32,
    pub(crate) replicas: i16,
    pub(crate) configs: &'a [NewConfig],
}

impl<'a> Wish<'a> {
    /// One of which nothing but its name is said.
    pub(crate) fn of(name: &'a str) -> Self {
        Self {
            name,
            partitions: -1,
            replicas: -1,
            configs: &[],
        }
    }
}

/// The client may make a topic of that name: as with other protocols, who may publish to it may.
pub(crate) fn may_create(client: &Client, topic: &str) -> bool {
    may_publish(client, &topics::subject_of(topic))
}

fn may_publish(client: &Client, subject: &[u8]) -> bool {
    client.identity().is_some_and(|identity| {
        let permissions = identity.permissions.as_ref();
        permissions.is_none_or(|permissions| permissions.may_publish(subject))
    })
}

/// The streams of a topic: how many, and how each is configured.
pub(crate) fn plan(
    client: &Client,
    streams: &Streams,
    wish: &Wish<'_>,
) -> Result<(u32, StreamConfig), Refused> {
    let partitions = match wish.partitions {
        -1 => client.front.config.load().partitions,
        count => u32::try_from(count).unwrap_or(0),
    };
    if !(1..=MAX_PARTITIONS).contains(&partitions) {
        let why = format!("partition count must be between 1 and {MAX_PARTITIONS}");
        return Err((ErrorCode::INVALID_PARTITIONS, why));
    }
    let num_replicas = match wish.replicas {
        -1 => streams.usual_replicas(),
        0 => {
            return Err((
                ErrorCode::INVALID_REPLICATION_FACTOR,
                "replication factor must be at least 1".into(),
            ));
        }
        count => count.into(),
    };
    let mut config = StreamConfig {
        num_replicas,
        metadata: [(CAPTURES_KEY.into(), NOTHING.into())].into(),
        ..StreamConfig::default()
    };
    for NewConfig { name, value } in wish.configs {
        let taken = settings::take(&mut config, name, value.as_deref());
        taken.map_err(|why| (ErrorCode::INVALID_CONFIG, why))?;
    }
    Ok((partitions, config))
}

/// Makes a topic: its first partition, and then the others.
///
/// # Errors
/// [`ErrorCode::TOPIC_ALREADY_EXISTS`] also where somebody else made it at the same time.
pub(crate) async fn make(client: &Client, streams: &Streams, wish: &Wish<'_>) -> Result<Topic, Refused> {
    let (partitions, mut config) = plan(client, streams, wish)?;
    config.name = topics::stream_of(wish.name, 0).into();
    let mark = format!("{:016x}", rand::random::<u64>());
    config.metadata.extend([
        (PARTITIONS_KEY.into(), partitions.to_string().into()),
        (MARK_KEY.into(), mark.into()),
    ]);
    let made = match wish.replicas {
        -1 => streams.create_replicated(client.account(), &config).await,
        _ => streams
            .create_stream(client.account(), config, false)
            .await
            .map(drop),
    };
    made.map_err(refused)?;
    let topic = Topic::find(streams, client.account(), wish.name);
    let topic = topic.ok_or_else(|| refused(Error::StreamNotFound))?;
    complete(client, streams, &topic).await?;
    Ok(topic)
}

/// Makes those partitions of a topic that are not there yet, as when a node was lost that made them.
pub(crate) async fn complete(client: &Client, streams: &Streams, topic: &Topic) -> Result<(), Refused> {
    let is_missing = |partition: &u32| {
        let stream = topic.partition(streams, client.account(), *partition as i32);
        stream.is_none()
    };
    let missing: Vec<u32> = (1..topic.partitions).filter(is_missing).collect();
    for some in missing.chunks(AT_ONCE) {
        let made = some
            .iter()
            .map(|partition| add(client, streams, topic, *partition));
        try_join_all(made).await?;
    }
    Ok(())
}

async fn add(client: &Client, streams: &Streams, topic: &Topic, partition: u32) -> Result<(), Refused> {
    let account = client.account();
    let mut config = (*topic.config).clone();
    config.name = topics::stream_of(&topic.name, partition).into();
    config.metadata.remove(PARTITIONS_KEY);
    match streams.create_stream(account, config.clone(), false).await {
        Err(Error::StreamNameInUse) => {}
        made => return made.map(drop).map_err(refused),
    }
    let there = streams.look_up(account, &config.name).await.map_err(refused)?;
    let of_there = streams.config(account, &config.name);
    match of_there.as_deref().and_then(topics::mark) {
        // Somebody else adds what is missing as well.
        mark if mark == topic.mark() => return Ok(()),
        // It is left of a topic that was deleted.
        Some(mark) => {
            Order::Delete
                .give(&client.front, streams, &there, Some(mark))
                .await?
        }
        None => {
            let why = format!("stream {} already exists and is not a partition", config.name);
            return Err((ErrorCode::TOPIC_ALREADY_EXISTS, why));
        }
    }
    let made = streams.create_stream(account, config, false).await;
    made.map(drop).map_err(refused)
}

/// What an operator does to a topic. A topic is a stream: who may do it to that by NATS may do it to this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doing {
    Update,
    Delete,
    Purge,
}

pub(crate) fn may(client: &Client, doing: Doing, stream: &str) -> bool {
    let doing = match doing {
        Doing::Update => "UPDATE",
        Doing::Delete => "DELETE",
        Doing::Purge => "PURGE",
    };
    may_publish(client, format!("$JS.API.STREAM.{doing}.{stream}").as_bytes())
}

/// A topic that the client may do that to.
pub(crate) async fn find(
    client: &Client,
    streams: &Streams,
    name: &str,
    doing: Doing,
) -> Result<Topic, Refused> {
    let stream = topics::stream_of(name, 0);
    if !topics::is_valid(name) {
        return Err((ErrorCode::INVALID_TOPIC_EXCEPTION, String::new()));
    }
    if !may(client, doing, &stream) {
        return Err((ErrorCode::TOPIC_AUTHORIZATION_FAILED, String::new()));
    }
    streams
        .look_up(client.account(), &stream)
        .await
        .map_err(refused)?;
    let topic = Topic::find(streams, client.account(), name);
    topic.ok_or_else(|| refused(Error::StreamNotFound))
}
