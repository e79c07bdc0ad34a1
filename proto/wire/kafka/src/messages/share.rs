//! Messages of share groups (KIP-932), whose members take single records under a lock.

use bytes::Bytes;

use super::{
    Assignment, ClusterBroker, NamedAssignment, OffsetsTopic, PartitionOutcome, TopicName, TopicPartitions,
    messages,
};
use crate::codec::{Malformed, Reader, Value, Writer};
use crate::error::ErrorCode;

messages! {
    /// Fields that are `None` are unchanged since the last heartbeat.
    ShareGroupHeartbeatRequest {
        group: String [0..],
        member: String [0..],
        /// Member epoch. 0: join; -1: leave.
        epoch: i32 [0..],
        rack: Option<String> [0..],
        topics: Option<Vec<String>> [0..],
    }

    ShareGroupHeartbeatResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        member: Option<String> [0..],
        epoch: i32 [0..],
        interval_ms: i32 [0..],
        /// `None` if the assignment is unchanged.
        assignment: Option<Box<Assignment>> [0..],
    }

    ShareGroupDescribeRequest {
        groups: Vec<String> [0..],
        with_operations: bool [0..],
    }

    ShareGroupDescribeResponse {
        throttle_ms: i32 [0..],
        groups: Vec<DescribedShareGroup> [0..],
    }

    DescribedShareGroup {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        group: String [0..],
        state: String [0..],
        epoch: i32 [0..],
        assignment_epoch: i32 [0..],
        assignor: String [0..],
        members: Vec<DescribedShareMember> [0..],
        operations: i32 [0..] or i32::MIN,
    }

    DescribedShareMember {
        member: String [0..],
        rack: Option<String> [0..],
        epoch: i32 [0..],
        client_id: String [0..],
        client_host: String [0..],
        topics: Vec<String> [0..],
        assignment: NamedAssignment [0..],
    }

    ShareFetchRequest {
        group: Option<String> [0..],
        member: Option<String> [0..],
        /// 0 opens a session and -1 closes it. It counts up over ShareFetch and ShareAcknowledge.
        session_epoch: i32 [0..],
        max_wait_ms: i32 [0..],
        min_bytes: i32 [0..],
        max_bytes: i32 [0..] or i32::MAX,
        max_records: i32 [1..],
        batch_size: i32 [1..],
        /// 0: `max_records` is rounded up to whole batches; 1: it is exact.
        acquire_mode: i8 [2..],
        /// The request renews locks, and fetches nothing.
        is_renewal: bool [2..],
        /// The partitions to add to the session, and those with acknowledgements.
        topics: Vec<ShareTopic> [0..],
        forgotten: Vec<TopicPartitions> [0..],
    }

    ShareTopic {
        id: [u8; 16] [0..],
        partitions: Vec<SharePartition> [0..],
    }

    SharePartition {
        partition: i32 [0..],
        acknowledgements: Vec<AcknowledgementBatch> [0..],
    }

    AcknowledgementBatch {
        first_offset: i64 [0..],
        last_offset: i64 [0..],
        /// One type for all offsets, or one for each. 0: gap; 1: accept; 2: release; 3: reject; 4: renew.
        types: Vec<i8> [0..],
    }

    ShareFetchResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        lock_timeout_ms: i32 [1..],
        topics: Vec<ShareFetchedTopic> [0..],
        endpoints: Vec<ClusterBroker> [0..],
    }

    ShareFetchedTopic {
        id: [u8; 16] [0..],
        partitions: Vec<ShareFetchedPartition> [0..],
    }

    ShareFetchedPartition {
        partition: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        acknowledge_error: ErrorCode [0..],
        acknowledge_error_message: Option<String> [0..],
        leader: LeaderHint [0..],
        /// Whole batches. The client drops the records that are not in `acquired`.
        records: RecordBuffers [0..],
        acquired: Vec<AcquiredRecords> [0..],
    }

    LeaderHint {
        id: i32 [0..] or -1,
        epoch: i32 [0..] or -1,
    }

    AcquiredRecords {
        first_offset: i64 [0..],
        last_offset: i64 [0..],
        delivery_count: i16 [0..],
    }

    ShareAcknowledgeRequest {
        group: Option<String> [0..],
        member: Option<String> [0..],
        session_epoch: i32 [0..],
        is_renewal: bool [2..],
        topics: Vec<ShareTopic> [0..],
    }

    ShareAcknowledgeResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        lock_timeout_ms: i32 [2..],
        topics: Vec<AcknowledgedTopic> [0..],
        endpoints: Vec<ClusterBroker> [0..],
    }

    AcknowledgedTopic {
        id: [u8; 16] [0..],
        partitions: Vec<AcknowledgedPartition> [0..],
    }

    AcknowledgedPartition {
        partition: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        leader: LeaderHint [0..],
    }

    DescribeShareGroupOffsetsRequest {
        groups: Vec<ShareOffsetsQuery> [0..],
    }

    ShareOffsetsQuery {
        group: String [0..],
        /// `None` selects all of the group's topics.
        topics: Option<Vec<OffsetsTopic>> [0..],
    }

    DescribeShareGroupOffsetsResponse {
        throttle_ms: i32 [0..],
        groups: Vec<ShareOffsetsGroup> [0..],
    }

    ShareOffsetsGroup {
        group: String [0..],
        topics: Vec<ShareOffsetsTopic> [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }

    ShareOffsetsTopic {
        name: String [0..],
        id: [u8; 16] [0..],
        partitions: Vec<ShareOffset> [0..],
    }

    ShareOffset {
        partition: i32 [0..],
        /// The first unfinished record; -1 if the group does not read the partition.
        start_offset: i64 [0..] or -1,
        leader_epoch: i32 [0..] or -1,
        lag: i64 [1..] or -1,
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }

    AlterShareGroupOffsetsRequest {
        group: String [0..],
        topics: Vec<NewShareOffsets> [0..],
    }

    NewShareOffsets {
        name: String [0..],
        partitions: Vec<NewShareOffset> [0..],
    }

    NewShareOffset {
        partition: i32 [0..],
        start_offset: i64 [0..],
    }

    AlterShareGroupOffsetsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        topics: Vec<AlteredShareTopic> [0..],
    }

    AlteredShareTopic {
        name: String [0..],
        id: [u8; 16] [0..],
        partitions: Vec<PartitionOutcome> [0..],
    }

    DeleteShareGroupOffsetsRequest {
        group: String [0..],
        topics: Vec<TopicName> [0..],
    }

    DeleteShareGroupOffsetsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        topics: Vec<DeletedShareTopic> [0..],
    }

    DeletedShareTopic {
        name: String [0..],
        id: [u8; 16] [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }
}

/// Record batches in order. A batch may span several buffers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordBuffers(pub Vec<Bytes>);

impl Value for RecordBuffers {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self(vec![Bytes::read(reader)?]))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        let length = self.0.iter().map(Bytes::len).sum();
        writer.bytes_length(Some(length));
        writer.out.reserve(length);
        for buffer in &self.0 {
            writer.out.extend_from_slice(buffer);
        }
    }
}
