//! MQTT publishers, and one consumer that reads their messages through another protocol.

use std::time::Instant;

use anyhow::{Result, ensure};
use wire_kafka::messages::NewConfig;

use super::Flow;
use crate::address::Address;
use crate::gauge::{Gauge, PATIENCE};
use crate::progress::Progress;
use crate::receive::Received;
use crate::report::Report;
use crate::{Target, amqp, kafka};

#[derive(Clone, Debug)]
pub enum Destination {
    /// A durable queue bound to `amq.topic`.
    Queue(Address),
    /// A Kafka topic with `mainstem.from`.
    Topic(Address),
}

#[derive(Clone, Debug)]
pub struct Cross {
    pub flow: Flow,
    pub destination: Destination,
}

impl Cross {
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
                let kind = amqp::Kind {
                    name: prefix.clone(),
                    is_transient: false,
                    queue_type: None,
                };
                let mut owner = amqp::Client::open(address)?;
                kind.declare(&mut owner, 0..1)?;
                let report = kind
                    .bind(&mut owner, 1, "amq.topic", &format!("{prefix}.*"))
                    .and_then(|()| {
                        let consumer = amqp::take::Consumer::begin(address, &kind.queue(0), false)?;
                        self.flow.measure(
                            self.title(),
                            &mut [consumer],
                            amqp::take::receive,
                            1,
                            target,
                            progress,
                        )
                    });
                (report, kind.delete(&mut owner, 0..1))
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
                let topic = kafka::topic::Topic::make(&broker, &prefix, 1, vec![from])?;
                let receive = |_: &mut [()], gauge: &Gauge| fetch_all(&topic, gauge);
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

fn fetch_all(topic: &kafka::topic::Topic, gauge: &Gauge) -> Result<Received> {
    let mut client = kafka::Client::open(&topic.leaders[0])?;
    let (mut offset, mut last_at) = (0, Instant::now());
    while !gauge.is_complete() && !gauge.is_aborted() && last_at.elapsed() < PATIENCE {
        let next = kafka::take::fetch(&mut client, (&topic.name, 0), offset)?;
        if next > offset {
            gauge.add_delivered(next - offset);
            (offset, last_at) = (next, Instant::now());
        }
    }
    Ok(Received {
        each: vec![offset],
        last_at,
    })
}
