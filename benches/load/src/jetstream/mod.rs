//! JetStream benchmarks. Publishing counts only acknowledged messages.

pub(crate) mod api;
mod closed_loop;
mod create;
mod failover;
mod idle;
mod open_loop;
mod pull;
mod replay;
mod requester;
mod title;

use std::time::Duration;

use anyhow::{Result, bail};

use crate::Target;
use crate::connection::Connection;
use crate::jetstream::api::Api;
use crate::jetstream::closed_loop::{ClosedLoop, Subjects};
use crate::jetstream::open_loop::OpenLoop;
use crate::meter::Meter;
use crate::poll::sleep;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Report, Unit};
use crate::units::{parse_bytes, parse_duration};

/// A benchmark on streams or a key-value bucket.
#[derive(Clone, Debug)]
pub struct JetStreamBenchmark {
    pub work: Work,
    pub payload_bytes: usize,
    /// Use memory storage instead of files.
    pub in_memory: bool,
    /// Number of replicas of each stream.
    pub replicas: u8,
    /// Stop condition. Ignored by `Replay` and `Pull`, which end when all messages are received.
    pub stop: Stop,
}

/// The operation to measure.
#[derive(Clone, Debug)]
pub enum Work {
    /// Publish round-robin to `streams` streams, or to `subjects` subjects of one stream.
    Publish {
        publishers: usize,
        pacing: Pacing,
        streams: usize,
        subjects: usize,
        limits: Limits,
    },
    /// Put values into a bucket, with `outstanding` in flight per client. Keys are chosen round-robin or at random.
    Put {
        clients: usize,
        outstanding: usize,
        keys: usize,
        at_random: bool,
    },
    /// Get values from a bucket.
    Get { clients: usize, keys: usize },
    /// One client reads a preloaded stream in order from its start.
    Replay { messages: u64 },
    /// Clients share a consumer, pull batches of 100 and acknowledge each message.
    Pull { clients: usize, messages: u64 },
    /// Create streams and leave them idle.
    IdleStreams { streams: usize },
    /// One publisher, one message at a time, while the process of the stream's leader is killed.
    KillLeader,
}

/// The pacing of publishers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pacing {
    /// Closed loop: each publisher keeps this many messages in flight.
    Outstanding(usize),
    /// Open loop: this many messages per second, over all publishers.
    Rate(u64),
}

/// What streams that are published to keep.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Limits {
    /// Maximum size of each stream
    #[arg(long, value_name = "bytes", value_parser = parse_bytes)]
    pub max_bytes: Option<usize>,
    /// Maximum message age in each stream
    #[arg(long, value_name = "time", value_parser = parse_duration)]
    pub max_age: Option<Duration>,
    /// Number of streams without these limits
    #[arg(long, value_name = "count", default_value_t = 0)]
    pub unlimited: usize,
}

/// Name of the stream and the bucket, and the subject prefix.
const STREAM_NAME: &str = "bench";
const CONSUMER: &str = "bench";
/// Pause after creating many streams, to keep the broker's follow-up work out of the measurement.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Number of connections that preload a stream for the read benchmarks.
const PRELOAD_CONNECTIONS: usize = 4;
const PRELOAD_OUTSTANDING: usize = 500;

impl JetStreamBenchmark {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The server refuses a request, closes a connection, or does not respond.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let mut api = Api::connect(target.address(0))?;
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            unit: Unit::Message,
            ..Report::default()
        };
        match self.work {
            Work::Publish {
                publishers,
                pacing,
                streams,
                subjects,
                limits,
            } => {
                let created = self.create_streams(&mut api, streams, limits)?;
                report.streams = Some(created).filter(|created| created.created > 1);
                if streams > 1 {
                    sleep(SETTLE_TIME);
                }
                let subjects = match streams.max(subjects) {
                    1 => Subjects::new([STREAM_NAME.to_owned()]),
                    many => Subjects::new((0..many).map(stream_subject)),
                };
                self.publish(target, publishers, pacing, subjects, progress, &mut report)?;
            }
            Work::Put {
                clients,
                outstanding,
                keys,
                at_random,
            } => {
                self.create_bucket(&mut api)?;
                let mut closed_loop =
                    self.closed_loop(clients, outstanding, put_subjects(keys), self.payload_bytes);
                closed_loop.at_random = at_random;
                closed_loop.measure(target, self.stop, progress, &mut report)?;
            }
            Work::Get { clients, keys } => {
                self.create_bucket(&mut api)?;
                // Use one connection, so that each key is written exactly once.
                self.preload(target, 1, put_subjects(keys), keys as u64)?;
                report.unit = Unit::Request;
                let subjects = (0..keys)
                    .map(|key| format!("$JS.API.DIRECT.GET.KV_{STREAM_NAME}.$KV.{STREAM_NAME}.{key}"));
                let closed_loop = self.closed_loop(clients, 1, Subjects::new(subjects), 0);
                closed_loop.measure(target, self.stop, progress, &mut report)?;
            }
            Work::Replay { messages } => {
                self.create_preloaded_stream(target, &mut api, messages)?;
                report.unit = Unit::Delivery;
                progress.begin(&report.work, Some(messages));
                let meter = Meter::start(&target.server_pids)?;
                let ended = replay::run(&mut api, target, messages, progress)?;
                meter.stop(ended, messages, &mut report)?;
            }
            Work::Pull { clients, messages } => {
                self.create_preloaded_stream(target, &mut api, messages)?;
                report.unit = Unit::Delivery;
                progress.begin(&report.work, Some(messages));
                pull::create_consumer(&mut api)?;
                let meter = Meter::start(&target.server_pids)?;
                let ended = pull::run(target, clients, messages, progress)?;
                meter.stop(ended, messages, &mut report)?;
            }
            Work::IdleStreams { streams } => {
                let time = self.required_duration()?;
                report.unit = Unit::Stream;
                progress.begin("creating", None);
                report.streams = Some(self.create_streams(&mut api, streams, Limits::default())?);
                sleep(SETTLE_TIME);
                idle::run(target, streams, time, progress, &mut report)?;
            }
            Work::KillLeader => {
                let time = self.required_duration()?;
                self.create_streams(&mut api, 1, Limits::default())?;
                failover::run(&mut api, target, time, progress, &mut report)?;
            }
        }
        Ok(report)
    }

    fn publish(
        &self,
        target: &Target,
        publishers: usize,
        pacing: Pacing,
        subjects: Subjects,
        progress: &Progress,
        report: &mut Report,
    ) -> Result<()> {
        match pacing {
            Pacing::Outstanding(outstanding) => self
                .closed_loop(publishers, outstanding, subjects, self.payload_bytes)
                .measure(target, self.stop, progress, report),
            Pacing::Rate(rate) => OpenLoop {
                publishers,
                rate,
                subjects,
                body_bytes: self.payload_bytes,
            }
            .measure(target, self.stop, progress, report),
        }
    }

    /// Returns the run's duration, for benchmarks that cannot stop after a message count.
    fn required_duration(&self) -> Result<Duration> {
        match self.stop {
            Stop::After(time) => Ok(time),
            Stop::AfterMessages(_) => bail!("this benchmark supports --duration, not --msgs"),
        }
    }

    fn closed_loop(
        &self,
        connections: usize,
        outstanding: usize,
        subjects: Subjects,
        body_bytes: usize,
    ) -> ClosedLoop {
        ClosedLoop {
            connections,
            outstanding,
            subjects,
            at_random: false,
            body_bytes,
        }
    }

    /// Creates a stream and preloads it with `messages` messages.
    fn create_preloaded_stream(&self, target: &Target, api: &mut Api, messages: u64) -> Result<()> {
        self.create_streams(api, 1, Limits::default())?;
        self.preload(
            target,
            PRELOAD_CONNECTIONS,
            Subjects::new([STREAM_NAME.to_owned()]),
            messages,
        )
    }

    fn preload(&self, target: &Target, connections: usize, subjects: Subjects, messages: u64) -> Result<()> {
        let closed_loop = self.closed_loop(connections, PRELOAD_OUTSTANDING, subjects, self.payload_bytes);
        closed_loop.send_exactly(target, messages)
    }
}

fn stream_subject(stream: usize) -> String {
    format!("{STREAM_NAME}.{stream}")
}

fn put_subjects(keys: usize) -> Subjects {
    Subjects::new((0..keys).map(|key| format!("$KV.{STREAM_NAME}.{key}")))
}

/// Opens connection `index` and subscribes it to `inbox`.
fn connect_with_inbox(target: &Target, index: usize, inbox: &str) -> Result<Connection> {
    let mut connection = Connection::open(target.address(index), format!("SUB {inbox} 1\r\n").as_bytes())?;
    connection.input.grow(crate::input::LARGE_INPUT_BYTES);
    Ok(connection)
}
