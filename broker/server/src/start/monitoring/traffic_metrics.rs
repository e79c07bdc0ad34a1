//! Produced and consumed messages per topic, exchange and fixture.

use std::sync::Arc;
use std::time::Instant;

use mainstem_core::Node;
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

pub(in crate::start) struct TrafficMetrics {
    pub(in crate::start) node: Arc<Node>,
    pub(in crate::start) fixtures: Arc<mainstem_fixtures::Stats>,
}

impl MetricSource for TrafficMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let mut topics = [
            Family::counter(
                "mainstem_kafka_topic_produced_total",
                "Records that were produced to a topic through this node, or that mainstem.from captured.",
            ),
            Family::counter(
                "mainstem_kafka_topic_consumed_total",
                "Records of a topic that were fetched from this node, or that mainstem.to forwarded.",
            ),
        ];
        let mut exchanges = [
            Family::counter(
                "mainstem_amqp_exchange_produced_total",
                "Messages published to an exchange through this node.",
            ),
            Family::counter(
                "mainstem_amqp_exchange_consumed_total",
                "Deliveries from queues to clients of this node, by the message's exchange.",
            ),
        ];
        for account in self.node.accounts.all().iter() {
            for (label, counters, [produced, consumed]) in [
                ("topic", &account.topics, &mut topics),
                ("exchange", &account.exchanges, &mut exchanges),
            ] {
                for (name, totals) in counters.snapshot(Instant::now()) {
                    let labels = [
                        ("account", &*account.name),
                        (label, if name.is_empty() { "amq.default" } else { &name }),
                    ];
                    produced.add(&labels, totals.produced);
                    consumed.add(&labels, totals.consumed);
                }
            }
        }
        let mut fixtures = Family::counter(
            "mainstem_fixture_messages_total",
            "Messages and replies of fixtures on this node, by result.",
        );
        self.fixtures
            .report(|file, result, count| fixtures.add(&[("file", file), ("result", result)], count));
        Box::pin(async move { topics.into_iter().chain(exchanges).chain([fixtures]).collect() })
    }
}
