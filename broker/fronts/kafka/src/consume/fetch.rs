//! Fetch, with long polling.

use std::time::Duration;

use front_common::responses::RETRY_DELAY;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use mainstem_streams::tier::Download;
use mainstem_streams::{StreamRef, Streams};
use mainstem_topics::count;
use mainstem_topics::records::{Fetch, Isolation};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire_kafka::messages::{FetchRequest, FetchResponse, FetchedPartition};

use super::fetch_session::{self, Wanted};
use crate::connection::Context;

pub(crate) const MAX_WAIT_MS: i32 = 300_000;

pub(crate) fn isolation(level: i8) -> Isolation {
    if level == 1 {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    }
}

/// The last read of a partition.
#[derive(Default)]
struct Slot {
    /// Its records are dropped while the request waits.
    result: FetchedPartition,
    bytes: usize,
    /// The partition's stream and last sequence, unless the read failed.
    end: Option<(StreamRef, u64)>,
    /// The download from tiered storage that the partition's next records need.
    download: Option<Download>,
    is_watched: bool,
}

/// Handles Fetch, and also returns what it read. It can be cancelled and run again.
pub(crate) async fn respond(
    context: &Context<'_>,
    request: FetchRequest,
    received: Instant,
) -> (FetchResponse, Fetch) {
    let client = context.client;
    let wanted = fetch_session::wanted(client.fetch_session.lock().as_ref(), &request);
    let partitions = match wanted {
        Ok(partitions) => partitions,
        Err(error) => {
            let response = FetchResponse {
                error,
                ..FetchResponse::default()
            };
            return (response, Fetch::new(None, isolation(request.isolation_level)));
        }
    };
    let (results, mut fetch) = long_poll(context, &request, &partitions, received).await;
    if fetch.is_traced() {
        context.trace_fetch(&mut fetch, "").await;
    }
    count(&client.front.counts.bytes_out, fetch.bytes as u64);
    for (topic, partition, records) in &fetch.consumed {
        context.streams.count_read(*partition, *records);
        count_consumed(context, topic, *records);
    }
    client
        .activity
        .lock()
        .record_fetch(&client.registration, &partitions, &results, received);
    let session = &mut client.fetch_session.lock();
    let response = client
        .front
        .fetch_sessions
        .respond(session, &request, partitions, results);
    (response, fetch)
}

/// Counts records that are about to be sent, for the topic and for the connection.
pub(crate) fn count_consumed(context: &Context<'_>, topic: &str, records: u64) {
    context
        .principal()
        .account()
        .topics
        .count_consumed(topic, records);
    context
        .client
        .registration
        .count_traffic(|traffic| traffic.out_msgs += records);
}

/// Waits until there is enough data, an error, or the request's deadline. After the first pass, it reads only the partitions
/// that have grown. Returns each partition's result, and the pass that read all their records.
async fn long_poll(
    context: &Context<'_>,
    request: &FetchRequest,
    partitions: &[Wanted],
    received: Instant,
) -> (Vec<FetchedPartition>, Fetch) {
    let client = context.client;
    let deadline = received + Duration::from_millis(request.max_wait_ms.clamp(0, MAX_WAIT_MS) as u64);
    let max_bytes = client.front.config.load().max_fetch_bytes;
    let max_bytes = max_bytes.min(request.max_bytes.max(0) as usize);
    let mut slots: Vec<Slot> = partitions.iter().map(|_| Slot::default()).collect();
    let mut due: Vec<usize> = (0..slots.len()).collect();
    let mut watches = FuturesUnordered::new();
    loop {
        let reserved = client.memory.begin_read(max_bytes);
        let mut fetch = Fetch::new(reserved, isolation(request.isolation_level));
        fetch.defers_downloads = true;
        read(context, partitions, &due, &mut fetch, &mut slots).await;
        let bytes: usize = slots.iter().map(|slot| slot.bytes).sum();
        let is_full = fetch.bytes > 0 && (fetch.is_full || bytes >= max_bytes);
        let has_error = slots.iter().any(|slot| !slot.result.error.is_none());
        let is_ready = bytes as i64 >= i64::from(request.min_bytes)
            || is_full
            || has_error
            || Instant::now() >= deadline;
        if is_ready && bytes == fetch.bytes {
            return (slots.into_iter().map(|slot| slot.result).collect(), fetch);
        }
        due.iter().for_each(|at| slots[*at].result.records = Vec::new());
        if is_ready {
            // Earlier passes found some of the records.
            due.extend((0..slots.len()).filter(|at| slots[*at].bytes > 0));
            due.sort_unstable();
            due.dedup();
            continue;
        }
        client.memory.cancel_read();
        if reserved.is_none() {
            sleep_until(deadline.min(Instant::now() + RETRY_DELAY)).await;
            continue;
        }
        for at in due.drain(..) {
            let slot = &mut slots[at];
            if let Some((stream, last_seq)) = slot.end.take().filter(|_| !slot.is_watched) {
                slot.is_watched = true;
                let records = wait_for_records(context.streams, stream, last_seq, slot.download.take());
                watches.push(records.map(move |()| at));
            }
        }
        match timeout_at(deadline, watches.next()).await {
            Ok(Some(at)) => due.push(at),
            Ok(None) => sleep_until(deadline).await,
            Err(_) => {}
        }
        due.extend(std::iter::from_fn(|| watches.next().now_or_never().flatten()));
        due.sort_unstable();
        due.iter().for_each(|at| slots[*at].is_watched = false);
    }
}

/// Waits until the download has ended. Without one, waits until the stream has grown beyond `last_seq`, or is no longer here. The
/// next read reports any error.
async fn wait_for_records(streams: &Streams, stream: StreamRef, last_seq: u64, download: Option<Download>) {
    if let Some(download) = download {
        download.finish().await;
        return;
    }
    let (account, name) = (stream.account(), stream.name());
    if let Ok(mut watch) = streams.reads().watch_growth(account, name)
        && streams
            .reads()
            .bounds(account, name)
            .is_ok_and(|bounds| bounds.last_seq == last_seq)
    {
        watch.wait_for_seq(last_seq + 1).await;
    }
}

/// Reads the `due` partitions into their slots.
async fn read(
    context: &Context<'_>,
    partitions: &[Wanted],
    due: &[usize],
    fetch: &mut Fetch,
    slots: &mut [Slot],
) {
    let mut rest = due;
    while let Some(first) = rest.first() {
        let name = &partitions[*first].topic;
        let (of_topic, others) = rest.split_at(
            rest.iter()
                .take_while(|at| partitions[**at].topic == *name)
                .count(),
        );
        rest = others;
        let topic = context.topic(name);
        for &at in of_topic {
            let entry = &partitions[at].request;
            let before = fetch.bytes;
            let found = match context.check_epoch(topic.as_ref(), entry.partition, entry.leader_epoch) {
                Ok(()) => {
                    let max_bytes = entry.max_bytes.max(0) as usize;
                    fetch
                        .read_partition(context, topic.as_ref(), entry.partition, entry.offset, max_bytes)
                        .await
                }
                Err(error) => Err(error),
            };
            let slot = &mut slots[at];
            slot.bytes = fetch.bytes - before;
            slot.end = fetch.end.take();
            slot.download = fetch.download.take();
            slot.result = found.unwrap_or_else(|error| FetchedPartition {
                partition: entry.partition,
                error,
                high_watermark: -1,
                last_stable: -1,
                log_start: -1,
                records: Vec::new(),
            });
        }
    }
}
