//! Prometheus metrics of the AMQP frontend.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use front_common::connection_registry::InspectSession;
use front_common::{ConnectionPair, Local};
use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BoxFuture, Registry};

use crate::admin::{self, totals};
use crate::connection::dispatch::Session;
use crate::front::Front;

struct Metrics(Arc<Front>);

/// Registers the metrics and `/amqpz`.
pub fn register(registry: &mut Registry, front: &Arc<Front>, node_name: String) {
    front.state.node_name.get_or_init(|| node_name.clone());
    registry.add_metric_source(Arc::new(Metrics(Arc::clone(front))));
    registry.route("/amqpz", admin::handler(front, node_name));
}

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let counts = &self.0.counts;
        let counters = [
            (
                "mainstem_amqp_connections_total",
                "Client connections accepted.",
                &counts.connections,
            ),
            (
                "mainstem_amqp_refused_total",
                "Clients that failed authentication.",
                &counts.refused,
            ),
            (
                "mainstem_amqp_errors_total",
                "Connections closed by the broker because of an error.",
                &counts.errors,
            ),
            (
                "mainstem_amqp_channel_errors_total",
                "Channels closed by the broker because of an error.",
                &self.0.state.channel_errors,
            ),
            (
                "mainstem_amqp_slow_consumers_total",
                "Clients disconnected as slow consumers.",
                &counts.slow_consumers,
            ),
            (
                "mainstem_amqp_stalled_publishers_total",
                "Times a publisher was paused by backpressure.",
                &counts.stalls,
            ),
            (
                "mainstem_amqp_unroutable_messages_total",
                "Messages not routed to any queue.",
                &self.0.state.unroutable,
            ),
            (
                "mainstem_amqp_unconfirmed_failures_total",
                "Publishes without confirms that a destination refused or may not have stored.",
                &self.0.state.unconfirmed_failures,
            ),
        ];
        let counter = |(name, help, counter): (_, _, &std::sync::atomic::AtomicU64)| {
            Family::counter(name, help).with(&[], counter.load(Ordering::Relaxed))
        };
        let mut families: Vec<Family> = counters.into_iter().map(counter).collect();
        let gauge =
            |name: &'static str, help: &'static str, value: u64| Family::gauge(name, help).with(&[], value);
        let connections = self.0.open_connections.count() as u64;
        families.push(gauge(
            "mainstem_amqp_connections",
            "Open client connections.",
            connections,
        ));
        Box::pin(async move {
            let per_worker = self.0.node.query_workers(|_| counts_on_worker()).await;
            let sum = per_worker.into_iter().fold([0; 3], add);
            let names = [
                ("mainstem_amqp_channels", "Open channels on this node."),
                ("mainstem_amqp_consumers", "Consumers connected to this node."),
                (
                    "mainstem_amqp_unacknowledged_messages",
                    "Unacknowledged queue messages delivered to clients of this node.",
                ),
            ];
            let client_gauges = names.into_iter().zip(sum);
            families.extend(client_gauges.map(|((name, help), value)| gauge(name, help, value)));
            if let Some(store) = self.0.store() {
                families.extend(totals::families(&store).await);
            }
            families
        })
    }
}

fn add(sum: [u64; 3], other: [u64; 3]) -> [u64; 3] {
    [sum[0] + other[0], sum[1] + other[1], sum[2] + other[2]]
}

/// Counts this worker's channels, consumers and unacknowledged deliveries.
fn counts_on_worker() -> [u64; 3] {
    let amqp091 = count_profiles::<Session>();
    add(amqp091, count_profiles::<front_amqp10::ConnectionState>())
}

fn count_profiles<S: InspectSession>() -> [u64; 3] {
    let pairs = Local::<S>::current()
        .map(|local| local.pairs())
        .unwrap_or_default();
    let count_connection = |pair: &ConnectionPair<S>| {
        let session = pair.connection.session.borrow();
        let profile = session.profile(&pair.conn);
        [profile.channels, profile.subscriptions, profile.unacknowledged].map(|count| count as u64)
    };
    pairs.iter().map(count_connection).fold([0; 3], add)
}
