//! Starts the MQTT bridges on nodes that can run them, and chooses the prefix of their client IDs.

use std::sync::Arc;

use mainstem_bridge::Bridges;
use mainstem_config::options::Options;

pub(super) fn new(options: &Options, mqtt: &Arc<front_mqtt::Front>) -> Arc<Bridges> {
    Bridges::new(Arc::clone(mqtt), client_id_prefix(options))
}

/// Returns the client ID prefix, which is stable across restarts and the same on all nodes of a cluster.
fn client_id_prefix(options: &Options) -> String {
    match (&options.cluster.listen, &*options.nats.server_name) {
        (Some(_), _) => options.cluster.name.clone(),
        (None, "") => super::node_name::host(),
        (None, name) => name.to_owned(),
    }
}

/// Applies the configured bridges.
pub(super) async fn apply_config(bridges: &Bridges, options: &Options) {
    let is_client_only = options.cluster.listen.is_some() && !options.streams.enabled;
    if !is_client_only {
        bridges.reconcile(&options.bridges).await
    } else if !options.bridges.is_empty() {
        // A client-only node cannot store the persistent sessions that bridges need.

        tracing::info!("streams are disabled on this node: bridges run on other nodes");
    }
}
