//! Messages for consumer groups and their committed offsets.

use bytes::Bytes;

use super::messages;
use crate::error::ErrorCode;

messages! {
    FindCoordinatorRequest {
        key: String [0..=3],
        /// Coordinator type: 0 for a group, 1 for transactions.
        kind: i8 [1..],
        keys: Vec<String> [4..],
    }

    FindCoordinatorResponse {
        throttle_ms: i32 [1..],
        error: ErrorCode [0..=3],
        error_message: Option<String> [1..=3],
        node_id: i32 [0..=3],
        host: String [0..=3],
        port: i32 [0..=3],
        coordinators: Vec<Coordinator> [4..],
    }

    Coordinator {
        key: String [4..],
        node_id: i32 [4..],
        host: String [4..],
        port: i32 [4..],
        error: ErrorCode [4..],
        error_message: Option<String> [4..],
    }

    JoinGroupRequest {
        group: String [0..],
        session_timeout_ms: i32 [0..],
        rebalance_timeout_ms: i32 [1..] or -1,
        /// Member ID; empty on the first join.
        member: String [0..],
        /// `group.instance.id` of a static member, which identifies it across restarts.
        instance: Option<String> [5..],
        protocol_type: String [0..],
        /// The member's supported protocols, in order of preference.
        protocols: Vec<GroupProtocol> [0..],
        reason: Option<String> [8..],
    }

    GroupProtocol {
        name: String [0..],
        metadata: Bytes [0..],
    }

    JoinGroupResponse {
        throttle_ms: i32 [2..],
        error: ErrorCode [0..],
        generation: i32 [0..],
        protocol_type: Option<String> [7..],
        protocol: Option<String> [0..],
        leader: String [0..],
        /// Tells the group leader not to compute an assignment.
        skips_assignment: bool [9..],
        member: String [0..],
        /// Sent only to the group leader.
        members: Vec<GroupMember> [0..],
    }

    GroupMember {
        member: String [0..],
        instance: Option<String> [5..],
        metadata: Bytes [0..],
    }

    SyncGroupRequest {
        group: String [0..],
        generation: i32 [0..],
        member: String [0..],
        instance: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol: Option<String> [5..],
        /// Sent only by the group leader.
        assignments: Vec<MemberAssignment> [0..],
    }

    MemberAssignment {
        member: String [0..],
        assignment: Bytes [0..],
    }

    SyncGroupResponse {
        throttle_ms: i32 [1..],
        error: ErrorCode [0..],
        protocol_type: Option<String> [5..],
        protocol: Option<String> [5..],
        assignment: Bytes [0..],
    }

    HeartbeatRequest {
        group: String [0..],
        generation: i32 [0..],
        member: String [0..],
        instance: Option<String> [3..],
    }

    HeartbeatResponse {
        throttle_ms: i32 [1..],
        error: ErrorCode [0..],
    }

    LeaveGroupRequest {
        group: String [0..],
        member: String [0..=2],
        members: Vec<LeavingMember> [3..],
    }

    LeavingMember {
        member: String [3..],
        instance: Option<String> [3..],
        reason: Option<String> [5..],
    }

    LeaveGroupResponse {
        throttle_ms: i32 [1..],
        error: ErrorCode [0..],
        members: Vec<LeaveMemberResult> [3..],
    }

    LeaveMemberResult {
        member: String [3..],
        instance: Option<String> [3..],
        error: ErrorCode [3..],
    }

    OffsetCommitRequest {
        group: String [0..],
        /// -1 if the client is not a group member and assigns partitions itself.
        generation: i32 [1..] or -1,
        member: String [1..],
        instance: Option<String> [7..],
        retention_ms: i64 [2..=4] or -1,
        topics: Vec<CommitTopic> [0..],
    }

    CommitTopic {
        name: String [0..],
        partitions: Vec<CommitPartition> [0..],
    }

    CommitPartition {
        partition: i32 [0..],
        offset: i64 [0..],
        leader_epoch: i32 [6..] or -1,
        metadata: Option<String> [0..],
    }

    OffsetCommitResponse {
        throttle_ms: i32 [3..],
        topics: Vec<CommittedTopic> [0..],
    }

    CommittedTopic {
        name: String [0..],
        partitions: Vec<CommittedPartition> [0..],
    }

    CommittedPartition {
        partition: i32 [0..],
        error: ErrorCode [0..],
    }

    OffsetFetchRequest {
        group: String [0..=7],
        /// `None` selects all topics.
        topics: Option<Vec<OffsetsTopic>> [0..=7],
        groups: Vec<OffsetsGroup> [8..],
        /// Kafka's `require_stable`: the client must retry while an open transaction has pending offsets.
        must_be_stable: bool [7..],
    }

    OffsetsGroup {
        group: String [8..],
        member: Option<String> [9..],
        epoch: i32 [9..] or -1,
        /// `None` selects all topics.
        topics: Option<Vec<OffsetsTopic>> [8..],
    }

    OffsetsTopic {
        name: String [0..],
        partitions: Vec<i32> [0..],
    }

    OffsetFetchResponse {
        throttle_ms: i32 [3..],
        topics: Vec<FoundOffsetsTopic> [0..=7],
        error: ErrorCode [2..=7],
        groups: Vec<FoundOffsetsGroup> [8..],
    }

    FoundOffsetsGroup {
        group: String [8..],
        topics: Vec<FoundOffsetsTopic> [8..],
        error: ErrorCode [8..],
    }

    FoundOffsetsTopic {
        name: String [0..],
        partitions: Vec<FoundOffset> [0..],
    }

    FoundOffset {
        partition: i32 [0..],
        /// -1 if no offset was committed.
        offset: i64 [0..],
        leader_epoch: i32 [5..] or -1,
        metadata: Option<String> [0..],
        error: ErrorCode [0..],
    }

    DescribeGroupsRequest {
        groups: Vec<String> [0..],
        with_operations: bool [3..],
    }

    DescribeGroupsResponse {
        throttle_ms: i32 [1..],
        groups: Vec<DescribedGroup> [0..],
    }

    DescribedGroup {
        error: ErrorCode [0..],
        group: String [0..],
        state: String [0..],
        protocol_type: String [0..],
        protocol: String [0..],
        members: Vec<DescribedMember> [0..],
        operations: i32 [3..] or i32::MIN,
    }

    DescribedMember {
        member: String [0..],
        instance: Option<String> [4..],
        client_id: String [0..],
        client_host: String [0..],
        metadata: Bytes [0..],
        assignment: Bytes [0..],
    }

    ListGroupsRequest {
        /// Empty selects all states.
        states: Vec<String> [4..],
        kinds: Vec<String> [5..],
    }

    ListGroupsResponse {
        throttle_ms: i32 [1..],
        error: ErrorCode [0..],
        groups: Vec<ListedGroup> [0..],
    }

    ListedGroup {
        group: String [0..],
        protocol_type: String [0..],
        state: String [4..],
        /// `classic` or `consumer`.
        kind: String [5..],
    }

    DeleteGroupsRequest {
        groups: Vec<String> [0..],
    }

    DeleteGroupsResponse {
        throttle_ms: i32 [0..],
        groups: Vec<DeletedGroup> [0..],
    }

    DeletedGroup {
        group: String [0..],
        error: ErrorCode [0..],
    }
}
