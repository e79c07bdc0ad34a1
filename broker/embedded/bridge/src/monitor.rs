//! `/bridgez` and the bridges' metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BoxFuture, Registry, Reply, handler};
use mainstem_mqtt_store::admin::{BridgeStatus, OutboundBridge};
use serde::Serialize;

use crate::Bridges;
use crate::bridge::Bridge;
use crate::status::{CountsSnapshot, RefusedFilter, State};
use crate::topics::FlowDirection;

/// Adds `/bridgez` and the metrics of bridges.
pub fn register(registry: &mut Registry, bridges: &Arc<Bridges>) {
    registry.add_metric_source(Arc::new(Metrics(Arc::clone(bridges))));
    let bridges = Arc::clone(bridges);
    let endpoint = handler(move |_| {
        let bridges = Arc::clone(&bridges);
        async move {
            Reply::json(&Bridgez {
                bridges: reports(&bridges).await,
            })
        }
    });
    registry.route("/bridgez", endpoint);
}

#[derive(Serialize)]
struct Bridgez {
    bridges: Vec<BridgeReport>,
}

/// A bridge's entry in `/bridgez`.
#[derive(Serialize)]
struct BridgeReport {
    name: String,
    address: String,
    account: String,
    client_id: String,
    state: State,
    /// Milliseconds since the Unix epoch.
    since_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Number of QoS 1 and 2 messages that the peer has not acknowledged. Absent if this node cannot count them at present.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting: Option<u64>,
    #[serde(rename = "in")]
    inward: CountsSnapshot,
    #[serde(rename = "out")]
    outward: CountsSnapshot,
    connections: u64,
    failures: u64,
    refused_filters: Vec<RefusedFilter>,
}

impl BridgeReport {
    async fn new(bridge: &Bridge) -> Self {
        let config = &bridge.config;
        let status = &bridge.status;
        let current = status.current();
        let waiting = match current.state {
            State::Elsewhere => Some(0),
            _ => {
                bridge
                    .front
                    .session_backlog(&config.account, &bridge.local_client_id)
                    .await
            }
        };
        Self {
            name: config.name.clone(),
            address: config.address.clone(),
            account: config.account.clone(),
            client_id: bridge.peer_client_id.clone(),
            state: current.state,
            since_ms: current.since_ms,
            error: current.error,
            refused_filters: status.refusals().clone(),
            waiting,
            inward: status.inward.snapshot(),
            outward: status.outward.snapshot(),
            connections: status.connections.load(Ordering::Relaxed),
            failures: status.failures.load(Ordering::Relaxed),
        }
    }
}

async fn reports(bridges: &Bridges) -> Vec<BridgeReport> {
    let mut all = Vec::new();
    for bridge in bridges.all() {
        all.push(BridgeReport::new(&bridge).await);
    }
    all
}

impl BridgeStatus for Bridges {
    fn outbound(&self, account: &str, topic: &str) -> Vec<OutboundBridge> {
        let describe = |bridge: Arc<Bridge>| {
            let (remote_topic, _) = bridge.topics.map_topic(FlowDirection::Out, topic)?;
            let state = bridge.status.current().state;
            (bridge.config.account == account && state != State::Elsewhere).then(|| OutboundBridge {
                name: bridge.config.name.clone(),
                session: bridge.local_client_id.clone(),
                address: bridge.config.address.clone(),
                remote_topic,
                is_connected: state == State::Connected,
                sent: bridge.status.outward.snapshot().messages,
            })
        };
        self.all().into_iter().filter_map(describe).collect()
    }

    fn report(&self) -> BoxFuture<'_, String> {
        Box::pin(async { serde_json::json!(reports(self).await).to_string() })
    }
}

struct Metrics(Arc<Bridges>);

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async { families(&reports(&self.0).await) })
    }
}

fn families(bridges: &[BridgeReport]) -> Vec<Family> {
    if bridges.is_empty() {
        return Vec::new();
    }
    let mut active = Family::gauge("mainstem_bridge_active", "1 if this node runs the bridge.");
    let mut connected = Family::gauge(
        "mainstem_bridge_connected",
        "1 if this node is connected to the bridge's peer.",
    );
    let mut waiting = Family::gauge(
        "mainstem_bridge_waiting_messages",
        "QoS 1 and 2 messages that the peer has not acknowledged.",
    );
    let mut connections = Family::counter("mainstem_bridge_connections_total", "Connections to the peer.");
    let mut failures = Family::counter(
        "mainstem_bridge_failures_total",
        "Failed connection attempts and lost connections.",
    );
    let mut messages = Family::counter("mainstem_bridge_messages_total", "Messages forwarded.");
    let mut dropped = Family::counter(
        "mainstem_bridge_dropped_messages_total",
        "Messages dropped: too large, expired, or QoS 0 while the send buffer was full.",
    );
    let mut refused = Family::counter(
        "mainstem_bridge_refused_messages_total",
        "Messages rejected by the receiving broker.",
    );
    let mut undeliverable = Family::counter(
        "mainstem_bridge_undeliverable_messages_total",
        "Messages set aside.",
    );
    let mut stalled = Family::gauge("mainstem_bridge_stalled", "1 while the receiving broker is full.");
    let mut filters = Family::gauge(
        "mainstem_bridge_refused_filters",
        "Filters that a broker refuses.",
    );
    for bridge in bridges {
        let name = &*bridge.name;
        let label = ("bridge", name);
        active.add(&[label], u64::from(bridge.state != State::Elsewhere));
        connected.add(&[label], u64::from(bridge.state == State::Connected));
        if let Some(count) = bridge.waiting {
            waiting.add(&[label], count);
        }
        connections.add(&[label], bridge.connections);
        failures.add(&[label], bridge.failures);
        filters.add(&[label], bridge.refused_filters.len() as u64);
        for (direction, counts) in [("in", bridge.inward), ("out", bridge.outward)] {
            let labels = [label, ("direction", direction)];
            messages.add(&labels, counts.messages);
            dropped.add(&labels, counts.dropped);
            refused.add(&labels, counts.refused);
            undeliverable.add(&labels, counts.undeliverable);
            stalled.add(&labels, u64::from(counts.stalled));
        }
    }
    vec![
        active,
        connected,
        waiting,
        connections,
        failures,
        messages,
        dropped,
        refused,
        undeliverable,
        stalled,
        filters,
    ]
}
