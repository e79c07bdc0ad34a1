//! The work that is compared.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::Target;
use crate::amqp;
use crate::background::Background;
use crate::batch::MAX_BATCH_BYTES;
use crate::flow::{Flow, Subjects, WINDOW_BYTES};
use crate::idle::Idle;
use crate::job::Job;
use crate::kafka;
use crate::latency::Steady;
use crate::mqtt::{self, Qos};
use crate::progress::Progress;
use crate::protocol::Protocol;
use crate::publish::Stop;
use crate::request::Requests;
use crate::stored::{Drive, Limits, Stored, Work};

/// One row of the comparison.
#[derive(Clone, Debug)]
pub struct Row {
    /// For the command line.
    pub name: &'static str,
    pub job: Job,
}

impl Row {
    /// For people.
    pub fn title(&self) -> String {
        self.job.title()
    }
}

/// Subscriptions that are only there.
const CROWD: Background = Background {
    subscriptions: 200_000,
    connections: 1,
};
/// As many as 20,000 open files allow, with room to spare.
const IDLE_CONNECTIONS: usize = 15_000;
/// Subjects in turn.
const SPREAD: usize = 64;
const LATENCY_RATE: u64 = 10_000;

/// All rows, with runs of `duration`.
pub fn all(duration: Duration) -> Vec<Row> {
    let stop = Stop::After(duration);
    let flow = |publishers, subscribers, payload_bytes| flow(publishers, subscribers, payload_bytes, stop);
    // Nothing that a broker could treat together.
    let varied = |flow| Flow {
        spread: SPREAD,
        own_ids: true,
        ..flow
    };
    let one_subject = || Flow {
        subjects: Subjects::One,
        ..flow(8, 8, 128)
    };
    let requests = Requests {
        requesters: 1,
        responders: 1,
        subject: SUBJECT.to_owned(),
        payload_bytes: 128,
        stop,
        background: Background::NONE,
    };
    let steady = Steady {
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
                background: CROWD,
                ..flow(8, 8, 128)
            }),
        ),
        (
            "8:8-one-200k",
            Job::Flow(Flow {
                background: CROWD,
                ..one_subject()
            }),
        ),
        ("request", Job::Requests(requests)),
        ("latency", Job::Steady(steady)),
        ("idle", Job::Idle(idle)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

fn flow(publishers: usize, subscribers: usize, payload_bytes: usize, stop: Stop) -> Flow {
    Flow {
        publishers,
        subscribers,
        subjects: Subjects::Pairs,
        queue_groups: 0,
        subject: SUBJECT.to_owned(),
        spread: 1,
        own_ids: false,
        payload_bytes,
        stop,
        batch_bytes: MAX_BATCH_BYTES,
        window_bytes: WINDOW_BYTES,
        background: Background::NONE,
    }
}

/// All rows with streams. What is read is written before: so many messages.
pub fn log(duration: Duration, messages: u64) -> Vec<Row> {
    let publish_to = |publishers, outstanding, (streams, subjects)| Work::Publish {
        publishers,
        drive: Drive::Outstanding(outstanding),
        streams,
        subjects,
        limits: Limits::default(),
    };
    let publish = |publishers, outstanding| publish_to(publishers, outstanding, (1, 1));
    let (keys, clients) = (KEYS, 16);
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
                messages: messages / PULLED,
            },
            128,
        ),
        ("16x500-subjects", publish_to(16, 500, (1, MANY)), 128),
        ("16x500-streams", publish_to(16, 500, (MANY, 1)), 128),
    ]
    .into_iter()
    .map(|(name, work, payload_bytes)| Row {
        name,
        job: Job::Stored(Stored {
            work,
            payload_bytes,
            in_memory: false,
            replicas: 1,
            stop: Stop::After(duration),
        }),
    })
    .collect()
}

/// All rows in MQTT.
pub fn mqtt(duration: Duration) -> Vec<Row> {
    let flow = |subscribers, qos| {
        Job::Mqtt(mqtt::Flow {
            publishers: 1,
            subscribers,
            qos,
            window: mqtt::WINDOW,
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

/// All rows in AMQP.
pub fn amqp(duration: Duration) -> Vec<Row> {
    let stop = Stop::After(duration);
    let kind = |is_transient| amqp::Kind {
        name: SUBJECT.to_owned(),
        is_transient,
        queue_type: None,
    };
    let kept = |queues, is_fanout| amqp::Flow {
        queues,
        is_fanout,
        kind: kind(false),
        window: amqp::WINDOW,
        is_auto_ack: false,
        payload_bytes: 1024,
        stop,
    };
    let transient = amqp::Flow {
        kind: kind(true),
        window: 0,
        is_auto_ack: true,
        payload_bytes: 16,
        ..kept(1, false)
    };
    let steps = amqp::Steps {
        kind: kind(false),
        payload_bytes: 1024,
        stop,
    };
    let hold = amqp::Hold {
        queues: MANY,
        kind: kind(false),
        duration,
    };
    [
        ("1-queue", Job::Amqp(kept(1, false))),
        ("transient", Job::Amqp(transient)),
        ("100-queues", Job::Amqp(kept(100, false))),
        ("fanout-100", Job::Amqp(kept(100, true))),
        ("confirm", Job::AmqpSteps(steps)),
        ("idle", Job::AmqpQueues(hold)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

/// All rows in Kafka's protocol.
pub fn kafka(duration: Duration) -> Vec<Row> {
    let flow = |partitions, batch, work| {
        Job::Kafka(kafka::Flow {
            topic: SUBJECT.to_owned(),
            partitions,
            payload_bytes: 1024,
            batch,
            window: kafka::WINDOW,
            work,
        })
    };
    let produce = || kafka::Work::Produce(Stop::After(duration));
    [
        ("produce-1", flow(1, kafka::BATCH, produce())),
        ("produce-12", flow(12, kafka::BATCH, produce())),
        ("large-batches", flow(1, 256, produce())),
        ("consume", flow(1, 256, kafka::Work::Consume(RECORDS))),
        (
            "latency",
            flow(1, kafka::BATCH, kafka::Work::Latency(KAFKA_RATE, duration)),
        ),
        // Kafka makes fewer than 10,000 at once.
        ("idle", flow(MANY - 1, 1, kafka::Work::Idle(duration))),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

/// Has a broker produce and consume until the time is over, in small topics that are deleted.
pub fn warm_kafka(target: &Target, time: Duration, progress: &Progress) -> Result<()> {
    let begun = Instant::now();
    let flow = kafka::Flow {
        topic: SUBJECT.to_owned(),
        partitions: 2,
        payload_bytes: 64,
        batch: kafka::BATCH,
        window: kafka::WINDOW,
        work: kafka::Work::Consume(100_000),
    };
    while begun.elapsed() < time {
        flow.run(target, progress)?;
    }
    Ok(())
}

/// All rows with a cluster.
pub fn cluster(duration: Duration) -> Vec<Row> {
    let publish = |publishers, drive, streams| Work::Publish {
        publishers,
        drive,
        streams,
        subjects: 1,
        limits: Limits::default(),
    };
    let replicated = |work, payload_bytes, duration| {
        Job::Stored(Stored {
            work,
            payload_bytes,
            in_memory: false,
            replicas: REPLICAS,
            stop: Stop::After(duration),
        })
    };
    let under_way = |publishers, outstanding, payload_bytes| {
        let work = publish(publishers, Drive::Outstanding(outstanding), 1);
        replicated(work, payload_bytes, duration)
    };
    let long = duration.max(LONG);
    let at_rate = |rate, streams| publish(16, Drive::Rate(rate), streams);
    [
        ("r3-16x500", under_way(16, 500, 128)),
        ("r3-16x100-1k", under_way(16, 100, 1024)),
        ("r3-100x1", under_way(100, 1, 128)),
        ("r3-60k", replicated(at_rate(60_000, 1), 128, duration)),
        ("fan-300", Job::Flow(flow(1, FAN, 128, Stop::After(duration)))),
        ("streams-1000", replicated(Work::Hold { streams: 1000 }, 0, long)),
        // Each stream gets a message a second.
        ("streams-5000", replicated(at_rate(5000, 5000), 128, long)),
        ("leader-kill", replicated(Work::KillLeader, 128, long)),
    ]
    .into_iter()
    .map(|(name, job)| Row { name, job })
    .collect()
}

const REPLICAS: u8 = 3;
/// Subscribers of all nodes.
const FAN: usize = 300;
/// What happens once in a while, or takes a while to show, needs more time.
const LONG: Duration = Duration::from_secs(10);
/// Streams, subjects of one stream, or queues.
const MANY: usize = 10_000;
/// Records that are read.
const RECORDS: u64 = 500_000;
/// About half of what Kafka takes in one partition, on two cores.
const KAFKA_RATE: u32 = 15_000;
/// Keys of a bucket.
const KEYS: usize = 1000;
/// Acknowledging takes longer than reading: one in so many of the messages is pulled.
const PULLED: u64 = 4;
const SUBJECT: &str = "bench";
