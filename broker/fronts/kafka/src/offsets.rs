//! Where partitions begin and end, what came at a time, and how they begin later.

use mainstem_streams::PurgeOptions;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, EpochEnd, EpochEndsTopic, EpochPartition,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListedOffset, ListedOffsetsTopic,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TrimmedPartition, TrimmedPartitionResult,
    TrimmedTopicResult,
};

use crate::desk::Desk;
use crate::error::code;
use crate::fetch::visible;
use crate::manage::{Doing, may};
use crate::messages::offset_of;
use crate::times::Times;
use crate::topics::Topic;

const END: i64 = -1;
const BEGINNING: i64 = -2;
const NEWEST: i64 = -3;
const LOCAL_BEGINNING: i64 = -4;

/// Where records are removed: every one that is there.
const ALL: i64 = -1;

pub(crate) async fn answer(desk: &Desk<'_>, request: &ListOffsetsRequest) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for of_topic in &request.topics {
        let topic = desk.topic(&of_topic.name);
        let mut partitions = Vec::with_capacity(of_topic.partitions.len());
        for wanted in &of_topic.partitions {
            let found = find(desk, topic.as_ref(), wanted, request.isolation_level).await;
            let (error, (offset, timestamp_ms)) = match found {
                Ok(found) => (ErrorCode::NONE, found),
                Err(error) => (error, (-1, -1)),
            };
            partitions.push(ListedOffset {
                partition: wanted.partition,
                error,
                timestamp_ms,
                offset,
                ..ListedOffset::default()
            });
        }
        topics.push(ListedOffsetsTopic {
            name: of_topic.name.clone(),
            partitions,
        });
    }
    ListOffsetsResponse {
        throttle_ms: 0,
        topics,
    }
}

/// Removes the first records of partitions.
pub(crate) async fn trim(desk: &Desk<'_>, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for of_topic in request.topics {
        let topic = desk.topic(&of_topic.name);
        let mut partitions = Vec::with_capacity(of_topic.partitions.len());
        for wanted in &of_topic.partitions {
            let trimmed = trim_one(desk, topic.as_ref(), wanted).await;
            partitions.push(TrimmedPartitionResult {
                partition: wanted.partition,
                low_watermark: *trimmed.as_ref().unwrap_or(&-1),
                error: trimmed.err().unwrap_or_default(),
            });
        }
        topics.push(TrimmedTopicResult {
            name: of_topic.name,
            partitions,
        });
    }
    DeleteRecordsResponse {
        throttle_ms: 0,
        topics,
    }
}

/// The first offset that is left.
async fn trim_one(
    desk: &Desk<'_>,
    topic: Option<&Topic>,
    wanted: &TrimmedPartition,
) -> Result<i64, ErrorCode> {
    let (stream, ends) = desk.caught_up(topic, wanted.partition).await?;
    let (first, last, streams) = (ends.start_seq, ends.last_seq, &desk.store.streams);
    if !may(desk.client, Doing::Purge, stream.name()) {
        return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    }
    // The sequence of the last record that goes.
    let up_to = match wanted.offset {
        ALL => last,
        offset => u64::try_from(offset).map_err(|_| ErrorCode::OFFSET_OUT_OF_RANGE)?,
    };
    if up_to > last {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    if up_to < first {
        return Ok(offset_of(first));
    }
    let purge = PurgeOptions {
        below_seq: up_to + 1,
        ..PurgeOptions::default()
    };
    let purged = streams.purge(stream.account(), stream.name(), purge).await;
    purged.map_err(|error| code(&error))?;
    // Where another node leads by now, this one's replica may not know yet.
    let ends = streams.ends(stream.account(), stream.name());
    ends.map(|ends| offset_of(ends.start_seq.max(up_to + 1)))
        .map_err(|error| code(&error))
}

/// An offset, and the time of its record, if that was asked for. -1: there is none.
async fn find(
    desk: &Desk<'_>,
    topic: Option<&Topic>,
    wanted: &ListOffsetsPartition,
    isolation_level: i8,
) -> Result<(i64, i64), ErrorCode> {
    let (stream, ends) = desk.caught_up(topic, wanted.partition).await?;
    let last = visible(&ends, isolation_level);
    let times = || {
        Times::new(
            &desk.store.streams,
            &stream,
            topic.is_some_and(Topic::is_own),
            last,
        )
        .map_err(|error| code(&error))
    };
    let found = match wanted.timestamp_ms {
        END => Ok(Some((last + 1, -1))),
        BEGINNING | LOCAL_BEGINNING => Ok(Some((ends.start_seq, -1))),
        NEWEST => times()?.newest().await,
        0.. => times()?.first_since(wanted.timestamp_ms).await,
        _ => return Err(ErrorCode::UNSUPPORTED_VERSION),
    };
    let found = found.map_err(|error| code(&error))?;
    Ok(found.map_or((-1, -1), |(seq, timestamp_ms)| (offset_of(seq), timestamp_ms)))
}

/// No leader ever takes a record back: whatever epoch a client knows goes on to the end.
pub(crate) async fn of_epochs(
    desk: &Desk<'_>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::new();
    for of_topic in request.topics {
        let (topic, mut partitions) = (desk.topic(&of_topic.name), Vec::new());
        for EpochPartition { partition, epoch, .. } in of_topic.partitions {
            let (error, offset) = match desk.caught_up(topic.as_ref(), partition).await {
                Ok((_, ends)) => (ErrorCode::NONE, offset_of(ends.last_seq + 1)),
                Err(error) => (error, -1),
            };
            partitions.push(EpochEnd {
                error,
                partition,
                epoch,
                offset,
            });
        }
        topics.push(EpochEndsTopic {
            name: of_topic.name,
            partitions,
        });
    }
    OffsetForLeaderEpochResponse {
        throttle_ms: 0,
        topics,
    }
}
