//! One node of a cluster: its process and its configuration file.

use std::path::Path;

use anyhow::Result;

use super::ports::free_ports;
use crate::server::{Launch, Server};

#[derive(Debug)]
pub(super) struct Node {
    pub(super) server: Server,
    pub(super) peer_port: u16,
    /// Log output from before the latest restart.
    pub(super) earlier_logs: String,
    pub(super) is_up: bool,
}

impl Node {
    pub(super) fn new(server: Server, peer_port: u16) -> Self {
        Self {
            server,
            peer_port,
            earlier_logs: String::new(),
            is_up: true,
        }
    }
}

/// Starts a node on a fixed client port, so that its address survives restarts.
pub(super) fn start_node(program: &Path, config: &str) -> Result<Server> {
    let port = free_ports(1)?[0].to_string();
    Launch::jetstream(program, config)?.args(["-p", &port]).start()
}

pub(super) fn standalone_config(number: usize) -> String {
    format!("server_name: n{number}\nhttp: \"127.0.0.1:-1\"\n")
}

/// Returns the route URL for a node's cluster port.
pub(super) fn route(host: &str, port: u16) -> String {
    format!("nats://{host}:{port}")
}

/// Renders a node's configuration file, with its cluster listener and its routes to the other nodes.
pub(super) fn node_config(number: usize, port: u16, routes: &[String], block: &str, lines: &str) -> String {
    let standalone = standalone_config(number);
    let routes = routes.join(", ");
    format!(
        "{standalone}cluster {{ name: test, listen: \"127.0.0.1:{port}\", routes: [{routes}]\n{block} }}\n{lines}"
    )
}
