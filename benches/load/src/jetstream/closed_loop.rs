//! Closed-loop load: each connection keeps a fixed number of acknowledged publishes or requests in flight.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use hdrhistogram::Histogram;

use crate::Target;
use crate::counters::STALL_TIMEOUT;
use crate::jetstream::api::check_response;
use crate::jetstream::requester::{Requester, encode_request_prefix, random_numbers};
use crate::meter::Meter;
use crate::poll::Poll;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Latency, Report, histogram};
use crate::units::saturating_nanos;

/// Settings of a closed-loop run.
pub struct ClosedLoop {
    pub connections: usize,
    /// In-flight requests per connection.
    pub outstanding: usize,
    pub subjects: Subjects,
    /// Pick subjects at random instead of round-robin.
    pub at_random: bool,
    pub body_bytes: usize,
}

/// The encoded request prefix (`PUB <subject> `) of each subject that the run sends to.
#[derive(Clone)]
pub struct Subjects(Vec<Vec<u8>>);

impl Subjects {
    pub fn new(subjects: impl IntoIterator<Item = String>) -> Self {
        Self(
            subjects
                .into_iter()
                .map(|subject| encode_request_prefix(&subject))
                .collect(),
        )
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the prefix for request number `turn`, round-robin.
    pub fn request_prefix(&self, turn: usize) -> &[u8] {
        &self.0[turn % self.0.len()]
    }
}

/// The limits that end a run.
#[derive(Clone, Copy)]
struct RunLimit {
    /// Total requests over all connections.
    requests: u64,
    deadline: Option<Instant>,
}

impl ClosedLoop {
    /// Sends requests until `stop` and fills in the report.
    ///
    /// # Errors
    /// A response is an error or missing.
    pub fn measure(
        &self,
        target: &Target,
        stop: Stop,
        progress: &Progress,
        report: &mut Report,
    ) -> Result<()> {
        let mut run = self.connect(target)?;
        let total = match stop {
            Stop::AfterMessages(each) => Some(each * self.connections as u64),
            Stop::After(_) => None,
        };
        progress.begin(&report.work, total);
        let meter = Meter::start(&target.server_pids)?;
        let end = RunLimit {
            requests: total.unwrap_or(u64::MAX),
            deadline: match stop {
                Stop::After(time) => Some(meter.started + time),
                Stop::AfterMessages(_) => None,
            },
        };
        let ended = run.run_until(end, progress)?;
        report.published = run.completed;
        if self.outstanding == 1 {
            report.latency = Some(Latency::from_histogram(&run.latency));
        }
        meter.stop(ended, run.completed, report)
    }

    /// Sends exactly `requests` requests, without measuring.
    ///
    /// # Errors
    /// As [`Self::measure`].
    pub fn send_exactly(&self, target: &Target, requests: u64) -> Result<()> {
        let mut run = self.connect(target)?;
        run.run_until(
            RunLimit {
                requests,
                deadline: None,
            },
            &Progress::hidden(),
        )?;
        ensure!(
            run.completed == requests,
            "{} responses to {requests} requests",
            run.completed
        );
        Ok(())
    }

    fn connect(&self, target: &Target) -> Result<Run<'_>> {
        ensure!(
            self.connections > 0 && self.outstanding > 0,
            "at least one client is required"
        );
        let poll = Poll::new()?;
        let clients: Result<Vec<ClosedLoopClient>> = (0..self.connections)
            .map(|index| {
                Ok(ClosedLoopClient::new(
                    self,
                    index,
                    Requester::connect(target, index, self.body_bytes, &poll)?,
                ))
            })
            .collect();
        Ok(Run {
            settings: self,
            clients: clients?,
            poll,
            sent: 0,
            completed: 0,
            latency: histogram()?,
        })
    }
}

struct Run<'a> {
    settings: &'a ClosedLoop,
    clients: Vec<ClosedLoopClient>,
    poll: Poll,
    sent: u64,
    completed: u64,
    latency: Histogram<u64>,
}

impl Run<'_> {
    fn run_until(&mut self, end: RunLimit, progress: &Progress) -> Result<Instant> {
        const POLL_INTERVAL: Duration = Duration::from_millis(100);
        let mut last = Instant::now();
        for index in 0..self.clients.len() {
            self.fill_window(index, end, last)?;
        }
        while self.completed < self.sent {
            let before = self.completed;
            let ready: Vec<_> = self.poll.wait(POLL_INTERVAL)?.collect();
            let now = Instant::now();
            for ready in ready {
                if ready.readable {
                    self.completed += self.clients[ready.index].read(now, &mut self.latency)?;
                }
                self.fill_window(ready.index, end, now)?;
            }
            if self.completed > before {
                last = now;
                progress.set_position(self.completed);
            } else if now - last > STALL_TIMEOUT {
                let missing = self.sent - self.completed;
                bail!("{missing} requests timed out: no response for {STALL_TIMEOUT:?}");
            }
        }
        Ok(last)
    }

    /// Sends requests until the connection's window is full.
    fn fill_window(&mut self, index: usize, end: RunLimit, now: Instant) -> Result<()> {
        let client = &mut self.clients[index];
        if end.deadline.is_none_or(|at| now < at) {
            let free_slots = (self.settings.outstanding - client.in_flight) as u64;
            let count = free_slots.min(end.requests - self.sent);
            (0..count).for_each(|_| client.queue_request(self.settings));
            self.sent += count;
        }
        client.write(&self.poll, now)
    }
}

/// A connection that sends a new request for each response.
struct ClosedLoopClient {
    requester: Requester,
    number: u64,
    next_subject: usize,
    random: Box<dyn Iterator<Item = u64>>,
    in_flight: usize,
    sent_at: Instant,
}

impl ClosedLoopClient {
    fn new(settings: &ClosedLoop, index: usize, requester: Requester) -> Self {
        Self {
            requester,
            number: 0,
            // Stagger the starting subjects, so that connections do not move in lockstep.
            next_subject: index * settings.subjects.len() / settings.connections,
            random: Box::new(random_numbers(index as u64 + 1)),
            in_flight: 0,
            sent_at: Instant::now(),
        }
    }

    fn queue_request(&mut self, settings: &ClosedLoop) {
        self.number += 1;
        self.in_flight += 1;
        self.requester
            .append(settings.subjects.request_prefix(self.next_subject), self.number);
        self.next_subject = if settings.at_random {
            (self.random.next().unwrap_or_default() % settings.subjects.len() as u64) as usize
        } else {
            (self.next_subject + 1) % settings.subjects.len()
        };
    }

    fn read(&mut self, now: Instant, latency: &mut Histogram<u64>) -> Result<u64> {
        let mut responses = 0;
        self.requester.read(|message| {
            responses += 1;
            check_response(message.header, message.payload)
        })?;
        ensure!(responses <= self.in_flight, "more responses than requests");
        self.in_flight -= responses;
        if responses > 0 && self.in_flight == 0 {
            latency.saturating_record(saturating_nanos(now - self.sent_at));
        }
        Ok(responses as u64)
    }

    fn write(&mut self, poll: &Poll, now: Instant) -> Result<()> {
        if self.requester.has_output() {
            self.sent_at = now;
            self.requester.write(poll)?;
        }
        Ok(())
    }
}
