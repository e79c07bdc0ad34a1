//! AMQP benchmarks: publishers send to queues, with or without confirms, and consumers acknowledge.
//!
//! Publishers send many prebuilt messages per write. Consumers acknowledge all deliveries of one read with a single frame.

mod amqp10;
pub(crate) mod args;
mod backlog;
mod client;
mod confirm_latency;
pub(crate) mod consume;
mod queues;
mod send;

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

pub use self::backlog::Backlog;
pub use self::client::Client;
pub use self::confirm_latency::ConfirmLatency;
use self::consume::Consumer;
pub use self::queues::{IdleQueues, QueueSpec};
use self::send::Sender;
use crate::Target;
use crate::address::Address;
use crate::counters::RunCounters;
use crate::flow_runner::FlowRunner;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::receive::{DeliveryTally, ReceiverCounts};
use crate::report::{Report, Unit};
use crate::units::format_thousands;

/// Throughput benchmark through queues.
#[derive(Clone, Debug)]
pub struct Flow {
    /// Number of queues; each has one consumer.
    pub queues: usize,
    /// If true, one publisher sends to all queues through an exchange; otherwise each queue has its own publisher.
    pub is_fanout: bool,
    pub spec: QueueSpec,
    /// Maximum unconfirmed messages per publisher; 0 disables confirms.
    pub window: u32,
    /// Consumers use automatic acknowledgement (`no-ack`).
    pub is_auto_ack: bool,
    /// Publishers and consumers use AMQP 1.0. The queues are declared through AMQP 0-9-1 all the same.
    pub is_amqp10: bool,
    pub payload_bytes: usize,
    /// Stop condition of each publisher.
    pub stop: Stop,
}

/// The publishers and consumers of one protocol version.
struct Clients<S, C> {
    connect_sender: fn(&Address, &Flow, usize) -> Result<S>,
    send: fn(&mut S, Stop, &RunCounters) -> Result<u64>,
    connect_consumer: fn(&Address, &str, bool) -> Result<C>,
    receive: fn(&mut [C], &RunCounters) -> Result<ReceiverCounts>,
}

const AMQP091_CLIENTS: Clients<Sender, Consumer> = Clients {
    connect_sender: Sender::connect,
    send: Sender::run,
    connect_consumer: Consumer::connect,
    receive: consume::receive,
};

const AMQP10_CLIENTS: Clients<amqp10::Sender, amqp10::Consumer> = Clients {
    connect_sender: amqp10::Sender::connect,
    send: amqp10::Sender::run,
    connect_consumer: amqp10::Consumer::connect,
    receive: amqp10::receive,
};

/// Default number of unconfirmed messages per publisher.
pub const DEFAULT_CONFIRM_WINDOW: u32 = 500;

/// Maximum number of queues in a run; limited because each publisher has its own thread.
const MAX_QUEUES: usize = 256;
const MAX_NAME_BYTES: usize = 200;
/// Maximum undelivered messages per queue. Publishers pause at this limit, so a backlog cannot build up in the broker.
const MAX_OUTSTANDING_PER_QUEUE: u64 = 20_000;
const MAX_OUTSTANDING_BYTES: u64 = 256 << 20;

impl Flow {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker is unreachable, refuses or closes a connection, or stops delivering.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.check()?;
        let mut owner = Client::open(target.address(0))?;
        let done = self.declare_topology(&mut owner).and_then(|()| {
            if self.is_amqp10 {
                self.measure(&AMQP10_CLIENTS, target, progress)
            } else {
                self.measure(&AMQP091_CLIENTS, target, progress)
            }
        });
        // Clean up in any case; an error of the run takes precedence over a cleanup error.
        let mut owner = Client::open(target.address(0))?;
        let cleared = self.delete_topology(&mut owner);
        done.and_then(|report| cleared.map(|()| report))
    }

    fn declare_topology(&self, owner: &mut Client) -> Result<()> {
        self.spec.declare(owner, 0..self.queues)?;
        if self.is_fanout {
            self.spec.bind_all(owner, self.queues)
        } else {
            Ok(())
        }
    }

    fn delete_topology(&self, owner: &mut Client) -> Result<()> {
        if self.is_fanout {
            self.spec.delete_exchange(owner)?;
        }
        self.spec.delete(owner, 0..self.queues)
    }

    fn connect_consumers<S, C>(&self, clients: &Clients<S, C>, target: &Target) -> Result<Vec<C>> {
        (0..self.queues)
            .map(|index| {
                let queue = self.spec.queue_name(index);
                let consumer = (clients.connect_consumer)(target.address(index), &queue, self.is_auto_ack);
                consumer.with_context(|| format!("consumer {} of {}", index + 1, self.queues))
            })
            .collect()
    }

    fn publisher_count(&self) -> usize {
        if self.is_fanout { 1 } else { self.queues }
    }

    /// Runs publishers and consumers until everything is delivered.
    fn measure<S: Send, C: Send>(
        &self,
        clients: &Clients<S, C>,
        target: &Target,
        progress: &Progress,
    ) -> Result<Report> {
        let mut consumers = self.connect_consumers(clients, target)?;
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            unit: Unit::Delivery,
            ..Report::default()
        };
        progress.begin(&report.work, self.expected_deliveries());
        let mut senders = (0..self.publisher_count())
            .map(|index| (clients.connect_sender)(target.address(index), self, index))
            .collect::<Result<Vec<_>>>()?;
        let counters = &RunCounters::new(self.fanout(), self.max_outstanding());
        let runner = FlowRunner {
            target,
            progress,
            counters,
        };
        let send = |sender: &mut S| (clients.send)(sender, self.stop, counters);
        let (meter, published, received) = runner.run(&mut senders, &mut consumers, send, |some| {
            (clients.receive)(some, counters)
        })?;
        let counts = received.iter().flat_map(|received| &received.counts);
        let tally = counts
            .enumerate()
            .map(|(queue, &count)| DeliveryTally::from_bytes(count, 1, published[queue % published.len()]))
            .fold(DeliveryTally::default(), DeliveryTally::merge);
        report.published = published.iter().sum();
        (report.lost, report.surplus) = (tally.lost, tally.surplus);
        let last_at = received.iter().map(|received| received.last_at).max();
        meter.stop(last_at.unwrap_or_else(Instant::now), tally.delivered, &mut report)?;
        Ok(report)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let queues = format_thousands(self.queues as u64);
        let (shape, size) = match (self.is_fanout, self.queues) {
            (true, _) => (format!("1 to {queues} queues"), self.payload_bytes),
            (false, 1) => ("1 queue".to_owned(), self.payload_bytes),
            (false, _) => (format!("{queues} queues"), self.payload_bytes),
        };
        let durability = if self.spec.is_transient {
            "transient"
        } else {
            "persistent"
        };
        let confirms = match self.window {
            0 => "no confirms".to_owned(),
            window => format!("{window} in flight"),
        };
        let acks = if self.is_auto_ack { ", no acks" } else { "" };
        let version = if self.is_amqp10 { ", AMQP 1.0" } else { "" };
        format!("{shape}, {size} B, {durability}, {confirms}{acks}{version}")
    }

    fn check(&self) -> Result<()> {
        ensure!(self.queues > 0, "at least one queue is required");
        ensure!(self.queues <= MAX_QUEUES, "more than {MAX_QUEUES} queues");
        ensure!(
            self.spec.name.len() <= MAX_NAME_BYTES,
            "the name has more than {MAX_NAME_BYTES} bytes"
        );
        Ok(())
    }

    /// Deliveries per published message.
    fn fanout(&self) -> u64 {
        if self.is_fanout { self.queues as u64 } else { 1 }
    }

    /// Maximum outstanding deliveries over all queues.
    fn max_outstanding(&self) -> u64 {
        let fitting = MAX_OUTSTANDING_BYTES / self.payload_bytes.max(64) as u64;
        (MAX_OUTSTANDING_PER_QUEUE * self.queues as u64)
            .min(fitting)
            .max(self.fanout())
    }

    fn expected_deliveries(&self) -> Option<u64> {
        match self.stop {
            Stop::AfterMessages(each) => Some(each * self.publisher_count() as u64 * self.fanout()),
            Stop::After(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outstanding_deliveries_are_bounded() {
        let outstanding = |queues, is_fanout, payload_bytes| {
            let spec = QueueSpec {
                name: "b".to_owned(),
                is_transient: false,
                queue_type: None,
            };
            Flow {
                queues,
                is_fanout,
                spec,
                window: DEFAULT_CONFIRM_WINDOW,
                is_auto_ack: false,
                is_amqp10: false,
                payload_bytes,
                stop: Stop::AfterMessages(1),
            }
            .max_outstanding()
        };
        assert_eq!(outstanding(1, false, 16), MAX_OUTSTANDING_PER_QUEUE);
        assert_eq!(outstanding(100, true, 1024), MAX_OUTSTANDING_BYTES / 1024);
        // The limit always admits the deliveries of one message.
        assert_eq!(outstanding(100, true, 1 << 30), 100);
    }
}
