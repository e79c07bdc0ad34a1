//! Connects the HTTP frontends to streams, and disconnects them again.

use std::sync::Arc;

use front_rest::KafkaSettings;
use mainstem_http::{Front, Relay};
use mainstem_streams::Streams;

/// The gateway, the REST proxy and the schema registry.
pub(super) type Fronts = [Arc<Front>; 3];

pub(super) fn attach(
    fronts: &Fronts,
    streams: &Arc<Streams>,
    nats: &front_nats::Front,
    kafka: &Arc<front_kafka::Front>,
) {
    let relay = Relay::start(streams, &nats.node, &nats.access);
    let ([_, rest, registry], kafka) = (fronts, Arc::clone(kafka));
    if let Some(topics) = kafka.store() {
        let settings = move || {
            let config = kafka.config.load();
            KafkaSettings {
                auto_create: config.auto_create,
                max_batch_bytes: config.max_batch_bytes,
                address: kafka.address(),
            }
        };
        registry.mount(front_registry::app(topics.registry().clone()));
        rest.mount(front_rest::app(topics, Arc::clone(&relay), settings));
    }
    fronts.iter().for_each(|front| front.set_relay(Some(&relay)));
}

/// The gateway keeps serving live messages.
pub(super) fn detach(fronts: &Fronts) {
    fronts.iter().for_each(|front| front.set_relay(None));
    fronts[1..].iter().for_each(|front| front.unmount());
}
