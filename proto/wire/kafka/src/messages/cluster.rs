//! Cluster administration messages: brokers, partition leaders and epochs, disk usage and reassignments.

use super::{OffsetsTopic, messages};
use crate::error::ErrorCode;

messages! {
    DescribeClusterRequest {
        with_operations: bool [0..],
    }

    DescribeClusterResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        cluster_id: String [0..],
        controller_id: i32 [0..],
        brokers: Vec<ClusterBroker> [0..],
        operations: i32 [0..] or i32::MIN,
    }

    ClusterBroker {
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [0..],
    }

    DescribeTopicPartitionsRequest {
        /// Empty selects all topics.
        topics: Vec<TopicName> [0..],
        partition_limit: i32 [0..],
        from: Option<Box<Cursor>> [0..],
    }

    TopicName {
        name: String [0..],
    }

    Cursor {
        topic: String [0..],
        partition: i32 [0..],
    }

    DescribeTopicPartitionsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<PagedTopic> [0..],
        next: Option<Box<Cursor>> [0..],
    }

    PagedTopic {
        error: ErrorCode [0..],
        name: Option<String> [0..],
        id: [u8; 16] [0..],
        is_internal: bool [0..],
        partitions: Vec<PagedPartition> [0..],
        operations: i32 [0..],
    }

    PagedPartition {
        error: ErrorCode [0..],
        partition: i32 [0..],
        leader_id: i32 [0..],
        leader_epoch: i32 [0..] or -1,
        replicas: Vec<i32> [0..],
        in_sync: Vec<i32> [0..],
        eligible: Vec<i32> [0..],
        last_eligible: Vec<i32> [0..],
        offline: Vec<i32> [0..],
    }

    OffsetForLeaderEpochRequest {
        replica_id: i32 [3..],
        topics: Vec<EpochTopic> [0..],
    }

    EpochTopic {
        name: String [0..],
        partitions: Vec<EpochPartition> [0..],
    }

    EpochPartition {
        partition: i32 [0..],
        current_epoch: i32 [2..],
        epoch: i32 [0..],
    }

    OffsetForLeaderEpochResponse {
        throttle_ms: i32 [2..],
        topics: Vec<EpochEndsTopic> [0..],
    }

    EpochEndsTopic {
        name: String [0..],
        partitions: Vec<EpochEnd> [0..],
    }

    EpochEnd {
        error: ErrorCode [0..],
        partition: i32 [0..],
        epoch: i32 [1..],
        offset: i64 [0..],
    }

    DescribeLogDirsRequest {
        /// `None` selects all topics.
        topics: Option<Vec<OffsetsTopic>> [0..],
    }

    DescribeLogDirsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [3..],
        log_dirs: Vec<LogDir> [0..],
    }

    LogDir {
        error: ErrorCode [0..],
        path: String [0..],
        topics: Vec<LogDirTopic> [0..],
        total_bytes: i64 [4..] or -1,
        usable_bytes: i64 [4..] or -1,
    }

    LogDirTopic {
        name: String [0..],
        partitions: Vec<LogDirPartition> [0..],
    }

    LogDirPartition {
        partition: i32 [0..],
        bytes: i64 [0..],
        lag: i64 [0..],
        is_future: bool [0..],
    }

    DescribeQuorumRequest {
        topics: Vec<QuorumTopic> [0..],
    }

    QuorumTopic {
        name: String [0..],
        partitions: Vec<QuorumPartition> [0..],
    }

    QuorumPartition {
        partition: i32 [0..],
    }

    DescribeQuorumResponse {
        error: ErrorCode [0..],
        topics: Vec<DescribedQuorumTopic> [0..],
    }

    DescribedQuorumTopic {
        name: String [0..],
        partitions: Vec<DescribedQuorum> [0..],
    }

    DescribedQuorum {
        partition: i32 [0..],
        error: ErrorCode [0..],
        leader_id: i32 [0..],
        leader_epoch: i32 [0..],
        high_watermark: i64 [0..],
        voters: Vec<QuorumReplica> [0..],
        observers: Vec<QuorumReplica> [0..],
    }

    QuorumReplica {
        node_id: i32 [0..],
        /// -1 if unknown.
        log_end_offset: i64 [0..],
        last_fetch_ms: i64 [1..] or -1,
        last_caught_up_ms: i64 [1..] or -1,
    }

    ListConfigResourcesRequest {
        /// Empty selects all types.
        kinds: Vec<i8> [1..],
    }

    ListConfigResourcesResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        resources: Vec<ListedConfigResource> [0..],
    }

    ListedConfigResource {
        name: String [0..],
        kind: i8 [1..],
    }

    ElectLeadersRequest {
        kind: i8 [1..],
        /// `None` selects all partitions that need an election.
        topics: Option<Vec<OffsetsTopic>> [0..],
        timeout_ms: i32 [0..],
    }

    ElectLeadersResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [1..],
        topics: Vec<TopicOutcomes> [0..],
    }

    TopicOutcomes {
        name: String [0..],
        partitions: Vec<PartitionOutcome> [0..],
    }

    PartitionOutcome {
        partition: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }

    AlterPartitionReassignmentsRequest {
        timeout_ms: i32 [0..],
        topics: Vec<ReassignedTopic> [0..],
    }

    ReassignedTopic {
        name: String [0..],
        partitions: Vec<ReassignedPartition> [0..],
    }

    ReassignedPartition {
        partition: i32 [0..],
        /// `None` cancels the reassignment in progress.
        replicas: Option<Vec<i32>> [0..],
    }

    AlterPartitionReassignmentsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        topics: Vec<TopicOutcomes> [0..],
    }

    ListPartitionReassignmentsRequest {
        timeout_ms: i32 [0..],
        topics: Option<Vec<OffsetsTopic>> [0..],
    }

    ListPartitionReassignmentsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        topics: Vec<OngoingTopicReassignment> [0..],
    }

    OngoingTopicReassignment {
        name: String [0..],
        partitions: Vec<OngoingPartitionReassignment> [0..],
    }

    OngoingPartitionReassignment {
        partition: i32 [0..],
        replicas: Vec<i32> [0..],
        adding_replicas: Vec<i32> [0..],
        removing_replicas: Vec<i32> [0..],
    }
}
