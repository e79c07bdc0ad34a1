//! What a run measured, as text and as JSON.

mod text;

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::units::thousands;

/// One run. Times are in the unit their name ends with, sizes in bytes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// What was done, for people.
    pub work: String,
    pub payload_bytes: usize,
    /// Subscriptions that were there besides.
    pub extra_subscriptions: usize,
    /// What is counted.
    pub unit: Unit,
    /// How many came.
    pub count: u64,
    pub seconds: f64,
    pub per_second: f64,
    /// Payload only.
    pub megabytes_per_second: f64,
    /// Messages published; nothing if others publish.
    pub published: u64,
    pub lost: u64,
    /// What came more often than it was sent.
    pub surplus: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<BrokerUse>,
    pub generator: GeneratorUse,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Latency>,
    /// How late the generator itself sent: included in the latency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub send_delay: Option<Latency>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<Refused>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<Idle>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streams: Option<Streams>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<Gap>,
}

/// What the numbers of a run count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A message at a subscriber.
    #[default]
    Delivery,
    /// A message taken by the server.
    Message,
    /// A request that was answered.
    Request,
    /// An open connection.
    Connection,
    /// A stream that is there.
    Stream,
    /// A queue that is there.
    Queue,
    /// A session that has got its message.
    Session,
}

/// What the broker used during the run.
#[derive(Clone, Debug, Serialize)]
pub struct BrokerUse {
    /// Its processes. All else is of all of them together.
    pub nodes: u64,
    pub cpu_ns_each: f64,
    /// CPU seconds a second.
    pub cores: f64,
    pub resident_bytes: u64,
    /// Written to disks, for each unit; `None` where the system does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_bytes_each: Option<f64>,
}

/// What the generator used during the run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct GeneratorUse {
    pub cpu_ns_each: f64,
    /// CPU seconds a second.
    pub cores: f64,
}

/// Percentiles.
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

/// Idle connections, queues or sessions, or messages that wait.
#[derive(Clone, Debug, Serialize)]
pub struct Idle {
    pub opened: u64,
    /// Still open at the end.
    pub held: u64,
    pub open_seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resident_bytes_each: Option<f64>,
}

/// Messages that the server said it did not take. They are among the lost ones.
#[derive(Clone, Debug, Serialize)]
pub struct Refused {
    pub count: u64,
    /// What it said first.
    pub first: String,
    /// When the first and the last of them were due, from the beginning.
    pub from_seconds: f64,
    pub to_seconds: f64,
}

/// Streams that were made for the run.
#[derive(Clone, Debug, Serialize)]
pub struct Streams {
    pub created: u64,
    pub create_seconds: f64,
    /// How often some were refused for the moment, and asked for again.
    pub put_off: u64,
}

/// A broker that did not answer for a while.
#[derive(Clone, Debug, Serialize)]
pub struct Gap {
    /// The longest time between two acknowledgements.
    pub longest_ns: u64,
    /// How often a message was sent once more.
    pub sent_again: u64,
}

impl Report {
    /// Messages were published at a fixed rate and acknowledged: how many were not is a measure like others.
    #[must_use]
    pub fn is_paced_publishing(&self) -> bool {
        self.unit == Unit::Message && self.send_delay.is_some()
    }

    /// How many came in a second says something about the broker.
    #[must_use]
    pub fn is_about_speed(&self) -> bool {
        let is_as_fast_as_can_be = self.send_delay.is_none() && self.gap.is_none();
        is_as_fast_as_can_be
            && !matches!(
                self.unit,
                Unit::Connection | Unit::Stream | Unit::Queue | Unit::Session
            )
    }

    /// # Errors
    /// Not exactly what was sent came.
    pub fn check(&self) -> Result<()> {
        let all = thousands(self.count.saturating_sub(self.surplus) + self.lost);
        ensure!(
            self.lost == 0,
            "{} of {all} {} were lost",
            thousands(self.lost),
            self.unit.plural()
        );
        ensure!(
            self.surplus == 0,
            "{} more {} than expected",
            thousands(self.surplus),
            self.unit.plural()
        );
        Ok(())
    }
}

#[allow(clippy::cast_precision_loss, reason = "printed with three digits")]
impl BrokerUse {
    /// Of a core.
    #[must_use]
    pub fn cpu_percent_a_node(&self) -> f64 {
        self.cores * 100.0 / self.nodes.max(1) as f64
    }

    #[must_use]
    pub fn resident_bytes_a_node(&self) -> f64 {
        self.resident_bytes as f64 / self.nodes.max(1) as f64
    }
}

impl Latency {
    /// Reads the percentiles off a histogram of nanoseconds.
    #[must_use]
    pub fn of(histogram: &Histogram<u64>) -> Self {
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

/// A histogram of nanoseconds, up to a minute, with three digits.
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
        let latency = Latency::of(&samples);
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
