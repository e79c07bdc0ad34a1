//! Kafka consumers.

use std::ops::Range;

use anyhow::Result;
use wire_kafka::messages::{FetchPartition, FetchRequest, FetchTopic};
use wire_kafka::{Batch, ErrorCode, Malformed, Reader, Value};

use crate::address::Address;
use crate::counters::RunCounters;
use crate::kafka::client::{Client, FETCH, check_error_code};

/// The fetch limits are the defaults of Kafka's consumer.
const MAX_PARTITION_BYTES: i32 = 1 << 20;
const MAX_FETCH_BYTES: i32 = 50 << 20;
const MAX_WAIT_MS: i32 = 500;

/// Reads `count` records from the start of a partition, passing each fetched offset range to `on_fetched`.
pub fn read(
    address: &Address,
    (topic, partition): (&str, usize),
    count: u64,
    counters: &RunCounters,
    mut on_fetched: impl FnMut(Range<u64>),
) -> Result<u64> {
    let mut client = Client::open(address)?;
    let mut offset = 0;
    while offset < count && !counters.is_aborted() {
        let next = fetch(&mut client, (topic, partition), offset)?;
        counters.add_delivered(next.abs_diff(offset));
        on_fetched(offset..next);
        offset = next;
    }
    Ok(offset)
}

/// Fetches once, and returns the next offset.
pub fn fetch(client: &mut Client, (topic, partition): (&str, usize), offset: u64) -> Result<u64> {
    let wanted = FetchPartition {
        partition: i32::try_from(partition)?,
        offset: i64::try_from(offset)?,
        max_bytes: MAX_PARTITION_BYTES,
        ..FetchPartition::default()
    };
    let topic = FetchTopic {
        name: topic.to_owned(),
        partitions: vec![wanted],
    };
    let request = FetchRequest {
        replica_id: -1,
        max_wait_ms: MAX_WAIT_MS,
        min_bytes: 1,
        max_bytes: MAX_FETCH_BYTES,
        topics: vec![topic],
        ..FetchRequest::default()
    };
    let FetchSummary {
        error,
        next_offset: next,
    } = client.call(FETCH, &request)?;
    check_error_code("fetching", error)?;
    Ok(next.map_or(offset, i64::unsigned_abs))
}

/// The relevant parts of a single-partition Fetch response.
struct FetchSummary {
    error: ErrorCode,
    /// The offset after the last batch; `None` if there was no batch.
    next_offset: Option<i64>,
}

impl Value for FetchSummary {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let _throttled_ms = i32::read(reader)?;
        let error = ErrorCode::read(reader)?;
        let _session = i32::read(reader)?;
        let mut summary = Self {
            error,
            next_offset: None,
        };
        reader.list(|reader| {
            reader.string()?;
            reader.list(|reader| {
                i32::read(reader)?;
                let error = ErrorCode::read(reader)?;
                if !error.is_none() {
                    summary.error = error;
                }
                // Skip the high watermark, last stable offset, log start offset, aborted transactions and preferred read
                // replica.
                reader.take(3 * size_of::<i64>())?;
                reader.list(|reader| reader.take(2 * size_of::<i64>()).map(drop))?;
                i32::read(reader)?;
                let mut records = reader.bytes()?.unwrap_or_default();
                // The last batch may be truncated.
                while let Ok((batch, rest)) = Batch::read(records) {
                    summary.next_offset =
                        Some(batch.base_offset() + i64::from(batch.last_offset_delta()) + 1);
                    records = rest;
                }
                Ok(())
            })?;
            Ok(())
        })?;
        Ok(summary)
    }

    fn write(&self, _writer: &mut wire_kafka::Writer<'_>) {}
}
