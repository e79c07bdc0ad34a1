//! Runs the publisher and subscriber threads of a throughput benchmark.

use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use anyhow::Result;

use crate::Target;
use crate::counters::RunCounters;
use crate::flow::Flow;
use crate::meter::Meter;
use crate::progress::Progress;
use crate::publish::{self, Publisher};
use crate::receive::{self, DeliveryTally, ReceiverCounts};
use crate::report::Report;
use crate::threads::{join_all, sockets_per_thread};

/// An unsolicited PONG keeps the server from sending a PING, whose six bytes would distort the subscribers' byte counts.
const UNSOLICITED_PONG: &[u8] = b"PONG\r\n";

/// State shared by the threads of a run.
pub struct Run<'a> {
    pub flow: &'a Flow,
    pub counters: &'a RunCounters,
    pub progress: &'a Progress,
}

impl Run<'_> {
    /// Runs publishers and subscribers until everything is delivered, and fills in the report.
    ///
    /// # Errors
    /// A connection was closed, or deliveries stall.
    pub fn measure(
        &self,
        subscribers: &[&TcpStream],
        publishers: &mut [Publisher],
        target: &Target,
        report: &mut Report,
    ) -> Result<()> {
        let message_len = self.flow.delivery_len();
        let per_receiver = sockets_per_thread(subscribers.len());
        let per_sender = sockets_per_thread(publishers.len());
        let (meter, accepted_at, received) = thread::scope(|scope| {
            let receivers: Vec<_> = subscribers
                .chunks(per_receiver)
                .map(|chunk| {
                    scope.spawn(move || {
                        let received = receive::count_bytes(
                            chunk,
                            message_len,
                            UNSOLICITED_PONG,
                            receive::MAX_POLL_DELAY,
                            self.counters,
                        );
                        self.counters.abort_on_error(received)
                    })
                })
                .collect();
            let meter = self.counters.abort_on_error(Meter::start(&target.server_pids))?;
            let senders: Vec<_> = publishers
                .chunks_mut(per_sender)
                .map(|chunk| {
                    scope.spawn(move || {
                        self.counters
                            .abort_on_error(publish::run(chunk, self.flow.stop, self.counters))
                    })
                })
                .collect();
            let sent = join_all(senders, || self.update_progress());
            let accepted_at = Instant::now();
            self.counters
                .set_expected(self.counters.published() * self.flow.fanout());
            let received = join_all(receivers, || self.update_progress());
            // Report a subscriber's error first: a disconnected subscriber also makes the publishers fail.
            let received: Vec<ReceiverCounts> = received?;
            sent?;
            anyhow::Ok((meter, accepted_at, received))
        })?;
        let published: Vec<u64> = publishers.iter().map(Publisher::published).collect();
        report.published = published.iter().sum();
        if subscribers.is_empty() {
            return meter.stop(accepted_at, report.published, report);
        }
        let bytes: Vec<u64> = received
            .iter()
            .flat_map(|received| received.counts.iter().copied())
            .collect();
        let tally = self.flow.tally(&published, &bytes, message_len);
        (report.lost, report.surplus) = (tally.lost, tally.surplus);
        let last_at = received
            .iter()
            .map(|received| received.last_at)
            .max()
            .unwrap_or(accepted_at);
        meter.stop(last_at, tally.delivered, report)
    }

    fn update_progress(&self) {
        self.progress.set_position(if self.flow.subscribers > 0 {
            self.counters.delivered()
        } else {
            self.counters.published()
        });
    }
}

impl Flow {
    fn tally(&self, published: &[u64], bytes: &[u64], message_len: u64) -> DeliveryTally {
        if self.queue_groups > 0 {
            let delivered: u64 = bytes.iter().map(|bytes| bytes / message_len).sum();
            let expected = published.iter().sum::<u64>() * self.queue_groups as u64;
            return DeliveryTally::from_bytes(delivered, 1, expected);
        }
        let subjects = self.subject_count();
        let expected = |subscriber: usize| {
            published
                .iter()
                .skip(subscriber % subjects)
                .step_by(subjects)
                .sum()
        };
        bytes
            .iter()
            .enumerate()
            .map(|(subscriber, &bytes)| DeliveryTally::from_bytes(bytes, message_len, expected(subscriber)))
            .fold(DeliveryTally::default(), DeliveryTally::merge)
    }
}
