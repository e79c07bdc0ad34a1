//! The benchmarks of a comparison, one per table row.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::Target;
use crate::accounts::Crossing;
use crate::amqp;
use crate::background::Background;
use crate::batch::MAX_BATCH_BYTES;
use crate::flow::{DEFAULT_WINDOW_BYTES, Flow, Subjects};
use crate::idle::Idle;
use crate::jetstream::{JetStreamBenchmark, Limits, Pacing, Work};
use crate::job::Job;
use crate::kafka;
use crate::latency::FixedRateLatency;
use crate::leaf::{Load, OverLink};
use crate::mqtt::{self, Qos};
use crate::progress::Progress;
use crate::protocol::Protocol;
use crate::publish::Stop;
use crate::request::RequestReply;

/// One row of the comparison.
#[derive(Clone, Debug)]
pub struct Row {
    /// The name to pass to `--rows`.
    pub name: &'static str,
    pub job: Job,
}

impl Row {
    pub fn title(&self) -> String {
        self.job.title()
    }
}

/// Background subscriptions of the `200k` rows.
const BACKGROUND_200K: Background = Background {
    subscriptions: 200_000,
    connections: 1,
};
/// Number of connections in the idle benchmarks; safely below a limit of 20,000 open files.
const IDLE_CONNECTIONS: usize = 15_000;
/// Number of subjects that a publisher cycles through in the `varied` rows.
const VARIED_SUBJECT_COUNT: usize = 64;
const LATENCY_RATE: u64 = 10_000;

/// Returns the core NATS benchmarks, with runs of `duration`.
pub fn core_nats(duration: Duration) -> Vec<Row> {
    let stop = Stop::After(duration);
    let flow = |publishers, subscribers, payload_bytes| flow(publishers, subscribers, payload_bytes, stop);
    // Vary subjects and subscription IDs, so that a broker cannot batch messages or share their encoding.
    let varied = |flow| Flow {
        subjects_per_publisher: VARIED_SUBJECT_COUNT,
        distinct_subscription_ids: true,
        ..flow
    };
    let one_subject = || Flow {
        subjects: Subjects::One,
        ..flow(8, 8, 128)
    };
    let requests = RequestReply {
        requesters: 1,
        responders: 1,
        subject: SUBJECT.to_owned(),
        payload_bytes: 128,
        stop,
        background: Background::NONE,
    };
    let latency = FixedRateLatency {
        publishers: 1,
        subscribers: 1,
        subject: SUBJECT.to_owned(),
        payload_bytes: 128,
        rate: LATENCY_RATE,
        stop,
        background: Background::NONE,
    };
    let idle = Idle {
        protocol: Protocol::Nats,
        connections: IDLE_CONNECTIONS,
        duration,
        subject: SUBJECT.to_owned(),
    };
    [
        ("1:1-16", Job::Flow(flow(1, 1, 16))),
        ("1:1-128", Job::Flow(flow(1, 1, 128))),
        ("1:100", Job::Flow(flow(1, 100, 128))),
        ("1:1000", Job::Flow(flow(1, 1000, 128))),
        ("1:1-varied", Job::Flow(varied(flow(1, 1, 128)))),
        ("1:100-varied", Job::Flow(varied(flow(1, 100, 128)))),
        ("8:8", Job::Flow(flow(8, 8, 128))),
        ("8:8-one", Job::Flow(one_subject())),
        (
            "8:8-200k",
            Job::Flow(Flow {
                background: BACKGROUND_200K,
                ..flow(8, 8, 128)
            }),
        ),
        (
            "8:8-one-200k",
            Job::Flow(Flow {
                background: BACKGROUND_200K,
                ..one_subject()
            }),
        ),
        ("request", Job::Requests(requests)),
        ("latency", Job::Latency(latency)),
        ("idle", Job::Idle(idle)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

/// Returns the benchmarks of imports and mappings.
pub fn accounts(duration: Duration) -> Vec<Row> {
    let stop = Stop::After(duration);
    let varied = || Flow {
        subjects_per_publisher: VARIED_SUBJECT_COUNT,
        ..flow(1, 1, 128, stop)
    };
    let requests = |requesters, responders| RequestReply {
        requesters,
        responders,
        subject: SUBJECT.to_owned(),
        payload_bytes: 128,
        stop,
        background: Background::NONE,
    };
    [
        ("import", Crossing::Import(flow(1, 1, 128, stop))),
        ("import-varied", Crossing::Import(varied())),
        ("import-1:100", Crossing::Import(flow(1, 100, 128, stop))),
        ("mapping", Crossing::Mapping(flow(1, 1, 128, stop))),
        ("mapping-varied", Crossing::Mapping(varied())),
        ("service", Crossing::Service(requests(1, 1))),
        ("service-64:4", Crossing::Service(requests(64, 4))),
    ]
    .into_iter()
    .map(|(name, crossing)| Row {
        name,
        job: Job::Crossing(crossing),
    })
    .collect()
}

/// Returns the benchmarks of a leaf link: `up` is to the hub, and `down` to the leaf.
pub fn leaf(duration: Duration) -> Vec<Row> {
    let stop = Stop::After(duration);
    let pair = |subjects_per_publisher, payload_bytes| {
        Load::Flow(Flow {
            subjects_per_publisher,
            ..flow(1, 1, payload_bytes, stop)
        })
    };
    let requests = Load::Requests(RequestReply {
        requesters: 64,
        responders: 4,
        subject: SUBJECT.to_owned(),
        payload_bytes: 128,
        stop,
        background: Background::NONE,
    });
    [
        ("up", true, pair(1, 128)),
        ("down", false, pair(1, 128)),
        ("up-varied", true, pair(VARIED_SUBJECT_COUNT, 128)),
        ("down-varied", false, pair(VARIED_SUBJECT_COUNT, 128)),
        ("up-4k", true, pair(1, 4096)),
        ("down-1:100", false, Load::Flow(flow(1, 100, 128, stop))),
        ("request-64:4", true, requests),
    ]
    .into_iter()
    .map(|(name, is_to_hub, load)| Row {
        name,
        job: Job::OverLink(OverLink { is_to_hub, load }),
    })
    .collect()
}

fn flow(publishers: usize, subscribers: usize, payload_bytes: usize, stop: Stop) -> Flow {
    Flow {
        publishers,
        subscribers,
        subjects: Subjects::Pairs,
        queue_groups: 0,
        subject: SUBJECT.to_owned(),
        subjects_per_publisher: 1,
        distinct_subscription_ids: false,
        payload_bytes,
        stop,
        batch_bytes: MAX_BATCH_BYTES,
        window_bytes: DEFAULT_WINDOW_BYTES,
        background: Background::NONE,
    }
}

/// Returns the JetStream benchmarks. `messages` is the number preloaded for the read benchmarks.
pub fn jetstream(duration: Duration, messages: u64) -> Vec<Row> {
    let publish_to = |publishers, outstanding, (streams, subjects)| Work::Publish {
        publishers,
        pacing: Pacing::Outstanding(outstanding),
        streams,
        subjects,
        limits: Limits::default(),
    };
    let publish = |publishers, outstanding| publish_to(publishers, outstanding, (1, 1));
    let keys = KV_KEY_COUNT;
    let clients = 16;
    let put = |clients| Work::Put {
        clients,
        outstanding: 1,
        keys,
        at_random: false,
    };
    [
        ("1x500", publish(1, 500), 128),
        ("16x500", publish(16, 500), 128),
        ("16x100-1k", publish(16, 100), 1024),
        ("100x1", publish(100, 1), 128),
        ("put-16", put(clients), 128),
        ("put-64", put(64), 128),
        ("get-16", Work::Get { clients, keys }, 128),
        ("replay", Work::Replay { messages }, 128),
        (
            "pull-4",
            Work::Pull {
                clients: 4,
                messages: messages / PULL_DIVISOR,
            },
            128,
        ),
        ("16x500-subjects", publish_to(16, 500, (1, SCALE_COUNT)), 128),
        ("16x500-streams", publish_to(16, 500, (SCALE_COUNT, 1)), 128),
    ]
    .into_iter()
    .map(|(name, work, payload_bytes)| Row {
        name,
        job: Job::JetStream(JetStreamBenchmark {
            work,
            payload_bytes,
            in_memory: false,
            replicas: 1,
            stop: Stop::After(duration),
        }),
    })
    .collect()
}

/// Returns the MQTT benchmarks.
pub fn mqtt(duration: Duration) -> Vec<Row> {
    let flow = |subscribers, qos| {
        Job::Mqtt(mqtt::Flow {
            publishers: 1,
            subscribers,
            qos,
            window: mqtt::DEFAULT_WINDOW,
            topic: SUBJECT.to_owned(),
            payload_bytes: 64,
            stop: Stop::After(duration),
        })
    };
    let idle = Idle {
        protocol: Protocol::Mqtt,
        connections: IDLE_CONNECTIONS,
        duration,
        subject: SUBJECT.to_owned(),
    };
    [
        ("qos0-1:1", flow(1, Qos::AtMostOnce)),
        ("qos0-1:1000", flow(1000, Qos::AtMostOnce)),
        ("qos1-1:1", flow(1, Qos::AtLeastOnce)),
        ("qos1-1:1000", flow(1000, Qos::AtLeastOnce)),
        ("qos2-1:1", flow(1, Qos::ExactlyOnce)),
        ("idle", Job::Idle(idle)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

/// Returns the AMQP benchmarks.
pub fn amqp(duration: Duration) -> Vec<Row> {
    let stop = Stop::After(duration);
    let spec = |is_transient| amqp::QueueSpec {
        name: SUBJECT.to_owned(),
        is_transient,
        queue_type: None,
    };
    let durable = |queues, is_fanout| amqp::Flow {
        queues,
        is_fanout,
        spec: spec(false),
        window: amqp::DEFAULT_CONFIRM_WINDOW,
        is_auto_ack: false,
        is_amqp10: false,
        payload_bytes: 1024,
        stop,
    };
    let amqp10 = amqp::Flow {
        is_amqp10: true,
        ..durable(1, false)
    };
    let transient = amqp::Flow {
        spec: spec(true),
        window: 0,
        is_auto_ack: true,
        payload_bytes: 16,
        ..durable(1, false)
    };
    let confirm_latency = amqp::ConfirmLatency {
        spec: spec(false),
        payload_bytes: 1024,
        stop,
    };
    let idle_queues = amqp::IdleQueues {
        queues: SCALE_COUNT,
        spec: spec(false),
        duration,
    };
    [
        ("1-queue", Job::Amqp(durable(1, false))),
        ("amqp10", Job::Amqp(amqp10)),
        ("transient", Job::Amqp(transient)),
        ("100-queues", Job::Amqp(durable(100, false))),
        ("fanout-100", Job::Amqp(durable(100, true))),
        ("confirm", Job::AmqpConfirmLatency(confirm_latency)),
        ("idle", Job::AmqpIdleQueues(idle_queues)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

/// Returns the Kafka benchmarks.
pub fn kafka(duration: Duration) -> Vec<Row> {
    let flow = |partitions, batch, work| {
        Job::Kafka(kafka::Flow {
            topic: SUBJECT.to_owned(),
            partitions,
            payload_bytes: 1024,
            batch_records: batch,
            window: kafka::DEFAULT_BATCHES_IN_FLIGHT,
            work,
        })
    };
    let produce = || kafka::Work::Produce(Stop::After(duration));
    [
        ("produce-1", flow(1, kafka::DEFAULT_BATCH_RECORDS, produce())),
        ("produce-12", flow(12, kafka::DEFAULT_BATCH_RECORDS, produce())),
        ("large-batches", flow(1, 256, produce())),
        (
            "consume",
            flow(
                1,
                256,
                kafka::Work::Consume(KAFKA_CONSUME_RECORDS, Duration::ZERO),
            ),
        ),
        (
            "latency",
            flow(
                1,
                kafka::DEFAULT_BATCH_RECORDS,
                kafka::Work::Latency(KAFKA_LATENCY_RATE, duration),
            ),
        ),
        // Kafka refuses to create 10,000 partitions at once.
        ("idle", flow(SCALE_COUNT - 1, 1, kafka::Work::Idle(duration))),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

/// Warms a broker up for `time` by producing to and consuming from small temporary topics.
pub fn warm_kafka(target: &Target, time: Duration, progress: &Progress) -> Result<()> {
    let started = Instant::now();
    let flow = kafka::Flow {
        topic: SUBJECT.to_owned(),
        partitions: 2,
        payload_bytes: 64,
        batch_records: kafka::DEFAULT_BATCH_RECORDS,
        window: kafka::DEFAULT_BATCHES_IN_FLIGHT,
        work: kafka::Work::Consume(100_000, Duration::ZERO),
    };
    while started.elapsed() < time {
        flow.run(target, progress)?;
    }
    Ok(())
}

/// Returns the benchmarks that run against a cluster.
pub fn cluster(duration: Duration) -> Vec<Row> {
    let publish = |publishers, pacing, streams| Work::Publish {
        publishers,
        pacing,
        streams,
        subjects: 1,
        limits: Limits::default(),
    };
    let replicated = |work, payload_bytes, duration| {
        Job::JetStream(JetStreamBenchmark {
            work,
            payload_bytes,
            in_memory: false,
            replicas: REPLICAS,
            stop: Stop::After(duration),
        })
    };
    let closed_loop = |publishers, outstanding, payload_bytes| {
        let work = publish(publishers, Pacing::Outstanding(outstanding), 1);
        replicated(work, payload_bytes, duration)
    };
    let long = duration.max(MIN_LONG_RUN);
    let at_rate = |rate, streams| publish(16, Pacing::Rate(rate), streams);
    [
        ("r3-16x500", closed_loop(16, 500, 128)),
        ("r3-16x100-1k", closed_loop(16, 100, 1024)),
        ("r3-100x1", closed_loop(100, 1, 128)),
        ("r3-60k", replicated(at_rate(60_000, 1), 128, duration)),
        (
            "fan-300",
            Job::Flow(flow(1, FANOUT_SUBSCRIBERS, 128, Stop::After(duration))),
        ),
        (
            "streams-1000",
            replicated(Work::IdleStreams { streams: 1000 }, 0, long),
        ),
        // Each stream gets one message per second.
        ("streams-5000", replicated(at_rate(5000, 5000), 128, long)),
        ("leader-kill", replicated(Work::KillLeader, 128, long)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

const REPLICAS: u8 = 3;
/// Number of subscribers, spread over all nodes.
const FANOUT_SUBSCRIBERS: usize = 300;
/// Minimum duration of rows that measure periodic or slow effects.
const MIN_LONG_RUN: Duration = Duration::from_secs(10);
/// Number of streams, subjects, queues or partitions in the scalability rows.
const SCALE_COUNT: usize = 10_000;
/// Number of records that the Kafka `consume` row reads.
const KAFKA_CONSUME_RECORDS: u64 = 500_000;
/// Produce rate of the Kafka latency benchmark, in records per second: about half of Kafka's throughput with one partition on
/// two cores.
const KAFKA_LATENCY_RATE: u32 = 15_000;
/// Number of keys in the key-value bucket.
const KV_KEY_COUNT: usize = 1000;
/// The pull benchmark reads the preloaded message count divided by this, because acknowledging is slower than reading.
const PULL_DIVISOR: u64 = 4;
const SUBJECT: &str = "bench";
