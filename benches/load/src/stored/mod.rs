//! Work with streams: messages that the server keeps. Publishing counts what was acknowledged.

pub(crate) mod api;
mod asker;
mod asks;
mod create;
mod hold;
mod kill;
mod paced;
mod pull;
mod replay;
mod title;

use std::time::Duration;

use anyhow::{Result, bail};

use crate::Target;
use crate::connection::Connection;
use crate::meter::Meter;
use crate::poll::nap;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Report, Unit};
use crate::stored::api::Api;
use crate::stored::asks::{Asks, Subjects};
use crate::stored::paced::Paced;
use crate::units::{parse_bytes, parse_duration};

/// What is done with streams.
#[derive(Clone, Debug)]
pub struct Stored {
    pub work: Work,
    pub payload_bytes: usize,
    /// Streams that are held in memory by the server.
    pub in_memory: bool,
    /// Nodes of the cluster that keep it.
    pub replicas: u8,
    /// For publishing, asking and holding; the others end when all was received.
    pub stop: Stop,
}

/// The kinds of work.
#[derive(Clone, Debug)]
pub enum Work {
    /// Publishers to so many streams in turn, or to so many subjects of one stream.
    Publish {
        publishers: usize,
        drive: Drive,
        streams: usize,
        subjects: usize,
        limits: Limits,
    },
    /// Clients that put values of a bucket, each with so many under way, over so many keys: in turn or at random.
    Put {
        clients: usize,
        outstanding: usize,
        keys: usize,
        at_random: bool,
    },
    /// Clients that get them.
    Get { clients: usize, keys: usize },
    /// One client reads a stream of so many messages from its beginning, in order.
    Replay { messages: u64 },
    /// Clients share a consumer, pull batches of 100 and acknowledge each message.
    Pull { clients: usize, messages: u64 },
    /// So many streams, and nobody who uses them.
    Hold { streams: usize },
    /// One publisher, one message at a time, while the process of the stream's leader is killed.
    KillLeader,
}

/// What makes publishers send the next message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drive {
    /// Acknowledgements: each publisher has so many messages under way.
    Outstanding(usize),
    /// The clock: so many messages a second of all publishers.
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

/// Name of the stream, of the bucket, and what subjects begin with.
const NAME: &str = "bench";
const CONSUMER: &str = "bench";
/// What creating many streams leaves to do is no part of using them.
const SETTLE: Duration = Duration::from_secs(3);
/// How a stream that is read is written before.
const FILLERS: usize = 4;
const FILL_OUTSTANDING: usize = 500;

impl Stored {
    /// Runs it once.
    ///
    /// # Errors
    /// The server refuses something, closes a connection, or does not answer.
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
                drive,
                streams,
                subjects,
                limits,
            } => {
                let created = self.create_streams(&mut api, streams, limits)?;
                report.streams = Some(created).filter(|created| created.created > 1);
                if streams > 1 {
                    nap(SETTLE);
                }
                let subjects = match streams.max(subjects) {
                    1 => Subjects::new([NAME.to_owned()]),
                    many => Subjects::new((0..many).map(subject)),
                };
                self.publish(target, publishers, drive, subjects, progress, &mut report)?;
            }
            Work::Put {
                clients,
                outstanding,
                keys,
                at_random,
            } => {
                self.create_bucket(&mut api)?;
                let mut asks = self.asks(clients, outstanding, put_subjects(keys), self.payload_bytes);
                asks.at_random = at_random;
                asks.measure(target, self.stop, progress, &mut report)?;
            }
            Work::Get { clients, keys } => {
                self.create_bucket(&mut api)?;
                // One connection, so that each key comes once.
                self.fill(target, 1, put_subjects(keys), keys as u64)?;
                report.unit = Unit::Request;
                let subjects = (0..keys).map(|key| format!("$JS.API.DIRECT.GET.KV_{NAME}.$KV.{NAME}.{key}"));
                let asks = self.asks(clients, 1, Subjects::new(subjects), 0);
                asks.measure(target, self.stop, progress, &mut report)?;
            }
            Work::Replay { messages } => {
                self.prepare(target, &mut api, messages)?;
                report.unit = Unit::Delivery;
                progress.begin(&report.work, Some(messages));
                let meter = Meter::start(&target.server_pids)?;
                let ended = replay::run(&mut api, target, messages, progress)?;
                meter.stop(ended, messages, &mut report)?;
            }
            Work::Pull { clients, messages } => {
                self.prepare(target, &mut api, messages)?;
                report.unit = Unit::Delivery;
                progress.begin(&report.work, Some(messages));
                pull::create(&mut api)?;
                let meter = Meter::start(&target.server_pids)?;
                let ended = pull::run(target, clients, messages, progress)?;
                meter.stop(ended, messages, &mut report)?;
            }
            Work::Hold { streams } => {
                let time = self.time()?;
                report.unit = Unit::Stream;
                progress.begin("creating", None);
                report.streams = Some(self.create_streams(&mut api, streams, Limits::default())?);
                nap(SETTLE);
                hold::run(target, streams, time, progress, &mut report)?;
            }
            Work::KillLeader => {
                let time = self.time()?;
                self.create_streams(&mut api, 1, Limits::default())?;
                kill::run(&mut api, target, time, progress, &mut report)?;
            }
        }
        Ok(report)
    }

    fn publish(
        &self,
        target: &Target,
        publishers: usize,
        drive: Drive,
        subjects: Subjects,
        progress: &Progress,
        report: &mut Report,
    ) -> Result<()> {
        match drive {
            Drive::Outstanding(outstanding) => self
                .asks(publishers, outstanding, subjects, self.payload_bytes)
                .measure(target, self.stop, progress, report),
            Drive::Rate(rate) => Paced {
                publishers,
                rate,
                subjects,
                body_bytes: self.payload_bytes,
            }
            .measure(target, self.stop, progress, report),
        }
    }

    /// For work that ends after a time only.
    fn time(&self) -> Result<Duration> {
        match self.stop {
            Stop::After(time) => Ok(time),
            Stop::AfterMessages(_) => bail!("this benchmark supports --duration, not --msgs"),
        }
    }

    fn asks(&self, connections: usize, outstanding: usize, subjects: Subjects, body_bytes: usize) -> Asks {
        Asks {
            connections,
            outstanding,
            subjects,
            at_random: false,
            body_bytes,
        }
    }

    /// A stream with so many messages.
    fn prepare(&self, target: &Target, api: &mut Api, messages: u64) -> Result<()> {
        self.create_streams(api, 1, Limits::default())?;
        self.fill(target, FILLERS, Subjects::new([NAME.to_owned()]), messages)
    }

    fn fill(&self, target: &Target, fillers: usize, subjects: Subjects, messages: u64) -> Result<()> {
        let asks = self.asks(fillers, FILL_OUTSTANDING, subjects, self.payload_bytes);
        asks.send_exactly(target, messages)
    }
}

fn subject(stream: usize) -> String {
    format!("{NAME}.{stream}")
}

fn put_subjects(keys: usize) -> Subjects {
    Subjects::new((0..keys).map(|key| format!("$KV.{NAME}.{key}")))
}

/// Connection `index`, which gets messages on `inbox`.
fn subscribed(target: &Target, index: usize, inbox: &str) -> Result<Connection> {
    let mut connection = Connection::open(target.address(index), format!("SUB {inbox} 1\r\n").as_bytes())?;
    connection.input.grow(crate::input::LISTEN_BYTES);
    Ok(connection)
}
