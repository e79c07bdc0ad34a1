//! Partitions and batches single records, for clients that do not speak Kafka's protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use wire_kafka::{BatchBuilder, RecordContents};

use super::{PendingAppend, ProducerSequences, Refusal};
use crate::error::Refused;
use crate::routes::Partitioner;
use crate::routes::rules::PARTITIONER;
use crate::scope::Scope;
use crate::settings;
use crate::topic::Topic;

const BATCH_BYTES: usize = 512 << 10;
/// Upper estimates of the framing of a stored batch, and of a record or header.
pub(super) const BATCH_OVERHEAD: usize = 512;
const RECORD_OVERHEAD: usize = 32;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default)]
pub struct Produced {
    pub partition: i32,
    pub offset: i64,
    /// Set if the topic replaces timestamps.
    pub append_time_ms: Option<i64>,
}

/// Records that await their commit.
#[derive(Default)]
pub struct PendingProduce {
    /// Each batch with its partition and the indexes of its records.
    batches: Vec<(i32, Vec<usize>, Result<PendingAppend, Refusal>)>,
    sequences: ProducerSequences,
}

impl Scope<'_> {
    /// Submits records in order. One without a partition is placed by its key; those without a key share a random partition.
    #[crate::boxed]
    pub async fn produce<'a>(
        &self,
        topic: &'a Topic,
        records: &[(Option<i32>, RecordContents<'a>)],
    ) -> PendingProduce {
        let mut producing = PendingProduce::default();
        let limit = settings::max_batch_bytes(&topic.config, self.store.options.load().max_batch_bytes);
        let mut pending = split_into_batches(topic, records, limit.min(BATCH_BYTES));
        pending.reverse();
        while let Some((partition, mut indexes)) = pending.pop() {
            let mut batch = BatchBuilder::new(0);
            for (index, offset) in indexes.iter().zip(0..) {
                batch.push(offset, &records[*index].1);
            }
            let mut scope = *self;
            scope.client.bisects = indexes.len() > 1;
            match scope
                .append(
                    &topic.name,
                    partition,
                    &batch.finish(),
                    &producing.sequences,
                    Ok(()),
                )
                .await
            {
                // Bisecting isolates the invalid records, so that they fail alone.
                Err(refusal) if scope.client.bisects && refusal.may_be_partial() => {
                    let second = indexes.split_off(indexes.len() / 2);
                    pending.extend([(partition, second), (partition, indexes)]);
                }
                appending => producing.batches.push((partition, indexes, appending)),
            }
        }
        producing
    }
}

/// An upper estimate of a record's size in a batch.
pub(super) fn record_bytes(record: &RecordContents<'_>) -> usize {
    let headers = record.headers.iter().copied();
    headers
        .chain([(record.key.unwrap_or_default(), record.value)])
        .map(|(key, value)| RECORD_OVERHEAD + key.len() + value.map_or(0, <[u8]>::len))
        .sum()
}

fn split_into_batches(
    topic: &Topic,
    records: &[(Option<i32>, RecordContents<'_>)],
    limit: usize,
) -> Vec<(i32, Vec<usize>)> {
    let partitioner = topic
        .config
        .metadata
        .get(PARTITIONER)
        .and_then(|name| Partitioner::parse(name))
        .unwrap_or_default();
    let keyless = rand::random_range(0..topic.partitions);
    let mut full = Vec::new();
    let mut open = BTreeMap::<i32, (usize, Vec<usize>)>::new();
    for (index, (partition, entry)) in records.iter().enumerate() {
        let by_key = || {
            entry
                .key
                .map_or(keyless, |key| partitioner.partition(key, topic.partitions)) as i32
        };
        let partition = partition.unwrap_or_else(by_key);
        let size = record_bytes(entry);
        let (bytes, indexes) = open.entry(partition).or_default();
        if !indexes.is_empty() && BATCH_OVERHEAD + *bytes + size > limit {
            full.push((partition, std::mem::take(indexes)));
            *bytes = 0;
        }
        *bytes += size;
        indexes.push(index);
    }
    full.extend(
        open.into_iter()
            .map(|(partition, (_, indexes))| (partition, indexes)),
    );
    full
}

impl PendingProduce {
    /// The outcome of each record. After `REQUEST_TIMED_OUT`, it may or may not be stored.
    pub async fn wait_for_commit(self) -> Vec<Result<Produced, Refused>> {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        let count = self.batches.iter().map(|(_, indexes, _)| indexes.len()).sum();
        let mut outcomes = vec![Ok(Produced::default()); count];
        for (partition, indexes, appending) in self.batches {
            let stored = match appending {
                Ok(appending) => appending.wait_for_commit(deadline, &self.sequences).await,
                Err(refusal) => Err(refusal),
            };
            for (index, delta) in indexes.into_iter().zip(0..) {
                outcomes[index] = match stored {
                    Ok((first, append_time_ms)) => Ok(Produced {
                        partition,
                        offset: first + delta,
                        append_time_ms,
                    }),
                    Err(ref refusal) => Err((refusal.error, refusal.reason.clone())),
                };
            }
        }
        outcomes
    }
}
