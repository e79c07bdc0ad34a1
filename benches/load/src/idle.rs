//! Idle connections benchmark. NATS and MQTT connections have one subscription each.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::Target;
use crate::amqp;
use crate::connection::Connection;
use crate::holder::ConnectionHolder;
use crate::meter::Meter;
use crate::mqtt::{Client, Qos};
use crate::poll::{sleep, sleep_until};
use crate::progress::{PROGRESS_INTERVAL, Progress};
use crate::report::{self, Report, Unit};
use crate::units::format_thousands;
use crate::usage::resident_bytes;

/// The protocol of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Nats,
    Mqtt,
    Amqp,
}

/// Measures the broker resources that idle connections use.
#[derive(Clone, Debug)]
pub struct Idle {
    pub protocol: Protocol,
    pub connections: usize,
    /// Time to wait once all connections are open. The broker's memory is sampled at the end.
    pub duration: Duration,
    /// Subject or topic prefix.
    pub subject: String,
}

impl Idle {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// A connection cannot be opened.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let before = total_resident_bytes(target)?;
        let work = self.title();
        progress.begin(&work, Some(self.connections as u64));
        let started = Instant::now();
        let holder = self.open(target, progress)?;
        let open_seconds = started.elapsed().as_secs_f64();
        let meter = Meter::start(&target.server_pids)?;
        let until = meter.started + self.duration;
        progress.begin("holding", None);
        while Instant::now() + PROGRESS_INTERVAL < until {
            sleep(PROGRESS_INTERVAL);
            progress.set_position((self.connections - holder.closed_count()) as u64);
        }
        sleep_until(until);
        let closed = holder.closed_count();
        let mut report = Report {
            work,
            unit: Unit::Connection,
            lost: closed as u64,
            ..Report::default()
        };
        let held = (self.connections - closed) as u64;
        meter.stop(Instant::now(), held, &mut report)?;
        report.idle = Some(report::Idle {
            opened: self.connections as u64,
            held,
            open_seconds,
            resident_bytes_each: before
                .zip(total_resident_bytes(target)?)
                .map(|(before, after)| growth_per_item(before, after, held)),
        });
        Ok(report)
    }

    fn open(&self, target: &Target, progress: &Progress) -> Result<ConnectionHolder> {
        let Self {
            connections, subject, ..
        } = self;
        let opened = |count| progress.set_position(count as u64);
        match self.protocol {
            Protocol::Nats => {
                let commands = |index| format!("SUB {subject}.{index} 1\r\n").into_bytes();
                ConnectionHolder::hold(Connection::open_many(target, *connections, commands, opened)?)
            }
            Protocol::Amqp => {
                let clients = (0..*connections).map(|index| {
                    opened(index);
                    amqp::Client::open(target.address(index))
                });
                ConnectionHolder::hold(clients.collect::<Result<_>>()?)
            }
            Protocol::Mqtt => {
                let filter = |index| format!("{subject}/{index}");
                let qos = Qos::AtMostOnce;
                ConnectionHolder::hold(Client::subscribe_many(target, *connections, qos, filter, opened)?)
            }
        }
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} idle connections", format_thousands(self.connections as u64))
    }
}

/// Total resident memory of all nodes; `None` if their process IDs are unknown.
///
/// # Errors
/// A process has exited.
pub fn total_resident_bytes(target: &Target) -> Result<Option<u64>> {
    let nodes: Result<Vec<u64>> = target.server_pids.iter().copied().map(resident_bytes).collect();
    Ok(Some(nodes?)
        .filter(|nodes| !nodes.is_empty())
        .map(|nodes| nodes.iter().sum()))
}

/// Memory growth in bytes per item.
#[must_use]
#[allow(clippy::cast_precision_loss, reason = "printed with three digits")]
pub fn growth_per_item(before: u64, after: u64, count: u64) -> f64 {
    after.saturating_sub(before) as f64 / count.max(1) as f64
}
