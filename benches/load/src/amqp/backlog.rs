//! Backlog benchmark: fills a queue that has no consumers.

use std::time::Instant;

use anyhow::Result;

use crate::amqp::client::Client;
use crate::amqp::send::Sender;
use crate::amqp::{DEFAULT_CONFIRM_WINDOW, Flow, QueueSpec};
use crate::counters::RunCounters;
use crate::idle::{growth_per_item, total_resident_bytes};
use crate::meter::Meter;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{self, Report, Unit};
use crate::target::Target;
use crate::threads::join_all;
use crate::units::format_thousands;

/// Measures the memory used by queued messages, sampled after the last confirm.
#[derive(Clone, Debug)]
pub struct Backlog {
    pub messages: u64,
    pub spec: QueueSpec,
    pub payload_bytes: usize,
}

impl Backlog {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker is unreachable, refuses a message, or closes the connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let flow = Flow {
            queues: 1,
            is_fanout: false,
            spec: self.spec.clone(),
            window: DEFAULT_CONFIRM_WINDOW,
            is_auto_ack: false,
            is_amqp10: false,
            payload_bytes: self.payload_bytes,
            stop: Stop::AfterMessages(self.messages),
        };
        flow.check()?;
        flow.declare_topology(&mut Client::open(target.address(0))?)?;
        let done = self.measure(&flow, target, progress);
        let cleared = flow.delete_topology(&mut Client::open(target.address(0))?);
        done.and_then(|report| cleared.map(|()| report))
    }

    fn measure(&self, flow: &Flow, target: &Target, progress: &Progress) -> Result<Report> {
        let mut sender = Sender::connect(target.address(0), flow, 0)?;
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            unit: Unit::Message,
            published: self.messages,
            ..Report::default()
        };
        progress.begin(&report.work, Some(self.messages));
        let before = total_resident_bytes(target)?;
        let counters = RunCounters::new(1, u64::MAX);
        let meter = Meter::start(&target.server_pids)?;
        std::thread::scope(|scope| {
            let publisher = scope.spawn(|| sender.run(flow.stop, &counters));
            join_all(vec![publisher], || progress.set_position(counters.published()))
        })?;
        meter.stop(Instant::now(), self.messages, &mut report)?;
        report.idle = Some(report::Idle {
            opened: self.messages,
            held: self.messages,
            open_seconds: report.seconds,
            resident_bytes_each: before
                .zip(total_resident_bytes(target)?)
                .map(|(before, after)| growth_per_item(before, after, self.messages)),
        });
        Ok(report)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        let messages = format_thousands(self.messages);
        format!("a backlog of {messages} x {} B", self.payload_bytes)
    }
}
