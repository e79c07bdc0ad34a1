//! Clusters with other discovery settings than the default full list of loopback routes.

use anyhow::{Context as _, Result};

use super::node::{Node, node_config, route, start_node};
use super::ports::free_ports;
use super::{Cluster, routes};
use crate::binaries;

impl Cluster {
    /// Starts `count` nodes whose cluster listeners bind 0.0.0.0 and whose routes use `host`. Waits until all are ready for
    /// streams.
    ///
    /// # Errors
    /// A node fails to start or is not ready within [`WAIT_TIMEOUT`](crate::server::WAIT_TIMEOUT); the error includes all logs.
    pub async fn start_on_all_interfaces(count: usize, host: &str) -> Result<Self> {
        let ports = free_ports(count)?;
        let routes = ports.iter().map(|port| route(host, *port)).collect();
        let mut cluster = Self::empty(&binaries::broker()?, routes, "host: \"0.0.0.0\"", "");
        for port in ports {
            cluster.add_at(port, "")?;
        }
        cluster.into_ready().await
    }

    /// Starts a seed node with no routes, then `count - 1` nodes whose only route is the seed. They may not have discovered each
    /// other on return.
    ///
    /// # Errors
    /// A node fails to start; the error includes its log.
    pub fn start_from_seed(count: usize, config: &str) -> Result<Self> {
        let ports = free_ports(1)?;
        let mut cluster = Self::empty(&binaries::broker()?, Vec::new(), "", config);
        cluster.add_at(ports[0], config)?;
        cluster.routes = routes(&ports);
        for _ in 1..count {
            cluster.add()?;
        }
        Ok(cluster)
    }
    /// Like [`Cluster::add`], with `block` as the extra lines in the new node's `cluster` block.
    ///
    /// # Errors
    /// The node fails to start; the error includes its log.
    pub fn add_with_cluster_block(&mut self, block: &str) -> Result<usize> {
        let number = self.nodes.len();
        let port = *free_ports(1)?.first().context("a port")?;
        let config = node_config(number, port, &self.routes, block, &self.config);
        let server = start_node(&self.program, &config)?;
        self.nodes.push(Node::new(server, port));
        Ok(number)
    }
}
