//! Metadata: which topics there are, and which nodes lead their partitions.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstem_streams::{Error, Place, StreamRef, Streams};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataBroker,
    MetadataPartition, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic,
    PagedPartition, PagedTopic,
};

use crate::acls::{OF_CLUSTER, if_asked};
use crate::brokers::{Broker, id_of};
use crate::connection::Client;
use crate::desk::Desk;
use crate::error::code;
use crate::manage;
use crate::topics::{self, Topic};

/// How long a topic that was made just now may take to be led.
const PATIENCE: Duration = Duration::from_secs(2);

/// Partitions of one page.
const PAGE: i32 = 2000;

impl Desk<'_> {
    pub(crate) async fn metadata(&self, request: MetadataRequest) -> MetadataResponse {
        let (streams, brokers) = (&self.store.streams, self.brokers().await);
        let describe = |topic: &Topic| MetadataTopic {
            operations: if_asked(request.with_topic_operations, || self.topic_operations(topic)),
            ..describe(self.client, streams, topic, &brokers)
        };
        let wanted = request
            .topics
            .filter(|topics| self.version > 0 || !topics.is_empty());
        let mut topics = Vec::new();
        if wanted.is_none() {
            topics.extend(self.topics().iter().map(describe));
        }
        let mut seen = BTreeSet::new();
        for MetadataRequestTopic { id, name } in wanted.unwrap_or_default() {
            if !seen.insert((id, name.clone())) {
                continue;
            }
            let found = match &name {
                Some(name) if id == [0; 16] => find(self.client, streams, name, request.may_create).await,
                _ => self.topic_by_id(&id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID),
            };
            topics.push(match found {
                Ok(topic) => describe(&topic),
                Err(error) => MetadataTopic {
                    error,
                    name,
                    id,
                    ..MetadataTopic::default()
                },
            });
        }
        let brokers = brokers.into_iter().map(|broker| MetadataBroker {
            node_id: broker.id,
            host: broker.host,
            port: broker.port.into(),
            rack: None,
        });
        MetadataResponse {
            throttle_ms: 0,
            brokers: brokers.collect(),
            cluster_id: Some(self.cluster_id()),
            // Any node makes and removes topics.
            controller_id: id_of(streams.node_id()),
            topics,
            cluster_operations: if_asked(request.with_cluster_operations, || OF_CLUSTER),
        }
    }

    /// The same in the order of names, a page at a time.
    pub(crate) async fn page(
        &self,
        request: DescribeTopicPartitionsRequest,
    ) -> DescribeTopicPartitionsResponse {
        let mut names: BTreeSet<String> = request.topics.into_iter().map(|topic| topic.name).collect();
        if names.is_empty() {
            names.extend(self.topics().into_iter().map(|topic| topic.name));
        }
        let (from, mut room) = (request.from.unwrap_or_default(), request.most.clamp(1, PAGE));
        let (streams, brokers) = (&self.store.streams, self.brokers().await);
        let mut answer = DescribeTopicPartitionsResponse::default();
        for name in names.split_off(&from.topic) {
            let topic = match find(self.client, streams, &name, false).await {
                Ok(topic) => topic,
                Err(error) => {
                    answer.topics.push(PagedTopic {
                        error,
                        name: Some(name),
                        ..PagedTopic::default()
                    });
                    continue;
                }
            };
            let count = topic.partitions as i32;
            let first = if name == from.topic {
                from.partition.clamp(0, count)
            } else {
                0
            };
            let end = count.min(first + room);
            if room > 0 {
                let mut all = describe(self.client, streams, &topic, &brokers);
                answer.topics.push(PagedTopic {
                    name: all.name,
                    id: all.id,
                    partitions: all
                        .partitions
                        .drain(first as usize..end as usize)
                        .map(paged)
                        .collect(),
                    operations: self.topic_operations(&topic),
                    ..PagedTopic::default()
                });
            }
            room -= end - first;
            if end < count {
                answer.next = Some(Box::new(Cursor {
                    topic: name,
                    partition: end,
                }));
                break;
            }
        }
        answer
    }
}

fn paged(of: MetadataPartition) -> PagedPartition {
    PagedPartition {
        partition: of.partition,
        leader_id: of.leader_id,
        leader_epoch: of.leader_epoch,
        replicas: of.replicas,
        in_sync: of.in_sync,
        offline: of.offline,
        ..PagedPartition::default()
    }
}

/// A topic of that name, which is made if there is none and the client may do that.
async fn find(client: &Client, streams: &Streams, name: &str, may_create: bool) -> Result<Topic, ErrorCode> {
    if !topics::is_valid(name) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    let account = client.account();
    // Another node may have made it just now.
    match streams.look_up(account, &topics::stream_of(name, 0)).await {
        Ok(_) => {}
        Err(Error::StreamNotFound) if may_create && client.front.config.load().auto_create => {
            if !manage::may_create(client, name) {
                return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
            }
            match manage::make(client, streams, &manage::Wish::of(name)).await {
                // Another client was faster.
                Ok(_) | Err((ErrorCode::TOPIC_ALREADY_EXISTS, _)) => {}
                Err((error, _)) => return Err(error),
            }
        }
        Err(error) => return Err(code(&error)),
    }
    let topic = Topic::find(streams, account, name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if !client.identity().is_some_and(|identity| topic.may_see(identity)) {
        return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }
    if topic.is_own() && manage::may_create(client, name) {
        // Where that fails, or takes longer, a partition has no leader yet.
        let _ = tokio::time::timeout(PATIENCE, manage::complete(client, streams, &topic)).await;
    }
    if let Some(stream) = topic.partition(streams, account, 0) {
        // Who asks again is told when it takes longer.
        let _ = tokio::time::timeout(PATIENCE, streams.place_when_led(&stream)).await;
    }
    Ok(topic)
}

fn describe(client: &Client, streams: &Streams, topic: &Topic, brokers: &[Broker]) -> MetadataTopic {
    let partitions = (0..topic.partitions as i32).map(|partition| {
        let stream = topic.partition(streams, client.account(), partition);
        let mut placed = stream.map_or_else(unled, |stream| place(streams, &stream, brokers));
        placed.partition = partition;
        placed
    });
    MetadataTopic {
        name: Some(topic.name.clone()),
        id: topic.id,
        partitions: partitions.collect(),
        ..MetadataTopic::default()
    }
}

/// A partition that nobody leads whom clients know.
fn unled() -> MetadataPartition {
    MetadataPartition {
        error: ErrorCode::LEADER_NOT_AVAILABLE,
        leader_id: -1,
        ..MetadataPartition::default()
    }
}

/// Who leads a stream, who has it, and who of them can be reached.
fn place(streams: &Streams, stream: &StreamRef, brokers: &[Broker]) -> MetadataPartition {
    let (place, epoch) = streams.place_and_epoch(stream);
    let leader = match place {
        Place::Here => Some(id_of(streams.node_id())),
        Place::There(node) => Some(id_of(node)),
        Place::Nowhere => None,
    };
    let leader = leader.filter(|leader| brokers.iter().any(|broker| broker.id == *leader));
    let led = leader.map_or_else(unled, |leader_id| MetadataPartition {
        leader_id,
        leader_epoch: epoch.and_then(|epoch| epoch.try_into().ok()).unwrap_or(-1),
        ..MetadataPartition::default()
    });
    let (all, there) = streams.replicas_of(stream);
    let ids = |nodes: &[u64]| nodes.iter().copied().map(id_of).collect();
    let away = all.iter().filter(|node| !there.contains(node));
    MetadataPartition {
        replicas: ids(&all),
        in_sync: ids(&there),
        offline: away.copied().map(id_of).collect(),
        ..led
    }
}
