//! Fetch, with long polling.

use std::time::Duration;

use futures_util::future::select_all;
use mainstem_streams::{GrowthWatch, StreamRef};
use mainstem_topics::count;
use mainstem_topics::records::{Fetch, Isolation, ReadAhead};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire_kafka::messages::{FetchRequest, FetchedPartition, FetchedTopic};

use crate::connection::{Context, dedup};

const MAX_WAIT_MS: i32 = 300_000;
/// Response size limit when the request budget cannot cover a full-size response.
const LOW_MEMORY_FETCH_BYTES: usize = 1 << 20;
/// Retry delay when the request budget cannot cover even a reduced response.
const BACKOFF: Duration = Duration::from_millis(50);

pub(crate) fn isolation(level: i8) -> Isolation {
    if level == 1 {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    }
}

/// Handles Fetch: waits until there is enough data, an error, or the request's deadline.
pub(crate) async fn respond(
    context: &Context<'_>,
    mut request: FetchRequest,
    received: Instant,
) -> (Vec<FetchedTopic>, Option<ReadAhead>) {
    dedup::retain_unique_partitions(
        request
            .topics
            .iter_mut()
            .map(|topic| (&topic.name, &mut topic.partitions)),
        |entry| entry.partition,
    );
    let client = context.client;
    let deadline = received + Duration::from_millis(request.max_wait_ms.clamp(0, MAX_WAIT_MS) as u64);
    let max_bytes = client
        .front
        .config
        .load()
        .max_fetch_bytes
        .min(request.max_bytes.max(0) as usize);
    let mut watches: Vec<GrowthWatch> = Vec::new();
    loop {
        // Reserve at least `LOW_MEMORY_FETCH_BYTES`, because the first batch can exceed a small `max_bytes`.
        let reserved = [max_bytes.max(LOW_MEMORY_FETCH_BYTES), LOW_MEMORY_FETCH_BYTES]
            .into_iter()
            .find(|bytes| client.memory.reserve(*bytes));
        let mut fetch = Fetch::new(
            reserved.map(|bytes| bytes.min(max_bytes)),
            isolation(request.isolation_level),
        );
        let topics = read(context, &request, &mut fetch).await;
        let has_error = topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .any(|entry| !entry.error.is_none());
        let is_full = fetch.bytes > 0 && (fetch.is_full || fetch.bytes >= max_bytes);
        if fetch.bytes as i64 >= i64::from(request.min_bytes)
            || is_full
            || has_error
            || Instant::now() >= deadline
        {
            count(&client.front.counts.bytes_out, fetch.bytes as u64);
            for (topic, records) in &fetch.consumed {
                context
                    .principal()
                    .account()
                    .topics
                    .count_consumed(topic, *records);
                client
                    .registration
                    .count_traffic(|traffic| traffic.out_msgs += records);
            }
            return (topics, fetch.read_ahead);
        }
        drop(topics);
        client.memory.reserve(0);
        if reserved.is_none() {
            sleep_until(deadline.min(Instant::now() + BACKOFF)).await;
        } else if fetch.ends.is_empty() {
            sleep_until(deadline).await;
        } else if watches.is_empty() {
            let watch_stream = |(stream, _): &(StreamRef, u64)| {
                context
                    .streams
                    .watch_growth(context.account(), stream.name())
                    .ok()
            };
            watches = fetch.ends.iter().filter_map(watch_stream).collect();
            if watches.len() < fetch.ends.len() {
                // A partition was deleted or moved in the meantime. The next read reports it.
                watches.clear();
            }
            // Read again without waiting, to catch records that arrived before the watches were set up.
        } else {
            let grown = watches.iter_mut().zip(&fetch.ends);
            let grown = grown.map(|(watch, (_, end))| Box::pin(watch.wait_for_seq(end + 1)));
            // Read again after either new data or the timeout.
            let _ = timeout_at(deadline, select_all(grown)).await;
        }
    }
}

async fn read(context: &Context<'_>, request: &FetchRequest, fetch: &mut Fetch) -> Vec<FetchedTopic> {
    let mut topics = Vec::with_capacity(request.topics.len());
    for requested in &request.topics {
        let topic = context.topic(&requested.name);
        let mut partitions = Vec::with_capacity(requested.partitions.len());
        for entry in &requested.partitions {
            let found = match context.check_epoch(topic.as_ref(), entry.partition, entry.leader_epoch) {
                Ok(()) => {
                    fetch
                        .read_partition(
                            context,
                            topic.as_ref(),
                            entry.partition,
                            entry.offset,
                            entry.max_bytes.max(0) as usize,
                        )
                        .await
                }
                Err(error) => Err(error),
            };
            partitions.push(found.unwrap_or_else(|error| FetchedPartition {
                partition: entry.partition,
                error,
                high_watermark: -1,
                last_stable: -1,
                log_start: -1,
                records: Vec::new(),
            }));
        }
        topics.push(FetchedTopic {
            name: requested.name.clone(),
            partitions,
        });
    }
    topics
}
