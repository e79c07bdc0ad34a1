//! Reads decoded, committed records on any node, by calling the partitions' leaders.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use mainstem_rpc::Call;
use mainstem_rpc::http::{
    Cursor, Identity, OffsetRequest, OffsetResponse, PartitionRecords, ReadRequest, ReadResponse, Record,
};
use mainstem_streams::{LeaderLocation, StreamRef};
use tokio::time::{sleep, timeout};
use wire_kafka::{Batch, ErrorCode, InvalidRecords, NextRecord};

use super::{Fetch, Isolation, Seek, copy_record, decode};
use crate::error::kafka_code;
use crate::scope::Scope;
use crate::service::{Topics, count};
use crate::topic::Topic;

/// Special timestamps of [`Scope::offset`].
pub const END: i64 = -1;
pub const BEGINNING: i64 = -2;

/// Maximum time that a read waits for new records on another node. Such a wait cannot be cancelled, so it is kept short.
const REMOTE_WAIT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay when a partition cannot be watched.
const BACKOFF: Duration = Duration::from_millis(200);
/// Minimum accounted size of each record and header, so that a size limit also bounds their number.
const MIN_ITEM_BYTES: usize = 64;

/// The part of a read that goes to one leader.
struct LeaderRead {
    streams: Vec<StreamRef>,
    indexes: Vec<usize>,
    request: ReadRequest,
}

impl Scope<'_> {
    /// Returns about `max_bytes` of records, and at least one if there is any, with one result per cursor. Earlier cursors go first.
    pub async fn read(&self, cursors: &[Cursor], max_bytes: usize) -> Vec<PartitionRecords> {
        self.read_or_peek(cursors, max_bytes, false).await
    }

    /// Like [`read`](Self::read), but the records do not count as consumed.
    pub async fn peek(&self, cursors: &[Cursor], max_bytes: usize) -> Vec<PartitionRecords> {
        self.read_or_peek(cursors, max_bytes, true).await
    }

    async fn read_or_peek(
        &self,
        cursors: &[Cursor],
        max_bytes: usize,
        is_peek: bool,
    ) -> Vec<PartitionRecords> {
        let (leader_reads, mut results) = self.group_by_leader(cursors);
        let max_bytes = (max_bytes / leader_reads.len().max(1)) as u64;
        let reads = leader_reads
            .into_iter()
            .map(|(node, mut leader_read)| async move {
                leader_read.request.max_bytes = max_bytes;
                leader_read.request.is_peek = is_peek;
                (self.read_at(node, &leader_read).await, leader_read.indexes)
            });
        for (response, indexes) in join_all(reads).await {
            match response {
                Ok(response) => indexes
                    .into_iter()
                    .zip(response.partitions)
                    .for_each(|(index, found)| results[index] = found),
                Err(error) => indexes
                    .into_iter()
                    .for_each(|index| results[index].error = error.0.into()),
            }
        }
        results
    }

    /// Waits until there may be records at one of the cursors. It can return early.
    #[crate::boxed]
    pub async fn wait(&self, cursors: &[Cursor], mut limit: Duration) {
        let (leader_reads, results) = self.group_by_leader(cursors);
        if results.iter().any(|result| result.error != 0) {
            limit = limit.min(BACKOFF);
        }
        if leader_reads.is_empty() {
            return sleep(limit).await;
        }
        let waits = leader_reads.into_iter().map(|(node, mut leader_read)| {
            let wait = if self.store.streams.is_clustered() {
                limit.min(REMOTE_WAIT)
            } else {
                limit
            };
            leader_read.request.wait_ms = u32::try_from(wait.as_millis() + 1).unwrap_or(u32::MAX);
            Box::pin(async move {
                if self.read_at(node, &leader_read).await.is_err() {
                    sleep(BACKOFF).await;
                }
            })
        });
        let _ = timeout(limit, select_all(waits)).await;
    }

    /// The offset of the first record at or after a time, or -1; or [`BEGINNING`] or [`END`].
    #[crate::boxed]
    pub async fn offset(&self, topic: &str, partition: i32, timestamp_ms: i64) -> Result<i64, ErrorCode> {
        let stream = self.partition(self.topic(topic).as_ref(), partition, Topic::may_read)?;
        let request = OffsetRequest {
            identity: Some(self.identity()),
            topic: topic.to_owned(),
            partition,
            timestamp_ms,
        };
        let response = match self.store.streams.cluster().await_leader_location(&stream).await {
            LeaderLocation::Remote(node) => self
                .call(node, &request)
                .await
                .inspect_err(|_| self.forget_leader(&stream, node))
                .inspect(|response| {
                    if response.error != 0 {
                        self.forget_leader(&stream, node);
                    }
                })?,
            LeaderLocation::Local | LeaderLocation::Unknown => self.offset_local(&request).await,
        };
        if response.error == 0 {
            Ok(response.offset)
        } else {
            Err(ErrorCode(response.error as i16))
        }
    }

    /// Groups cursors by leader. Also returns an empty result for each cursor, with an error if it cannot be read.
    fn group_by_leader(&self, cursors: &[Cursor]) -> (BTreeMap<u64, LeaderRead>, Vec<PartitionRecords>) {
        let streams = &self.store.streams;
        let mut leader_reads = BTreeMap::new();
        let mut assign = |index, cursor: &Cursor| {
            let stream = self.partition(
                self.topic(&cursor.topic).as_ref(),
                cursor.partition,
                Topic::may_read,
            )?;
            let node = match streams.cluster().leader_location(&stream) {
                LeaderLocation::Local => streams.cluster().node_id(),
                LeaderLocation::Remote(node) => node,
                LeaderLocation::Unknown => return Err(ErrorCode::LEADER_NOT_AVAILABLE),
            };
            let leader_read = leader_reads.entry(node).or_insert_with(|| LeaderRead {
                streams: Vec::new(),
                indexes: Vec::new(),
                request: ReadRequest {
                    identity: Some(self.identity()),
                    ..ReadRequest::default()
                },
            });
            leader_read.streams.push(stream);
            leader_read.indexes.push(index);
            leader_read.request.cursors.push(cursor.clone());
            Ok(())
        };
        let results = cursors
            .iter()
            .enumerate()
            .map(|(index, cursor)| empty_result(cursor, assign(index, cursor).err().unwrap_or_default()))
            .collect();
        (leader_reads, results)
    }

    fn identity(&self) -> Identity {
        Identity {
            account: self.account().to_owned(),
            user: self.principal.owner().map(str::to_owned),
        }
    }

    fn forget_leader(&self, stream: &StreamRef, node: u64) {
        self.store
            .streams
            .cluster()
            .forget_leader(stream.account(), stream.name(), node);
    }

    async fn call<C: Call>(&self, node: u64, request: &C) -> Result<C::Response, ErrorCode> {
        let streams = &self.store.streams;
        timeout(CALL_TIMEOUT, streams.cluster().call(node, request))
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or(ErrorCode::LEADER_NOT_AVAILABLE)
    }

    async fn read_at(&self, node: u64, leader_read: &LeaderRead) -> Result<ReadResponse, ErrorCode> {
        if node == self.store.streams.cluster().node_id() {
            return Ok(self.read_local(&leader_read.request).await);
        }
        let response = self.call(node, &leader_read.request).await?;
        for (stream, found) in leader_read.streams.iter().zip(&response.partitions) {
            if found.error == i32::from(ErrorCode::NOT_LEADER_OR_FOLLOWER.0) {
                self.forget_leader(stream, node);
            }
        }
        Ok(response)
    }

    /// Whether this node's metadata has the partition. It can be behind a calling node's, for example just after a restart.
    fn knows_partition(&self, topic: &str, partition: i32) -> bool {
        self.topic(topic).is_some_and(|topic| {
            topic
                .partition(&self.store.streams, self.account(), partition)
                .is_some()
        })
    }

    async fn offset_local(&self, request: &OffsetRequest) -> OffsetResponse {
        let seek = match request.timestamp_ms {
            END => Seek::Latest,
            BEGINNING => Seek::Earliest,
            timestamp_ms => Seek::Timestamp(timestamp_ms),
        };
        match self
            .find_offset(
                self.topic(&request.topic).as_ref(),
                request.partition,
                seek,
                Isolation::ReadCommitted,
            )
            .await
        {
            Ok((offset, _)) => OffsetResponse { error: 0, offset },
            Err(error) => OffsetResponse {
                error: error.0.into(),
                offset: -1,
            },
        }
    }

    async fn read_local(&self, request: &ReadRequest) -> ReadResponse {
        let mut response = ReadResponse::default();
        if request.wait_ms > 0 && !request.cursors.is_empty() {
            let waits: Vec<_> = request
                .cursors
                .iter()
                .map(|cursor| Box::pin(self.watch(cursor)))
                .collect();
            if let Ok((None, ..)) =
                timeout(Duration::from_millis(request.wait_ms.into()), select_all(waits)).await
            {
                sleep(BACKOFF).await;
            }
            return response;
        }
        let mut budget = (request.max_bytes as usize).max(1);
        for cursor in &request.cursors {
            if budget == 0 {
                break;
            }
            let found = self
                .read_one(cursor, &mut budget)
                .await
                .unwrap_or_else(|error| empty_result(cursor, error));
            if !request.is_peek && !found.records.is_empty() {
                self.principal
                    .account()
                    .topics
                    .count_consumed(&cursor.topic, found.records.len() as u64);
                let streams = &self.store.streams;
                let topic = self.topic(&cursor.topic);
                if let Some(stream) =
                    topic.and_then(|topic| topic.partition(streams, self.account(), cursor.partition))
                {
                    streams.count_read(stream.id(), found.records.len() as u64);
                }
            }
            response.partitions.push(found);
        }
        response
    }

    async fn watch(&self, cursor: &Cursor) -> Option<()> {
        let topic = self.topic(&cursor.topic);
        let (stream, _) = self.led_partition(topic.as_ref(), cursor.partition).ok()?;
        let mut growth = self
            .store
            .streams
            .reads()
            .watch_growth(stream.account(), stream.name())
            .ok()?;
        let (_, ends) = self.led_partition(topic.as_ref(), cursor.partition).ok()?;
        if ends.stable_seq as i64 <= cursor.offset {
            growth.wait_for_seq(ends.last_seq + 1).await;
        }
        Some(())
    }

    async fn read_one(&self, cursor: &Cursor, budget: &mut usize) -> Result<PartitionRecords, ErrorCode> {
        let topic = self.topic(&cursor.topic);
        let mut fetch = Fetch::new(Some(*budget), Isolation::ReadCommitted);
        let batches = fetch
            .read_partition(self, topic.as_ref(), cursor.partition, cursor.offset, *budget)
            .await?
            .records
            .concat();
        let mut found = empty_result(cursor, ErrorCode::NONE);
        let mut rest = &batches[..];
        while *budget > 0
            && let Ok((batch, after)) = Batch::read(rest)
        {
            let from = found.next_offset;
            let max_bytes = *budget;
            rest = after;
            found.next_offset = from.max(batch.base_offset() + i64::from(batch.last_offset_delta()) + 1);
            if batch.is_control() {
                continue;
            }
            let decoded = decode::decode_bounded(&self.store.streams, batch.bytes(), move |data, limit| {
                unpack(data, limit, from, max_bytes)
            })
            .await;
            let decoded = decoded
                .map_err(|error| kafka_code(&error))?
                .unwrap_or_else(|_| Decoded {
                    unreadable: batch.count() as u64,
                    ..Decoded::default()
                });
            if decoded.unreadable > 0 {
                count(&self.store.counts.unreadable, decoded.unreadable);
                tracing::warn!(
                    topic = cursor.topic,
                    partition = cursor.partition,
                    offset = from,
                    "skipping records that cannot be decoded"
                );
            }
            *budget = budget.saturating_sub(decoded.bytes);
            if let Some(last) = decoded.records.last().filter(|_| *budget == 0) {
                found.next_offset = last.offset + 1;
            }
            found.records.extend(decoded.records);
        }
        Ok(found)
    }
}

fn empty_result(cursor: &Cursor, error: ErrorCode) -> PartitionRecords {
    PartitionRecords {
        error: error.0.into(),
        records: Vec::new(),
        next_offset: cursor.offset,
    }
}

#[derive(Default)]
struct Decoded {
    records: Vec<Record>,
    bytes: usize,
    unreadable: u64,
}

/// The records from an offset on, up to the one that reaches `max_bytes`.
fn unpack(data: &[u8], limit: usize, from: i64, max_bytes: usize) -> Result<Decoded, InvalidRecords> {
    let (batch, _) = Batch::read(data)?;
    let mut decoded = Decoded::default();
    let size =
        |key: &[u8], value: Option<&[u8]>| MIN_ITEM_BYTES.max(key.len() + value.map_or(0, <[u8]>::len));
    decode::read(data, limit, &mut |number, seen| {
        let offset = batch.base_offset() + i64::from(number);
        match seen {
            _ if offset < from => {}
            NextRecord::TooLarge => decoded.unreadable += 1,
            NextRecord::Record(record) => {
                decoded.bytes += size(record.key.unwrap_or_default(), record.value);
                decoded.bytes += record
                    .headers()
                    .map(|header| size(header.name, header.value))
                    .sum::<usize>();
                decoded
                    .records
                    .push(copy_record(offset, batch.timestamp_ms(&record), &record));
            }
        }
        if decoded.bytes < max_bytes {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(decoded)
}

pub(crate) async fn serve_read(store: Arc<Topics>, request: ReadRequest) -> Option<ReadResponse> {
    let principal = store.routes.principal(request.identity.as_ref()?)?;
    let scope = store.scope(&principal);
    if !request
        .cursors
        .iter()
        .all(|cursor| scope.knows_partition(&cursor.topic, cursor.partition))
    {
        store.streams.cluster().refresh().await.ok()?;
    }
    Some(scope.read_local(&request).await)
}

pub(crate) async fn serve_offset(store: Arc<Topics>, request: OffsetRequest) -> Option<OffsetResponse> {
    let principal = store.routes.principal(request.identity.as_ref()?)?;
    let scope = store.scope(&principal);
    if !scope.knows_partition(&request.topic, request.partition) {
        store.streams.cluster().refresh().await.ok()?;
    }
    Some(scope.offset_local(&request).await)
}
