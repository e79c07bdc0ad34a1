//! Messages of the KIP-848 consumer group protocol, in which the broker assigns partitions.

use super::messages;
use crate::error::ErrorCode;

messages! {
    /// Fields that are `None` are unchanged since the last heartbeat.
    ConsumerGroupHeartbeatRequest {
        group: String [0..],
        member: String [0..],
        /// Member epoch. 0: join; -1: leave; -2: a static member leaves temporarily.
        epoch: i32 [0..],
        instance: Option<String> [0..],
        rack: Option<String> [0..],
        rebalance_timeout_ms: i32 [0..] or -1,
        topics: Option<Vec<String>> [0..],
        pattern: Option<String> [1..],
        assignor: Option<String> [0..],
        owned: Option<Vec<TopicPartitions>> [0..],
    }

    TopicPartitions {
        id: [u8; 16] [0..],
        partitions: Vec<i32> [0..],
    }

    ConsumerGroupHeartbeatResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        member: Option<String> [0..],
        epoch: i32 [0..],
        interval_ms: i32 [0..],
        /// `None` if the assignment is unchanged.
        assignment: Option<Box<Assignment>> [0..],
    }

    Assignment {
        topics: Vec<TopicPartitions> [0..],
    }

    ConsumerGroupDescribeRequest {
        groups: Vec<String> [0..],
        with_operations: bool [0..],
    }

    ConsumerGroupDescribeResponse {
        throttle_ms: i32 [0..],
        groups: Vec<DescribedConsumers> [0..],
    }

    DescribedConsumers {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        group: String [0..],
        state: String [0..],
        epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor: String [0..],
        members: Vec<DescribedConsumer> [0..],
        operations: i32 [0..] or i32::MIN,
    }

    DescribedConsumer {
        member: String [0..],
        instance: Option<String> [0..],
        rack: Option<String> [0..],
        epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        topics: Vec<String> [0..],
        pattern: Option<String> [0..],
        assignment: NamedAssignment [0..],
        target: NamedAssignment [0..],
        /// Member type: 0 for the classic protocol, 1 for KIP-848.
        kind: i8 [1..] or 1,
    }

    NamedAssignment {
        topics: Vec<NamedPartitions> [0..],
    }

    NamedPartitions {
        id: [u8; 16] [0..],
        name: String [0..],
        partitions: Vec<i32> [0..],
    }
}
