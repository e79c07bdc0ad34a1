//! The publishers, readers and consumers of a simulation. They take the place of every node's frontends.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Native, Origin, Record};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::config::{AckPolicy, ConsumerConfig, Retention, StreamConfig};
use mainstem_streams::{
    Ack, AckKind, Advisory, ConsumerInput, ConsumerRef, Delivery, DeliveryCapacity, Error, FrontId,
    GetMessage, LeaderLocation, PublishBatch, Published, PullRequest, Status, StreamEvents, Streams, Target,
};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::ledger::{Ledger, MessageId};
use crate::node::Server;

pub const ACCOUNT: &str = "A";
pub const CONSUMER: &str = "worker";
pub const PLAIN: &str = "plain";
/// The stream whose publishers set a message ID, and retry after an unknown outcome.
const DEDUPLICATED: &str = "deduplicated";
/// The stream that deletes each message when its consumer has acknowledged it.
pub const WORK_QUEUE: &str = "queue";
pub const STREAMS: [&str; 3] = [PLAIN, DEDUPLICATED, WORK_QUEUE];

const SECOND_NS: i64 = 1_000_000_000;

pub fn stream_config(stream: &str, replicas: i32) -> StreamConfig {
    StreamConfig {
        name: stream.into(),
        subjects: vec![format!("{stream}.*").into()],
        num_replicas: replicas,
        retention: if stream == WORK_QUEUE {
            Retention::WorkQueue
        } else {
            Retention::Limits
        },
        duplicate_window_ns: 24 * 3600 * SECOND_NS,
        ..StreamConfig::default()
    }
}

pub fn consumer_config() -> ConsumerConfig {
    ConsumerConfig {
        durable: CONSUMER.into(),
        ack_policy: AckPolicy::Explicit,
        ack_wait_ns: 2 * SECOND_NS,
        ..ConsumerConfig::default()
    }
}

pub fn leads(streams: &Streams, stream: &str) -> bool {
    streams.cluster().leader_location_by_name(ACCOUNT, stream) == Some(LeaderLocation::Local)
}

/// Asks for the state of a stream's consumer. A node may be unavailable, but must not deny that the consumer exists.
pub async fn describe_consumer(streams: Arc<Streams>, stream: &str) {
    let info = streams.consumers().info(ACCOUNT, stream, CONSUMER).await;
    assert!(
        !matches!(info, Err(Error::ConsumerNotFound)),
        "the consumer of {stream} is not found"
    );
}

fn parse_id(text: &[u8]) -> MessageId {
    str::from_utf8(text).unwrap().parse().unwrap()
}

#[derive(Default)]
pub struct Clients {
    ledgers: Mutex<BTreeMap<String, Ledger>>,
    /// The acknowledgements that each stream's consumer has yet to send.
    unsent_acks: Mutex<BTreeMap<String, Vec<Ack>>>,
}

impl Clients {
    pub fn ledger(&self, stream: &str) -> MappedMutexGuard<'_, Ledger> {
        MutexGuard::map(self.ledgers.lock(), |ledgers| {
            ledgers.entry(stream.into()).or_default()
        })
    }

    pub fn publish(&self, server: &Server, stream: &str) {
        self.publish_if(server, stream, Conditions::default());
    }

    /// Publishes a message with conditions, on a subject of its own.
    pub fn publish_if(&self, server: &Server, stream: &str, conditions: Conditions) {
        let _context = server.runtime.enter();
        let Ok(destination) = server.streams.find(ACCOUNT, stream) else {
            return;
        };
        let mut ledger = self.ledger(stream);
        let retried = if stream == DEDUPLICATED {
            ledger.record_retry(server.id)
        } else {
            None
        };
        let id = retried
            .unwrap_or_else(|| ledger.record_publish(server.id))
            .to_string();
        drop(ledger);
        history!("{stream}: publish {id} on node {}", server.id);
        let mut conditions = conditions;
        if stream == DEDUPLICATED {
            conditions.msg_id = id.as_bytes();
        }
        let subject = format!("{stream}.{id}");
        let record = Record::Native(Native {
            subject: subject.as_bytes(),
            payload: id.as_bytes(),
            origin: Origin::NATS,
            ..Native::default()
        });
        // Unlike the NATS frontend, the AMQP frontend is also told of unknown outcomes.
        let mut batch = PublishBatch::for_front(FrontId::AMQP);
        batch
            .to(&destination, 1, 0)
            .unwrap()
            .push(&Publish { conditions, record }, id.as_bytes());
        batch.send();
    }

    /// Reads a sequence that a client has seen. A node may be unavailable, but must not deny that the message exists.
    pub async fn read(self: Arc<Self>, streams: Arc<Streams>, stream: &str, seq: u64) -> Result<(), Error> {
        let read = streams
            .reads()
            .get_message(ACCOUNT, stream, GetMessage::Seq(seq))
            .await;
        assert!(
            !matches!(read, Err(Error::NoMessageFound)),
            "data loss: {stream} has no sequence {seq}"
        );
        history!(
            "{stream}: read of sequence {seq}: {:?}",
            read.as_ref().map(|message| message.timestamp_ns)
        );
        self.ledger(stream).record_stored(parse_id(&read?.payload), seq);
        Ok(())
    }

    /// Settles the deliveries so far, and pulls more. A few messages are rejected, or left to time out.
    pub fn consume(&self, server: &Server, stream: &str, random: &mut SmallRng) {
        let _context = server.runtime.enter();
        let Ok(source) = server.streams.find(ACCOUNT, stream) else {
            return;
        };
        let acks = self.unsent_acks.lock().remove(stream).unwrap_or_default();
        for mut ack in acks {
            match random.random_range(0..30) {
                0 => continue,
                1 => ack.kind = AckKind::Nak { delay_ns: 0 },
                _ => {
                    ack.reply = Some(format!("{stream}.{}", ack.stream_seq).into());
                    self.ledger(stream).record_ack(ack.stream_seq);
                }
            }
            server
                .streams
                .consumers()
                .send(&source, CONSUMER, ConsumerInput::Ack(ack));
        }
        let pull = PullRequest {
            batch: random.random_range(1..10),
            expires_ns: SECOND_NS as u64,
            reply: Bytes::from_static(b"inbox"),
            ..PullRequest::default()
        };
        server
            .streams
            .consumers()
            .send(&source, CONSUMER, ConsumerInput::Pull(pull));
    }
}

impl StreamEvents for Clients {
    fn deliver(&self, _: &Target, consumer: &ConsumerRef, deliveries: &[Delivery<'_>]) -> DeliveryCapacity {
        let stream: &str = consumer.stream().name();
        for delivery in deliveries {
            history!(
                "{stream}: delivery {} of sequence {}",
                delivery.delivered,
                delivery.stream_seq
            );
            self.ledger(stream)
                .record_delivery(parse_id(delivery.payload), delivery.stream_seq);
            let ack = Ack {
                kind: AckKind::Ack,
                stream_seq: delivery.stream_seq,
                consumer_seq: delivery.consumer_seq,
                delivered: delivery.delivered,
                reply: None,
                requester: Bytes::new(),
            };
            self.unsent_acks
                .lock()
                .entry(stream.into())
                .or_default()
                .push(ack);
        }
        DeliveryCapacity::Available
    }

    fn on_published(&self, _: FrontId, _: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        for outcome in outcomes {
            let id = parse_id(outcome.ticket);
            history!("{}: outcome of {id}: {:?}", outcome.stream, outcome.result);
            self.ledger(outcome.stream).record_outcome(id, &outcome.result);
        }
    }

    fn on_ack_committed(&self, _: &str, reply: Bytes) {
        let (stream, seq) = str::from_utf8(&reply).unwrap().split_once('.').unwrap();
        history!("{stream}: confirmed acknowledgement of sequence {seq}");
        self.ledger(stream).record_ack_confirmation(seq.parse().unwrap());
    }

    fn has_interest(&self, _: &str, _: &[u8]) -> bool {
        true
    }

    fn added_bytes(&self, _: &ConsumerRef, _: &Delivery<'_>) -> isize {
        0
    }

    /// Input that reaches a former leader is lost, as it can be between real nodes.
    fn forward_to_leader(&self, _: &ConsumerRef, _: ConsumerInput) {}

    fn send_status(&self, _: &Target, consumer: &ConsumerRef, status: &Status) {
        let stream = consumer.stream().name();
        history!("{stream}: status {status:?}");
        // The publishers start once all consumers exist.
        if self.ledger(stream).last_seq() > 0 {
            assert!(
                !matches!(status, Status::NoConsumer { .. } | Status::ConsumerDeleted),
                "the consumer of {stream} is reported missing"
            );
        }
    }

    fn publish_advisory(&self, _: &str, _: Advisory) {}
}
