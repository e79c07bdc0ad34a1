//! Appends produced batches, each stored as it arrived.
//!
//! A partition remembers the last batches of each idempotent producer. A retried batch gets its original offset, and an
//! out-of-order one is refused.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_record::{Batch as Stored, Origin, Record};
use mainstem_streams::command::{Conditions, ProducerSequence, Publish, Write};
use mainstem_streams::{Error, FrontId, PublishBatch, Stored as StoredPosition, StreamRef};
use tokio::time::{Instant, timeout_at};
use wire_kafka::messages::ProduceTopic;
use wire_kafka::{Batch, ErrorCode};

use super::convert;
use super::sequences::{ProducerPartition, ProducerSequences, SequencedBatch};
use super::spans::{SampledRecords, TracedBatch};
use super::validate::{self, Refusal, ValidBatch};
use crate::scope::Scope;
use crate::service::{Topics, count};
use crate::topic::Topic;
use crate::transactions::requests::writer;

/// Interval for checking whether a full stream accepts writes again.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

type Outcome = BoxFuture<'static, Result<StoredPosition, Error>>;

/// A batch that awaits its commit.
pub struct PendingAppend {
    outcome: Outcome,
    pub records: i64,
    stream: StreamRef,
    bytes: usize,
    sequenced: Option<SequencedBatch>,
    appended_ms: Option<i64>,
}

impl Scope<'_> {
    /// Validates a batch and submits it. Batches are stored in the order of these calls. `enlisted` is the outcome of
    /// [`add_to_transaction`](Self::add_to_transaction), if the producer relies on it.
    #[crate::boxed]
    pub async fn append(
        &self,
        topic: &str,
        partition: i32,
        records: &[u8],
        sequences: &ProducerSequences,
        enlisted: Result<(), ErrorCode>,
    ) -> Result<PendingAppend, Refusal> {
        tokio::task::coop::consume_budget().await;
        let sequenced = Batch::read(records)
            .ok()
            .filter(|(batch, _)| batch.producer_id() >= 0);
        let sequence_key = sequenced.map(|(batch, _)| {
            (
                ProducerPartition::new(batch.producer_id(), topic, partition),
                batch.base_sequence(),
            )
        });
        let appending = async {
            let topic = self.topic(topic).ok_or(Error::StreamNotFound)?;
            let stream = self.writable_stream(&topic, partition)?;
            enlisted
                .map_err(|error| Refusal::new(error, "the partition was not added to the transaction"))?;
            submit_batch(self, &topic, stream, records, sequences, sequence_key, b"").await
        };
        let appending = appending.await;
        if let (Err(refusal), Some(sequence_key)) = (&appending, sequence_key) {
            sequences.on_refused(sequence_key, refusal.error);
        }
        appending
    }

    /// Stores a batch without a producer ID, on any node, unless one with this `id` is within the duplicate window.
    #[crate::boxed]
    pub async fn append_once(
        &self,
        topic: &str,
        partition: i32,
        records: &[u8],
        id: &[u8],
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let topic = self.topic(topic).ok_or(Error::StreamNotFound)?;
        let sequences = ProducerSequences::default();
        let stream = self.writable_stream(&topic, partition)?;
        submit_batch(self, &topic, stream, records, &sequences, None, id)
            .await?
            .wait_for_commit(deadline, &sequences)
            .await
            .map(drop)
    }

    fn writable_stream(&self, topic: &Topic, partition: i32) -> Result<StreamRef, Refusal> {
        if topic.subject().is_none() {
            let reason = "the stream captures several subjects, and a record does not specify one";
            return Err(Refusal::new(ErrorCode::INVALID_TOPIC_EXCEPTION, reason));
        }
        self.partition(Some(topic), partition, Topic::may_write)
            .map_err(|error| Refusal::new(error, ""))
    }

    /// Checks the permission for a Produce request's transactional ID. Transactional batches without one count as the empty ID.
    pub fn check_producer(&self, id: Option<&str>, topics: &[ProduceTopic<'_>]) -> Result<(), ErrorCode> {
        self.check_transactional_id(id.unwrap_or_default())
            .or_else(|error| {
                let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
                let is_transactional = partitions.any(|partition| {
                    Batch::read(partition.records).is_ok_and(|(batch, _)| batch.is_transactional())
                });
                if is_transactional { Err(error) } else { Ok(()) }
            })
    }

    /// Adds the partitions of these batches to their transaction, unless they are part of it (KIP-890).
    pub async fn add_to_transaction(&self, id: &str, topics: &[ProduceTopic<'_>]) -> Result<(), ErrorCode> {
        self.check_producer(Some(id), topics)?;
        let mut enlistment = None;
        for produce_topic in topics {
            let topic = self.topic(produce_topic.name);
            for produce_partition in &produce_topic.partitions {
                if let Ok(stream) =
                    self.partition(topic.as_ref(), produce_partition.partition, Topic::may_write)
                    && let Some(ProducerSequence {
                        writer,
                        is_transactional: true,
                        ..
                    }) = Batch::read(produce_partition.records)
                        .ok()
                        .and_then(|(batch, _)| numbering(&batch))
                    && self
                        .store
                        .streams
                        .reads()
                        .is_in_transaction(&stream, writer)
                        .await
                        != Ok(true)
                {
                    enlistment
                        .get_or_insert_with(|| self.enlistment(id.to_owned(), writer))
                        .streams
                        .insert(stream.id());
                }
            }
        }
        let Some(enlistment) = enlistment else {
            return Ok(());
        };
        enlistment.send(self.store).await.map_err(|error| match error {
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            ErrorCode::INVALID_PRODUCER_ID_MAPPING
            | ErrorCode::INVALID_REQUEST
            | ErrorCode::POLICY_VIOLATION => error,
            // Kafka uses `NOT_ENOUGH_REPLICAS` here because all producers retry it.
            _ => ErrorCode::NOT_ENOUGH_REPLICAS,
        })
    }
}

fn numbering(batch: &Batch<'_>) -> Option<ProducerSequence> {
    (batch.producer_id() >= 0).then(|| ProducerSequence {
        writer: writer(batch.producer_id(), batch.producer_epoch()),
        first: batch.base_sequence() as u32,
        is_transactional: batch.is_transactional(),
    })
}

async fn submit_batch(
    scope: &Scope<'_>,
    topic: &Topic,
    stream: StreamRef,
    records: &[u8],
    sequences: &ProducerSequences,
    sequence_key: Option<(ProducerPartition, i32)>,
    batch_id: &[u8],
) -> Result<PendingAppend, Refusal> {
    let mut traced = TracedBatch::start(topic, &stream);
    let sampled = traced.as_mut().map(|traced| &mut traced.sampled);
    let submitted = validate_and_submit(
        scope,
        topic,
        stream,
        (records, sampled),
        sequences,
        sequence_key,
        batch_id,
    )
    .await;
    match (traced, submitted) {
        (None, submitted) => submitted,
        (Some(traced), Ok(pending)) => Ok(PendingAppend {
            outcome: traced.on_submitted(scope.client, pending.records as u64, pending.outcome),
            ..pending
        }),
        (Some(traced), Err(refusal)) => {
            traced.on_refused(scope.client, &refusal);
            Err(refusal)
        }
    }
}

async fn validate_and_submit(
    scope: &Scope<'_>,
    topic: &Topic,
    stream: StreamRef,
    (records, sampled): (&[u8], Option<&mut SampledRecords>),
    sequences: &ProducerSequences,
    sequence_key: Option<(ProducerPartition, i32)>,
    batch_id: &[u8],
) -> Result<PendingAppend, Refusal> {
    let Topics {
        streams,
        counts,
        tickets,
        ..
    } = scope.store;
    let ValidBatch {
        batch,
        data,
        appended_ms,
        max_timestamp_ms,
    } = validate::validate_batch(scope, topic, records, sampled).await?;
    crate::schemas::check_batch(scope, topic, records).await?;
    while stream.is_full() {
        tokio::time::sleep(STALL_POLL_INTERVAL).await;
    }
    count(&counts.records_in, batch.count() as u64);
    scope
        .principal
        .account()
        .topics
        .count_produced(&topic.name, batch.count() as u64);
    count(&counts.bytes_in, batch.bytes().len() as u64);
    let subject = topic.subject().unwrap_or_default();
    let id = sequence_key.map(|_| batch_message_id(&batch));
    let write = Write {
        produced_ms: appended_ms.unwrap_or(max_timestamp_ms),
        numbering: numbering(&batch),
        leader_epoch: Some(streams.cluster().leader_and_epoch(&stream).1.unwrap_or(0)),
        publish: Publish {
            conditions: Conditions {
                msg_id: id.as_deref().unwrap_or(batch_id),
                ..Conditions::default()
            },
            record: Record::Batch(Stored {
                origin: Origin::KAFKA,
                messages: batch.count() as u32,
                subject: &subject,
                properties: b"",
                data: &data,
            }),
        },
    };
    let sequenced = sequence_key
        .map(|sequence_key| sequences.next(streams, &stream, sequence_key))
        .transpose()?;
    let outcome: Outcome = match &sequenced {
        Some(sequenced) => Box::pin(
            streams
                .publishing()
                .store_next(sequenced.chain(), &stream, &write),
        ),
        None => {
            let mut publishes = PublishBatch::for_front(FrontId::KAFKA);
            let mut publishing = publishes
                .to(&stream, 1, data.len())
                .map_err(|error| refusal(&stream, data.len(), error))?;
            let (ticket, outcome) = tickets.issue();
            publishing.push(&write, &ticket);
            publishes.send();
            Box::pin(async move { outcome.await.unwrap_or(Err(Error::OutcomeUnknown)) })
        }
    };
    Ok(PendingAppend {
        outcome,
        records: batch.count().into(),
        stream,
        bytes: data.len(),
        sequenced,
        appended_ms,
    })
}

/// Converts the error of a write. A storage limit lasts until an operator acts, so it gets a code that producers do not retry:
/// they would only report a timeout, minutes later.
fn refusal(stream: &StreamRef, bytes: usize, error: Error) -> Refusal {
    match stream.limit_behind(&error, bytes) {
        Some(limit) => Refusal::new(
            ErrorCode::POLICY_VIOLATION,
            format!("storage limit reached ({})", limit.name()),
        ),
        None => error.into(),
    }
}

/// The message ID of an idempotent producer's batch. It is stored, so it must not change.
fn batch_message_id(batch: &Batch<'_>) -> Vec<u8> {
    let mut id = b"K".to_vec();
    id.extend_from_slice(&batch.producer_id().to_be_bytes());
    id.extend_from_slice(&batch.producer_epoch().to_be_bytes());
    id.extend_from_slice(&batch.base_sequence().to_be_bytes());
    id
}

impl PendingAppend {
    /// Waits for the commit. Returns the first record's offset, and the log append time if the topic sets one.
    pub async fn wait_for_commit(
        self,
        deadline: Instant,
        sequences: &ProducerSequences,
    ) -> Result<(i64, Option<i64>), Refusal> {
        // After a timeout, the batch may or may not be stored.
        let outcome = timeout_at(deadline, self.outcome).await;
        let outcome = outcome
            .unwrap_or(Err(Error::OutcomeUnknown))
            .map_err(|error| refusal(&self.stream, self.bytes, error));
        if let Some(sequenced) = &self.sequenced {
            sequences.on_outcome(sequenced, outcome.as_ref().err().map(|refusal| refusal.error));
        }
        Ok((
            convert::offset_of(outcome?.seq) - self.records + 1,
            self.appended_ms,
        ))
    }
}
