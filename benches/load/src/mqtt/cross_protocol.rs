//! MQTT publishers, and one consumer that reads their messages through another protocol.

use std::time::Instant;

use anyhow::{Result, ensure};
use wire_kafka::messages::NewConfig;

use super::Flow;
use crate::address::Address;
use crate::counters::{RunCounters, STALL_TIMEOUT};
use crate::progress::Progress;
use crate::receive::ReceiverCounts;
use crate::report::Report;
use crate::{Target, amqp, kafka};

#[derive(Clone, Debug)]
pub enum Destination {
    /// A durable queue bound to `amq.topic`.
    Queue(Address),
    /// A Kafka topic whose `mainstem.from` setting makes it capture the MQTT messages.
    Topic(Address),
}

#[derive(Clone, Debug)]
pub struct CrossProtocol {
    pub flow: Flow,
    pub destination: Destination,
}

impl CrossProtocol {
    /// Creates the destination, measures, and deletes it.
    ///
    /// # Errors
    /// The broker is unreachable, refuses, or stops delivering.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.flow.check()?;
        ensure!(
            self.flow.subscribers == 1,
            "--into-queue and --into-topic take one subscriber"
        );
        let prefix = self.flow.topic.replace('/', ".");
        let (report, deleted) = match &self.destination {
            Destination::Queue(address) => {
                let spec = amqp::QueueSpec {
                    name: prefix.clone(),
                    is_transient: false,
                    queue_type: None,
                };
                let mut owner = amqp::Client::open(address)?;
                spec.declare(&mut owner, 0..1)?;
                let report = spec
                    .bind(&mut owner, 1, "amq.topic", &format!("{prefix}.*"))
                    .and_then(|()| {
                        let consumer = amqp::consume::Consumer::connect(address, &spec.queue_name(0), false)?;
                        self.flow.measure(
                            self.title(),
                            &mut [consumer],
                            amqp::consume::receive,
                            1,
                            target,
                            progress,
                        )
                    });
                (report, spec.delete(&mut owner, 0..1))
            }
            Destination::Topic(address) => {
                let broker = Target {
                    addresses: vec![address.clone()],
                    ..target.clone()
                };
                let from = NewConfig {
                    name: "mainstem.from".to_owned(),
                    value: Some(format!("{prefix}.{{key}}")),
                };
                let topic = kafka::topic::Topic::create(&broker, &prefix, 1, vec![from])?;
                let receive = |_: &mut [()], counters: &RunCounters| fetch_all(&topic, counters);
                let report = self
                    .flow
                    .measure(self.title(), &mut [()], receive, 1, target, progress);
                (report, topic.delete(&broker))
            }
        };
        report.and_then(|report| deleted.map(|()| report))
    }

    #[must_use]
    pub fn title(&self) -> String {
        match self.destination {
            Destination::Queue(_) => format!("{}, into a queue", self.flow.title()),
            Destination::Topic(_) => format!("{}, into a Kafka topic", self.flow.title()),
        }
    }
}

fn fetch_all(topic: &kafka::topic::Topic, counters: &RunCounters) -> Result<ReceiverCounts> {
    let mut client = kafka::Client::open(&topic.leaders[0])?;
    let mut offset = 0;
    let mut last_at = Instant::now();
    while !counters.is_complete() && !counters.is_aborted() && last_at.elapsed() < STALL_TIMEOUT {
        let next = kafka::consume::fetch(&mut client, (&topic.name, 0), offset)?;
        if next > offset {
            counters.add_delivered(next - offset);
            (offset, last_at) = (next, Instant::now());
        }
    }
    Ok(ReceiverCounts {
        counts: vec![offset],
        last_at,
    })
}
