//! Metadata requests: the topics, and the leaders and replicas of their partitions.

use std::collections::BTreeSet;

use mainstem_streams::{Place, StreamRef, Streams};
use mainstem_topics::Topic;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataBroker,
    MetadataPartition, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic,
    PagedPartition, PagedTopic,
};

use crate::admin::acls::{OF_CLUSTER, if_asked};
use crate::admin::brokers::{Broker, id_of};
use crate::connection::Context;

/// Maximum number of partitions in a DescribeTopicPartitions response.
const PAGE: i32 = 2000;

impl Context<'_> {
    pub(crate) async fn metadata(&self, request: MetadataRequest) -> MetadataResponse {
        let (streams, brokers) = (self.streams, self.brokers().await);
        let describe = |topic: &Topic| MetadataTopic {
            operations: if_asked(request.with_topic_operations, || self.topic_operations(topic)),
            ..describe(self, topic, &brokers)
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
            if !seen.insert((id, name.clone().filter(|_| id == [0; 16]))) {
                continue;
            }
            let found = match &name {
                Some(name) if id == [0; 16] => find(self, name, request.may_create).await,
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
            rack: broker.rack,
        });
        MetadataResponse {
            throttle_ms: 0,
            brokers: brokers.collect(),
            cluster_id: Some(self.cluster_id()),
            // Any node can create and delete topics, so each reports itself as the controller.
            controller_id: id_of(streams.node_id()),
            topics,
            cluster_operations: if_asked(request.with_cluster_operations, || OF_CLUSTER),
        }
    }

    /// Handles DescribeTopicPartitions: topic metadata sorted by name, one page at a time.
    pub(crate) async fn page(
        &self,
        request: DescribeTopicPartitionsRequest,
    ) -> DescribeTopicPartitionsResponse {
        let mut names: BTreeSet<String> = request.topics.into_iter().map(|topic| topic.name).collect();
        if names.is_empty() {
            names.extend(self.topics().into_iter().map(|topic| topic.name));
        }
        let (from, mut room) = (request.from.unwrap_or_default(), request.most.clamp(1, PAGE));
        let brokers = self.brokers().await;
        let mut answer = DescribeTopicPartitionsResponse::default();
        for name in names.split_off(&from.topic) {
            let topic = match find(self, &name, false).await {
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
                let mut all = describe(self, &topic, &brokers);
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

/// Looks up a topic, and creates it if it is missing and auto-creation is allowed.
async fn find(context: &Context<'_>, name: &str, may_create: bool) -> Result<Topic, ErrorCode> {
    let create = may_create && context.client.front.config.load().auto_create;
    context.open_topic(name, create).await.map_err(|(error, _)| error)
}

fn describe(context: &Context<'_>, topic: &Topic, brokers: &[Broker]) -> MetadataTopic {
    let partitions = (0..topic.partitions as i32).map(|partition| {
        let stream = context.partition(Some(topic), partition, Topic::may_see).ok();
        let mut placed = stream.map_or_else(unled, |stream| place(context.streams, &stream, brokers));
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

/// Metadata of a partition whose leader is unknown or not among the advertised brokers.
fn unled() -> MetadataPartition {
    MetadataPartition {
        error: ErrorCode::LEADER_NOT_AVAILABLE,
        leader_id: -1,
        ..MetadataPartition::default()
    }
}

/// Returns a partition's leader and replicas. Reachable replicas are reported as in sync, the others as offline.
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
