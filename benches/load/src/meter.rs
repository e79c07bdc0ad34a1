//! Measures the resources that broker and generator use during a run.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::report::{BrokerUsage, GeneratorUsage, Report};
use crate::usage;

/// Baseline readings from the start of a measurement.
#[derive(Debug)]
pub struct Meter {
    pub started: Instant,
    generator: Duration,
    broker: Vec<ProcessUsage>,
}

/// A snapshot of one broker process's cumulative resource use.
#[derive(Debug)]
struct ProcessUsage {
    pid: u32,
    cpu: Duration,
    written_bytes: Option<u64>,
}

impl ProcessUsage {
    fn now(pid: u32) -> Result<Self> {
        Ok(Self {
            pid,
            cpu: usage::cpu_time(pid)?,
            // `None` for another user's process, whose I/O counters are not readable.
            written_bytes: usage::written_bytes(pid).ok(),
        })
    }
}

/// Resource use summed over all broker processes.
#[derive(Debug, Default)]
struct TotalUsage {
    cpu: Duration,
    written_bytes: Option<u64>,
    resident_bytes: u64,
}

impl Meter {
    /// # Errors
    /// One of the processes does not exist.
    pub fn start(broker_pids: &[u32]) -> Result<Self> {
        let broker: Result<Vec<_>> = broker_pids.iter().copied().map(ProcessUsage::now).collect();
        let broker = broker?;
        Ok(Self {
            started: Instant::now(),
            generator: usage::own_cpu_time(),
            broker,
        })
    }

    /// Fills in rates and resource use for `count` units, the last of which completed at `ended`.
    ///
    /// # Errors
    /// A broker process has exited.
    #[allow(clippy::cast_precision_loss, reason = "rates are printed with three digits")]
    pub fn stop(&self, ended: Instant, count: u64, report: &mut Report) -> Result<()> {
        let seconds = (ended - self.started).as_secs_f64().max(1e-9);
        let each = |used: Duration| used.as_secs_f64() * 1e9 / (count.max(1) as f64);
        let generator = usage::own_cpu_time().saturating_sub(self.generator);
        report.count = count;
        report.seconds = seconds;
        report.per_second = count as f64 / seconds;
        report.megabytes_per_second = report.per_second * report.payload_bytes as f64 / 1e6;
        report.generator = GeneratorUsage {
            cpu_ns_each: each(generator),
            cores: generator.as_secs_f64() / seconds,
        };
        if !self.broker.is_empty() {
            let used = self.usage_since_start()?;
            report.broker = Some(BrokerUsage {
                nodes: self.broker.len() as u64,
                cpu_ns_each: each(used.cpu),
                cores: used.cpu.as_secs_f64() / seconds,
                resident_bytes: used.resident_bytes,
                written_bytes_each: used.written_bytes.map(|bytes| bytes as f64 / count.max(1) as f64),
            });
        }
        Ok(())
    }

    fn usage_since_start(&self) -> Result<TotalUsage> {
        let mut sum = TotalUsage {
            written_bytes: Some(0),
            ..TotalUsage::default()
        };
        for before in &self.broker {
            let now = ProcessUsage::now(before.pid)?;
            sum.cpu += now.cpu.saturating_sub(before.cpu);
            sum.resident_bytes += usage::resident_bytes(before.pid)?;
            let written = now.written_bytes.zip(before.written_bytes);
            sum.written_bytes = sum
                .written_bytes
                .zip(written)
                .map(|(sum, (now, before))| sum + now.saturating_sub(before));
        }
        Ok(sum)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_computed_from_count_and_duration() {
        let meter = Meter::start(&[]).unwrap();
        let mut report = Report {
            payload_bytes: 100,
            ..Report::default()
        };
        meter
            .stop(meter.started + Duration::from_secs(2), 4_000_000, &mut report)
            .unwrap();
        assert_eq!(report.count, 4_000_000);
        assert!((report.per_second - 2e6).abs() < 1.0, "{}", report.per_second);
        assert!((report.megabytes_per_second - 200.0).abs() < 0.1);
        assert!(report.broker.is_none());
    }

    #[test]
    fn processes_are_summed() {
        let own = std::process::id();
        let resident = |pids: &[u32]| {
            let meter = Meter::start(pids).unwrap();
            let mut report = Report::default();
            meter.stop(Instant::now(), 1, &mut report).unwrap();
            let broker = report.broker.unwrap();
            assert_eq!(broker.nodes, pids.len() as u64);
            broker.resident_bytes
        };
        // Resident memory varies between two samples, but not by half.
        let one = resident(&[own]);
        let three = resident(&[own, own, own]);
        assert!(three > one * 2, "{three} is not three times {one}");
        assert!(Meter::start(&[own, u32::MAX]).is_err());
    }
}
