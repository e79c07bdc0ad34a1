//! Metrics of node and account limits, including the current usage of the limits that the frontends enforce.

use std::sync::Arc;

use front_common::Front as _;
use mainstem_core::Node;
use mainstem_core::limits::{Limit, Usage};
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};
use tokio::sync::Semaphore;

use crate::start::fronts::Frontends;
use crate::start::streams::CurrentStreams;

/// Makes the connection limits part of [`Node::limit_usage`]. No socket may have taken one of the `permits` yet.
pub(in crate::start) fn measure_connections(
    nats: &Arc<front_nats::Front>,
    frontends: &Frontends,
    permits: &Arc<Semaphore>,
) {
    let node = &nats.node;
    let usage = |limit, open: usize, max: usize| Usage::new(limit, None, open as u64, max);
    add(node, nats, move |front| {
        usage(
            Limit::NatsConnections,
            front.connection_count().count(),
            front.config.load().max_connections,
        )
    });
    add(node, &frontends.mqtt.front, move |front| {
        usage(
            Limit::MqttConnections,
            front.connection_count().count(),
            front.config.load().max_connections,
        )
    });
    add(node, &frontends.amqp.front, move |front| {
        usage(
            Limit::AmqpConnections,
            front.connection_count().count(),
            front.config.load().max_connections,
        )
    });
    add(node, &frontends.stomp.front, move |front| {
        usage(
            Limit::StompConnections,
            front.connection_count().count(),
            front.config.load().max_connections,
        )
    });
    add(node, &frontends.kafka.front, move |front| {
        usage(
            Limit::KafkaConnections,
            front.connections.open_count(),
            front.config.load().max_connections,
        )
    });
    for front in frontends.http_fronts() {
        add(node, &front, front_http_common::Front::connection_usage);
    }
    let sockets = permits.available_permits();
    add(node, permits, move |permits| {
        usage(
            Limit::ClientSockets,
            sockets.saturating_sub(permits.available_permits()),
            sockets,
        )
    });
}

/// Registers a source of limit usage. Holds `owner` weakly to avoid a reference cycle, because a frontend holds the node.
fn add<T: Send + Sync + 'static>(
    node: &Node,
    owner: &Arc<T>,
    measure: impl Fn(&T) -> Option<Usage> + Send + 'static,
) {
    let owner = Arc::downgrade(owner);
    node.usage_sources.add(move || measure(&*owner.upgrade()?));
}

pub(super) struct LimitMetrics {
    pub(super) node: Arc<Node>,
    pub(super) streams: CurrentStreams,
}

impl MetricSource for LimitMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async {
            let mut refusals = Family::counter(
                "mainstem_limit_refusals_total",
                "Refusals at a limit of the node or of an account.",
            );
            // Every limit has a sample from the start, because `increase()` misses the first value of a series.
            for limit in Limit::ALL {
                refusals.add(&[("limit", limit.name())], limit.refusals());
            }
            let mut usage = self.node.limit_usage();
            if let Some(handles) = self.streams.get() {
                usage.extend(handles.streams.limit_usage());
            }
            let mut used = Family::gauge(
                "mainstem_limit_used",
                "Usage of a limit on this node, in bytes or as a count.",
            );
            let mut max = Family::gauge(
                "mainstem_limit_max",
                "The value of a limit, in bytes or as a count.",
            );
            for usage in &usage {
                let mut labels = vec![("limit", usage.limit.name())];
                labels.extend(usage.account.as_deref().map(|account| ("account", account)));
                used.add(&labels, usage.used);
                max.add(&labels, usage.max);
            }
            vec![refusals, used, max]
        })
    }
}
