//! Clusters of broker processes that tests can start, kill, pause and restart.

mod addresses;
mod client_only;
mod node;
mod ports;
mod resource_limits;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::thread::panicking;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use serde_json::Value;
use tokio::time::timeout;

use self::node::{Node, node_config, route, standalone_config, start_node};
pub use self::ports::{free_base, free_ports};
use crate::backoff::Backoff;
use crate::binaries;
use crate::jetstream::Api;
use crate::server::{Server, Signal, WAIT_TIMEOUT};
use crate::watch::{self, POLL_INTERVAL};

/// Time to wait for a response before retrying the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns how many of `count` nodes may be down without losing the quorum.
fn tolerated_failures(count: usize) -> usize {
    count.saturating_sub(1) / 2
}

/// A cluster of brokers, each with JetStream and its own directory. Dropping it kills them, and prints their logs if the test
/// panicked.
#[derive(Debug)]
pub struct Cluster {
    /// Binary that new nodes run.
    program: PathBuf,
    nodes: Vec<Node>,
    /// Route URLs written to each new node's configuration.
    routes: Vec<String>,
    /// Extra lines for the `cluster` block of each configuration file. `config` holds the extra top-level lines.
    extra_cluster_lines: String,
    config: String,
}

impl Cluster {
    /// Starts `count` nodes with monitoring enabled, and waits until all are ready for streams.
    ///
    /// # Errors
    /// A node fails to start or is not ready within [`WAIT_TIMEOUT`]; the error includes all logs.
    pub async fn start(count: usize) -> Result<Self> {
        Self::start_with(count, "").await
    }

    /// Like [`Cluster::start`], appending `config` to each configuration file.
    ///
    /// # Errors
    /// A node fails to start or is not ready within [`WAIT_TIMEOUT`]; the error includes all logs.
    pub async fn start_with(count: usize, config: &str) -> Result<Self> {
        Self::spawn(count, "", config)?.into_ready().await
    }

    /// Like [`Cluster::start_with`], running the binary `program`.
    ///
    /// # Errors
    /// A node fails to start or is not ready within [`WAIT_TIMEOUT`]; the error includes all logs.
    pub async fn start_binary(program: &Path, count: usize, config: &str) -> Result<Self> {
        let cluster = Self::spawn_binary(program, "", &vec![config; count])?;
        cluster.into_ready().await
    }

    /// Like [`Cluster::start`], adding `block` to the `cluster` block of each configuration file.
    ///
    /// # Errors
    /// A node fails to start or is not ready within [`WAIT_TIMEOUT`]; the error includes all logs.
    pub async fn start_with_cluster_block(count: usize, extra_cluster_lines: &str) -> Result<Self> {
        Self::spawn(count, extra_cluster_lines, "")?.into_ready().await
    }

    async fn into_ready(mut self) -> Result<Self> {
        let ready = async {
            self.await_ready().await?;
            self.await_voters().await
        };
        match ready.await {
            Ok(()) => Ok(self),
            Err(error) => Err(self.attach_logs(error)),
        }
    }

    /// Waits until the metadata group has its full number of voters, so that it tolerates a node failure. A new cluster promotes
    /// its voters one at a time.
    async fn await_voters(&self) -> Result<()> {
        let wanted = match self.len() {
            0..3 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        let has_voters = |raftz: &Value| raftz["$SYS"]["_meta_"]["size"].as_u64() >= Some(wanted);
        for node in &self.nodes {
            watch::until(&node.server, "/raftz", has_voters).await?;
        }
        Ok(())
    }

    /// Starts `count` nodes, adding `block` to each `cluster` block and appending `config` to each file. On return all accept
    /// clients, but they may not have discovered each other yet.
    ///
    /// # Errors
    /// A node fails to start; the error includes its log.
    pub fn spawn(count: usize, extra_cluster_lines: &str, config: &str) -> Result<Self> {
        Self::spawn_each(extra_cluster_lines, &vec![config; count])
    }

    /// Like [`Cluster::spawn`], with one node per entry of `configs`. Nodes [added](Cluster::add) later use the first entry.
    ///
    /// # Errors
    /// A node fails to start; the error includes its log.
    pub fn spawn_each(extra_cluster_lines: &str, configs: &[impl AsRef<str>]) -> Result<Self> {
        Self::spawn_binary(&binaries::broker()?, extra_cluster_lines, configs)
    }

    fn spawn_binary(program: &Path, extra_cluster_lines: &str, configs: &[impl AsRef<str>]) -> Result<Self> {
        let ports = free_ports(configs.len())?;
        let config = configs.first().map_or("", AsRef::as_ref);
        let mut cluster = Self::empty(program, routes(&ports), extra_cluster_lines, config);
        for (port, config) in ports.into_iter().zip(configs) {
            cluster.add_at(port, config.as_ref())?;
        }
        Ok(cluster)
    }

    fn empty(program: &Path, routes: Vec<String>, extra_cluster_lines: &str, config: &str) -> Self {
        Self {
            program: program.to_owned(),
            nodes: Vec::new(),
            routes,
            extra_cluster_lines: extra_cluster_lines.to_owned(),
            config: config.to_owned(),
        }
    }

    /// Starts another node, which joins through the initial nodes, and returns its index once it accepts clients.
    ///
    /// # Errors
    /// The node fails to start; the error includes its log.
    pub fn add(&mut self) -> Result<usize> {
        let port = *free_ports(1)?.first().context("a port")?;
        let config = self.config.clone();
        self.add_at(port, &config)
    }

    fn add_at(&mut self, port: u16, config: &str) -> Result<usize> {
        let number = self.nodes.len();
        let config = node_config(number, port, &self.routes, &self.extra_cluster_lines, config);
        self.nodes
            .push(Node::new(start_node(&self.program, &config)?, port));
        Ok(number)
    }

    /// Starts a standalone node that [`Cluster::grow`] can later turn into a cluster member.
    ///
    /// # Errors
    /// The node fails to start.
    pub fn start_standalone() -> Result<Server> {
        start_node(&binaries::broker()?, &standalone_config(0))
    }

    /// Restarts standalone nodes as cluster members, and adds empty nodes until there are `count`. Returns once all accept
    /// clients.
    ///
    /// # Errors
    /// A node fails to stop or start; the error includes its log.
    pub fn grow(standalone: Vec<Server>, count: usize) -> Result<Self> {
        let ports = free_ports(count)?;
        let mut cluster = Self::empty(&binaries::broker()?, routes(&ports), "", "");
        for (number, mut server) in standalone.into_iter().enumerate() {
            server.signal(Signal::TERM)?;
            server.await_exit()?;
            let file = server.dir().join("server.conf");
            std::fs::write(file, node_config(number, ports[number], &cluster.routes, "", ""))?;
            server.start_again()?;
            server.await_ready()?;
            cluster.nodes.push(Node::new(server, ports[number]));
        }
        for port in ports.into_iter().skip(cluster.nodes.len()) {
            cluster.add_at(port, "")?;
        }
        Ok(cluster)
    }

    /// Runs `test` on a new cluster of `count` nodes.
    ///
    /// # Errors
    /// Startup or the test fails; a test error includes the logs of all nodes.
    pub async fn run(count: usize, test: impl AsyncFnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let mut cluster = Self::start(count).await?;
        let result = test(&mut cluster).await;
        result.map_err(|error| cluster.attach_logs(error))
    }

    /// Attaches the full logs of all nodes to an error.
    #[must_use]
    pub fn attach_logs(&self, error: Error) -> Error {
        error.context(format!("it failed; the nodes wrote:\n{}", self.logs()))
    }

    /// Returns the logs of all nodes, including output from before restarts.
    #[must_use]
    pub fn logs(&self) -> String {
        let log = |(number, node): (usize, &Node)| {
            format!("--- n{number}\n{}{}", node.earlier_logs, node.server.log())
        };
        self.nodes.iter().enumerate().map(log).collect()
    }

    /// Returns the number of nodes, including stopped ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the node with this zero-based index.
    #[must_use]
    pub fn node(&self, number: usize) -> &Server {
        &self.nodes[number].server
    }

    /// Returns the address on which a node accepts its peers.
    #[must_use]
    pub fn peer_address(&self, number: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.nodes[number].peer_port).into()
    }

    /// Returns each node's NATS client URL, which is stable across restarts.
    ///
    /// # Errors
    /// A node reported no address.
    pub fn urls(&self) -> Result<Vec<String>> {
        let url = |node: &Node| Ok(format!("nats://{}", node.server.nats_address()?));
        self.nodes.iter().map(url).collect()
    }

    /// Kills a node with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    /// The node is already down, or does not exit.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        self.stop(number, Signal::KILL)
    }

    /// Sends `signal` to a node and waits for it to exit.
    ///
    /// # Errors
    /// The node is already down, or does not exit within [`WAIT_TIMEOUT`].
    pub fn stop(&mut self, number: usize, signal: Signal) -> Result<()> {
        ensure!(self.nodes[number].is_up, "n{number} is down already");
        self.node(number).signal(signal)?;
        self.await_exit(number)
    }

    /// Waits for a node to exit, without signalling it.
    ///
    /// # Errors
    /// The node does not exit within [`WAIT_TIMEOUT`].
    pub fn await_exit(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        node.server
            .await_exit()
            .with_context(|| format!("n{number} does not end"))?;
        node.is_up = false;
        Ok(())
    }

    /// Starts a stopped node with the same directory and cluster port. Returns once it accepts clients.
    ///
    /// # Errors
    /// The node is still running, or fails to start; the error includes its log.
    pub fn start_again(&mut self, number: usize) -> Result<()> {
        self.spawn_again(number)?;
        self.await_listening(number)
    }

    /// Like [`start_again`](Self::start_again), but returns at once.
    ///
    /// # Errors
    /// The node is still running, or cannot be spawned.
    pub fn spawn_again(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        ensure!(!node.is_up, "n{number} is running");
        node.earlier_logs.push_str(&node.server.log());
        node.earlier_logs.push_str("--- started again\n");
        node.server.start_again()?;
        node.is_up = true;
        Ok(())
    }

    /// Waits until a spawned node accepts clients.
    ///
    /// # Errors
    /// The node fails to start; the error includes its log.
    pub fn await_listening(&mut self, number: usize) -> Result<()> {
        self.nodes[number].server.await_ready()
    }

    /// Stops a node with SIGTERM and starts `program` in its directory. Returns once it accepts clients.
    ///
    /// # Errors
    /// The node fails to stop or start.
    pub fn replace_binary(&mut self, number: usize, program: &Path) -> Result<()> {
        self.stop(number, Signal::TERM)?;
        self.nodes[number].server.set_program(program);
        self.start_again(number)
    }

    /// Kills and restarts a node, and waits until it is ready for streams.
    ///
    /// # Errors
    /// The node fails to exit, start or become ready.
    pub async fn restart(&mut self, number: usize) -> Result<()> {
        self.kill(number)?;
        self.start_again(number)?;
        self.await_node(number).await
    }

    /// Freezes a node with SIGSTOP: its sockets stay open, but it does not respond.
    ///
    /// # Errors
    /// The process has exited.
    pub fn pause(&self, number: usize) -> Result<()> {
        self.node(number).signal(Signal::STOP)
    }

    /// Resumes a paused node.
    ///
    /// # Errors
    /// The process has exited.
    pub fn resume(&self, number: usize) -> Result<()> {
        self.node(number).signal(Signal::CONT)
    }

    /// Waits until every running node is ready for streams.
    ///
    /// # Errors
    /// Fewer than a quorum are running, or a node is not ready within [`WAIT_TIMEOUT`].
    pub async fn await_ready(&mut self) -> Result<()> {
        let down = self.nodes.iter().filter(|node| !node.is_up).count();
        ensure!(down <= tolerated_failures(self.len()), "{down} nodes are down");
        for number in 0..self.len() {
            if self.nodes[number].is_up {
                self.await_node(number).await?;
            }
        }
        Ok(())
    }

    /// Polls a node until `$JS.API.INFO` succeeds, which means that it is ready for streams.
    ///
    /// # Errors
    /// The node is not ready within [`WAIT_TIMEOUT`]; the error includes its last response.
    pub async fn await_node(&self, number: usize) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let backoff = Backoff::start(POLL_INTERVAL);
        loop {
            let last = match account_info(self.node(number)).await {
                Ok(info) if info.get("error").is_none() => return Ok(()),
                Ok(info) => info.to_string(),
                Err(error) => format!("{error:#}"),
            };
            if Instant::now() > deadline {
                bail!("n{number} is not ready for streams: {last}");
            }
            backoff.sleep().await;
        }
    }
}

impl Cluster {
    /// Creates a stream through a node, retrying as clients do on errors 10005 and 503 and on a missing response (unknown
    /// outcome). A new cluster may still have too few nodes for the replicas, have no leader, or be changing leaders.
    ///
    /// # Errors
    /// The node refuses for another reason, or is still unavailable after [`WAIT_TIMEOUT`].
    pub async fn create_stream(&self, number: usize, name: &str, config: Value) -> Result<Value> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let backoff = Backoff::start(POLL_INTERVAL);
        let mut api = Api::open(self.node(number)).await?;
        loop {
            let is_unavailable = |error: &Error| {
                let error = error.to_string();
                error.contains("\"code\":503") || error.contains("\"err_code\":10005")
            };
            let is_late = Instant::now() > deadline;
            match timeout(RESPONSE_TIMEOUT, api.stream(name, config.clone())).await {
                Err(elapsed) if is_late => return Err(elapsed.into()),
                Err(_) => {}
                Ok(Err(error)) if is_unavailable(&error) && !is_late => backoff.sleep().await,
                Ok(created) => return created,
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

fn routes(ports: &[u16]) -> Vec<String> {
    ports.iter().map(|port| route("127.0.0.1", *port)).collect()
}

async fn account_info(server: &Server) -> Result<Value> {
    let response = Api::open(server).await?.request("$JS.API.INFO", &[], b"").await?;
    serde_json::from_slice(&response.payload).context("the answer is no JSON")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn tolerates_the_failure_of_a_minority() {
        assert_eq!([1, 2, 3, 4, 5].map(tolerated_failures), [0, 0, 1, 1, 2]);
    }
}
