//! MQTT benchmarks: publishers to subscribers, at each QoS.
//!
//! QoS 0 works like the NATS benchmark: publishers write prebuilt batches, and subscribers only count bytes. At QoS 1 and 2,
//! both sides acknowledge, several packets per write.

mod client;
mod consume;
mod cross_protocol;
mod offline;
mod packets;
pub(crate) mod poll_delay;
mod send;

use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

pub use self::client::{Client, client_id};
pub use self::cross_protocol::{CrossProtocol, Destination};
pub use self::offline::Offline;
pub use self::packets::{Qos, parse_qos};
use self::send::Sender;
use crate::Target;
use crate::counters::RunCounters;
use crate::flow_runner::FlowRunner;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::receive::{self, DeliveryTally, ReceiverCounts};
use crate::report::{Report, Unit};

/// The topology and settings of a throughput run.
#[derive(Clone, Debug)]
pub struct Flow {
    /// Number of publishers; each has its own thread.
    pub publishers: usize,
    /// Number of subscribers, spread evenly over the publishers' topics.
    pub subscribers: usize,
    /// QoS of both publishes and subscriptions.
    pub qos: Qos,
    /// Maximum in-flight messages per publisher at QoS 1 and 2.
    pub window: u16,
    /// Topic prefix.
    pub topic: String,
    pub payload_bytes: usize,
    /// Stop condition of each publisher.
    pub stop: Stop,
}

/// Default number of in-flight messages per publisher.
pub const DEFAULT_WINDOW: u16 = 100;

/// Maximum delay between polls of the subscribers' sockets. MQTT brokers are slower than NATS servers, so more frequent polls
/// would find at most one message each.
const MAX_POLL_DELAY: Duration = Duration::from_millis(50);

const MAX_PUBLISHERS: usize = 256;
/// Maximum number of subscribers; safely below the number of ephemeral ports for one address.
const MAX_SUBSCRIBERS: usize = 25_000;
const MAX_TOPIC_BYTES: usize = 1024;
/// At QoS 0: the limit on outstanding bytes per subscriber, on average.
const WINDOW_BYTES: u64 = 8 << 20;
const MAX_OUTSTANDING_BYTES: u64 = 64 << 20;
/// At QoS 1 and 2: the limit on outstanding messages per subscriber, which is mosquitto's default queue size.
const WINDOW_MESSAGES: u64 = 1000;
const MAX_OUTSTANDING: u64 = 100_000;

impl Flow {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker is unreachable, refuses or closes a connection, or stops delivering.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.check()?;
        progress.begin("subscribing", Some(self.subscribers as u64));
        let mut subscribers = Client::subscribe_many(
            target,
            self.subscribers,
            self.qos,
            |index| self.topic(index),
            |count| progress.set_position(count as u64),
        )?;
        let receive = |chunk: &mut [Client], counters: &RunCounters| self.receive(chunk, counters);
        self.measure(
            self.title(),
            &mut subscribers,
            receive,
            self.count_per_message(),
            target,
            progress,
        )
    }

    /// Publishes, and waits until everything is delivered. `receive` runs the subscribers; its counts grow by `counted_len` per
    /// message (the message size if it counts bytes, otherwise 1).
    fn measure<R: Send>(
        &self,
        work: String,
        subscribers: &mut [R],
        receive: impl Fn(&mut [R], &RunCounters) -> Result<ReceiverCounts> + Sync,
        counted_len: u64,
        target: &Target,
        progress: &Progress,
    ) -> Result<Report> {
        let senders: Result<Vec<Sender>> = (0..self.publishers)
            .map(|index| {
                let client = Client::open(target.address(index), &client_id("p", index))?;
                Ok(Sender::new(client, self, &self.topic(index)))
            })
            .collect();
        let mut report = Report {
            work,
            payload_bytes: self.payload_bytes,
            unit: Unit::Delivery,
            ..Report::default()
        };
        progress.begin(&report.work, self.expected_deliveries());
        let counters = &RunCounters::new(self.fanout(), self.max_outstanding());
        let runner = FlowRunner {
            target,
            progress,
            counters,
        };
        let send = |sender: &mut Sender| sender.run(self.stop, counters);
        let (meter, published, received) =
            runner.run(&mut senders?, subscribers, send, |chunk| receive(chunk, counters))?;
        let counts = received.iter().flat_map(|received| &received.counts);
        let tally = counts
            .enumerate()
            .map(|(subscriber, &count)| {
                let publishers = published.iter().skip(subscriber % self.topic_count());
                let expected = publishers.step_by(self.topic_count()).sum();
                DeliveryTally::from_bytes(count, counted_len, expected)
            })
            .fold(DeliveryTally::default(), DeliveryTally::merge);
        report.published = published.iter().sum();
        (report.lost, report.surplus) = (tally.lost, tally.surplus);
        let last_at = received.iter().map(|received| received.last_at).max();
        meter.stop(last_at.unwrap_or_else(Instant::now), tally.delivered, &mut report)?;
        Ok(report)
    }

    fn receive(&self, subscribers: &mut [Client], counters: &RunCounters) -> Result<ReceiverCounts> {
        if self.qos != Qos::AtMostOnce {
            // A read must be able to return a full window, or the poll delay never drops to zero.
            let window_bytes = usize::try_from(self.message_len() * u64::from(self.window))?;
            for subscriber in &mut *subscribers {
                subscriber
                    .input
                    .grow(window_bytes.min(crate::input::LARGE_INPUT_BYTES));
            }
            return consume::acknowledge(subscribers, self.window, counters);
        }
        let streams: Vec<&TcpStream> = subscribers.iter().map(|subscriber| &subscriber.stream).collect();
        receive::count_bytes(&streams, self.count_per_message(), b"", MAX_POLL_DELAY, counters)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let Self {
            publishers,
            subscribers,
            payload_bytes,
            window,
            ..
        } = self;
        let title = format!(
            "QoS {}, {publishers}:{subscribers}, {payload_bytes} B",
            self.qos as u8
        );
        match self.qos {
            Qos::AtMostOnce => title,
            _ => format!("{title}, {window} in flight"),
        }
    }

    fn check(&self) -> Result<()> {
        ensure!(
            self.publishers > 0 && self.subscribers > 0,
            "at least one client is required on each side"
        );
        ensure!(
            self.publishers <= MAX_PUBLISHERS,
            "more than {MAX_PUBLISHERS} publishers"
        );
        ensure!(
            self.subscribers <= MAX_SUBSCRIBERS,
            "more than {MAX_SUBSCRIBERS} subscribers"
        );
        ensure!(
            self.subscribers.is_multiple_of(self.topic_count()),
            "the subscriber count must be a multiple of the publisher count"
        );
        ensure!(self.window > 0, "the in-flight window must be at least 1");
        check_topic(&self.topic)
    }

    /// Returns the number of topics: one per publisher/subscriber pair. Extra clients of either side share those topics.
    fn topic_count(&self) -> usize {
        self.publishers.min(self.subscribers)
    }

    fn topic(&self, index: usize) -> String {
        // Fixed-width topics give all messages the same size.
        format!("{}/{:05}", self.topic, index % self.topic_count())
    }

    /// Deliveries per published message.
    fn fanout(&self) -> u64 {
        (self.subscribers / self.topic_count()) as u64
    }

    /// Size of a PUBLISH on the wire.
    fn message_len(&self) -> u64 {
        let (message, _) = packets::publish(&self.topic(0), self.payload_bytes, self.qos);
        message.len() as u64
    }

    /// Returns how much a subscriber's counter grows per message: the message size at QoS 0, where only bytes are counted, and
    /// otherwise 1.
    fn count_per_message(&self) -> u64 {
        match self.qos {
            Qos::AtMostOnce => self.message_len(),
            _ => 1,
        }
    }

    /// Maximum outstanding deliveries over all subscribers.
    fn max_outstanding(&self) -> u64 {
        let subscribers = self.subscribers as u64;
        match self.qos {
            Qos::AtMostOnce => (WINDOW_BYTES * subscribers).min(MAX_OUTSTANDING_BYTES) / self.message_len(),
            _ => (WINDOW_MESSAGES * subscribers).min(MAX_OUTSTANDING),
        }
    }

    fn expected_deliveries(&self) -> Option<u64> {
        match self.stop {
            Stop::AfterMessages(each) => Some(each * self.publishers as u64 * self.fanout()),
            Stop::After(_) => None,
        }
    }
}

/// # Errors
/// `topic` is not a topic name that all brokers accept.
fn check_topic(topic: &str) -> Result<()> {
    ensure!(
        topic.len() <= MAX_TOPIC_BYTES && !topic.contains(['+', '#', '\0']),
        "{topic:?} is not a valid topic name"
    );
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn flow(publishers: usize, subscribers: usize, qos: Qos) -> Flow {
        Flow {
            publishers,
            subscribers,
            qos,
            window: 100,
            topic: "t".to_owned(),
            payload_bytes: 64,
            stop: Stop::AfterMessages(1),
        }
    }

    #[test]
    fn pairs_share_topics_evenly() {
        for (publishers, subscribers, topics, fan) in [(8, 8, 8, 1), (2, 8, 2, 4), (8, 2, 2, 1)] {
            let flow = flow(publishers, subscribers, Qos::AtMostOnce);
            flow.check().unwrap();
            assert_eq!(
                (flow.topic_count(), flow.fanout()),
                (topics, fan),
                "{publishers}:{subscribers}"
            );
        }
        assert!(flow(2, 3, Qos::AtMostOnce).check().is_err());
        assert!(flow(0, 1, Qos::AtMostOnce).check().is_err());
    }

    #[test]
    fn outstanding_deliveries_are_bounded() {
        let outstanding = |subscribers, qos| flow(1, subscribers, qos).max_outstanding();
        // Fixed header, topic length, topic and payload.
        let len = 2 + 2 + "t/00000".len() as u64 + 64;
        assert_eq!(outstanding(1, Qos::AtMostOnce), WINDOW_BYTES / len);
        assert_eq!(outstanding(1000, Qos::AtMostOnce), MAX_OUTSTANDING_BYTES / len);
        assert_eq!(outstanding(1, Qos::AtLeastOnce), WINDOW_MESSAGES);
        assert_eq!(outstanding(1000, Qos::ExactlyOnce), MAX_OUTSTANDING);
    }

    #[test]
    fn wildcards_and_long_topics_are_refused() {
        assert!(check_topic("a b/c").is_ok());
        assert!(check_topic("a/+").is_err());
        assert!(check_topic(&"a".repeat(MAX_TOPIC_BYTES + 1)).is_err());
    }
}
