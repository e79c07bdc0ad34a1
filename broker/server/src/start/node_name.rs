//! Chooses the name of a node that has no configured `server_name`.

use mainstem_config::options::{Options, Personality};
use mainstem_otlp::NodeInfo;

pub(super) fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The node name that NATS clients and other nodes see. If it is empty, the server ID is used, as in nats-server.
pub(super) fn announced(options: &Options) -> String {
    let is_member = options.cluster.listen.is_some() && options.personality != Personality::NatsServer;
    match &*options.nats.server_name {
        // Nodes can share a host, and their names must differ.
        "" if is_member => format!("{}-{:06x}", host(), rand::random::<u32>() >> 8),
        name => name.to_owned(),
    }
}

/// Describes this node in its spans and pushed metrics.
pub(super) fn for_telemetry(options: &Options, announced: &str) -> NodeInfo {
    let cluster = &options.cluster;
    NodeInfo {
        name: displayed(options, announced.to_owned()),
        host: host(),
        cluster: cluster.listen.as_ref().map(|_| cluster.name.clone()),
    }
}

/// The node name in the console and the admin API. In a cluster it must equal the name announced to other nodes.
pub(super) fn displayed(options: &Options, announced: String) -> String {
    if options.nats.server_name.is_empty() && options.cluster.listen.is_none() {
        host()
    } else {
        announced
    }
}
