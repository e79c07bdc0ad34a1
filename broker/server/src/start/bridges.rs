//! Bridges to other MQTT brokers: on which nodes they may run, and what their peers know them by.

use std::sync::Arc;

use mainstem_bridge::Bridges;
use mainstem_config::options::Options;

pub(super) fn new(options: &Options, mqtt: &Arc<front_mqtt::Front>) -> Arc<Bridges> {
    Bridges::new(Arc::clone(mqtt), name(options))
}

/// The same after each start, and on all nodes of a cluster.
fn name(options: &Options) -> String {
    match (&options.cluster.listen, &*options.nats.server_name) {
        (Some(_), _) => options.cluster.name.clone(),
        (None, "") => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        (None, name) => name.to_owned(),
    }
}

/// Has the bridges that the configuration names.
pub(super) async fn set(bridges: &Bridges, options: &Options) {
    let is_guest = options.cluster.listen.is_some() && !options.streams.enabled;
    match is_guest {
        false => bridges.set(&options.bridges).await,
        // It has no sessions that could outlive a connection.
        true if !options.bridges.is_empty() => {
            tracing::info!("streams are disabled on this node: bridges run on other nodes");
        }
        true => {}
    }
}
