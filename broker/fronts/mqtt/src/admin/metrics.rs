//! Prometheus metrics of the MQTT frontend.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BoxFuture, Registry};

use crate::admin::summary::{self, ClientTotals, StoredTotals, VERSIONS};
use crate::admin::trace::version_name;
use crate::admin::{self, sys};
use crate::front::Front;

struct Metrics(Arc<Front>);

/// Registers the metrics and `/mqttz`, and spawns the `$SYS` publisher on the current runtime.
pub fn register(registry: &mut Registry, front: &Arc<Front>, node_name: String) {
    registry.add_metric_source(Arc::new(Metrics(Arc::clone(front))));
    registry.route("/mqttz", admin::handler(front, node_name));
    tokio::spawn(sys::run(Arc::downgrade(front)));
}

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let front = &self.0;
        let counts = &self.0.counts;
        let counters = [
            (
                "mainstem_mqtt_connections_total",
                "Client connections accepted.",
                &counts.connections,
            ),
            (
                "mainstem_mqtt_refused_total",
                "Clients that failed authentication.",
                &counts.refused,
            ),
            (
                "mainstem_mqtt_slow_consumers_total",
                "Clients disconnected as slow consumers.",
                &counts.slow_consumers,
            ),
            (
                "mainstem_mqtt_stalled_publishers_total",
                "Times a publisher was paused by backpressure.",
                &counts.stalls,
            ),
            (
                "mainstem_mqtt_denied_messages_total",
                "Publishes denied by authorization.",
                &counts.denied,
            ),
            (
                "mainstem_mqtt_wills_total",
                "Will messages published when a connection ended.",
                &counts.wills,
            ),
        ];
        let mut families: Vec<Family> = counters
            .into_iter()
            .map(|(name, help, counter)| {
                Family::counter(name, help).with(&[], counter.load(Ordering::Relaxed))
            })
            .collect();
        let connections = front.open_connections.count();
        families.push(
            Family::gauge("mainstem_mqtt_connections", "Open client connections.").with(&[], connections),
        );
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let dropped = Family::counter(
            "mainstem_mqtt_dropped_messages_total",
            "Messages dropped: larger than the client's maximum packet size, expired, retained but unreadable, over the offline session limit, or in a session that expired.",
        )
        .with(&[("reason", "too_large")], read(&counts.dropped))
        .with(&[("reason", "expired")], read(&counts.expired))
        .with(&[("reason", "unreadable")], read(&counts.unreadable));
        Box::pin(async move {
            let stored = summary::stored_totals(front).await;
            let dropped = dropped
                .with(&[("reason", "too_many")], stored.overflowed)
                .with(&[("reason", "session_expired")], stored.lost_by_expiry);
            families.push(dropped);
            families.extend(summary_families(&summary::client_totals(front).await, &stored));
            families
        })
    }
}

/// Metrics that are aggregated on each scrape.
fn summary_families(clients_summary: &ClientTotals, stored: &StoredTotals) -> Vec<Family> {
    let gauge =
        |name: &'static str, help: &'static str, value: u64| Family::gauge(name, help).with(&[], value);
    let clients = Family::gauge("mainstem_mqtt_clients", "Connected clients, by protocol version.");
    let by_version = VERSIONS.iter().zip(clients_summary.clients);
    let clients = by_version.fold(clients, |clients, (version, count)| {
        clients.with(&[("version", version_name(*version))], count)
    });
    vec![
        clients,
        Family::gauge(
            "mainstem_mqtt_sessions",
            "Persistent sessions: those connected to this node, plus offline sessions on the node that manages them.",
        )
        .with(&[("state", "connected")], clients_summary.persistent)
        .with(&[("state", "away")], stored.offline),
        Family::counter("mainstem_mqtt_expired_sessions_total", "Offline sessions that expired.")
            .with(&[], stored.expired),
        gauge(
            "mainstem_mqtt_inflight_messages",
            "QoS 1 and 2 messages that clients have not acknowledged.",
            clients_summary.inflight,
        ),
        gauge(
            "mainstem_mqtt_queued_messages",
            "Messages queued in memory for clients whose in-flight window is full.",
            clients_summary.queued,
        ),
        gauge("mainstem_mqtt_subscriptions", "Client subscriptions on this node.", clients_summary.subscriptions),
        gauge(
            "mainstem_mqtt_retained_messages",
            "Retained messages, reported by their stream's leader.",
            stored.retained,
        ),
        gauge(
            "mainstem_mqtt_stored_messages",
            "Messages stored for sessions, reported by their stream's leader.",
            stored.messages,
        ),
    ]
}
