//! Client-only nodes: cluster members that store no streams.

use anyhow::Result;

use super::Cluster;
use super::node::node_config;
use super::ports::free_ports;
use crate::server::{Launch, Server};

impl Cluster {
    /// Starts a node without JetStream, and returns it once it accepts clients. The caller owns it; it has no index in the
    /// cluster.
    ///
    /// # Errors
    /// The node fails to start; the error includes its log.
    pub fn start_client_only(&self) -> Result<Server> {
        let port = free_ports(1)?[0];
        let config = node_config(
            self.len(),
            port,
            &self.routes,
            &self.extra_cluster_lines,
            &self.config,
        );
        Launch::nats_server(&self.program, &config)?.start()
    }
}
