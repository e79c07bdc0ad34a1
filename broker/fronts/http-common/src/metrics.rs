//! Request metrics, labelled by API.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use axum::http::StatusCode;
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, Histogram, MetricSource};

use crate::front::Front;

const STATUS_CLASSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];
const BUCKET_BOUNDS_SECONDS: [f64; 8] = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0];

#[derive(Default)]
pub(crate) struct RequestCounts {
    classes: [AtomicU64; STATUS_CLASSES.len()],
    durations: [AtomicU64; BUCKET_BOUNDS_SECONDS.len() + 1],
    total_us: AtomicU64,
}

impl RequestCounts {
    pub(crate) fn record(&self, status: StatusCode, duration: Duration) {
        self.classes[usize::from(status.as_u16() / 100).clamp(2, 5) - 2].fetch_add(1, Relaxed);
        self.durations[BUCKET_BOUNDS_SECONDS.partition_point(|bound| *bound < duration.as_secs_f64())]
            .fetch_add(1, Relaxed);
        self.total_us.fetch_add(duration.as_micros() as u64, Relaxed);
    }

    fn histogram(&self) -> Histogram {
        let mut histogram = Histogram {
            sum: self.total_us.load(Relaxed) as f64 / 1e6,
            ..Histogram::default()
        };
        for (index, count) in self.durations.iter().enumerate() {
            histogram.count += count.load(Relaxed);
            histogram.buckets.extend(
                BUCKET_BOUNDS_SECONDS
                    .get(index)
                    .map(|bound| (*bound, histogram.count)),
            );
        }
        histogram
    }
}

pub struct Metrics(pub Vec<Arc<Front>>);

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let mut connections = Family::gauge("mainstem_http_connections", "Open client connections.");
        let mut requests = Family::counter("mainstem_http_requests_total", "Requests, by status class.");
        let mut durations = Family::histogram(
            "mainstem_http_request_duration_seconds",
            "Time until the response starts, including long polls.",
        );
        for front in &self.0 {
            let api = ("api", front.config.load().api.section());
            connections.add(&[api], front.connections.receiver_count());
            durations.add(&[api], front.counts.histogram());
            for (class, count) in STATUS_CLASSES.into_iter().zip(&front.counts.classes) {
                requests.add(&[api, ("status", class)], count.load(Relaxed));
            }
        }
        Box::pin(std::future::ready(vec![connections, requests, durations]))
    }
}
