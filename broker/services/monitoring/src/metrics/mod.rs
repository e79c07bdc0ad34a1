//! The metrics data model, and `/metrics`, which renders it as Prometheus text.
//!
//! Sources build their samples at scrape time from counters that they keep anyway, so metrics add no cost to the hot path.

mod encode;

use std::borrow::Cow;
use std::sync::Arc;

use tokio::time::timeout;

use crate::BoxFuture;
use crate::limits::{MAX_SAMPLES, SOURCE_TIMEOUT};
use crate::offload::Offload;
use crate::process;
use crate::registry::{Handler, handler};
use crate::reply::Reply;

pub use encode::encode;

/// A component that provides metrics.
pub trait MetricSource: Send + Sync {
    /// Returns the current metrics. Label values must come from a bounded set: never label by connection or subject.
    fn collect(&self) -> BoxFuture<'_, Vec<Family>>;
}

/// All samples of one metric.
#[derive(Clone, Debug, PartialEq)]
pub struct Family {
    /// The metric name: `mainstem_`, the quantity and its unit; counters end in `_total`. Only letters, digits and `_`.
    pub name: Cow<'static, str>,
    /// One sentence of help text.
    pub help: Cow<'static, str>,
    pub kind: Kind,
    pub samples: Vec<Sample>,
}

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// One value with its labels.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub labels: Vec<Label>,
    pub value: Value,
}

/// Name and value of a label.
pub type Label = (Cow<'static, str>, Cow<'static, str>);

/// The value of a sample.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Integer(u64),
    Float(f64),
    Histogram(Histogram),
}

/// A cumulative histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram {
    /// Inclusive upper bounds in ascending order, each with its cumulative count. The `+Inf` bucket is added during encoding.
    pub buckets: Vec<(f64, u64)>,
    pub sum: f64,
    pub count: u64,
}

impl Family {
    /// Creates an empty counter.
    pub fn counter(name: impl Into<Cow<'static, str>>, help: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name, help, Kind::Counter)
    }

    /// Creates an empty gauge.
    pub fn gauge(name: impl Into<Cow<'static, str>>, help: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name, help, Kind::Gauge)
    }

    /// Creates an empty histogram.
    pub fn histogram(name: impl Into<Cow<'static, str>>, help: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name, help, Kind::Histogram)
    }

    fn new(name: impl Into<Cow<'static, str>>, help: impl Into<Cow<'static, str>>, kind: Kind) -> Self {
        Self {
            name: name.into(),
            help: help.into(),
            kind,
            samples: Vec::new(),
        }
    }

    /// Adds a sample, in builder style.
    #[must_use]
    pub fn with(mut self, labels: &[(&'static str, &str)], value: impl Into<Value>) -> Self {
        self.add(labels, value);
        self
    }

    /// Adds a sample.
    pub fn add(&mut self, labels: &[(&'static str, &str)], value: impl Into<Value>) {
        let labels = labels
            .iter()
            .map(|(name, text)| (Cow::Borrowed(*name), Cow::Owned((*text).to_owned())))
            .collect();
        self.samples.push(Sample {
            labels,
            value: value.into(),
        });
    }
}

impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Integer(value)
    }
}

impl From<usize> for Value {
    fn from(value: usize) -> Self {
        Self::Integer(value as u64)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Float(value)
    }
}

impl From<Histogram> for Value {
    fn from(value: Histogram) -> Self {
        Self::Histogram(value)
    }
}

/// A source that one scrape at a time collects.
struct Source {
    metrics: Arc<dyn MetricSource>,
    offload: Offload,
}

impl Source {
    /// Returns `None` if the source does not answer in time, as when it waits for a stalled Raft group.
    async fn collect(self: Arc<Self>) -> Option<Vec<Family>> {
        let metrics = Arc::clone(&self.metrics);
        let collecting = self.offload.run(async move { metrics.collect().await });
        timeout(SOURCE_TIMEOUT, collecting).await.ok()?
    }
}

/// Collects the process's metrics and those of a fixed list of sources.
#[derive(Clone)]
pub struct Gatherer(Vec<Arc<Source>>);

impl Gatherer {
    pub(crate) fn new(sources: &[Arc<dyn MetricSource>]) -> Self {
        let sources = sources.iter().map(|metrics| Source {
            metrics: Arc::clone(metrics),
            offload: Offload::new(1),
        });
        Self(sources.map(Arc::new).collect())
    }

    /// Returns what a scrape would show: one family per name, and none without samples.
    pub async fn gather(&self) -> Vec<Family> {
        encode::merge(collect(self.0.clone()).await)
            .into_values()
            .collect()
    }
}

pub(crate) fn endpoint(gatherer: Gatherer) -> Handler {
    handler(move |_| scrape(gatherer.clone()))
}

async fn scrape(gatherer: Gatherer) -> Reply {
    Reply::Text {
        content_type: encode::CONTENT_TYPE,
        body: encode(collect(gatherer.0).await),
    }
}

async fn collect(sources: Vec<Arc<Source>>) -> Vec<Family> {
    let mut families = process::families();
    let spawn = |source: Arc<Source>| tokio::spawn(source.collect());
    let tasks: Vec<_> = sources.into_iter().map(spawn).collect();
    let mut left_out_sources = 0_u64;
    for task in tasks {
        match task.await {
            Ok(Some(collected)) => families.extend(collected),
            Ok(None) | Err(_) => left_out_sources += 1,
        }
    }
    let left_out = truncate(&mut families, MAX_SAMPLES);
    families.extend([
        Family::gauge(
            "mainstem_metrics_left_out_samples",
            "Samples omitted because the scrape exceeded the sample limit.",
        )
        .with(&[], left_out),
        Family::gauge(
            "mainstem_metrics_left_out_sources",
            "Components whose metrics are omitted because they did not answer in time.",
        )
        .with(&[], left_out_sources),
    ]);
    families
}

/// Keeps the first `max` samples, and returns the number dropped.
fn truncate(families: &mut [Family], max: usize) -> usize {
    let mut remaining = max;
    let mut left_out = 0;
    for family in families {
        let kept = family.samples.len().min(remaining);
        left_out += family.samples.len() - kept;
        family.samples.truncate(kept);
        remaining -= kept;
    }
    left_out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrapes_are_truncated_at_the_sample_limit() {
        let gauge = |samples: u64| {
            (0..samples).fold(Family::gauge("a", ""), |family, value| {
                family.with(&[("n", &value.to_string())], value)
            })
        };
        let mut families = vec![gauge(3), gauge(4), gauge(2)];
        assert_eq!(truncate(&mut families, 5), 4);
        let kept: Vec<_> = families.iter().map(|family| family.samples.len()).collect();
        assert_eq!(kept, [3, 2, 0]);
    }
}
