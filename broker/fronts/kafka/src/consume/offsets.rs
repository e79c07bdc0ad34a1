//! ListOffsets, DeleteRecords and OffsetForLeaderEpoch.

use mainstem_topics::Topic;
use mainstem_topics::records::{Isolation, Seek};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
    EpochEnd, EpochEndsTopic, EpochPartition, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse,
    ListedOffset, ListedOffsetsTopic, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};

use crate::connection::Context;
use crate::consume::fetch::isolation;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;

/// The DeleteRecords offset that means all records.
const ALL_RECORDS: i64 = -1;

pub(crate) async fn list_offsets(context: &Context<'_>, request: &ListOffsetsRequest) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for requested_topic in &request.topics {
        let topic = context.topic(&requested_topic.name);
        let mut partitions = Vec::with_capacity(requested_topic.partitions.len());
        for wanted in &requested_topic.partitions {
            let found = resolve_offset(context, topic.as_ref(), wanted, request.isolation_level).await;
            let (error, (offset, timestamp_ms, leader_epoch)) = match found {
                Ok(found) => (ErrorCode::NONE, found),
                Err(error) => (error, (-1, -1, -1)),
            };
            partitions.push(ListedOffset {
                partition: wanted.partition,
                error,
                timestamp_ms,
                offset,
                leader_epoch,
            });
        }
        topics.push(ListedOffsetsTopic {
            name: requested_topic.name.clone(),
            partitions,
        });
    }
    ListOffsetsResponse {
        throttle_ms: 0,
        topics,
    }
}

/// Handles DeleteRecords, which removes a prefix of each partition.
pub(crate) async fn delete_records(
    context: &Context<'_>,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for requested_topic in request.topics {
        let topic = context.topic(&requested_topic.name);
        let mut partitions = Vec::with_capacity(requested_topic.partitions.len());
        for wanted in &requested_topic.partitions {
            let trimmed = context
                .delete_records(
                    topic.as_ref(),
                    wanted.partition,
                    (wanted.offset != ALL_RECORDS).then_some(wanted.offset),
                )
                .await;
            partitions.push(DeleteRecordsPartitionResult {
                partition: wanted.partition,
                low_watermark: *trimmed.as_ref().unwrap_or(&-1),
                error: trimmed.err().unwrap_or_default(),
            });
        }
        topics.push(DeleteRecordsTopicResult {
            name: requested_topic.name,
            partitions,
        });
    }
    DeleteRecordsResponse {
        throttle_ms: 0,
        topics,
    }
}

/// Returns the requested offset, its record's timestamp (for lookups by time) and its leader epoch. Absent values are -1.
async fn resolve_offset(
    context: &Context<'_>,
    topic: Option<&Topic>,
    wanted: &ListOffsetsPartition,
    isolation_level: i8,
) -> Result<(i64, i64, i32), ErrorCode> {
    context.check_epoch(topic, wanted.partition, wanted.leader_epoch)?;
    let seek = match wanted.timestamp_ms {
        LATEST => Seek::Latest,
        EARLIEST => Seek::Earliest,
        EARLIEST_LOCAL => Seek::EarliestLocal,
        MAX_TIMESTAMP => Seek::MaxTimestamp,
        0.. => Seek::Timestamp(wanted.timestamp_ms),
        _ => return Err(ErrorCode::UNSUPPORTED_VERSION),
    };
    let (offset, timestamp_ms) = context
        .find_offset(topic, wanted.partition, seek, isolation(isolation_level))
        .await?;
    Ok((
        offset,
        timestamp_ms,
        context.epochs(topic, wanted.partition)?.at_offset(offset),
    ))
}

async fn end_of_epoch(
    context: &Context<'_>,
    topic: Option<&Topic>,
    wanted: &EpochPartition,
) -> Result<(i32, i64), ErrorCode> {
    context.check_epoch(topic, wanted.partition, wanted.current_epoch)?;
    // Look up the latest offset first, which waits until a new leader has applied all records that the client may have seen.
    context
        .find_offset(topic, wanted.partition, Seek::Latest, Isolation::ReadUncommitted)
        .await?;
    Ok(context.epochs(topic, wanted.partition)?.end_of(wanted.epoch))
}

pub(crate) async fn offset_for_leader_epoch(
    context: &Context<'_>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::new();
    for requested_topic in request.topics {
        let topic = context.topic(&requested_topic.name);
        let mut partitions = Vec::new();
        for wanted in requested_topic.partitions {
            let found = end_of_epoch(context, topic.as_ref(), &wanted).await;
            let (epoch, offset) = found.unwrap_or((-1, -1));
            partitions.push(EpochEnd {
                error: found.err().unwrap_or_default(),
                partition: wanted.partition,
                epoch,
                offset,
            });
        }
        topics.push(EpochEndsTopic {
            name: requested_topic.name,
            partitions,
        });
    }
    OffsetForLeaderEpochResponse {
        throttle_ms: 0,
        topics,
    }
}
