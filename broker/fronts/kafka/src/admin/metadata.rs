//! Metadata requests: the topics, and the leaders and replicas of their partitions.

use std::collections::BTreeSet;

use mainstem_streams::{LeaderLocation, StreamRef, Streams};
use mainstem_topics::Topic;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataBroker,
    MetadataPartition, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic,
    PagedPartition, PagedTopic,
};

use crate::admin::acls::{CLUSTER_OPERATIONS, if_requested};
use crate::admin::brokers::{Broker, id_of};
use crate::connection::Context;

/// Maximum number of partitions in a DescribeTopicPartitions response.
const MAX_PAGE_PARTITIONS: i32 = 2000;

impl Context<'_> {
    pub(crate) async fn metadata(&self, request: MetadataRequest) -> MetadataResponse {
        let streams = self.streams;
        let mut brokers = self.brokers().await;
        let describe = |topic: &Topic| MetadataTopic {
            operations: if_requested(request.with_topic_operations, || self.topic_operations(topic)),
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
                Some(name) if id == [0; 16] => find_topic(self, name, request.may_create).await,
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
        // The partitions are already described, so none has a leader that is down.
        self.add_recent_brokers(&mut brokers);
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
            controller_id: id_of(streams.cluster().node_id()),
            topics,
            cluster_operations: if_requested(request.with_cluster_operations, || CLUSTER_OPERATIONS),
        }
    }

    /// Handles DescribeTopicPartitions: topic metadata sorted by name, one page at a time.
    pub(crate) async fn describe_topic_partitions(
        &self,
        request: DescribeTopicPartitionsRequest,
    ) -> DescribeTopicPartitionsResponse {
        let mut names: BTreeSet<String> = request.topics.into_iter().map(|topic| topic.name).collect();
        if names.is_empty() {
            names.extend(self.topics().into_iter().map(|topic| topic.name));
        }
        let from = request.from.unwrap_or_default();
        let mut remaining = request.partition_limit.clamp(1, MAX_PAGE_PARTITIONS);
        let brokers = self.brokers().await;
        let mut response = DescribeTopicPartitionsResponse::default();
        for name in names.split_off(&from.topic) {
            let topic = match find_topic(self, &name, false).await {
                Ok(topic) => topic,
                Err(error) => {
                    response.topics.push(PagedTopic {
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
            let end = count.min(first + remaining);
            if remaining > 0 {
                let mut all = describe(self, &topic, &brokers);
                response.topics.push(PagedTopic {
                    name: all.name,
                    id: all.id,
                    partitions: all
                        .partitions
                        .drain(first as usize..end as usize)
                        .map(to_paged_partition)
                        .collect(),
                    operations: self.topic_operations(&topic),
                    ..PagedTopic::default()
                });
            }
            remaining -= end - first;
            if end < count {
                response.next = Some(Box::new(Cursor {
                    topic: name,
                    partition: end,
                }));
                break;
            }
        }
        response
    }
}

fn to_paged_partition(metadata: MetadataPartition) -> PagedPartition {
    PagedPartition {
        partition: metadata.partition,
        leader_id: metadata.leader_id,
        leader_epoch: metadata.leader_epoch,
        replicas: metadata.replicas,
        in_sync: metadata.in_sync,
        offline: metadata.offline,
        ..PagedPartition::default()
    }
}

/// Looks up a topic, and creates it if it is missing and auto-creation is allowed.
async fn find_topic(context: &Context<'_>, name: &str, may_create: bool) -> Result<Topic, ErrorCode> {
    let create = may_create && context.client.front.config.load().auto_create;
    context.open_topic(name, create).await.map_err(|(error, _)| error)
}

fn describe(context: &Context<'_>, topic: &Topic, brokers: &[Broker]) -> MetadataTopic {
    let partitions = (0..topic.partitions as i32).map(|partition| {
        let stream = context.partition(Some(topic), partition, Topic::may_see).ok();
        let mut metadata = stream.map_or_else(leaderless, |stream| {
            partition_metadata(context.streams, &stream, brokers)
        });
        metadata.partition = partition;
        metadata
    });
    MetadataTopic {
        name: Some(topic.name.clone()),
        id: topic.id,
        partitions: partitions.collect(),
        ..MetadataTopic::default()
    }
}

/// Metadata of a partition whose leader is unknown or not among the advertised brokers.
fn leaderless() -> MetadataPartition {
    MetadataPartition {
        error: ErrorCode::LEADER_NOT_AVAILABLE,
        leader_id: -1,
        ..MetadataPartition::default()
    }
}

/// Returns a partition's leader and replicas. Reachable replicas are reported as in sync, the others as offline.
fn partition_metadata(streams: &Streams, stream: &StreamRef, brokers: &[Broker]) -> MetadataPartition {
    let cluster = streams.cluster();
    let (location, epoch) = cluster.leader_and_epoch(stream);
    let leader = match location {
        LeaderLocation::Local => Some(id_of(cluster.node_id())),
        LeaderLocation::Remote(node) => Some(id_of(node)),
        LeaderLocation::Unknown => None,
    };
    let leader = leader.filter(|leader| brokers.iter().any(|broker| broker.id == *leader));
    let with_leader = leader.map_or_else(leaderless, |leader_id| MetadataPartition {
        leader_id,
        leader_epoch: epoch.and_then(|epoch| epoch.try_into().ok()).unwrap_or(-1),
        ..MetadataPartition::default()
    });
    let (all, reachable) = cluster.replicas_of(stream);
    let ids = |nodes: &[u64]| nodes.iter().copied().map(id_of).collect();
    let offline = all.iter().filter(|node| !reachable.contains(node));
    MetadataPartition {
        replicas: ids(&all),
        in_sync: ids(&reachable),
        offline: offline.copied().map(id_of).collect(),
        ..with_leader
    }
}
