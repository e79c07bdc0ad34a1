//! Request/reply benchmark: each requester has one request in flight.

use std::io::{ErrorKind, Write as _};
use std::net::{Shutdown, TcpStream};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use hdrhistogram::Histogram;

use crate::Target;
use crate::background::Background;
use crate::connection::Connection;
use crate::counters::{RunCounters, STALL_TIMEOUT};
use crate::frames::Frame;
use crate::meter::Meter;
use crate::poll::sleep;
use crate::progress::{PROGRESS_INTERVAL, Progress};
use crate::publish::Stop;
use crate::report::{Latency, Report, Unit, histogram};
use crate::routes;
use crate::units::saturating_nanos;

/// Measures request/reply throughput and latency.
#[derive(Clone, Debug)]
pub struct RequestReply {
    pub requesters: usize,
    /// Number of responders, which form one queue group.
    pub responders: usize,
    pub subject: String,
    /// Payload size of both request and reply.
    pub payload_bytes: usize,
    /// Stop condition of each requester.
    pub stop: Stop,
    pub background: Background,
}

impl RequestReply {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server refuses or closes a connection, or a reply is missing.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        self.run_between(target, target, progress)
    }

    /// Like [`run`](Self::run), with the requesters' nodes and logins from `senders`.
    pub(crate) fn run_between(
        &self,
        senders: &Target,
        target: &Target,
        progress: &Progress,
    ) -> Result<Report> {
        ensure!(
            self.requesters > 0 && self.responders > 0,
            "at least one client is required on each side"
        );
        let _background = self.background.subscribe(target)?;
        let mut responders = self.connect_responders(target)?;
        let mut requesters = self.connect_requesters(senders)?;
        routes::await_propagation_between(senders, target)?;
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            extra_subscriptions: self.background.subscriptions,
            unit: Unit::Request,
            ..Report::default()
        };
        let total = match self.stop {
            Stop::AfterMessages(each) => Some(each * self.requesters as u64),
            Stop::After(_) => None,
        };
        progress.begin(&report.work, total);
        let meter = Meter::start(&target.server_pids)?;
        let samples = self.run_clients(&mut requesters, &mut responders, progress)?;
        let mut all = histogram()?;
        for each in &samples {
            all.add(&each.histogram)?;
        }
        report.published = all.len();
        report.latency = Some(Latency::from_histogram(&all));
        let ended = samples
            .iter()
            .map(|each| each.ended)
            .max()
            .unwrap_or(meter.started);
        meter.stop(ended, all.len(), &mut report)?;
        Ok(report)
    }

    fn run_clients(
        &self,
        requesters: &mut [Requester],
        responders: &mut [Connection],
        progress: &Progress,
    ) -> Result<Vec<Samples>> {
        let streams: Result<Vec<TcpStream>, _> = responders
            .iter()
            .map(|connection| connection.stream.try_clone())
            .collect();
        let streams = streams?;
        let counters = RunCounters::new(1, u64::MAX);
        thread::scope(|scope| {
            let responder_threads: Vec<ScopedJoinHandle<'_, Result<()>>> = responders
                .iter_mut()
                .map(|responder| scope.spawn(|| run_responder(responder, self.payload_bytes, &counters)))
                .collect();
            let requester_threads: Vec<_> = requesters
                .iter_mut()
                .map(|requester| scope.spawn(|| requester.run(self.stop, &counters)))
                .collect();
            while requester_threads.iter().any(|thread| !thread.is_finished()) {
                sleep(PROGRESS_INTERVAL);
                progress.set_position(counters.delivered());
            }
            let samples: Result<Vec<Samples>> = requester_threads.into_iter().map(join).collect();
            counters.abort();
            for stream in &streams {
                // Unblocks the responder's read. This fails only if the server has closed the connection, which unblocks it too.
                let _ = stream.shutdown(Shutdown::Both);
            }
            let responded: Result<Vec<()>> = responder_threads.into_iter().map(join).collect();
            responded.and(samples)
        })
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let Self {
            requesters,
            responders,
            payload_bytes,
            ..
        } = self;
        format!("request/reply {requesters}:{responders}, {payload_bytes} B")
    }

    fn connect_responders(&self, target: &Target) -> Result<Vec<Connection>> {
        let subscribe = format!("SUB {} responders 1\r\n", self.subject);
        (0..self.responders)
            .map(|index| {
                let connection = Connection::open(target.address(index), subscribe.as_bytes())?;
                connection.stream.set_read_timeout(None)?;
                Ok(connection)
            })
            .collect()
    }

    fn connect_requesters(&self, target: &Target) -> Result<Vec<Requester>> {
        (0..self.requesters)
            .map(|index| {
                let inbox = format!("_INBOX.{}.{index}", std::process::id());
                let connection =
                    Connection::open(target.address(index), format!("SUB {inbox}.* 1\r\n").as_bytes())?;
                connection.stream.set_read_timeout(Some(STALL_TIMEOUT))?;
                Ok(Requester {
                    connection,
                    request: Request::new(&self.subject, &inbox, self.payload_bytes),
                })
            })
            .collect()
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread panicked"))?
}

/// An encoded request, patched to give each send its own reply subject, as real clients do.
#[derive(Debug)]
struct Request {
    bytes: Vec<u8>,
    /// Offset of the request number in the reply subject.
    number_offset: usize,
    number: u64,
}

const NUMBER_DIGITS: usize = 10;

impl Request {
    fn new(subject: &str, inbox: &str, payload_bytes: usize) -> Self {
        let mut bytes = format!("PUB {subject} {inbox}.").into_bytes();
        let number_at = bytes.len();
        bytes.extend_from_slice(format!("{:010} {payload_bytes}\r\n", 0).as_bytes());
        bytes.resize(bytes.len() + payload_bytes, b'x');
        bytes.extend_from_slice(b"\r\n");
        Self {
            bytes,
            number_offset: number_at,
            number: 0,
        }
    }

    fn next(&mut self) -> &[u8] {
        self.number += 1;
        let mut rest = self.number;
        for digit in self.bytes[self.number_offset..][..NUMBER_DIGITS].iter_mut().rev() {
            // The remainder is a single digit, so it fits a `u8`.
            #[allow(clippy::cast_possible_truncation)]
            let value = (rest % 10) as u8;
            *digit = b'0' + value;
            rest /= 10;
        }
        &self.bytes
    }
}

#[derive(Debug)]
struct Requester {
    connection: Connection,
    request: Request,
}

#[derive(Debug)]
struct Samples {
    histogram: Histogram<u64>,
    ended: Instant,
}

impl Requester {
    fn run(&mut self, stop: Stop, counters: &RunCounters) -> Result<Samples> {
        let mut samples = Samples {
            histogram: histogram()?,
            ended: Instant::now(),
        };
        let (limit, time) = match stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let started = samples.ended;
        let mut sent_at = started;
        while samples.histogram.len() < limit && sent_at - started < time && !counters.is_aborted() {
            (&self.connection.stream)
                .write_all(self.request.next())
                .context("requester connection lost")?;
            self.await_reply()?;
            let now = Instant::now();
            samples
                .histogram
                .saturating_record(saturating_nanos(now - sent_at));
            counters.add_delivered(1);
            sent_at = now;
        }
        samples.ended = sent_at;
        Ok(samples)
    }

    fn await_reply(&mut self) -> Result<()> {
        let Connection { stream, input } = &mut self.connection;
        let mut found = false;
        while !found {
            input.fill(&*stream).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => anyhow!("request timed out after {STALL_TIMEOUT:?}"),
                _ => anyhow!(error).context("requester connection lost"),
            })?;
            input.drain(|frame| match frame {
                Frame::Message(message) if message.header.starts_with(b"NATS/1.0 503") => {
                    bail!("no responders")
                }
                Frame::Message(_) => {
                    found = true;
                    Ok(())
                }
                Frame::Ping => Ok((&*stream).write_all(b"PONG\r\n")?),
                _ => Ok(()),
            })?;
        }
        Ok(())
    }
}

/// Replies to every request until the run ends.
fn run_responder(connection: &mut Connection, payload_bytes: usize, counters: &RunCounters) -> Result<()> {
    let Connection { stream, input } = connection;
    let mut tail = format!(" {payload_bytes}\r\n").into_bytes();
    tail.resize(tail.len() + payload_bytes, b'y');
    tail.extend_from_slice(b"\r\n");
    let mut out = Vec::new();
    loop {
        match input.fill(&*stream) {
            Ok(()) => {}
            Err(_) if counters.is_aborted() => return Ok(()),
            Err(error) => return Err(error).context("responder connection lost"),
        }
        input.drain(|frame| {
            match frame {
                Frame::Message(message) => {
                    out.extend_from_slice(b"PUB ");
                    out.extend_from_slice(message.reply);
                    out.extend_from_slice(&tail);
                }
                Frame::Ping => out.extend_from_slice(b"PONG\r\n"),
                _ => {}
            }
            Ok(())
        })?;
        match stream.write_all(&out) {
            Err(error) if !counters.is_aborted() => return Err(error).context("responder connection lost"),
            _ => out.clear(),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn every_request_has_its_own_reply_subject() {
        let mut request = Request::new("svc", "_INBOX.1.0", 3);
        assert_eq!(request.next(), b"PUB svc _INBOX.1.0.0000000001 3\r\nxxx\r\n");
        request.number = 1_234_567_889;
        assert_eq!(request.next(), b"PUB svc _INBOX.1.0.1234567890 3\r\nxxx\r\n");
    }
}
