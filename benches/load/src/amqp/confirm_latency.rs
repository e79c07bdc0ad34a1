//! Confirm latency benchmark: one publisher waits for each confirm before it sends the next message.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use wire_amqp::Method;

use crate::Target;
use crate::amqp::client::Client;
use crate::amqp::queues::QueueSpec;
use crate::amqp::send;
use crate::meter::Meter;
use crate::progress::Progress;
use crate::publish::Stop;
use crate::report::{Latency, Report, Unit, histogram};

/// Measures the time from publish to confirm.
#[derive(Clone, Debug)]
pub struct ConfirmLatency {
    pub spec: QueueSpec,
    pub payload_bytes: usize,
    pub stop: Stop,
}

impl ConfirmLatency {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker is unreachable, refuses or closes the connection.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let mut owner = Client::open(target.address(0))?;
        self.spec.declare(&mut owner, 0..1)?;
        let done = self.measure(target, progress);
        let deleted = self.spec.delete(&mut owner, 0..1);
        done.and_then(|report| deleted.map(|()| report))
    }

    fn measure(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let mut client = Client::open(target.address(0))?;
        send::confirm(&mut client)?;
        let message = send::encode_message(&self.spec, "", &self.spec.queue_name(0), self.payload_bytes);
        let (limit, time) = match self.stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let mut report = Report {
            work: self.title(),
            payload_bytes: self.payload_bytes,
            unit: Unit::Message,
            ..Report::default()
        };
        progress.begin(&report.work, (limit < u64::MAX).then_some(limit));
        let mut samples = histogram()?;
        let meter = Meter::start(&target.server_pids)?;
        while samples.len() < limit && meter.started.elapsed() < time {
            let sent = Instant::now();
            client.write(&message)?;
            let mut is_confirmed = false;
            while !is_confirmed {
                client.read(|method| match method {
                    Method::BasicAck(_) => {
                        is_confirmed = true;
                        Ok(())
                    }
                    Method::BasicNack(_) => bail!("the broker rejected a message (basic.nack)"),
                    _ => Ok(()),
                })?;
            }
            samples.saturating_record(u64::try_from(sent.elapsed().as_nanos())?);
            progress.set_position(samples.len());
        }
        report.published = samples.len();
        report.latency = Some(Latency::from_histogram(&samples));
        meter.stop(Instant::now(), samples.len(), &mut report)?;
        Ok(report)
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        format!("1 publishing one at a time, {} B", self.payload_bytes)
    }
}
