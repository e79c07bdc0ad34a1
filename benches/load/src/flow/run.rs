//! Runs the publisher and subscriber threads of a throughput benchmark.

use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use anyhow::Result;

use crate::Target;
use crate::flow::Flow;
use crate::gauge::Gauge;
use crate::meter::Meter;
use crate::progress::Progress;
use crate::publish::{self, Publisher};
use crate::receive::{self, Received, Tally};
use crate::report::Report;
use crate::threads::{await_all, per_thread};

/// An unsolicited PONG keeps the server from sending a PING, whose six bytes would distort the subscribers' byte counts.
const UNASKED_PONG: &[u8] = b"PONG\r\n";

/// State shared by the threads of a run.
pub struct Run<'a> {
    pub flow: &'a Flow,
    pub gauge: &'a Gauge,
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
        let per_receiver = per_thread(subscribers.len());
        let per_sender = per_thread(publishers.len());
        let (meter, taken_at, received) = thread::scope(|scope| {
            let receivers: Vec<_> = subscribers
                .chunks(per_receiver)
                .map(|some| {
                    scope.spawn(move || {
                        let received = receive::count(
                            some,
                            message_len,
                            UNASKED_PONG,
                            receive::LONGEST_REST,
                            self.gauge,
                        );
                        self.gauge.guard(received)
                    })
                })
                .collect();
            let meter = self.gauge.guard(Meter::start(&target.server_pids))?;
            let senders: Vec<_> = publishers
                .chunks_mut(per_sender)
                .map(|some| {
                    scope.spawn(move || self.gauge.guard(publish::run(some, self.flow.stop, self.gauge)))
                })
                .collect();
            let sent = await_all(senders, || self.show());
            let taken_at = Instant::now();
            self.gauge.expect(self.gauge.published() * self.flow.fan());
            let received = await_all(receivers, || self.show());
            // Report a subscriber's error first: a disconnected subscriber also makes the publishers fail.
            let received: Vec<Received> = received?;
            sent?;
            anyhow::Ok((meter, taken_at, received))
        })?;
        let published: Vec<u64> = publishers.iter().map(Publisher::published).collect();
        report.published = published.iter().sum();
        if subscribers.is_empty() {
            return meter.stop(taken_at, report.published, report);
        }
        let bytes: Vec<u64> = received
            .iter()
            .flat_map(|received| received.each.iter().copied())
            .collect();
        let tally = self.flow.tally(&published, &bytes, message_len);
        (report.lost, report.surplus) = (tally.lost, tally.surplus);
        let last_at = received
            .iter()
            .map(|received| received.last_at)
            .max()
            .unwrap_or(taken_at);
        meter.stop(last_at, tally.delivered, report)
    }

    fn show(&self) {
        self.progress.at(if self.flow.subscribers > 0 {
            self.gauge.delivered()
        } else {
            self.gauge.published()
        });
    }
}

impl Flow {
    fn tally(&self, published: &[u64], bytes: &[u64], message_len: u64) -> Tally {
        if self.queue_groups > 0 {
            let delivered: u64 = bytes.iter().map(|bytes| bytes / message_len).sum();
            let expected = published.iter().sum::<u64>() * self.queue_groups as u64;
            return Tally::of(delivered, 1, expected);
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
            .map(|(subscriber, &bytes)| Tally::of(bytes, message_len, expected(subscriber)))
            .fold(Tally::default(), Tally::and)
    }
}
