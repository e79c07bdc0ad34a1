//! The count of refused logins.

use std::sync::Arc;

use mainstem_core::client_events::ClientEvents;
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

/// The protocols whose series start at 0, so that `rate()` sees their first refusal.
const PROTOCOLS: [&str; 7] = ["nats", "leafnode", "mqtt", "amqp", "stomp", "kafka", "http"];

pub(in crate::start) struct LoginMetrics(pub(in crate::start) Arc<ClientEvents>);

impl MetricSource for LoginMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let mut counts = self.0.refused_logins();
        for protocol in PROTOCOLS {
            counts.entry(protocol).or_default();
        }
        let mut refused = Family::counter(
            "mainstem_auth_refused_logins_total",
            "Logins that were refused because of their credentials.",
        );
        for (protocol, count) in counts {
            refused.add(&[("protocol", protocol)], count);
        }
        Box::pin(async move { vec![refused] })
    }
}
