//! Dispatch over all benchmark types.

use anyhow::{Result, bail};

use crate::Target;
use crate::address::Address;
use crate::amqp;
use crate::flow::Flow;
use crate::idle::Idle;
use crate::jetstream::JetStreamBenchmark;
use crate::kafka;
use crate::latency::FixedRateLatency;
use crate::listen::Listen;
use crate::mqtt;
use crate::progress::Progress;
use crate::report::Report;
use crate::request::RequestReply;

/// A configured benchmark.
#[derive(Clone, Debug)]
pub enum Job {
    Flow(Flow),
    Mqtt(mqtt::Flow),
    MqttCrossProtocol(mqtt::CrossProtocol),
    MqttOffline(mqtt::Offline),
    Amqp(amqp::Flow),
    AmqpBacklog(amqp::Backlog),
    AmqpConfirmLatency(amqp::ConfirmLatency),
    AmqpIdleQueues(amqp::IdleQueues),
    Kafka(kafka::Flow),
    Listen(Listen),
    Requests(RequestReply),
    Latency(FixedRateLatency),
    Idle(Idle),
    JetStream(JetStreamBenchmark),
}

impl Job {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server is unreachable, refuses, or closes a connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        match self {
            Self::Flow(flow) => flow.run(target, progress),
            Self::Mqtt(flow) => flow.run(target, progress),
            Self::MqttCrossProtocol(cross) => cross.run(target, progress),
            Self::MqttOffline(offline) => offline.run(target, progress),
            Self::Amqp(flow) => flow.run(target, progress),
            Self::AmqpBacklog(backlog) => backlog.run(target, progress),
            Self::AmqpConfirmLatency(confirm_latency) => confirm_latency.run(target, progress),
            Self::AmqpIdleQueues(idle_queues) => idle_queues.run(target, progress),
            Self::Kafka(flow) => flow.run(target, progress),
            Self::Listen(listen) => listen.run(target, progress),
            Self::Requests(requests) => requests.run(target, progress),
            Self::Latency(latency) => latency.run(target, progress),
            Self::Idle(idle) => idle.run(target, progress),
            Self::JetStream(stored) => stored.run(target, progress),
        }
    }

    /// Like [`run`](Self::run), with the publishers or requesters connected to `sender`.
    ///
    /// # Errors
    /// The benchmark has no separate senders, or it fails.
    pub fn run_from(&self, sender: Address, target: &Target, progress: &Progress) -> Result<Report> {
        let senders = Target {
            addresses: vec![sender],
            server_pids: Vec::new(),
        };
        match self {
            Self::Flow(flow) => flow.run_between(&senders, target, progress),
            Self::Requests(requests) => requests.run_between(&senders, target, progress),
            _ => bail!("this benchmark does not support --sender-url"),
        }
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        match self {
            Self::Flow(flow) => flow.title(),
            Self::Mqtt(flow) => flow.title(),
            Self::MqttCrossProtocol(cross) => cross.title(),
            Self::MqttOffline(offline) => offline.title(),
            Self::Amqp(flow) => flow.title(),
            Self::AmqpBacklog(backlog) => backlog.title(),
            Self::AmqpConfirmLatency(confirm_latency) => confirm_latency.title(),
            Self::AmqpIdleQueues(idle_queues) => idle_queues.title(),
            Self::Kafka(flow) => flow.title(),
            Self::Listen(listen) => listen.title(),
            Self::Requests(requests) => requests.title(),
            Self::Latency(latency) => latency.title(),
            Self::Idle(idle) => idle.title(),
            Self::JetStream(stored) => stored.title(),
        }
    }
}
