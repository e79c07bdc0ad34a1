//! Closed-loop load: each connection keeps a fixed number of acknowledged publishes or requests in flight.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use hdrhistogram::Histogram;

use crate::Target;
use crate::gauge::PATIENCE;
use crate::meter::Meter;
use crate::poll::Poll;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Latency, Report, histogram};
use crate::stored::api::refuse_error;
use crate::stored::asker::{Asker, head, numbers};
use crate::units::whole_nanoseconds;

/// Settings of a closed-loop run.
pub struct Asks {
    pub connections: usize,
    /// In-flight requests per connection.
    pub outstanding: usize,
    pub subjects: Subjects,
    /// Pick subjects at random instead of round-robin.
    pub at_random: bool,
    pub body_bytes: usize,
}

/// The encoded request prefix of each subject.
#[derive(Clone)]
pub struct Subjects(Vec<Vec<u8>>);

impl Subjects {
    pub fn new(subjects: impl IntoIterator<Item = String>) -> Self {
        Self(subjects.into_iter().map(|subject| head(&subject)).collect())
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the prefix for request number `turn`, round-robin.
    pub fn head(&self, turn: usize) -> &[u8] {
        &self.0[turn % self.0.len()]
    }
}

/// The limits that end a run.
#[derive(Clone, Copy)]
struct End {
    /// Total requests over all connections.
    requests: u64,
    at: Option<Instant>,
}

impl Asks {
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
        let end = End {
            requests: total.unwrap_or(u64::MAX),
            at: match stop {
                Stop::After(time) => Some(meter.started + time),
                Stop::AfterMessages(_) => None,
            },
        };
        let ended = run.until(end, progress)?;
        report.published = run.answered;
        if self.outstanding == 1 {
            report.latency = Some(Latency::of(&run.latency));
        }
        meter.stop(ended, run.answered, report)
    }

    /// Sends exactly `requests` requests, without measuring.
    ///
    /// # Errors
    /// As [`Self::measure`].
    pub fn send_exactly(&self, target: &Target, requests: u64) -> Result<()> {
        let mut run = self.connect(target)?;
        run.until(End { requests, at: None }, &Progress::hidden())?;
        ensure!(
            run.answered == requests,
            "{} responses to {requests} requests",
            run.answered
        );
        Ok(())
    }

    fn connect(&self, target: &Target) -> Result<Run<'_>> {
        ensure!(
            self.connections > 0 && self.outstanding > 0,
            "at least one client is required"
        );
        let poll = Poll::new()?;
        let askers: Result<Vec<Closed>> = (0..self.connections)
            .map(|index| {
                Ok(Closed::new(
                    self,
                    index,
                    Asker::connect(target, index, self.body_bytes, &poll)?,
                ))
            })
            .collect();
        Ok(Run {
            asks: self,
            askers: askers?,
            poll,
            asked: 0,
            answered: 0,
            latency: histogram()?,
        })
    }
}

struct Run<'a> {
    asks: &'a Asks,
    askers: Vec<Closed>,
    poll: Poll,
    asked: u64,
    answered: u64,
    latency: Histogram<u64>,
}

impl Run<'_> {
    fn until(&mut self, end: End, progress: &Progress) -> Result<Instant> {
        const STEP: Duration = Duration::from_millis(100);
        let mut last = Instant::now();
        for index in 0..self.askers.len() {
            self.top_up(index, end, last)?;
        }
        while self.answered < self.asked {
            let before = self.answered;
            let ready: Vec<_> = self.poll.wait(STEP)?.collect();
            let now = Instant::now();
            for ready in ready {
                if ready.readable {
                    self.answered += self.askers[ready.index].read(now, &mut self.latency)?;
                }
                self.top_up(ready.index, end, now)?;
            }
            if self.answered > before {
                last = now;
                progress.at(self.answered);
            } else if now - last > PATIENCE {
                let missing = self.asked - self.answered;
                bail!("{missing} requests timed out: no response for {PATIENCE:?}");
            }
        }
        Ok(last)
    }

    /// Sends requests until the connection's window is full.
    fn top_up(&mut self, index: usize, end: End, now: Instant) -> Result<()> {
        let asker = &mut self.askers[index];
        if end.at.is_none_or(|at| now < at) {
            let room = (self.asks.outstanding - asker.in_flight) as u64;
            let count = room.min(end.requests - self.asked);
            (0..count).for_each(|_| asker.ask(self.asks));
            self.asked += count;
        }
        asker.write(&self.poll, now)
    }
}

/// A connection that sends a new request for each response.
struct Closed {
    asker: Asker,
    number: u64,
    next_subject: usize,
    chance: Box<dyn Iterator<Item = u64>>,
    in_flight: usize,
    asked_at: Instant,
}

impl Closed {
    fn new(asks: &Asks, index: usize, asker: Asker) -> Self {
        Self {
            asker,
            number: 0,
            // Stagger the starting subjects, so that connections do not move in lockstep.
            next_subject: index * asks.subjects.len() / asks.connections,
            chance: Box::new(numbers(index as u64 + 1)),
            in_flight: 0,
            asked_at: Instant::now(),
        }
    }

    fn ask(&mut self, asks: &Asks) {
        self.number += 1;
        self.in_flight += 1;
        self.asker
            .append(asks.subjects.head(self.next_subject), self.number);
        self.next_subject = match asks.at_random {
            true => (self.chance.next().unwrap_or_default() % asks.subjects.len() as u64) as usize,
            false => (self.next_subject + 1) % asks.subjects.len(),
        };
    }

    fn read(&mut self, now: Instant, latency: &mut Histogram<u64>) -> Result<u64> {
        let mut answers = 0;
        self.asker.read(|message| {
            answers += 1;
            refuse_error(message.header, message.payload)
        })?;
        ensure!(answers <= self.in_flight, "more responses than requests");
        self.in_flight -= answers;
        if answers > 0 && self.in_flight == 0 {
            latency.saturating_record(whole_nanoseconds(now - self.asked_at));
        }
        Ok(answers as u64)
    }

    fn write(&mut self, poll: &Poll, now: Instant) -> Result<()> {
        if self.asker.has_output() {
            self.asked_at = now;
            self.asker.write(poll)?;
        }
        Ok(())
    }
}
