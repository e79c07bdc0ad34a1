//! Connects the HTTP frontends to streams, and disconnects them again.

use std::sync::Arc;

use front_confluent::rest::KafkaSettings;
use front_http_common::{Api, Front, Relay};
use mainstem_management::{Service, console_app, rabbitmq};
use mainstem_streams::Streams;

/// The audit log's subdirectory of the data directory.
pub(super) const AUDIT_DIRECTORY: &str = "audit";

/// The HTTP frontends, in the order of [`Api::ALL`].
pub(super) type Fronts = [Arc<Front>; Api::ALL.len()];

pub(super) fn attach(
    fronts: &Fronts,
    streams: &Arc<Streams>,
    nats: &front_nats::Front,
    kafka: &Arc<front_kafka::Front>,
    service: &Arc<Service>,
) {
    let relay = Relay::start(streams, &nats.node, &nats.access);
    let [_, rest, registry, console, management] = fronts;
    let kafka = Arc::clone(kafka);
    console.mount(console_app(service, mainstem_console::router()));
    management.mount(rabbitmq::app(service));
    if let Some(topics) = kafka.topics() {
        let settings = move || {
            let config = kafka.config.load();
            KafkaSettings {
                auto_create: config.auto_create,
                max_batch_bytes: config.max_batch_bytes,
                address: kafka.advertised(),
            }
        };
        registry.mount(front_confluent::registry::app(topics.schema_registry().clone()));
        rest.mount(front_confluent::rest::app(topics, Arc::clone(&relay), settings));
    }
    fronts.iter().for_each(|front| front.set_relay(Some(&relay)));
}

/// Detaches all HTTP frontends from streams. The gateway keeps serving live messages.
pub(super) fn detach(fronts: &Fronts) {
    fronts.iter().for_each(|front| front.set_relay(None));
    fronts[1..].iter().for_each(|front| front.unmount());
}
