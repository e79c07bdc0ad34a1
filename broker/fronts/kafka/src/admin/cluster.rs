//! Cluster administration requests. Replica placement and leader election are automatic, so requests to change them have no
//! effect.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_streams::{Place, StreamRef};
use mainstem_topics::Topic;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ClusterBroker,
    DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    ElectLeadersRequest, ElectLeadersResponse, LogDir, OffsetsTopic, PartitionOutcome, ReassignedPartition,
    ReassignedTopic, SizedPartition, SizedTopic, TopicOutcomes,
};

use crate::admin::acls;
use crate::admin::brokers::id_of;
use crate::admin::topics::PLACED;
use crate::connection::Context;

impl Context<'_> {
    pub(crate) async fn describe_cluster(&self, request: DescribeClusterRequest) -> DescribeClusterResponse {
        let brokers = self.brokers().await.into_iter();
        let brokers = brokers.map(|it| ClusterBroker {
            node_id: it.id,
            host: it.host,
            port: it.port.into(),
            rack: it.rack,
        });
        DescribeClusterResponse {
            cluster_id: self.cluster_id(),
            controller_id: id_of(self.streams.node_id()),
            brokers: brokers.collect(),
            operations: acls::if_asked(request.with_operations, || acls::OF_CLUSTER),
            ..DescribeClusterResponse::default()
        }
    }

    pub(crate) fn cluster_id(&self) -> String {
        mainstem_topics::cluster_id(self.streams)
    }

    /// Handles DescribeLogDirs with the sizes of this node's replicas, which all share one log.
    pub(crate) fn describe_sizes(&self, request: &DescribeLogDirsRequest) -> DescribeLogDirsResponse {
        let named: BTreeMap<_, _> = request
            .topics
            .iter()
            .flatten()
            .map(|of| (&of.name, &of.partitions))
            .collect();
        let sized = |topic: Topic| {
            let wanted: BTreeSet<i32> = match &request.topics {
                Some(_) => named.get(&topic.name)?.iter().copied().collect(),
                None => (0..topic.partitions as i32).collect(),
            };
            let partitions = wanted.into_iter().filter_map(|partition| {
                let stream = self.partition(Some(&topic), partition, Topic::may_see).ok()?;
                let bytes = self.streams.ends(stream.account(), stream.name()).ok()?.bytes as i64;
                Some(SizedPartition {
                    partition,
                    bytes,
                    ..SizedPartition::default()
                })
            });
            Some(SizedTopic {
                partitions: partitions.collect(),
                name: topic.name,
            })
        };
        let topics = self.topics().into_iter().filter_map(sized).collect();
        let folders = vec![LogDir {
            error: ErrorCode::NONE,
            path: "log".to_owned(),
            topics,
        }];
        DescribeLogDirsResponse {
            folders,
            ..DescribeLogDirsResponse::default()
        }
    }

    pub(crate) fn elect(&self, request: ElectLeadersRequest) -> ElectLeadersResponse {
        let judge = |stream: StreamRef| match self.streams.place_of(&stream) {
            Place::Nowhere => ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            Place::Here | Place::There(_) => ErrorCode::ELECTION_NOT_NEEDED,
        };
        let of_topic = |OffsetsTopic { name, partitions }| TopicOutcomes {
            partitions: partitions
                .into_iter()
                .map(|partition| self.outcome(&name, partition, judge))
                .collect(),
            name,
        };
        let topics = request.topics.into_iter().flatten().map(of_topic).collect();
        ElectLeadersResponse {
            topics,
            ..ElectLeadersResponse::default()
        }
    }

    /// Handles AlterPartitionReassignments. Only the current assignment is accepted.
    pub(crate) fn reassign(
        &self,
        request: AlterPartitionReassignmentsRequest,
    ) -> AlterPartitionReassignmentsResponse {
        let one = |topic: &str, ReassignedPartition { partition, replicas }| {
            self.outcome(topic, partition, |stream| {
                let now: BTreeSet<i32> = self
                    .streams
                    .replicas_of(&stream)
                    .0
                    .into_iter()
                    .map(id_of)
                    .collect();
                match replicas.map(BTreeSet::from_iter) {
                    None => ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                    Some(wanted) if wanted == now => ErrorCode::NONE,
                    Some(_) => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                }
            })
        };
        let of_topic = |ReassignedTopic { name, partitions }| TopicOutcomes {
            partitions: partitions
                .into_iter()
                .map(|partition| one(&name, partition))
                .collect(),
            name,
        };
        let topics = request.topics.into_iter().map(of_topic).collect();
        AlterPartitionReassignmentsResponse {
            topics,
            ..AlterPartitionReassignmentsResponse::default()
        }
    }

    fn outcome(
        &self,
        topic: &str,
        partition: i32,
        judge: impl FnOnce(StreamRef) -> ErrorCode,
    ) -> PartitionOutcome {
        let stream = self.partition(self.topic(topic).as_ref(), partition, Topic::may_see);
        let error = stream.map_or_else(|error| error, judge);
        let error_message = (error == ErrorCode::INVALID_REPLICA_ASSIGNMENT).then(|| PLACED.to_owned());
        PartitionOutcome {
            partition,
            error,
            error_message,
        }
    }
}
