//! Dispatch over all benchmark types.

use anyhow::Result;

use crate::Target;
use crate::amqp;
use crate::flow::Flow;
use crate::idle::Idle;
use crate::kafka;
use crate::latency::Steady;
use crate::listen::Listen;
use crate::mqtt;
use crate::progress::Progress;
use crate::report::Report;
use crate::request::Requests;
use crate::stored::Stored;

/// A configured benchmark.
#[derive(Clone, Debug)]
pub enum Job {
    Flow(Flow),
    Mqtt(mqtt::Flow),
    MqttCross(mqtt::Cross),
    MqttOffline(mqtt::Offline),
    Amqp(amqp::Flow),
    AmqpBacklog(amqp::Backlog),
    AmqpSteps(amqp::Steps),
    AmqpQueues(amqp::Hold),
    Kafka(kafka::Flow),
    Listen(Listen),
    Requests(Requests),
    Steady(Steady),
    Idle(Idle),
    Stored(Stored),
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
            Self::MqttCross(cross) => cross.run(target, progress),
            Self::MqttOffline(offline) => offline.run(target, progress),
            Self::Amqp(flow) => flow.run(target, progress),
            Self::AmqpBacklog(backlog) => backlog.run(target, progress),
            Self::AmqpSteps(steps) => steps.run(target, progress),
            Self::AmqpQueues(hold) => hold.run(target, progress),
            Self::Kafka(flow) => flow.run(target, progress),
            Self::Listen(listen) => listen.run(target, progress),
            Self::Requests(requests) => requests.run(target, progress),
            Self::Steady(steady) => steady.run(target, progress),
            Self::Idle(idle) => idle.run(target, progress),
            Self::Stored(stored) => stored.run(target, progress),
        }
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        match self {
            Self::Flow(flow) => flow.title(),
            Self::Mqtt(flow) => flow.title(),
            Self::MqttCross(cross) => cross.title(),
            Self::MqttOffline(offline) => offline.title(),
            Self::Amqp(flow) => flow.title(),
            Self::AmqpBacklog(backlog) => backlog.title(),
            Self::AmqpSteps(steps) => steps.title(),
            Self::AmqpQueues(hold) => hold.title(),
            Self::Kafka(flow) => flow.title(),
            Self::Listen(listen) => listen.title(),
            Self::Requests(requests) => requests.title(),
            Self::Steady(steady) => steady.title(),
            Self::Idle(idle) => idle.title(),
            Self::Stored(stored) => stored.title(),
        }
    }
}
