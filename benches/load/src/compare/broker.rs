//! Starts and stops a broker for one run.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::Target;
use crate::address::{Address, Login};
use crate::compare::cluster;
use crate::compare::node::{Node, TempDataDir};
use crate::protocol::Protocol;
use crate::routes;

/// The command and settings to start a broker.
#[derive(Debug)]
pub struct Broker {
    pub name: String,
    command_words: Vec<String>,
    shows_output: bool,
    protocol: Protocol,
    topology: Topology,
}

/// The processes of a broker.
#[derive(Clone, Copy, Debug)]
pub enum Topology {
    Standalone,
    /// A cluster of this many nodes.
    Cluster(usize),
    HubAndLeaf,
}

/// The running processes of a broker.
#[derive(Debug)]
pub struct RunningBroker {
    nodes: Vec<Node>,
    /// Holds the configuration files of a hub and its leaf.
    _config_dir: Option<TempDataDir>,
}

/// Time allowed for a node to start or stop.
pub const START_STOP_TIMEOUT: Duration = Duration::from_secs(90);
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Command placeholder for an empty data directory.
const DIR_PLACEHOLDER: &str = "{dir}";
/// Command placeholder for the port to listen on.
const PORT_PLACEHOLDER: &str = "{port}";

impl Broker {
    /// Creates a broker definition from `command`, which is split at whitespace. `name` defaults to the program's file name.
    ///
    /// # Errors
    /// The command is empty.
    pub fn new(command: Option<&str>, name: Option<&str>, shows_output: bool) -> Result<Self> {
        let words: Vec<String> = command
            .unwrap_or_default()
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        let program = words.first().context("the broker command is empty")?;
        let program_name = Path::new(program)
            .file_name()
            .map(|name| name.to_string_lossy().into_owned());
        let name = name
            .map(str::to_owned)
            .or(program_name)
            .context("the broker name is missing")?;
        Ok(Self {
            name,
            command_words: words,
            shows_output,
            protocol: Protocol::Nats,
            topology: Topology::Standalone,
        })
    }

    /// Sets the client protocol; the default is NATS.
    #[must_use]
    pub fn with_protocol(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    #[must_use]
    pub fn with_topology(self, topology: Topology) -> Self {
        Self { topology, ..self }
    }

    /// Starts the broker on free loopback ports, and waits until every node accepts a client and any cluster or link has formed.
    ///
    /// # Errors
    /// The broker does not start.
    pub fn start(&self) -> Result<RunningBroker> {
        let count = match self.topology {
            Topology::Standalone => 1,
            Topology::Cluster(nodes) => nodes,
            Topology::HubAndLeaf => 2,
        };
        let ports = free_ports(count * 2)?;
        let (ports, link_ports) = ports.split_at(count);
        let config_dir = matches!(self.topology, Topology::HubAndLeaf)
            .then(TempDataDir::create)
            .transpose()?;
        let flags = |index| match (self.topology, &config_dir) {
            (Topology::Cluster(_), _) => Ok(cluster::flags(index, link_ports)),
            (_, Some(TempDataDir(dir))) => leaf_flags(index, link_ports[0], dir),
            _ => Ok(vec![]),
        };
        let nodes: Result<Vec<Node>> = ports
            .iter()
            .enumerate()
            .map(|(index, &port)| self.spawn(port, &flags(index)?))
            .collect();
        let mut running = RunningBroker {
            nodes: nodes?,
            _config_dir: config_dir,
        };
        running
            .await_ready(self.protocol, self.topology)
            .with_context(|| format!("{:?} failed to start", self.command_words.join(" ")))?;
        Ok(running)
    }

    fn spawn(&self, number: u16, flags: &[String]) -> Result<Node> {
        let output = if self.shows_output {
            Stdio::inherit()
        } else {
            Stdio::null()
        };
        let needs_dir = self
            .command_words
            .iter()
            .any(|word| word.contains(DIR_PLACEHOLDER));
        let dir = needs_dir.then(TempDataDir::create).transpose()?;
        let port = number.to_string();
        let words = self.command_words.iter().map(|word| match &dir {
            Some(TempDataDir(path)) => word.replace(DIR_PLACEHOLDER, &path.to_string_lossy()),
            None => word.clone(),
        });
        let words = words.map(|word| word.replace(PORT_PLACEHOLDER, &port));
        let has_port = self
            .command_words
            .iter()
            .any(|word| word.contains(PORT_PLACEHOLDER));
        let listen_args: &[&str] = if has_port {
            &[]
        } else {
            &["-a", "127.0.0.1", "-p", &port]
        };
        let child = Command::new(&self.command_words[0])
            .args(words.skip(1))
            .args(listen_args)
            .args(flags)
            .stdin(Stdio::null())
            // Standard output is reserved for the result table.
            .stdout(Stdio::null())
            .stderr(output)
            .spawn()
            .with_context(|| format!("cannot start {:?}", self.command_words[0]))?;
        let address = Address {
            host: Ipv4Addr::LOCALHOST.to_string(),
            port: number,
            login: Login::None,
        };
        Ok(Node::new(child, address, dir))
    }
}

impl RunningBroker {
    pub fn target(&self) -> Target {
        Target {
            addresses: self.nodes.iter().map(|node| node.address.clone()).collect(),
            server_pids: self.nodes.iter().map(|node| node.child.id()).collect(),
        }
    }

    fn await_ready(&mut self, protocol: Protocol, topology: Topology) -> Result<()> {
        self.nodes
            .iter_mut()
            .try_for_each(|node| node.await_handshake(protocol))?;
        match topology {
            Topology::Standalone => Ok(()),
            Topology::Cluster(_) => cluster::await_ready(&self.target()),
            Topology::HubAndLeaf => routes::await_propagation(&self.target()),
        }
    }

    /// Sends SIGTERM to all nodes and waits for them to exit.
    ///
    /// # Errors
    /// A node cannot be stopped.
    pub fn stop(mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Node::terminate)?;
        self.nodes
            .iter_mut()
            .try_for_each(|node| node.await_exit().map(|_| ()))
    }
}

/// Writes the configuration of the hub (node 0) or the leaf, and returns the flags that name it. nats-server's compression is
/// off, which is its fastest setting on loopback.
fn leaf_flags(index: usize, hub_port: u16, dir: &Path) -> Result<Vec<String>> {
    let settings = if index == 0 {
        format!("listen: \"127.0.0.1:{hub_port}\", compression: off")
    } else {
        format!("remotes: [{{url: \"nats-leaf://127.0.0.1:{hub_port}\", compression: off}}]")
    };
    let file = dir.join(format!("{index}.conf"));
    std::fs::write(&file, format!("leafnodes {{ {settings} }}\n"))?;
    Ok(vec!["-c".to_owned(), file.to_string_lossy().into_owned()])
}

/// Returns distinct ports that were free a moment ago. Assumes that no other servers start during a measurement.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    let listeners: Result<Vec<TcpListener>, _> = (0..count)
        .map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .collect();
    let listeners = listeners.context("there is no free port")?;
    listeners
        .iter()
        .map(|listener| Ok(listener.local_addr()?.port()))
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn name_defaults_to_the_program_name() {
        let name = |command, name| Broker::new(Some(command), name, false).unwrap().name;
        assert_eq!(name("bin/mainstem nats-server --x", None), "mainstem");
        assert_eq!(name("nats-server", Some("theirs")), "theirs");
        assert!(Broker::new(Some(" "), None, false).is_err());
    }

    #[test]
    fn start_errors_name_the_command() {
        let error = Broker::new(Some("true"), None, false)
            .unwrap()
            .start()
            .unwrap_err();
        assert_eq!(
            format!("{error:#}"),
            "\"true\" failed to start: the process exited with exit status: 0"
        );
        let error = Broker::new(Some("no-such-program-here"), None, false)
            .unwrap()
            .start()
            .unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("cannot start \"no-such-program-here\""),
            "{error}"
        );
    }
}
