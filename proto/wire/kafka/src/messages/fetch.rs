//! Fetch requests and responses. Stored batches are sent without copying, interleaved with the encoded parts of the response.

use bytes::{Bytes, BytesMut};

use super::messages;
use crate::api::Api;
use crate::codec::{Value, Writer};
use crate::error::ErrorCode;
use crate::frame;

messages! {
    FetchRequest {
        replica_id: i32 [0..],
        /// Maximum time to wait for `min_bytes`.
        max_wait_ms: i32 [0..],
        min_bytes: i32 [0..],
        max_bytes: i32 [3..] or i32::MAX,
        /// 0: read uncommitted, 1: read committed.
        isolation_level: i8 [4..],
        session_id: i32 [7..],
        session_epoch: i32 [7..] or -1,
        topics: Vec<FetchTopic> [0..],
        forgotten: Vec<ForgottenTopic> [7..],
        rack: String [11..],
    }

    FetchTopic {
        name: String [0..],
        partitions: Vec<FetchPartition> [0..],
    }

    FetchPartition {
        partition: i32 [0..],
        leader_epoch: i32 [9..] or -1,
        offset: i64 [0..],
        last_fetched_epoch: i32 [12..] or -1,
        log_start: i64 [5..] or -1,
        max_bytes: i32 [0..],
    }

    ForgottenTopic {
        name: String [7..],
        partitions: Vec<i32> [7..],
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchResponse {
    pub throttle_ms: i32,
    /// An error of the fetch session.
    pub error: ErrorCode,
    /// 0 without a session.
    pub session_id: i32,
    pub topics: Vec<FetchedTopic>,
}

/// Fetch result for one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedTopic {
    pub name: String,
    pub partitions: Vec<FetchedPartition>,
}

/// Fetch result for one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedPartition {
    pub partition: i32,
    pub error: ErrorCode,
    /// The offset that the next record will get.
    pub high_watermark: i64,
    /// First offset of the oldest open transaction, or the high watermark if there is none.
    pub last_stable: i64,
    pub log_start: i64,
    /// Record batches in order; a batch may span several buffers.
    pub records: Vec<Bytes>,
}

/// Encodes a Fetch response as buffers to send in order. It lists no aborted transactions, because their records have been
/// removed.
pub fn encode_fetch_response(version: i16, correlation_id: i32, response: &FetchResponse) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let mut out = Vec::new();
    let writer = &mut frame::begin_response(&mut out, (&Api::FETCH, version), correlation_id);
    response.throttle_ms.write(writer);
    if version >= 7 {
        response.error.write(writer);
        response.session_id.write(writer);
    }
    writer.list(Some(&response.topics), |writer, topic| {
        writer.string(Some(&topic.name));
        writer.list(Some(&topic.partitions), |writer, partition| {
            write_partition(writer, partition, &mut pieces);
        });
        writer.end();
    });
    writer.end();
    let length = out.len() + pieces.iter().map(Bytes::len).sum::<usize>();
    if let Some(first) = pieces.first_mut() {
        let mut start = BytesMut::from(std::mem::take(first));
        let extra_bytes = length - start.len();
        frame::set_length(&mut start, extra_bytes);
        *first = start.freeze();
    } else {
        frame::set_length(&mut out, 0);
    }
    pieces.push(out.into());
    pieces
}

fn write_partition(writer: &mut Writer<'_>, partition: &FetchedPartition, pieces: &mut Vec<Bytes>) {
    partition.partition.write(writer);
    partition.error.write(writer);
    partition.high_watermark.write(writer);
    partition.last_stable.write(writer);
    if writer.version >= 5 {
        partition.log_start.write(writer);
    }
    // No aborted transactions and no preferred read replica.
    writer.list::<()>(Some(&[]), |_, ()| ());
    if writer.version >= 11 {
        (-1_i32).write(writer);
    }
    writer.bytes_length(Some(partition.records.iter().map(Bytes::len).sum()));
    if !partition.records.is_empty() {
        pieces.push(std::mem::take(writer.out).into());
        pieces.extend(partition.records.iter().cloned());
    }
    writer.end();
}
