//! Reads a group's committed offsets on its coordinator, for a request that any node received.
//!
//! librdkafka does not repeat an OffsetFetch that gets `NOT_COORDINATOR`, and its consumer then never starts. So a node that
//! has just stopped being the coordinator forwards the read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_rpc::topics::{CommittedRequest, CommittedResponse, StoredOffset, TopicPartitions};
use mainstem_streams::LeaderLocation;
use wire_kafka::ErrorCode;
use wire_kafka::messages::OffsetsTopic;

use super::offsets::{self, CommittedOffset, Partition};
use crate::service::Topics;

/// Maximum partitions in one call to the coordinator. Limits the response to about 4 MiB.
const MAX_FORWARDED_PARTITIONS: usize = 1000;

#[derive(Default)]
pub(super) struct Committed {
    pub(super) offsets: BTreeMap<Partition, CommittedOffset>,
    /// The partitions for which an open transaction commits an offset.
    pub(super) pending: BTreeSet<Partition>,
}

/// Reads a group's committed offsets for the `wanted` partitions, or for all partitions if none are given.
pub(super) async fn read(
    store: &Topics,
    account: &str,
    group: &str,
    wanted: Option<&[OffsetsTopic]>,
    must_be_stable: bool,
) -> Result<Committed, ErrorCode> {
    let topic_partitions = |topic: &OffsetsTopic| TopicPartitions {
        topic: topic.name.clone(),
        partitions: topic.partitions.clone(),
    };
    let request = CommittedRequest {
        account: account.to_owned(),
        group: group.to_owned(),
        topics: wanted.into_iter().flatten().map(topic_partitions).collect(),
        must_be_stable,
    };
    match read_local(store, &request).await {
        Err(ErrorCode::NOT_COORDINATOR) if partitions(&request).next().is_some() => {
            forward_in_chunks(store, request)
                .await
                .ok_or(ErrorCode::NOT_COORDINATOR)
        }
        result => result,
    }
}

fn partitions(request: &CommittedRequest) -> impl Iterator<Item = Partition> {
    request.topics.iter().flat_map(|wanted| {
        let numbers = wanted.partitions.iter();
        numbers.map(|number| (wanted.topic.clone(), *number))
    })
}

async fn read_local(store: &Topics, request: &CommittedRequest) -> Result<Committed, ErrorCode> {
    let entry = store.group(&request.account, &request.group).await?;
    let mut guard = entry.offsets.lock().await;
    let loaded = entry.load_offsets(store, guard.take()).await?;
    let known = &guard.insert(loaded).0;
    let mut committed = Committed::default();
    if request.must_be_stable {
        let transactions = store.transaction_table(&request.account).await?;
        committed.pending = transactions.pending_offset_partitions(&request.group);
    }
    store
        .confirm_leadership(&request.account, entry.leadership)
        .await?;
    let copy = |key: Partition| known.get(&key).map(|(_, offset)| (key, offset.clone()));
    committed.offsets = if request.topics.is_empty() {
        known.keys().cloned().filter_map(copy).collect()
    } else {
        partitions(request).filter_map(copy).collect()
    };
    Ok(committed)
}

async fn forward_in_chunks(store: &Topics, mut request: CommittedRequest) -> Option<Committed> {
    let topics = std::mem::take(&mut request.topics);
    let mut wanted = Vec::new();
    for topic in &topics {
        wanted.extend(topic.partitions.iter().map(|number| (&topic.topic, *number)));
    }
    let mut committed = Committed::default();
    for chunk in wanted.chunks(MAX_FORWARDED_PARTITIONS) {
        request.topics = chunk
            .chunk_by(|(one, _), (other, _)| one == other)
            .map(|of_topic| TopicPartitions {
                topic: of_topic[0].0.clone(),
                partitions: of_topic.iter().map(|(_, number)| *number).collect(),
            })
            .collect();
        let found = forward(store, &request).await?;
        committed.offsets.extend(found.offsets);
        committed.pending.extend(found.pending);
    }
    Some(committed)
}

async fn forward(store: &Topics, request: &CommittedRequest) -> Option<Committed> {
    let streams = &store.streams;
    let stream = streams.find(&request.account, offsets::STREAM).ok()?;
    // Try twice, because the cached leader may be stale.
    for _ in 0..2 {
        let node = match streams.cluster().await_leader_location(&stream).await {
            LeaderLocation::Local => return read_local(store, request).await.ok(),
            LeaderLocation::Remote(node) => node,
            LeaderLocation::Unknown => return None,
        };
        match streams.cluster().call(node, request).await {
            Ok(response) => return decode(response),
            Err(_) => streams
                .cluster()
                .forget_leader(&request.account, offsets::STREAM, node),
        }
    }
    None
}

fn decode(response: CommittedResponse) -> Option<Committed> {
    let mut committed = Committed::default();
    for stored in response.offsets {
        let key = (stored.topic, stored.partition);
        if stored.is_pending {
            committed.pending.insert(key);
        } else {
            let offset = CommittedOffset::decode(&stored.row).ok()?;
            committed.offsets.insert(key, offset);
        }
    }
    Some(committed)
}

pub(crate) async fn serve(store: Arc<Topics>, request: CommittedRequest) -> Option<CommittedResponse> {
    let committed = read_local(&store, &request).await.ok()?;
    let stored = |key: Partition| {
        let is_pending = committed.pending.contains(&key);
        let row = committed.offsets.get(&key).map(CommittedOffset::encode);
        (is_pending || row.is_some()).then(|| StoredOffset {
            topic: key.0,
            partition: key.1,
            row: row.unwrap_or_default().into(),
            is_pending,
        })
    };
    Some(CommittedResponse {
        offsets: partitions(&request).filter_map(stored).collect(),
    })
}
