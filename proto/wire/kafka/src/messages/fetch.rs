//! Fetching: records go out as they stand in the log, between pieces of the answer that are written here.

use bytes::{Bytes, BytesMut};

use super::messages;
use crate::api::Api;
use crate::codec::{Value, Writer};
use crate::error::ErrorCode;
use crate::frame;

messages! {
    FetchRequest {
        replica_id: i32 [0..],
        /// How long an answer may wait for `min_bytes`.
        max_wait_ms: i32 [0..],
        min_bytes: i32 [0..],
        max_bytes: i32 [3..] or i32::MAX,
        /// 1: only what is committed.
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

/// What was found of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedTopic {
    pub name: String,
    pub partitions: Vec<FetchedPartition>,
}

/// What was found of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedPartition {
    pub partition: i32,
    pub error: ErrorCode,
    /// Where the next record will stand.
    pub high_watermark: i64,
    /// Where the first record of an open transaction stands, or else the same.
    pub last_stable: i64,
    pub log_start: i64,
    /// Batches, or pieces of them, in order.
    pub records: Vec<Bytes>,
}

/// The answer to a fetch: pieces that go out one after the other. It names no aborted transactions: their records are gone.
pub fn fetch_answer(version: i16, correlation_id: i32, topics: &[FetchedTopic]) -> Vec<Bytes> {
    let (mut pieces, mut out) = (Vec::new(), Vec::new());
    let writer = &mut frame::begin(&mut out, (&Api::FETCH, version), correlation_id);
    // It is not held back, there was no error, and we remember no session.
    0_i32.write(writer);
    if version >= 7 {
        ErrorCode::NONE.write(writer);
        0_i32.write(writer);
    }
    writer.list(Some(topics), |writer, topic| {
        writer.text(Some(&topic.name));
        writer.list(Some(&topic.partitions), |writer, partition| {
            write_partition(writer, partition, &mut pieces);
        });
        writer.end();
    });
    writer.end();
    let length = out.len() + pieces.iter().map(Bytes::len).sum::<usize>();
    if let Some(first) = pieces.first_mut() {
        let mut start = BytesMut::from(std::mem::take(first));
        let more = length - start.len();
        frame::set_length(&mut start, more);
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
    // Transactions that were given up, and another replica to read from.
    writer.list::<()>(Some(&[]), |_, ()| ());
    if writer.version >= 11 {
        (-1_i32).write(writer);
    }
    writer.bytes_of(Some(partition.records.iter().map(Bytes::len).sum()));
    if !partition.records.is_empty() {
        pieces.push(std::mem::take(writer.out).into());
        pieces.extend(partition.records.iter().cloned());
    }
    writer.end();
}
