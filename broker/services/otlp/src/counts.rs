//! The exporter's own metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mainstem_core::telemetry::{DropReason, queue};
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) spans_exported: AtomicU64,
    pub(crate) spans_in_flight: AtomicU64,
    pub(crate) points_exported: AtomicU64,
    pub(crate) points_dropped: AtomicU64,
}

impl Counts {
    /// The spans that are neither exported nor dropped yet.
    pub(crate) fn pending_spans(&self) -> u64 {
        queue::len() as u64 + self.spans_in_flight.load(Relaxed)
    }
}

impl MetricSource for Counts {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let mut dropped = Family::counter(
            "mainstem_spans_dropped_total",
            "Spans that did not reach the collector.",
        );
        for reason in DropReason::ALL {
            dropped.add(&[("reason", reason.name())], reason.total());
        }
        let counter =
            |name, help, count: &AtomicU64| Family::counter(name, help).with(&[], count.load(Relaxed));
        Box::pin(std::future::ready(vec![
            dropped,
            Family::gauge("mainstem_spans_queued", "Spans that wait for the collector.")
                .with(&[], self.pending_spans()),
            counter(
                "mainstem_spans_exported_total",
                "Spans that the collector accepted.",
                &self.spans_exported,
            ),
            counter(
                "mainstem_metrics_exported_points_total",
                "Pushed data points that the collector accepted.",
                &self.points_exported,
            ),
            counter(
                "mainstem_metrics_dropped_points_total",
                "Data points that could not be pushed, or were rejected.",
                &self.points_dropped,
            ),
        ]))
    }
}
