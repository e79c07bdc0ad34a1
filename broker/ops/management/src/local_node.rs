//! What the server tells the service about this node, for health checks and alarms.

use std::sync::Arc;

use mainstem_monitoring::Unhealthy;

use crate::Service;

pub struct LocalNode {
    pub listeners: Vec<Listener>,
    /// For each enabled protocol that waits for its port, the reason.
    pub blocked_ports: Vec<String>,
    /// The number of addresses in `cluster.peers`.
    pub configured_peers: usize,
    /// The check behind `/readyz`.
    pub readiness: Box<dyn Fn() -> Result<(), Unhealthy> + Send + Sync>,
}

pub struct Listener {
    /// RabbitMQ's name for the protocol if it has one, such as `amqp/ssl` or `http/web-mqtt`.
    pub protocol: String,
    pub port: u16,
    /// When the first certificate of its TLS chain expires, in seconds since the Unix epoch.
    pub certificate_expiry_s: Option<i64>,
}

impl Service {
    /// Call it when the node has started, after each reload, and when a blocked port changes.
    pub fn set_local_node(&self, node: LocalNode) {
        self.local_node.store(Some(Arc::new(node)));
    }
}
