//! Pushes the metrics of `/metrics` at an interval, under the same names.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use mainstem_core::telemetry::now;
use mainstem_monitoring::metrics::{Family, Gatherer, Kind, Sample, Value};
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceResponse;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, Sum,
    number_data_point,
};
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::config::Signal;
use crate::counts::Counts;
use crate::envelope::{Encoded, MAX_CONTENT_BYTES, pack};
use crate::failure::quote;
use crate::link::Link;
use crate::resource::{signed, text};

/// The maximum number of data points that are converted and sent at once.
const POINTS_PER_REQUEST: usize = 2_000;

/// The time range that cumulative metric values cover, in nanoseconds since the Unix epoch.
#[derive(Clone, Copy)]
struct Period {
    start: u64,
    end: u64,
}

/// Pushes the metrics periodically until shutdown. Drops `sources_in_use` after gathering them for the last time.
pub(crate) async fn run(
    mut link: Link,
    gatherer: Gatherer,
    counts: Arc<Counts>,
    sources_in_use: watch::Receiver<()>,
) {
    let mut sources_in_use = Some(sources_in_use);
    let start = now();
    let mut last_push = Instant::now();
    loop {
        let orders = link.orders();
        if orders.plan.target(Signal::Metrics).is_none() {
            if orders.is_stopping {
                return;
            }
            link.wait(std::future::pending()).await;
            continue;
        }
        let due_at = last_push + orders.plan.config.metrics_interval;
        if !orders.is_stopping && !link.wait(sleep_until(due_at)).await {
            continue;
        }
        last_push = Instant::now();
        let families = gatherer.gather().await;
        sources_in_use.take_if(|_| orders.is_stopping);
        push(&mut link, &families, Period { start, end: now() }, &counts).await;
        if orders.is_stopping {
            return;
        }
    }
}

async fn push(link: &mut Link, families: &[Family], period: Period, counts: &Counts) {
    let mut unsent: u64 = families.iter().map(|family| family.samples.len() as u64).sum();
    'push: for parts in split(families) {
        let mut metrics = Vec::new();
        for (family, samples) in parts {
            encode(family, samples, period, &mut metrics);
        }
        for request in pack(link.resource(), metrics) {
            let points = request.count;
            // After a failure, skip the remaining requests: the values are cumulative, so the next push makes up for them.
            let Ok(response) = link.send(request.bytes.into()).await else {
                break 'push;
            };
            let response = ExportMetricsServiceResponse::decode(response).unwrap_or_default();
            let partial = response.partial_success.unwrap_or_default();
            let rejected = u64::try_from(partial.rejected_data_points)
                .unwrap_or(0)
                .min(points);
            if rejected > 0 {
                link.warn(&format!(
                    "it rejected {rejected} data points: {}",
                    quote(&partial.error_message)
                ));
            }
            counts.points_exported.fetch_add(points - rejected, Relaxed);
            unsent -= points - rejected;
        }
    }
    counts.points_dropped.fetch_add(unsent, Relaxed);
}

/// Divides the samples among requests.
fn split(families: &[Family]) -> Vec<Vec<(&Family, &[Sample])>> {
    let mut requests: Vec<Vec<_>> = Vec::new();
    let mut room = 0;
    for family in families {
        for samples in family.samples.chunks(POINTS_PER_REQUEST) {
            match requests.last_mut().filter(|_| samples.len() <= room) {
                Some(request) => request.push((family, samples)),
                None => {
                    requests.push(vec![(family, samples)]);
                    room = POINTS_PER_REQUEST;
                }
            }
            room -= samples.len();
        }
    }
    requests
}

/// Appends `samples` to `metrics` as one metric, or as several if long labels would fill most of a request.
fn encode(family: &Family, samples: &[Sample], period: Period, metrics: &mut Vec<Encoded>) {
    let metric = convert(family, samples, period);
    if samples.len() == 1 || metric.encoded_len() <= MAX_CONTENT_BYTES / 2 {
        return metrics.push(Encoded::new(&metric, samples.len() as u64));
    }
    drop(metric);
    for half in samples.chunks(samples.len().div_ceil(2)) {
        encode(family, half, period, metrics);
    }
}

/// The UCUM code of the unit in a metric's name. A count has none: Prometheus appends `_ratio` to gauges with the unit `1`.
fn unit(name: &str) -> Option<&'static str> {
    name.rsplit('_').find_map(|word| match word {
        "bytes" => Some("By"),
        "seconds" => Some("s"),
        "microseconds" => Some("us"),
        _ => None,
    })
}

fn convert(family: &Family, samples: &[Sample], period: Period) -> Metric {
    let numbers = || {
        samples
            .iter()
            .filter_map(|sample| number_point(sample, period))
            .collect()
    };
    let aggregation_temporality = AggregationTemporality::Cumulative.into();
    let data = match family.kind {
        Kind::Gauge => Data::Gauge(Gauge {
            data_points: numbers(),
        }),
        Kind::Counter => Data::Sum(Sum {
            data_points: numbers(),
            aggregation_temporality,
            is_monotonic: true,
        }),
        Kind::Histogram => Data::Histogram(Histogram {
            data_points: samples
                .iter()
                .filter_map(|sample| histogram_point(sample, period))
                .collect(),
            aggregation_temporality,
        }),
    };
    Metric {
        name: family.name.to_string(),
        description: family.help.to_string(),
        unit: unit(&family.name).unwrap_or_default().to_owned(),
        data: Some(data),
        ..Metric::default()
    }
}

fn attributes(sample: &Sample) -> Vec<KeyValue> {
    sample
        .labels
        .iter()
        .map(|(name, value)| text(name.as_ref(), value.as_ref()))
        .collect()
}

fn number_point(sample: &Sample, period: Period) -> Option<NumberDataPoint> {
    let value = match sample.value {
        Value::Integer(value) => number_data_point::Value::AsInt(signed(value)),
        Value::Float(value) => number_data_point::Value::AsDouble(value),
        Value::Histogram(_) => return None,
    };
    Some(NumberDataPoint {
        attributes: attributes(sample),
        start_time_unix_nano: period.start,
        time_unix_nano: period.end,
        value: Some(value),
        ..NumberDataPoint::default()
    })
}

/// Converts a histogram sample from Prometheus' cumulative buckets to OTLP's per-bucket counts.
fn histogram_point(sample: &Sample, period: Period) -> Option<HistogramDataPoint> {
    let Value::Histogram(histogram) = &sample.value else {
        return None;
    };
    let totals = histogram
        .buckets
        .iter()
        .map(|(_, total)| *total)
        .chain([histogram.count]);
    let mut count = 0;
    let bucket_counts = totals
        .map(|total| {
            // Saturate, because the cumulative counts are not read atomically and so may not ascend.
            let own = total.saturating_sub(count);
            count += own;
            own
        })
        .collect();
    Some(HistogramDataPoint {
        attributes: attributes(sample),
        start_time_unix_nano: period.start,
        time_unix_nano: period.end,
        count,
        sum: Some(histogram.sum),
        bucket_counts,
        explicit_bounds: histogram.buckets.iter().map(|(bound, _)| *bound).collect(),
        ..HistogramDataPoint::default()
    })
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::resource::v1::Resource;

    use super::*;

    #[test]
    fn long_labels_do_not_make_a_request_too_large() {
        let label = "x".repeat(30_000);
        let family = (0..301).fold(Family::gauge("g", ""), |family, _| {
            family.with(&[("group", &label)], 1_u64)
        });
        let mut metrics = Vec::new();
        encode(
            &family,
            &family.samples,
            Period { start: 1, end: 2 },
            &mut metrics,
        );
        let requests: Vec<_> = pack(Resource::default(), metrics).collect();
        assert!(requests.iter().all(|request| request.bytes.len() < 4 << 20));
        assert_eq!(requests.iter().map(|request| request.count).sum::<u64>(), 301);
    }

    #[test]
    fn buckets_count_only_their_own_values() {
        let histogram = mainstem_monitoring::metrics::Histogram {
            buckets: vec![(0.1, 2), (1.0, 2), (10.0, 5)],
            sum: 40.0,
            count: 6,
        };
        let family = Family::histogram("h", "").with(&[], histogram);
        let point = histogram_point(&family.samples[0], Period { start: 1, end: 2 }).unwrap();
        assert_eq!(point.bucket_counts, [2, 0, 3, 1]);
        assert_eq!((point.count, point.explicit_bounds), (6, vec![0.1, 1.0, 10.0]));
    }

    #[test]
    fn requests_are_bounded_and_lose_no_sample() {
        let family = |samples| (0..samples).fold(Family::gauge("g", ""), |family, _| family.with(&[], 1_u64));
        let families = [10, 0, 4_500, 1_500, 1].map(family);
        let points = |parts: &Vec<(&Family, &[Sample])>| parts.iter().map(|(_, samples)| samples.len()).sum();
        let sizes: Vec<usize> = split(&families).iter().map(points).collect();
        assert_eq!(sizes, [10, 2_000, 2_000, 2_000, 1]);
    }
}
