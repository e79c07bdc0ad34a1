//! Reads committed records without copying them, for callers that examine many and keep few.

use std::ops::ControlFlow;

use bytes::Bytes;
use mainstem_rpc::http::{Record, RecordHeader};
use wire_kafka::{Batch, ErrorCode, NextRecord};

use super::{Fetch, Isolation, decode};
use crate::scope::Scope;

/// Consecutive batches of a partition, still encoded.
pub struct Batches {
    data: Vec<u8>,
    from: i64,
}

/// Receives a record with its offset and its timestamp in milliseconds.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(i64, i64, &wire_kafka::Record<'_>) -> ControlFlow<()>;

impl Scope<'_> {
    /// Reads about `max_bytes` from a partition that this node leads. The records do not count as consumed.
    #[crate::boxed]
    pub async fn peek_batches(
        &self,
        topic: &str,
        partition: i32,
        from: i64,
        max_bytes: usize,
    ) -> Result<Batches, ErrorCode> {
        let topic = self.topic(topic);
        let mut fetch = Fetch::new(Some(max_bytes), Isolation::ReadCommitted);
        let fetched = fetch
            .read_partition(self, topic.as_ref(), partition, from, max_bytes)
            .await?;
        Ok(Batches {
            data: fetched.records.concat(),
            from,
        })
    }
}

impl Batches {
    /// The offset after these batches, where the next read starts.
    pub fn next_offset(&self) -> i64 {
        let ends = self
            .iter()
            .map(|batch| batch.base_offset() + i64::from(batch.last_offset_delta()) + 1);
        ends.fold(self.from, i64::max)
    }

    /// Visits the records, and returns the number of unreadable ones. It decompresses, so it must not run on an async task.
    pub fn visit(&self, each: RecordVisitor<'_>) -> u64 {
        let mut unreadable = 0;
        let mut flow = ControlFlow::Continue(());
        for batch in self.iter().filter(|batch| !batch.is_control()) {
            let mut unread = u64::try_from(batch.count()).unwrap_or(0);
            let read = decode::read(batch.bytes(), decode::MAX_STORED_BYTES, &mut |number, seen| {
                let offset = batch.base_offset() + i64::from(number);
                unread = unread.saturating_sub(1);
                match seen {
                    _ if offset < self.from => {}
                    NextRecord::TooLarge => unreadable += 1,
                    NextRecord::Record(record) => flow = each(offset, batch.timestamp_ms(&record), &record),
                }
                flow
            });
            if read.is_err() {
                unreadable += unread;
            }
            if flow.is_break() {
                break;
            }
        }
        unreadable
    }

    fn iter(&self) -> impl Iterator<Item = Batch<'_>> {
        let mut rest = &self.data[..];
        std::iter::from_fn(move || {
            let (batch, after) = Batch::read(rest).ok()?;
            rest = after;
            Some(batch)
        })
    }
}

/// Copies a record out of its batch.
pub fn copy_record(offset: i64, timestamp_ms: i64, record: &wire_kafka::Record<'_>) -> Record {
    let headers = record.headers().map(|header| RecordHeader {
        name: Bytes::copy_from_slice(header.name),
        value: header.value.map(Bytes::copy_from_slice),
    });
    Record {
        offset,
        timestamp_ms,
        key: record.key.map(Bytes::copy_from_slice),
        value: record.value.map(Bytes::copy_from_slice),
        headers: headers.collect(),
    }
}
