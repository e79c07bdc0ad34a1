//! Declaration, binding and deletion of a run's queues, and the idle queues benchmark.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use wire_amqp::{
    ExchangeDeclare, ExchangeDelete, Method, QueueBind, QueueDeclare, QueueDelete, Table, Value, encode,
};

use crate::amqp::client::{CHANNEL, Client};
use crate::idle::{growth_per_item, total_resident_bytes};
use crate::meter::Meter;
use crate::poll::sleep_until;
use crate::progress::Progress;
use crate::report::{self, Report, Unit};
use crate::target::Target;
use crate::threads::join_all;
use crate::units::format_thousands;

/// Settings shared by all queues of a run.
#[derive(Clone, Debug)]
pub struct QueueSpec {
    /// Prefix of the queue names.
    pub name: String,
    /// Non-durable queues with non-persistent messages.
    pub is_transient: bool,
    /// `x-queue-type`; without one the broker chooses.
    pub queue_type: Option<String>,
}

/// Number of requests pipelined on one connection.
const PIPELINE_DEPTH: usize = 256;
/// Number of connections that declare queues in parallel.
const PARALLEL_CONNECTIONS: usize = 8;

impl QueueSpec {
    #[must_use]
    pub fn queue_name(&self, index: usize) -> String {
        // Fixed-width names give all messages the same size.
        format!("{}.{}.{index:06}", self.name, std::process::id())
    }

    #[must_use]
    pub fn exchange_name(&self) -> String {
        format!("{}.{}", self.name, std::process::id())
    }

    /// Declares the queues with indexes in `numbers`.
    ///
    /// # Errors
    /// The broker refuses a declaration.
    pub fn declare(&self, client: &mut Client, numbers: Range<usize>) -> Result<()> {
        let mut buffer = Vec::new();
        let queue_type = self.queue_type.iter();
        let arguments = queue_type.map(|queue_type| ("x-queue-type", Value::Text(queue_type.as_bytes())));
        let arguments = Table::build(&mut buffer, arguments);
        let declare = |out: &mut Vec<u8>, queue: &str| {
            let declare = QueueDeclare {
                ticket: 0,
                queue,
                passive: false,
                durable: !self.is_transient,
                exclusive: false,
                auto_delete: false,
                no_wait: false,
                arguments,
            };
            encode::method(out, CHANNEL, declare);
        };
        self.pipeline_per_queue(client, numbers, declare, |method| {
            matches!(method, Method::QueueDeclareOk(_))
        })
    }

    /// Deletes queues created by [`Self::declare`].
    ///
    /// # Errors
    /// The broker refuses.
    pub fn delete(&self, client: &mut Client, numbers: Range<usize>) -> Result<()> {
        let delete = |out: &mut Vec<u8>, queue: &str| {
            let delete = QueueDelete {
                ticket: 0,
                queue,
                if_unused: false,
                if_empty: false,
                no_wait: false,
            };
            encode::method(out, CHANNEL, delete);
        };
        self.pipeline_per_queue(client, numbers, delete, |method| {
            matches!(method, Method::QueueDeleteOk(_))
        })
    }

    fn pipeline_per_queue(
        &self,
        client: &mut Client,
        numbers: Range<usize>,
        write: impl Fn(&mut Vec<u8>, &str),
        is_response: impl Fn(&Method<'_>) -> bool,
    ) -> Result<()> {
        let end = numbers.end;
        for first in numbers.step_by(PIPELINE_DEPTH) {
            let last = end.min(first + PIPELINE_DEPTH);
            let mut out = Vec::new();
            (first..last).for_each(|index| write(&mut out, &self.queue_name(index)));
            client.write(&out)?;
            client.await_methods("queues", last - first, &is_response)?;
        }
        Ok(())
    }

    /// Declares a fanout exchange and binds all queues to it.
    ///
    /// # Errors
    /// The broker refuses.
    pub fn bind_all(&self, client: &mut Client, queues: usize) -> Result<()> {
        let exchange = &self.exchange_name();
        let declare = ExchangeDeclare {
            ticket: 0,
            exchange,
            kind: "fanout",
            passive: false,
            durable: !self.is_transient,
            auto_delete: false,
            internal: false,
            no_wait: false,
            arguments: Table::default(),
        };
        client.call(declare, |method| matches!(method, Method::ExchangeDeclareOk(_)))?;
        self.bind(client, queues, exchange, "")
    }

    pub(crate) fn bind(
        &self,
        client: &mut Client,
        queues: usize,
        exchange: &str,
        routing_key: &str,
    ) -> Result<()> {
        let bind = |out: &mut Vec<u8>, queue: &str| {
            let bind = QueueBind {
                ticket: 0,
                queue,
                exchange,
                routing_key,
                no_wait: false,
                arguments: Table::default(),
            };
            encode::method(out, CHANNEL, bind);
        };
        self.pipeline_per_queue(client, 0..queues, bind, |method| {
            matches!(method, Method::QueueBindOk(_))
        })
    }

    /// # Errors
    /// The broker refuses.
    pub fn delete_exchange(&self, client: &mut Client) -> Result<()> {
        let delete = ExchangeDelete {
            ticket: 0,
            exchange: &self.exchange_name(),
            if_unused: false,
            no_wait: false,
        };
        client.call(delete, |method| matches!(method, Method::ExchangeDeleteOk(_)))
    }
}

/// Measures the broker resources that idle queues use.
#[derive(Clone, Debug)]
pub struct IdleQueues {
    pub queues: usize,
    pub spec: QueueSpec,
    /// Time to wait once all queues exist. The broker's memory is sampled at the end.
    pub duration: Duration,
}

impl IdleQueues {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// A queue cannot be declared.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        if self.queues == 0 {
            bail!("at least one queue is required");
        }
        let before = total_resident_bytes(target)?;
        progress.begin(&self.title(), None);
        let started = Instant::now();
        let declared = self.in_parallel(target, QueueSpec::declare);
        let open_seconds = started.elapsed().as_secs_f64();
        let held = declared.and_then(|()| {
            let meter = Meter::start(&target.server_pids)?;
            sleep_until(meter.started + self.duration);
            let mut report = Report {
                work: self.title(),
                unit: Unit::Queue,
                ..Report::default()
            };
            let queues = self.queues as u64;
            meter.stop(Instant::now(), queues, &mut report)?;
            report.idle = Some(report::Idle {
                opened: queues,
                held: queues,
                open_seconds,
                resident_bytes_each: before
                    .zip(total_resident_bytes(target)?)
                    .map(|(before, after)| growth_per_item(before, after, queues)),
            });
            Ok(report)
        });
        let deleted = self.in_parallel(target, QueueSpec::delete);
        held.and_then(|report| deleted.map(|()| report))
    }

    /// Splits the queues over up to [`PARALLEL_CONNECTIONS`] threads, each with its own connection, and runs `work` on each
    /// share.
    fn in_parallel(
        &self,
        target: &Target,
        work: fn(&QueueSpec, &mut Client, Range<usize>) -> Result<()>,
    ) -> Result<()> {
        let per_connection = self.queues.div_ceil(PARALLEL_CONNECTIONS);
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..self.queues)
                .step_by(per_connection)
                .enumerate()
                .map(|(index, first)| {
                    let last = self.queues.min(first + per_connection);
                    scope.spawn(move || {
                        work(&self.spec, &mut Client::open(target.address(index))?, first..last)
                    })
                })
                .collect();
            join_all(threads, || ()).map(drop)
        })
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} idle queues", format_thousands(self.queues as u64))
    }
}
