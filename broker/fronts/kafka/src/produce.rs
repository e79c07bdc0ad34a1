//! Produce: each batch is stored as it came.
//!
//! The partition remembers the last batches of each producer that numbers them: one that is sent again is answered with its first
//! offset, and one out of turn is refused. While some node of the cluster is too old for that, the numbers are the batch's message id.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_record::{Batch as Stored, Origin, Record};
use mainstem_streams::command::{Conditions, Numbering, Publish, Storable, Write};
use mainstem_streams::{Error, FrontId, PublishBatch, Stored as Place};
use tokio::time::{Instant, timeout_at};
use wire_kafka::messages::{
    ProducePartition, ProduceRequest, ProduceResponse, ProducedPartition, ProducedTopic, RecordError,
};
use wire_kafka::{Batch, ErrorCode};

use crate::connection::Client;
use crate::desk::Desk;
use crate::front::count;
use crate::intake::{self, Refusal, Taken};
use crate::messages;
use crate::numbers::{Numbered, Numbers, Place as Turn};
use crate::topics::Topic;
use crate::transactions::requests::writer;

/// Between two looks at whether a stream takes more.
const STALL_CHECK: Duration = Duration::from_millis(1);

/// From this version on, a partition is added to a transaction by its first batch: KIP-890.
const ENLISTS: i16 = 12;

type Outcome = BoxFuture<'static, Result<Place, Error>>;

/// A batch on its way.
struct Sent {
    outcome: Outcome,
    records: i64,
    numbered: Option<Numbered>,
    appended_ms: Option<i64>,
}

/// What became of a partition's batch.
type Partition = (i32, Result<Sent, Refusal>);

/// A request's batches on their way, by topic and partition.
pub(crate) struct Pending {
    topics: Vec<(String, Vec<Partition>)>,
    until: Instant,
}

/// Hands all batches of a request over. They are stored in the order of these calls.
pub(crate) async fn send(desk: &Desk<'_>, request: &ProduceRequest<'_>) -> Pending {
    let client = desk.client;
    let enlisted = match request.transactional_id {
        Some(id) if desk.version >= ENLISTS => Box::pin(enlist(desk, id, request)).await,
        _ => Ok(()),
    };
    let mut topics = Vec::with_capacity(request.topics.len());
    for of_topic in &request.topics {
        let topic = desk.topic(of_topic.name);
        let mut partitions = Vec::with_capacity(of_topic.partitions.len());
        for records in &of_topic.partitions {
            let turn = turn(of_topic.name, records);
            let sent = match (check(client, request, topic.as_ref()), enlisted) {
                (Ok(topic), Ok(())) => store(desk, topic, (records, turn)).await,
                (Ok(_), Err(error)) => Err(Refusal::new(
                    error,
                    "the partition was not added to the transaction",
                )),
                (Err(refusal), _) => Err(refusal),
            };
            if let (Err(Refusal { error, .. }), Some(turn)) = (&sent, turn) {
                client.numbers.refused(turn, *error);
            }
            partitions.push((records.partition, sent));
        }
        topics.push((of_topic.name.to_owned(), partitions));
    }
    let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);
    Pending {
        topics,
        until: Instant::now() + timeout,
    }
}

/// Whose batch it is, and its first number, if its producer numbers them.
fn turn(topic: &str, of: &ProducePartition<'_>) -> Option<(Turn, i32)> {
    let (batch, _) = Batch::read(of.records).ok()?;
    let place = Turn::of(batch.producer_id(), topic, of.partition);
    (batch.producer_id() >= 0).then(|| (place, batch.base_sequence()))
}

/// The client may produce to the topic, and in this way.
fn check<'a>(
    client: &Client,
    request: &ProduceRequest<'_>,
    topic: Option<&'a Topic>,
) -> Result<&'a Topic, Refusal> {
    if !matches!(request.acks, -1..=1) {
        let why = "acks must be 0, 1 or all";
        return Err(Refusal::new(ErrorCode::INVALID_REQUIRED_ACKS, why));
    }
    let topic = topic.ok_or(Error::StreamNotFound)?;
    if topic.subject().is_none() {
        let why = "the stream captures several subjects, and a record does not specify one";
        return Err(Refusal::new(ErrorCode::INVALID_TOPIC_EXCEPTION, why));
    }
    match client
        .identity()
        .is_some_and(|identity| topic.may_write(identity))
    {
        true => Ok(topic),
        false => Err(Refusal::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, "")),
    }
}

/// Adds the partitions of a request to its transaction, as far as they are not part of it.
async fn enlist(desk: &Desk<'_>, id: &str, request: &ProduceRequest<'_>) -> Result<(), ErrorCode> {
    let mut enlistment = None;
    for of_topic in &request.topics {
        let topic = desk.topic(of_topic.name);
        for of in &of_topic.partitions {
            if let Ok(stream) = desk.partition(topic.as_ref(), of.partition, Topic::may_write)
                && let Some(Numbering {
                    writer,
                    is_transactional: true,
                    ..
                }) = Batch::read(of.records)
                    .ok()
                    .and_then(|(batch, _)| numbering(&batch))
                && desk.store.streams.is_in_transaction(&stream, writer).await != Ok(true)
            {
                enlistment
                    .get_or_insert_with(|| desk.enlistment(id.to_owned(), writer))
                    .streams
                    .insert(stream.id());
            }
        }
    }
    let Some(enlistment) = enlistment else {
        return Ok(());
    };
    enlistment.give(desk.store).await.map_err(|error| match error {
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::INVALID_PRODUCER_ID_MAPPING | ErrorCode::INVALID_REQUEST | ErrorCode::POLICY_VIOLATION => {
            error
        }
        // As Kafka says it: all producers try again then.
        _ => ErrorCode::NOT_ENOUGH_REPLICAS,
    })
}

fn numbering(batch: &Batch<'_>) -> Option<Numbering> {
    (batch.producer_id() >= 0).then(|| Numbering {
        writer: writer(batch.producer_id(), batch.producer_epoch()),
        first: batch.base_sequence() as u32,
        is_transactional: batch.is_transactional(),
    })
}

async fn store(
    desk: &Desk<'_>,
    topic: &Topic,
    (of, turn): (&ProducePartition<'_>, Option<(Turn, i32)>),
) -> Result<Sent, Refusal> {
    let (front, streams) = (&desk.client.front, &desk.store.streams);
    let stream = topic
        .partition(streams, desk.client.account(), of.partition)
        .ok_or(Error::StreamNotFound)?;
    let max_bytes = front.config.load().max_batch_bytes;
    let Taken {
        batch,
        data,
        appended_ms,
    } = intake::take(topic, of.records, max_bytes, desk.store.now_ms())?;
    let level = streams.level_2().await.map_err(|_| Error::NotAvailable)?;
    while stream.is_full() {
        tokio::time::sleep(STALL_CHECK).await;
    }
    count(&front.counts.records_in, batch.count() as u64);
    count(&front.counts.bytes_in, batch.bytes().len() as u64);
    let (subject, id) = (
        topic.subject().unwrap_or_default(),
        turn.map(|_| number_of(&batch)),
    );
    let write = Write {
        made_ms: appended_ms.unwrap_or(batch.max_timestamp_ms()),
        numbering: numbering(&batch),
        publish: Publish {
            conditions: Conditions {
                msg_id: id.as_deref().unwrap_or_default(),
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
    let command: &dyn Storable = match level {
        Some(_) => &write,
        None if batch.is_transactional() => return Err(Error::NotAvailable.into()),
        None => &write.publish,
    };
    let numbered = turn
        .map(|turn| desk.client.numbers.next(streams, &stream, turn))
        .transpose()?;
    let outcome: Outcome = match &numbered {
        Some(numbered) => Box::pin(streams.store_next(numbered.chain(), &stream, command)),
        None => {
            let mut publishes = PublishBatch::of(FrontId::KAFKA);
            let mut publishing = publishes.to(&stream, 1, data.len())?;
            let (ticket, outcome) = front.tickets.new_one();
            publishing.push(command, &ticket);
            publishes.send();
            Box::pin(async move { outcome.await.unwrap_or(Err(Error::OutcomeUnknown)) })
        }
    };
    Ok(Sent {
        outcome,
        records: batch.count().into(),
        numbered,
        appended_ms,
    })
}

/// What tells a numbered batch from all others. It is stored.
fn number_of(batch: &Batch<'_>) -> Vec<u8> {
    let mut id = b"K".to_vec();
    id.extend_from_slice(&batch.producer_id().to_be_bytes());
    id.extend_from_slice(&batch.producer_epoch().to_be_bytes());
    id.extend_from_slice(&batch.base_sequence().to_be_bytes());
    id
}

impl Pending {
    /// Some batches are part of an order.
    pub(crate) fn is_numbered(&self) -> bool {
        let mut partitions = self.topics.iter().flat_map(|(_, partitions)| partitions);
        partitions.any(|(_, sent)| sent.as_ref().is_ok_and(|sent| sent.numbered.is_some()))
    }

    /// What became of all batches. `numbers`: where it is noted which ones failed.
    pub(crate) async fn answer(self, numbers: Numbers) -> ProduceResponse {
        let mut topics = Vec::with_capacity(self.topics.len());
        for (name, of_topic) in self.topics {
            let mut partitions = Vec::with_capacity(of_topic.len());
            for (partition, sent) in of_topic {
                let stored = match sent {
                    Ok(sent) => sent.stored(self.until, &numbers).await,
                    Err(refusal) => Err(refusal),
                };
                partitions.push(told(partition, stored));
            }
            topics.push(ProducedTopic { name, partitions });
        }
        ProduceResponse {
            topics,
            throttle_ms: 0,
        }
    }
}

impl Sent {
    /// The offset of the first record, and the time that all were given.
    async fn stored(self, until: Instant, numbers: &Numbers) -> Result<(i64, Option<i64>), Refusal> {
        // One that takes too long may be stored or not.
        let outcome = timeout_at(until, self.outcome).await;
        let outcome = outcome.unwrap_or(Err(Error::OutcomeUnknown));
        if let Some(numbered) = &self.numbered {
            numbers.note(numbered, outcome.as_ref().err());
        }
        Ok((
            messages::offset_of(outcome?.seq) - self.records + 1,
            self.appended_ms,
        ))
    }
}

fn told(partition: i32, stored: Result<(i64, Option<i64>), Refusal>) -> ProducedPartition {
    match stored {
        Ok((offset, appended_ms)) => ProducedPartition {
            append_time_ms: appended_ms.unwrap_or(-1),
            partition,
            offset,
            ..ProducedPartition::default()
        },
        Err(Refusal { error, why, records }) => ProducedPartition {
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
