//! Topic messages: metadata, offset lookup, creation, deletion and configuration. Produce and Fetch have their own modules.

use super::messages;
use crate::error::ErrorCode;

/// Value of an authorized-operations field that was not requested or is not reported.
const NO_OPERATIONS: i32 = i32::MIN;

messages! {
    MetadataRequest {
        /// `None` selects all topics; in version 0, an empty list does.
        topics: Option<Vec<MetadataRequestTopic>> [0..],
        may_create: bool [4..] or true,
        with_cluster_operations: bool [8..=10],
        with_topic_operations: bool [8..],
    }

    MetadataRequestTopic {
        id: [u8; 16] [10..],
        /// `None` if the topic is identified by `id`.
        name: Option<String> [0..],
    }

    MetadataResponse {
        throttle_ms: i32 [3..],
        brokers: Vec<MetadataBroker> [0..],
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..] or -1,
        topics: Vec<MetadataTopic> [0..],
        cluster_operations: i32 [8..=10] or NO_OPERATIONS,
    }

    MetadataBroker {
        node_id: i32 [0..],
        host: String [0..],
        port: i32 [0..],
        rack: Option<String> [1..],
    }

    MetadataTopic {
        error: ErrorCode [0..],
        name: Option<String> [0..],
        id: [u8; 16] [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataPartition> [0..],
        operations: i32 [8..] or NO_OPERATIONS,
    }

    MetadataPartition {
        error: ErrorCode [0..],
        partition: i32 [0..],
        /// -1 if there is currently no leader.
        leader_id: i32 [0..],
        leader_epoch: i32 [7..] or -1,
        replicas: Vec<i32> [0..],
        in_sync: Vec<i32> [0..],
        offline: Vec<i32> [5..],
    }

    ListOffsetsRequest {
        replica_id: i32 [0..],
        isolation_level: i8 [2..],
        topics: Vec<ListOffsetsTopic> [0..],
    }

    ListOffsetsTopic {
        name: String [0..],
        partitions: Vec<ListOffsetsPartition> [0..],
    }

    ListOffsetsPartition {
        partition: i32 [0..],
        leader_epoch: i32 [4..] or -1,
        /// Milliseconds since the Unix epoch, or -1: latest offset, -2: earliest offset, -3: the record with the highest
        /// timestamp.
        timestamp_ms: i64 [0..],
    }

    ListOffsetsResponse {
        throttle_ms: i32 [2..],
        topics: Vec<ListedOffsetsTopic> [0..],
    }

    ListedOffsetsTopic {
        name: String [0..],
        partitions: Vec<ListedOffset> [0..],
    }

    ListedOffset {
        partition: i32 [0..],
        error: ErrorCode [0..],
        timestamp_ms: i64 [0..],
        offset: i64 [0..],
        leader_epoch: i32 [4..] or -1,
    }

    CreateTopicsRequest {
        topics: Vec<NewTopic> [0..],
        timeout_ms: i32 [0..],
        validate_only: bool [1..],
    }

    NewTopic {
        name: String [0..],
        /// -1 selects the default partition count.
        partitions: i32 [0..],
        /// -1 selects the default replication factor.
        replicas: i16 [0..],
        assignments: Vec<NewPartition> [0..],
        configs: Vec<NewConfig> [0..],
    }

    NewPartition {
        partition: i32 [0..],
        brokers: Vec<i32> [0..],
    }

    NewConfig {
        name: String [0..],
        value: Option<String> [0..],
    }

    CreateTopicsResponse {
        throttle_ms: i32 [2..],
        topics: Vec<CreatedTopic> [0..],
    }

    CreatedTopic {
        name: String [0..],
        id: [u8; 16] [7..],
        error: ErrorCode [0..],
        error_message: Option<String> [1..],
        partitions: i32 [5..] or -1,
        replicas: i16 [5..] or -1,
        configs: Option<Vec<CreatedConfig>> [5..],
    }

    CreatedConfig {
        name: String [0..],
        value: Option<String> [0..],
        is_read_only: bool [0..],
        source: i8 [0..],
        is_sensitive: bool [0..],
    }

    DeleteTopicsRequest {
        topics: Vec<DeletedTopic> [6..],
        names: Vec<String> [0..=5],
        timeout_ms: i32 [0..],
    }

    DeletedTopic {
        /// `None` if the topic is identified by `id`.
        name: Option<String> [0..],
        id: [u8; 16] [0..],
    }

    DeleteTopicsResponse {
        throttle_ms: i32 [1..],
        topics: Vec<DeletedTopicResult> [0..],
    }

    DeletedTopicResult {
        name: Option<String> [0..],
        id: [u8; 16] [6..],
        error: ErrorCode [0..],
        error_message: Option<String> [5..],
    }

    DescribeConfigsRequest {
        resources: Vec<ConfigResource> [0..],
        with_synonyms: bool [1..],
        with_documentation: bool [3..],
    }

    ConfigResource {
        /// Resource type: 2 for a topic, 4 for a broker.
        kind: i8 [0..],
        name: String [0..],
        /// `None` selects all settings.
        keys: Option<Vec<String>> [0..],
    }

    DescribeConfigsResponse {
        throttle_ms: i32 [0..],
        results: Vec<DescribedResource> [0..],
    }

    DescribedResource {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        kind: i8 [0..],
        name: String [0..],
        configs: Vec<DescribedConfig> [0..],
    }

    DescribedConfig {
        name: String [0..],
        value: Option<String> [0..],
        is_read_only: bool [0..],
        /// 1: set on the topic, 5: the default.
        source: i8 [1..],
        is_sensitive: bool [0..],
        synonyms: Vec<ConfigSynonym> [1..],
        /// Value type. 1: boolean, 2: string, 3: 32-bit integer, 5: 64-bit integer, 7: list.
        kind: i8 [3..],
        documentation: Option<String> [3..],
    }

    ConfigSynonym {
        name: String [0..],
        value: Option<String> [0..],
        source: i8 [0..],
    }
}
