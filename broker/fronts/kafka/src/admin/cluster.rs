//! Cluster administration requests. Replica placement and leader election are automatic, so requests to change them have no
//! effect.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_streams::{LeaderLocation, StreamRef};
use mainstem_topics::Topic;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ClusterBroker,
    DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeQuorumRequest, DescribeQuorumResponse, DescribedQuorumTopic, ElectLeadersRequest,
    ElectLeadersResponse, LogDir, LogDirPartition, LogDirTopic, OffsetsTopic, PartitionOutcome,
    QuorumPartition, QuorumTopic, ReassignedPartition, ReassignedTopic, TopicOutcomes,
};

use crate::admin::acls;
use crate::admin::brokers::id_of;
use crate::admin::topics::MANUAL_ASSIGNMENT_UNSUPPORTED;
use crate::connection::Context;

/// The name of Kafka's metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

impl Context<'_> {
    pub(crate) async fn describe_cluster(&self, request: DescribeClusterRequest) -> DescribeClusterResponse {
        let brokers = self.brokers().await.into_iter();
        let brokers = brokers.map(|broker| ClusterBroker {
            node_id: broker.id,
            host: broker.host,
            port: broker.port.into(),
            rack: broker.rack,
        });
        DescribeClusterResponse {
            cluster_id: self.cluster_id(),
            controller_id: id_of(self.streams.cluster().node_id()),
            brokers: brokers.collect(),
            operations: acls::if_requested(request.with_operations, || acls::CLUSTER_OPERATIONS),
            ..DescribeClusterResponse::default()
        }
    }

    pub(crate) fn cluster_id(&self) -> String {
        mainstem_topics::cluster_id(self.streams)
    }

    /// Handles DescribeLogDirs with the sizes of this node's replicas, which all share one log. Its capacity is the size of
    /// the stored messages plus what the disk and `streams.max_store` still allow.
    pub(crate) fn describe_log_dirs(&self, request: &DescribeLogDirsRequest) -> DescribeLogDirsResponse {
        let named: BTreeMap<_, _> = request
            .topics
            .iter()
            .flatten()
            .map(|requested| (&requested.name, &requested.partitions))
            .collect();
        let sized = |topic: Topic| {
            let wanted: BTreeSet<i32> = match &request.topics {
                Some(_) => named.get(&topic.name)?.iter().copied().collect(),
                None => (0..topic.partitions as i32).collect(),
            };
            let partitions = wanted.into_iter().filter_map(|partition| {
                let stream = self.partition(Some(&topic), partition, Topic::may_see).ok()?;
                let bytes = self
                    .streams
                    .reads()
                    .bounds(stream.account(), stream.name())
                    .ok()?
                    .local_bytes as i64;
                Some(LogDirPartition {
                    partition,
                    bytes,
                    ..LogDirPartition::default()
                })
            });
            Some(LogDirTopic {
                partitions: partitions.collect(),
                name: topic.name,
            })
        };
        let topics = self.topics().into_iter().filter_map(sized).collect();
        let disk = self.streams.disk_usage();
        let below_limit = disk
            .max_store_bytes
            .map_or(u64::MAX, |max| max.saturating_sub(disk.stored_bytes));
        let usable_bytes = disk.free_bytes.min(below_limit);
        let log_dirs = vec![LogDir {
            error: ErrorCode::NONE,
            path: "log".to_owned(),
            topics,
            total_bytes: usable_bytes
                .saturating_add(disk.stored_bytes)
                .try_into()
                .unwrap_or(-1),
            usable_bytes: usable_bytes.try_into().unwrap_or(-1),
        }];
        DescribeLogDirsResponse {
            log_dirs,
            ..DescribeLogDirsResponse::default()
        }
    }

    /// Handles DescribeQuorum with the state of the metadata group.
    pub(crate) async fn quorum(&self, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
        let is_metadata = |topic: &QuorumTopic| {
            topic.name == METADATA_TOPIC && topic.partitions == [QuorumPartition::default()]
        };
        if !matches!(&request.topics[..], [topic] if is_metadata(topic)) {
            return DescribeQuorumResponse {
                error: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                ..DescribeQuorumResponse::default()
            };
        }
        DescribeQuorumResponse {
            error: ErrorCode::NONE,
            topics: vec![DescribedQuorumTopic {
                name: METADATA_TOPIC.to_owned(),
                partitions: vec![self.describe_quorum().await],
            }],
        }
    }

    pub(crate) fn elect_leaders(&self, request: ElectLeadersRequest) -> ElectLeadersResponse {
        let check = |stream: StreamRef| match self.streams.cluster().leader_location(&stream) {
            LeaderLocation::Unknown => ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            LeaderLocation::Local | LeaderLocation::Remote(_) => ErrorCode::ELECTION_NOT_NEEDED,
        };
        let topic_outcomes = |OffsetsTopic { name, partitions }| TopicOutcomes {
            partitions: partitions
                .into_iter()
                .map(|partition| self.partition_outcome(&name, partition, check))
                .collect(),
            name,
        };
        let topics = request.topics.into_iter().flatten().map(topic_outcomes).collect();
        ElectLeadersResponse {
            topics,
            ..ElectLeadersResponse::default()
        }
    }

    /// Handles AlterPartitionReassignments. Only the current assignment is accepted.
    pub(crate) fn alter_reassignments(
        &self,
        request: AlterPartitionReassignmentsRequest,
    ) -> AlterPartitionReassignmentsResponse {
        let reassign_partition = |topic: &str, ReassignedPartition { partition, replicas }| {
            self.partition_outcome(topic, partition, |stream| {
                let current: BTreeSet<i32> = self
                    .streams
                    .cluster()
                    .replicas_of(&stream)
                    .0
                    .into_iter()
                    .map(id_of)
                    .collect();
                match replicas.map(BTreeSet::from_iter) {
                    None => ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                    Some(wanted) if wanted == current => ErrorCode::NONE,
                    Some(_) => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                }
            })
        };
        let topic_outcomes = |ReassignedTopic { name, partitions }| TopicOutcomes {
            partitions: partitions
                .into_iter()
                .map(|partition| reassign_partition(&name, partition))
                .collect(),
            name,
        };
        let topics = request.topics.into_iter().map(topic_outcomes).collect();
        AlterPartitionReassignmentsResponse {
            topics,
            ..AlterPartitionReassignmentsResponse::default()
        }
    }

    fn partition_outcome(
        &self,
        topic: &str,
        partition: i32,
        check: impl FnOnce(StreamRef) -> ErrorCode,
    ) -> PartitionOutcome {
        let stream = self.partition(self.topic(topic).as_ref(), partition, Topic::may_see);
        let error = stream.map_or_else(|error| error, check);
        let error_message = (error == ErrorCode::INVALID_REPLICA_ASSIGNMENT)
            .then(|| MANUAL_ASSIGNMENT_UNSUPPORTED.to_owned());
        PartitionOutcome {
            partition,
            error,
            error_message,
        }
    }
}
