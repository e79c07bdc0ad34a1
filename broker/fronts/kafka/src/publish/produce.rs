//! The Produce request.

use std::time::Duration;

use mainstem_topics::records::{PendingAppend, ProducerSequences, Refusal};
use tokio::time::Instant;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{ProduceRequest, ProduceResponse, ProducedPartition, ProducedTopic, RecordError};

use crate::connection::Context;

/// The first version with record batches.
const FIRST_BATCH_VERSION: i16 = 3;
/// From this version on, a partition is added to a transaction by its first batch (KIP-890).
const IMPLICIT_ADD_PARTITION_VERSION: i16 = 12;
/// Maximum number of invalid records listed in one response.
const MAX_RECORD_ERRORS: usize = 4096;
/// Minimum timeout for requests that Kafka would complete without waiting for replicas, and that would therefore never time out.
const MIN_UNREPLICATED_TIMEOUT_MS: i32 = 30_000;

type Partition = (i32, Result<PendingAppend, Refusal>);

/// A request's submitted batches, by topic and partition.
pub(crate) struct PendingResponse {
    pub(crate) records: u64,
    topics: Vec<(String, Vec<Partition>)>,
    deadline: Instant,
}

/// Submits all batches of a request. They are stored in the order of these calls.
pub(crate) async fn send(context: &Context<'_>, request: &ProduceRequest<'_>) -> PendingResponse {
    let enlisted = match request.transactional_id {
        Some(id) if context.version >= IMPLICIT_ADD_PARTITION_VERSION => {
            Box::pin(context.add_to_transaction(id, &request.topics)).await
        }
        id => context.check_producer(id, &request.topics),
    };
    let mut records = 0;
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut errors_left = MAX_RECORD_ERRORS;
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for entry in &topic.partitions {
            let mut sent = match request.acks {
                _ if context.version < FIRST_BATCH_VERSION => {
                    Err(Refusal::new(ErrorCode::UNSUPPORTED_VERSION, ""))
                }
                -1..=1 => {
                    context
                        .append(
                            topic.name,
                            entry.partition,
                            entry.records,
                            &context.client.sequences,
                            enlisted,
                        )
                        .await
                }
                _ => Err(Refusal::new(
                    ErrorCode::INVALID_REQUIRED_ACKS,
                    "acks must be 0, 1 or all",
                )),
            };
            if let Err(Refusal { records: invalid, .. }) = &mut sent {
                invalid.truncate(errors_left);
                invalid.shrink_to_fit();
                errors_left -= invalid.len();
            }
            if let Ok(sent) = &sent {
                records += sent.records as u64;
                context
                    .client
                    .registration
                    .count_traffic(|traffic| traffic.in_msgs += sent.records as u64);
            }
            partitions.push((entry.partition, sent));
        }
        topics.push((topic.name.to_owned(), partitions));
    }
    let min_timeout_ms = if request.acks == -1 && context.streams.is_clustered() {
        0
    } else {
        MIN_UNREPLICATED_TIMEOUT_MS
    };
    PendingResponse {
        records,
        topics,
        deadline: Instant::now() + Duration::from_millis(request.timeout_ms.max(min_timeout_ms) as u64),
    }
}

impl PendingResponse {
    /// Waits for the outcomes of all batches.
    pub(crate) async fn response(self, sequences: &ProducerSequences, throttle_ms: i32) -> ProduceResponse {
        let mut topics = Vec::with_capacity(self.topics.len());
        for (name, submitted) in self.topics {
            let mut partitions = Vec::with_capacity(submitted.len());
            for (partition, sent) in submitted {
                let stored = match sent {
                    Ok(sent) => sent.wait_for_commit(self.deadline, sequences).await,
                    Err(refusal) => Err(refusal),
                };
                partitions.push(partition_response(partition, stored));
            }
            topics.push(ProducedTopic { name, partitions });
        }
        ProduceResponse { topics, throttle_ms }
    }
}

fn partition_response(partition: i32, stored: Result<(i64, Option<i64>), Refusal>) -> ProducedPartition {
    match stored {
        Ok((offset, appended_ms)) => ProducedPartition {
            append_time_ms: appended_ms.unwrap_or(-1),
            partition,
            offset,
            ..ProducedPartition::default()
        },
        Err(Refusal {
            error,
            reason: why,
            records,
        }) => ProducedPartition {
            record_errors: records
                .into_iter()
                .map(|index| RecordError {
                    index,
                    error_message: None,
                })
                .collect(),
            partition,
            error,
            error_message: (!why.is_empty()).then_some(why),
            ..ProducedPartition::default()
        },
    }
}
