//! The results of a run, printed as text or JSON.

mod text;

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::units::format_thousands;

/// The results of one run. Times are in the unit that their name ends with, and sizes are in bytes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Human-readable description of the benchmark.
    pub work: String,
    pub payload_bytes: usize,
    /// Number of background subscriptions.
    pub extra_subscriptions: usize,
    /// The unit of `count` and of the rates.
    pub unit: Unit,
    /// Number of units completed.
    pub count: u64,
    pub seconds: f64,
    pub per_second: f64,
    /// Throughput in megabytes per second, counting payload bytes only.
    pub megabytes_per_second: f64,
    /// Messages published; 0 with external publishers.
    pub published: u64,
    pub lost: u64,
    /// Units received beyond the expected number.
    pub surplus: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<BrokerUsage>,
    pub generator: GeneratorUsage,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Latency>,
    /// Delay between scheduled and actual send times. It is included in `latency`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub send_delay: Option<Latency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<RefusedPublishes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<Idle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streams: Option<StreamCreationStats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<FailoverGap>,
}

/// The unit that a run counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A message delivered to a subscriber.
    #[default]
    Delivery,
    /// A message accepted by the server.
    Message,
    /// A request that was answered.
    Request,
    /// An open connection.
    Connection,
    /// An idle stream.
    Stream,
    /// An idle queue.
    Queue,
    /// A session that received its queued message.
    Session,
}

/// The broker's resource use during the run.
#[derive(Clone, Debug, Serialize)]
pub struct BrokerUsage {
    /// Number of broker processes. The other fields are totals over them.
    pub nodes: u64,
    pub cpu_ns_each: f64,
    /// CPU seconds per second.
    pub cores: f64,
    pub resident_bytes: u64,
    /// Bytes written to disk per unit; `None` if `/proc` does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_bytes_each: Option<f64>,
}

/// The generator's resource use during the run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GeneratorUsage {
    pub cpu_ns_each: f64,
    /// CPU seconds per second.
    pub cores: f64,
}

/// Latency percentiles.
#[derive(Clone, Debug, Serialize)]
pub struct Latency {
    pub samples: u64,
    pub min_ns: u64,
    pub p50_ns: u64,
    pub p90_ns: u64,
    pub p99_ns: u64,
    pub p999_ns: u64,
    pub max_ns: u64,
}

/// Results for idle connections, queues or sessions, or for a backlog of messages.
#[derive(Clone, Debug, Serialize)]
pub struct Idle {
    pub opened: u64,
    /// Number still open at the end.
    pub held: u64,
    pub open_seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resident_bytes_each: Option<f64>,
}

/// Publishes that the server refused. They are included in `lost`.
#[derive(Clone, Debug, Serialize)]
pub struct RefusedPublishes {
    pub count: u64,
    /// The first error message.
    pub first: String,
    /// Scheduled send time of the first refused message, from the start of the run; `to_seconds` is that of the last.
    pub from_seconds: f64,
    pub to_seconds: f64,
}

/// Statistics of stream creation.
#[derive(Clone, Debug, Serialize)]
pub struct StreamCreationStats {
    pub created: u64,
    pub create_seconds: f64,
    /// Number of back-offs after a creation failed temporarily.
    pub put_off: u64,
}

/// The outage during a failover.
#[derive(Clone, Debug, Serialize)]
pub struct FailoverGap {
    /// The longest time between two acknowledgements.
    pub longest_ns: u64,
    /// Number of retransmissions.
    pub sent_again: u64,
}

impl Report {
    /// # Errors
    /// Messages were lost or duplicated.
    pub fn check(&self) -> Result<()> {
        let all = format_thousands(self.count.saturating_sub(self.surplus) + self.lost);
        ensure!(
            self.lost == 0,
            "{} of {all} {} were lost",
            format_thousands(self.lost),
            self.unit.plural()
        );
        ensure!(
            self.surplus == 0,
            "{} more {} than expected",
            format_thousands(self.surplus),
            self.unit.plural()
        );
        Ok(())
    }
}

#[allow(clippy::cast_precision_loss, reason = "printed with three digits")]
impl BrokerUsage {
    /// Average CPU use per node, in percent of one core.
    #[must_use]
    pub fn cpu_percent_per_node(&self) -> f64 {
        self.cores * 100.0 / self.nodes.max(1) as f64
    }

    #[must_use]
    pub fn resident_bytes_per_node(&self) -> f64 {
        self.resident_bytes as f64 / self.nodes.max(1) as f64
    }
}

impl Latency {
    /// Computes the percentiles of a histogram of nanoseconds.
    #[must_use]
    pub fn from_histogram(histogram: &Histogram<u64>) -> Self {
        Self {
            samples: histogram.len(),
            min_ns: histogram.min(),
            p50_ns: histogram.value_at_quantile(0.5),
            p90_ns: histogram.value_at_quantile(0.9),
            p99_ns: histogram.value_at_quantile(0.99),
            p999_ns: histogram.value_at_quantile(0.999),
            max_ns: histogram.max(),
        }
    }
}

/// Creates a histogram for up to one minute in nanoseconds, with three significant digits.
///
/// # Errors
/// Never, as these bounds are valid.
pub fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 60_000_000_000, 3)?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_come_from_the_histogram() {
        let mut samples = histogram().unwrap();
        for micros in 1..=1000 {
            samples.record(micros * 1000).unwrap();
        }
        let latency = Latency::from_histogram(&samples);
        assert_eq!(latency.samples, 1000);
        for (value, expected_us) in [
            (latency.min_ns, 1),
            (latency.p50_ns, 500),
            (latency.p99_ns, 990),
            (latency.p999_ns, 999),
            (latency.max_ns, 1000),
        ] {
            assert!(
                value.abs_diff(expected_us * 1000) <= expected_us,
                "{value} is not {expected_us} us"
            );
        }
    }

    #[test]
    fn a_loss_is_shown() {
        let mut report = Report {
            work: "1:1, 16 B".into(),
            published: 10,
            count: 9,
            ..Report::default()
        };
        assert!(!report.to_string().contains("LOST"), "{report}");
        report.lost = 1;
        assert!(report.to_string().contains("LOST       1, surplus 0"), "{report}");
        assert_eq!(
            report.check().unwrap_err().to_string(),
            "1 of 10 deliveries were lost"
        );
    }
}
