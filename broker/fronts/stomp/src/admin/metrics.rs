//! Metrics of the STOMP frontend.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BoxFuture, Registry};

use crate::connection::{Local, WithClient};
use crate::front::Front;

struct Metrics(Arc<Front>);

/// Registers the frontend's metrics.
pub fn register(registry: &mut Registry, front: &Arc<Front>) {
    registry.add_metric_source(Arc::new(Metrics(Arc::clone(front))));
}

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let counts = &self.0.counts;
        let counters = [
            (
                "mainstem_stomp_connections_total",
                "Client connections accepted.",
                &counts.connections,
            ),
            (
                "mainstem_stomp_refused_total",
                "Clients that failed authentication.",
                &counts.refused,
            ),
            (
                "mainstem_stomp_errors_total",
                "Connections that ended with an ERROR.",
                &counts.errors,
            ),
            (
                "mainstem_stomp_slow_consumers_total",
                "Clients disconnected as slow consumers.",
                &counts.slow_consumers,
            ),
            (
                "mainstem_stomp_stalled_publishers_total",
                "Times a publisher was paused by backpressure.",
                &counts.stalls,
            ),
        ];
        let counter = |(name, help, counter): (_, _, &std::sync::atomic::AtomicU64)| {
            Family::counter(name, help).with(&[], counter.load(Ordering::Relaxed))
        };
        let mut families: Vec<Family> = counters.into_iter().map(counter).collect();
        let dead_counts = self
            .0
            .store()
            .map(|store| store.queues.death_counts())
            .unwrap_or_default();
        let expired = dead_counts.iter().find(|(reason, _)| *reason == "expired");
        families.push(
            Family::counter(
                "mainstem_stomp_expired_messages_total",
                "Queue messages that expired before delivery.",
            )
            .with(&[], expired.map_or(0, |(_, count)| *count)),
        );
        let dead = Family::counter(
            "mainstem_queue_dead_messages_total",
            "Queue messages dead-lettered or discarded, by reason; counted on the queue's leader.",
        );
        families.push(dead_counts.iter().fold(dead, |dead, (reason, count)| {
            dead.with(&[("reason", reason)], *count)
        }));
        let gauge =
            |name: &'static str, help: &'static str, value: u64| Family::gauge(name, help).with(&[], value);
        let connections = self.0.open_connections.count() as u64;
        families.push(gauge(
            "mainstem_stomp_connections",
            "Open client connections.",
            connections,
        ));
        Box::pin(async move {
            let per_worker = self.0.node.query_workers(|_| worker_totals()).await;
            let (subscriptions, unacknowledged) = per_worker
                .into_iter()
                .fold((0, 0), |sum, totals| (sum.0 + totals.0, sum.1 + totals.1));
            families.push(gauge(
                "mainstem_stomp_subscriptions",
                "Client subscriptions on this node.",
                subscriptions,
            ));
            families.push(gauge(
                "mainstem_stomp_unacknowledged_messages",
                "Unacknowledged queue messages delivered to clients of this node.",
                unacknowledged,
            ));
            families
        })
    }
}

/// Returns the number of subscriptions and of unacknowledged messages on this worker.
fn worker_totals() -> (u64, u64) {
    let pairs = Local::current().map(|local| local.pairs()).unwrap_or_default();
    let client_totals = |pair: &front_common::ConnectionPair<_>| {
        let inspect = |client: &mut crate::session::client::Client| {
            let unacknowledged: usize = client
                .readers
                .values()
                .map(|reader| reader.queue_reader.unacked_count())
                .sum();
            (client.subscriptions.len() as u64, unacknowledged as u64)
        };
        pair.connection.with_client(inspect).unwrap_or_default()
    };
    pairs
        .iter()
        .map(client_totals)
        .fold((0, 0), |sum, totals| (sum.0 + totals.0, sum.1 + totals.1))
}
