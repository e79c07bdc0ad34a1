//! Transaction messages: producers' requests to their coordinator, and administrative queries.

use super::{CommittedTopic, OffsetsTopic, messages};
use crate::error::ErrorCode;

messages! {
    AddPartitionsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<OffsetsTopic> [0..],
    }

    AddPartitionsToTxnResponse {
        throttle_ms: i32 [0..],
        topics: Vec<CommittedTopic> [0..],
    }

    AddOffsetsToTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        group: String [0..],
    }

    AddOffsetsToTxnResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
    }

    EndTxnRequest {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        commits: bool [0..],
    }

    EndTxnResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        /// The producer ID and epoch to use for the next transaction.
        producer_id: i64 [5..] or -1,
        producer_epoch: i16 [5..] or -1,
    }

    TxnOffsetCommitRequest {
        transactional_id: String [0..],
        group: String [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        generation: i32 [3..] or -1,
        member: String [3..],
        instance: Option<String> [3..],
        topics: Vec<TxnCommitTopic> [0..],
    }

    TxnCommitTopic {
        name: String [0..],
        partitions: Vec<TxnCommitPartition> [0..],
    }

    TxnCommitPartition {
        partition: i32 [0..],
        offset: i64 [0..],
        leader_epoch: i32 [2..] or -1,
        metadata: Option<String> [0..],
    }

    TxnOffsetCommitResponse {
        throttle_ms: i32 [0..],
        topics: Vec<CommittedTopic> [0..],
    }

    WriteTxnMarkersRequest {
        markers: Vec<TxnMarker> [0..],
    }

    TxnMarker {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        commits: bool [0..],
        topics: Vec<OffsetsTopic> [0..],
        coordinator_epoch: i32 [0..],
    }

    WriteTxnMarkersResponse {
        markers: Vec<WrittenMarker> [0..],
    }

    WrittenMarker {
        producer_id: i64 [0..],
        topics: Vec<CommittedTopic> [0..],
    }

    DescribeProducersRequest {
        topics: Vec<OffsetsTopic> [0..],
    }

    DescribeProducersResponse {
        throttle_ms: i32 [0..],
        topics: Vec<ProducersTopic> [0..],
    }

    ProducersTopic {
        name: String [0..],
        partitions: Vec<ProducersPartition> [0..],
    }

    ProducersPartition {
        partition: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        producers: Vec<DescribedProducer> [0..],
    }

    DescribedProducer {
        producer_id: i64 [0..],
        producer_epoch: i32 [0..],
        last_sequence: i32 [0..],
        last_timestamp_ms: i64 [0..],
        coordinator_epoch: i32 [0..],
        /// First offset of the producer's open transaction; -1 if it has none.
        open_offset: i64 [0..],
    }

    DescribeTransactionsRequest {
        transactional_ids: Vec<String> [0..],
    }

    DescribeTransactionsResponse {
        throttle_ms: i32 [0..],
        transactions: Vec<DescribedTransaction> [0..],
    }

    DescribedTransaction {
        error: ErrorCode [0..],
        transactional_id: String [0..],
        state: String [0..],
        timeout_ms: i32 [0..],
        begun_ms: i64 [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        topics: Vec<OffsetsTopic> [0..],
    }

    ListTransactionsRequest {
        /// Empty selects all states.
        states: Vec<String> [0..],
        producer_ids: Vec<i64> [0..],
        /// Selects only transactions that have been open for longer than this.
        longer_than_ms: i64 [1..] or -1,
    }

    ListTransactionsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        unknown_states: Vec<String> [0..],
        transactions: Vec<ListedTransaction> [0..],
    }

    ListedTransaction {
        transactional_id: String [0..],
        producer_id: i64 [0..],
        state: String [0..],
    }
}
