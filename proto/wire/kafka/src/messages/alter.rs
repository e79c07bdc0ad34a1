//! Messages that alter existing topics or delete committed offsets.

use super::messages;
use crate::error::ErrorCode;

pub type IncrementalAlterConfigsResponse = AlterConfigsResponse;

messages! {
    DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic> [0..],
        timeout_ms: i32 [0..],
    }

    DeleteRecordsTopic {
        name: String [0..],
        partitions: Vec<DeleteRecordsPartition> [0..],
    }

    DeleteRecordsPartition {
        partition: i32 [0..],
        /// Records before this offset are deleted; -1 deletes all.
        offset: i64 [0..],
    }

    DeleteRecordsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<DeleteRecordsTopicResult> [0..],
    }

    DeleteRecordsTopicResult {
        name: String [0..],
        partitions: Vec<DeleteRecordsPartitionResult> [0..],
    }

    DeleteRecordsPartitionResult {
        partition: i32 [0..],
        /// The first remaining offset.
        low_watermark: i64 [0..] or -1,
        error: ErrorCode [0..],
    }

    CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic> [0..],
        timeout_ms: i32 [0..],
        validate_only: bool [0..],
    }

    CreatePartitionsTopic {
        name: String [0..],
        /// The new total number of partitions.
        count: i32 [0..],
        assignments: Option<Vec<PartitionBrokers>> [0..],
    }

    PartitionBrokers {
        brokers: Vec<i32> [0..],
    }

    CreatePartitionsResponse {
        throttle_ms: i32 [0..],
        topics: Vec<CreatePartitionsTopicResult> [0..],
    }

    CreatePartitionsTopicResult {
        name: String [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }

    AlterConfigsRequest {
        resources: Vec<SetResource> [0..],
        validate_only: bool [0..],
    }

    /// A resource and its complete new configuration: settings that are not listed are reset to their defaults.
    SetResource {
        /// Resource type, as in [`ConfigResource`](super::ConfigResource).
        kind: i8 [0..],
        name: String [0..],
        configs: Vec<SetConfig> [0..],
    }

    SetConfig {
        name: String [0..],
        value: Option<String> [0..],
    }

    IncrementalAlterConfigsRequest {
        resources: Vec<AlteredResource> [0..],
        validate_only: bool [0..],
    }

    AlteredResource {
        /// Resource type, as in [`ConfigResource`](super::ConfigResource).
        kind: i8 [0..],
        name: String [0..],
        configs: Vec<AlteredConfig> [0..],
    }

    AlteredConfig {
        name: String [0..],
        /// 0: set, 1: reset to the default, 2: append to a list, 3: remove from a list.
        operation: i8 [0..],
        value: Option<String> [0..],
    }

    AlterConfigsResponse {
        throttle_ms: i32 [0..],
        resources: Vec<AlteredResourceResult> [0..],
    }

    AlteredResourceResult {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        kind: i8 [0..],
        name: String [0..],
    }

    OffsetDeleteRequest {
        group: String [0..],
        topics: Vec<OffsetDeleteTopic> [0..],
    }

    OffsetDeleteTopic {
        name: String [0..],
        partitions: Vec<OffsetDeletePartition> [0..],
    }

    OffsetDeletePartition {
        partition: i32 [0..],
    }

    OffsetDeleteResponse {
        error: ErrorCode [0..],
        throttle_ms: i32 [0..],
        topics: Vec<OffsetDeleteTopicResult> [0..],
    }

    OffsetDeleteTopicResult {
        name: String [0..],
        partitions: Vec<OffsetDeletePartitionResult> [0..],
    }

    OffsetDeletePartitionResult {
        partition: i32 [0..],
        error: ErrorCode [0..],
    }
}
