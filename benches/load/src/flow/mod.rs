//! Core NATS throughput benchmark: publishers send as fast as the broker allows, with or without subscribers.

mod run;

use std::net::TcpStream;
use std::sync::Arc;

use anyhow::{Result, ensure};

use crate::Target;
use crate::background::Background;
use crate::batch::{Batch, delivery_len};
use crate::connection::{Connection, Headers};
use crate::counters::RunCounters;
use crate::flow::run::Run;
use crate::progress::Progress;
use crate::publish::{Publisher, Stop};
use crate::report::{Report, Unit};
use crate::routes;
use crate::units::format_thousands;

/// The topology and settings of a throughput run.
#[derive(Clone, Debug)]
pub struct Flow {
    pub publishers: usize,
    /// If 0, the run counts the messages that the server accepts.
    pub subscribers: usize,
    pub subjects: Subjects,
    /// Number of queue groups to spread the subscribers over. If 0, each subscriber gets every message.
    pub queue_groups: usize,
    /// The subject or subject prefix.
    pub subject: String,
    /// Number of subjects that each publisher cycles through; above 1, subscribers use a wildcard. Consecutive messages with the
    /// same subject are cheaper for a broker.
    pub subjects_per_publisher: usize,
    /// Gives each subscriber a distinct subscription ID, so that no two receive identical bytes.
    pub distinct_subscription_ids: bool,
    pub payload_bytes: usize,
    pub stop: Stop,
    pub batch_bytes: usize,
    /// Maximum outstanding bytes per subscriber, on average; 0 for no limit.
    pub window_bytes: u64,
    pub background: Background,
}

/// Assignment of publishers and subscribers to subjects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subjects {
    /// All use the same subject.
    One,
    /// One subject per publisher/subscriber pair. Extra clients of either side share those subjects; subscribers must divide
    /// evenly.
    Pairs,
}

/// Default limit on outstanding bytes per subscriber.
pub const DEFAULT_WINDOW_BYTES: u64 = 8 << 20;

/// Limit on outstanding bytes over all subscribers.
const MAX_OUTSTANDING_BYTES: u64 = 256 << 20;

/// Maximum number of subjects, because they are numbered with four digits.
const MAX_SUBJECTS: usize = 10_000;
/// Maximum number of subscribers: the count of five-digit subscription IDs.
const MAX_SUBSCRIBERS: usize = 90_000;

/// Subscription IDs have five digits, so that all deliveries have the same size.
const FIRST_SUBSCRIPTION_ID: usize = 10_000;

impl Flow {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server refuses or closes a connection, or stops delivering.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.run_between(target, target, progress)
    }

    /// Like [`run`](Self::run), with the publishers' nodes and logins from `senders`.
    pub(crate) fn run_between(
        &self,
        senders: &Target,
        target: &Target,
        progress: &Progress,
    ) -> Result<Report> {
        self.check()?;
        let _background = self.background.subscribe(target)?;
        progress.begin("subscribing", Some(self.subscribers as u64));
        let subscribers = self.subscribe(target, progress)?;
        let streams: Vec<&TcpStream> = subscribers.iter().map(|subscriber| &subscriber.stream).collect();
        let mut publishers = self.connect_publishers(senders)?;
        routes::await_propagation_between(senders, target)?;
        let counters = RunCounters::new(self.fanout(), self.max_outstanding_deliveries());
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            extra_subscriptions: self.background.subscriptions,
            unit: if self.subscribers > 0 {
                Unit::Delivery
            } else {
                Unit::Message
            },
            ..Report::default()
        };
        progress.begin(&report.work, self.expected_total());
        let run = Run {
            flow: self,
            counters: &counters,
            progress,
        };
        run.measure(&streams, &mut publishers, target, &mut report)?;
        Ok(report)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let mut title = match (self.subscribers, self.queue_groups) {
            (0, _) => format!("{} publishing", self.publishers),
            (subscribers, 0) => format!("{}:{subscribers}", self.publishers),
            (subscribers, 1) => format!("{}:{subscribers} in a queue group", self.publishers),
            (subscribers, groups) => format!("{}:{subscribers} in {groups} queue groups", self.publishers),
        };
        title += &format!(", {} B", self.payload_bytes);
        if self.subjects == Subjects::One
            && self.queue_groups == 0
            && self.publishers.min(self.subscribers) > 1
        {
            title += ", one subject";
        }
        if self.subjects_per_publisher > 1 {
            title += &format!(", {} subjects in turn", self.subjects_per_publisher);
        }
        if self.distinct_subscription_ids {
            title += ", own ids";
        }
        if self.background.subscriptions > 0 {
            title += &format!(
                ", {} other subscriptions",
                format_thousands(self.background.subscriptions as u64)
            );
        }
        title
    }

    fn check(&self) -> Result<()> {
        ensure!(self.publishers > 0, "at least one publisher is required");
        ensure!(
            self.queue_groups <= self.subscribers,
            "there are more queue groups than subscribers"
        );
        let is_even = self.queue_groups > 0 || self.subscribers.is_multiple_of(self.subject_count());
        ensure!(
            is_even,
            "the subscriber count must be a multiple of the publisher count, unless --one-subject is set"
        );
        ensure!(
            self.subject_count() <= MAX_SUBJECTS,
            "more than {MAX_SUBJECTS} pairs"
        );
        ensure!(
            (1..=MAX_SUBJECTS).contains(&self.subjects_per_publisher),
            "--spread must be 1 to {MAX_SUBJECTS} subjects"
        );
        ensure!(
            self.subscribers <= MAX_SUBSCRIBERS,
            "more than {MAX_SUBSCRIBERS} subscribers"
        );
        Ok(())
    }

    fn subject_count(&self) -> usize {
        match self.subjects {
            Subjects::One => 1,
            Subjects::Pairs => self.publishers.min(self.subscribers.max(1)),
        }
    }

    /// The base subject of publisher or subscriber `index`.
    fn subject(&self, index: usize) -> String {
        match self.subjects {
            Subjects::One => self.subject.clone(),
            // Fixed-width subjects give all messages the same size.
            Subjects::Pairs => format!("{}.{:04}", self.subject, index % self.subject_count()),
        }
    }

    fn published_subjects(&self, index: usize) -> Vec<String> {
        let subject = self.subject(index);
        match self.subjects_per_publisher {
            1 => vec![subject],
            subjects_per_publisher => (0..subjects_per_publisher)
                .map(|turn| format!("{subject}.{turn:04}"))
                .collect(),
        }
    }

    fn subscribed_subject(&self, index: usize) -> String {
        let subject = self.subject(index);
        if self.subjects_per_publisher == 1 {
            subject
        } else {
            format!("{subject}.*")
        }
    }

    fn subscription_id(&self, index: usize) -> usize {
        if self.distinct_subscription_ids {
            FIRST_SUBSCRIPTION_ID + index
        } else {
            1
        }
    }

    /// Size of each delivery on the wire.
    fn delivery_len(&self) -> u64 {
        delivery_len(
            &self.published_subjects(0)[0],
            self.subscription_id(0),
            self.payload_bytes,
        )
    }

    /// Average number of deliveries per published message.
    fn fanout(&self) -> u64 {
        match self.queue_groups {
            0 => (self.subscribers / self.subject_count()) as u64,
            groups => groups as u64,
        }
    }

    fn max_outstanding_deliveries(&self) -> u64 {
        if self.subscribers == 0 || self.window_bytes == 0 {
            return u64::MAX;
        }
        let bytes = self
            .window_bytes
            .saturating_mul(self.subscribers as u64)
            .min(MAX_OUTSTANDING_BYTES);
        bytes / self.delivery_len()
    }

    fn expected_total(&self) -> Option<u64> {
        match self.stop {
            Stop::AfterMessages(each) => Some(each * self.publishers as u64 * self.fanout().max(1)),
            Stop::After(_) => None,
        }
    }

    fn subscribe(&self, target: &Target, progress: &Progress) -> Result<Vec<Connection>> {
        let commands = |index| {
            let subject = self.subscribed_subject(index);
            let id = self.subscription_id(index);
            match self.queue_groups {
                0 => format!("SUB {subject} {id}\r\n"),
                groups => format!("SUB {subject} group{} {id}\r\n", index % groups),
            }
            .into_bytes()
        };
        Connection::open_many_with(Headers::Refused, target, self.subscribers, commands, |count| {
            progress.set_position(count as u64)
        })
    }

    fn connect_publishers(&self, target: &Target) -> Result<Vec<Publisher>> {
        let batches: Vec<Arc<Batch>> = (0..self.subject_count())
            .map(|index| {
                Arc::new(Batch::new(
                    &self.published_subjects(index),
                    self.payload_bytes,
                    self.batch_bytes,
                ))
            })
            .collect();
        (0..self.publishers)
            .map(|index| {
                let batch = Arc::clone(&batches[index % batches.len()]);
                Ok(Publisher::new(
                    Connection::open(target.address(index), b"")?,
                    batch,
                    self.stop,
                ))
            })
            .collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn flow(publishers: usize, subscribers: usize, subjects: Subjects) -> Flow {
        Flow {
            publishers,
            subscribers,
            subjects,
            queue_groups: 0,
            subject: "s".to_owned(),
            subjects_per_publisher: 1,
            distinct_subscription_ids: false,
            payload_bytes: 16,
            stop: Stop::After(Duration::from_secs(1)),
            batch_bytes: 1000,
            window_bytes: DEFAULT_WINDOW_BYTES,
            background: Background::NONE,
        }
    }

    #[test]
    fn pairs_share_subjects_evenly() {
        let flow = |publishers, subscribers| flow(publishers, subscribers, Subjects::Pairs);
        for (publishers, subscribers, subjects, fan) in
            [(8, 8, 8, 1), (2, 8, 2, 4), (8, 2, 2, 1), (3, 0, 1, 0)]
        {
            let flow = flow(publishers, subscribers);
            flow.check().unwrap();
            assert_eq!(
                (flow.subject_count(), flow.fanout()),
                (subjects, fan),
                "{publishers}:{subscribers}"
            );
        }
        assert!(flow(2, 3).check().is_err());
        assert!(flow(0, 1).check().is_err());
    }

    #[test]
    fn all_messages_of_a_flow_have_one_length() {
        let plain = flow(1, 2, Subjects::One);
        assert_eq!(
            plain.delivery_len(),
            b"MSG s 1 16\r\n0123456789abcdef\r\n".len() as u64
        );
        let varied = Flow {
            subjects_per_publisher: 3,
            distinct_subscription_ids: true,
            ..plain
        };
        assert_eq!(varied.published_subjects(0), ["s.0000", "s.0001", "s.0002"]);
        assert_eq!(varied.subscribed_subject(0), "s.*");
        assert_eq!(varied.subscription_id(1), 10_001);
        assert_eq!(
            varied.delivery_len(),
            b"MSG s.0002 10001 16\r\n0123456789abcdef\r\n".len() as u64
        );
    }

    #[test]
    fn the_window_is_for_all_subscribers_and_bounded() {
        let window = |subscribers, window_bytes| {
            Flow {
                window_bytes,
                ..flow(1, subscribers, Subjects::One)
            }
            .max_outstanding_deliveries()
        };
        assert_eq!(window(1, 3000), 100);
        assert_eq!(window(10, 3000), 1000);
        assert_eq!(window(1000, 1 << 30), MAX_OUTSTANDING_BYTES / 30);
        assert_eq!(window(1, 0), u64::MAX);
        assert_eq!(window(0, 3000), u64::MAX);
    }
}
