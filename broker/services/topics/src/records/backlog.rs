//! The number of records that a reader at an offset still has to read. Every reported lag comes from [`measure`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_rpc::topics::{BacklogRequest, BacklogResponse, OffsetBacklog, PartitionOffsets};
use mainstem_streams::command::StreamId;
use mainstem_streams::{LeaderLocation, Streams};

use crate::service::Topics;

/// Maximum offsets of a partition, and maximum partitions, in one request. A response then has at most 3 MiB.
const MAX_OFFSETS: usize = 256;
const MAX_PARTITIONS: usize = 256;

/// A partition's stream and an offset in it.
pub type Position = (StreamId, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The partition's end offset.
    pub end: u64,
    /// The number of records from the offset on, excluding deleted, compacted and aborted records and transaction markers.
    pub records: u64,
}

/// Measures the backlog at each of one account's `positions`, asking the partition leaders concurrently. Omits the positions
/// whose leader did not answer within `timeout`.
#[crate::boxed]
pub async fn measure(
    store: &Topics,
    positions: BTreeSet<Position>,
    timeout: Duration,
) -> BTreeMap<Position, Backlog> {
    let streams = &*store.streams;
    let mut by_leader = BTreeMap::<u64, Vec<PartitionOffsets>>::new();
    let mut requests = Vec::new();
    let positions = Vec::from_iter(positions);
    let partitions = positions.chunk_by(|one, next| one.0 == next.0);
    for positions in partitions.flat_map(|positions| positions.chunks(MAX_OFFSETS)) {
        let Some(stream) = streams.by_id(positions[0].0) else {
            continue;
        };
        let partition = PartitionOffsets {
            stream: stream.id().0,
            offsets: positions.iter().map(|(_, offset)| *offset).collect(),
        };
        match streams.cluster().leader_location(&stream) {
            LeaderLocation::Local => by_leader
                .entry(streams.cluster().node_id())
                .or_default()
                .push(partition),
            LeaderLocation::Remote(node) => by_leader.entry(node).or_default().push(partition),
            // A partition with no known leader gets its own request, so that its wait does not delay the other partitions.
            LeaderLocation::Unknown => requests.push(vec![partition]),
        }
    }
    for partitions in by_leader.values() {
        requests.extend(partitions.chunks(MAX_PARTITIONS).map(<[_]>::to_vec));
    }
    let mut calls = Vec::new();
    for partitions in requests {
        let call = ask_leader(streams, BacklogRequest { partitions });
        calls.push(tokio::time::timeout(timeout, call));
    }
    let responses = join_all(calls).await.into_iter().flatten().flatten();
    responses
        .flat_map(|response| response.backlogs)
        .map(|found| {
            let backlog = Backlog {
                end: found.end,
                records: found.records,
            };
            ((StreamId(found.stream), found.offset), backlog)
        })
        .collect()
}

/// Sends a request to the leader of its first partition.
async fn ask_leader(streams: &Streams, request: BacklogRequest) -> Option<BacklogResponse> {
    let cluster = streams.cluster();
    let stream = streams.by_id(StreamId(request.partitions.first()?.stream))?;
    let node = match cluster.await_leader_location(&stream).await {
        LeaderLocation::Local => return Some(count(streams, request).await),
        LeaderLocation::Remote(node) => node,
        LeaderLocation::Unknown => return None,
    };
    let response = cluster.call(node, &request).await.ok()?;
    let answered: BTreeSet<u64> = response.backlogs.iter().map(|found| found.stream).collect();
    for partition in &request.partitions {
        if !answered.contains(&partition.stream)
            && let Some(stream) = streams.by_id(StreamId(partition.stream))
        {
            cluster.forget_leader(stream.account(), stream.name(), node);
        }
    }
    Some(response)
}

pub(crate) async fn serve(store: Arc<Topics>, request: BacklogRequest) -> Option<BacklogResponse> {
    Some(count(&store.streams, request).await)
}

/// Counts the backlogs of the partitions that this node leads. A record's stream sequence is its offset plus one.
async fn count(streams: &Streams, request: BacklogRequest) -> BacklogResponse {
    let mut backlogs = Vec::new();
    for PartitionOffsets { stream: id, offsets } in request.partitions {
        let stream = streams.by_id(StreamId(id));
        let Some(stream) =
            stream.filter(|stream| streams.cluster().leader_location(stream) == LeaderLocation::Local)
        else {
            continue;
        };
        let starts = offsets.iter().map(|offset| offset.saturating_add(1)).collect();
        if let Ok((end, counts)) = streams
            .reads()
            .count_from_each(stream.account(), stream.name(), &starts)
            .await
        {
            backlogs.extend(counts.into_iter().map(|(start, records)| OffsetBacklog {
                stream: id,
                offset: start - 1,
                end,
                records,
            }));
        }
    }
    BacklogResponse { backlogs }
}
