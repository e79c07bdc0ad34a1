//! Clusters of broker processes: started with routes to each other, killed, paused and started again.

mod addresses;
mod guest;
mod limited;
mod node;
mod ports;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::thread::panicking;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use self::node::{Node, alone_config, node_config, route, start_node};
pub use self::ports::{free_base, free_ports};
use crate::binaries;
use crate::jetstream::Api;
use crate::server::{PATIENCE, Server, Signal};
use crate::watch::{self, ASK_INTERVAL};

/// How long a request is waited for until it is made again.
const ANSWER: Duration = Duration::from_secs(5);

/// How many nodes of a cluster may be missing for it to work.
fn may_miss(count: usize) -> usize {
    count.saturating_sub(1) / 2
}

/// A cluster of brokers, each with JetStream and a folder of its own. Dropping it kills them; if a test failed, their
/// logs are printed.
#[derive(Debug)]
pub struct Cluster {
    /// What new nodes run.
    program: PathBuf,
    nodes: Vec<Node>,
    /// URLs that nodes are told where others are.
    routes: Vec<String>,
    /// Lines of the `cluster` block of each configuration file, and lines behind it.
    block: String,
    config: String,
}

impl Cluster {
    /// Starts so many nodes, with nats-server's monitoring, and returns when all are ready for streams.
    ///
    /// # Errors
    /// One did not start or is not ready within [`PATIENCE`]; the message has all logs.
    pub async fn start(count: usize) -> Result<Self> {
        Self::start_with(count, "").await
    }

    /// As [`Cluster::start`], with these lines in each configuration file.
    ///
    /// # Errors
    /// One did not start or is not ready within [`PATIENCE`]; the message has all logs.
    pub async fn start_with(count: usize, config: &str) -> Result<Self> {
        Self::spawn(count, "", config)?.become_ready().await
    }

    /// As [`Cluster::start_with`], of nodes that run this binary.
    ///
    /// # Errors
    /// One did not start or is not ready within [`PATIENCE`]; the message has all logs.
    pub async fn start_of(program: &Path, count: usize, config: &str) -> Result<Self> {
        let cluster = Self::spawn_of(program, "", &vec![config; count])?;
        cluster.become_ready().await
    }

    /// As [`Cluster::start`], with these lines in the `cluster` block of each configuration file.
    ///
    /// # Errors
    /// One did not start or is not ready within [`PATIENCE`]; the message has all logs.
    pub async fn start_inside(count: usize, block: &str) -> Result<Self> {
        Self::spawn(count, block, "")?.become_ready().await
    }

    async fn become_ready(mut self) -> Result<Self> {
        let ready = async {
            self.await_ready().await?;
            self.await_votes().await
        };
        match ready.await {
            Ok(()) => Ok(self),
            Err(error) => Err(self.explain(error)),
        }
    }

    /// Returns when so many nodes vote about the names of streams that the others can do without one. Nodes that begin a cluster
    /// get their votes one after the other.
    async fn await_votes(&self) -> Result<()> {
        let wanted = match self.len() {
            0..3 => 1,
            3 | 4 => 3,
            _ => 5,
        };
        let has_votes = |raftz: &Value| raftz["$SYS"]["_meta_"]["size"].as_u64() >= Some(wanted);
        for node in &self.nodes {
            watch::until(&node.server, "/raftz", has_votes).await?;
        }
        Ok(())
    }

    /// Starts so many nodes, with these lines in the `cluster` block of each configuration file, and behind it. Each
    /// listens for clients when it returns; they may not have found each other yet.
    ///
    /// # Errors
    /// One did not start; the message has its log.
    pub fn spawn(count: usize, block: &str, config: &str) -> Result<Self> {
        Self::spawn_each(block, &vec![config; count])
    }

    /// The same for each of these configurations. Nodes that are [added](Cluster::add) later have the first one.
    ///
    /// # Errors
    /// One did not start; the message has its log.
    pub fn spawn_each(block: &str, configs: &[impl AsRef<str>]) -> Result<Self> {
        Self::spawn_of(&binaries::broker()?, block, configs)
    }

    fn spawn_of(program: &Path, block: &str, configs: &[impl AsRef<str>]) -> Result<Self> {
        let ports = free_ports(configs.len())?;
        let config = configs.first().map_or("", AsRef::as_ref);
        let mut cluster = Self::of(program, routes(&ports), block, config);
        for (port, config) in ports.into_iter().zip(configs) {
            cluster.add_at(port, config.as_ref())?;
        }
        Ok(cluster)
    }

    fn of(program: &Path, routes: Vec<String>, block: &str, config: &str) -> Self {
        Self {
            program: program.to_owned(),
            nodes: Vec::new(),
            routes,
            block: block.to_owned(),
            config: config.to_owned(),
        }
    }

    /// Starts one more node, which asks the first ones to take it in. It listens for clients when this returns.
    ///
    /// # Errors
    /// It did not start; the message has its log.
    pub fn add(&mut self) -> Result<usize> {
        let port = *free_ports(1)?.first().context("a port")?;
        let config = self.config.clone();
        self.add_at(port, &config)
    }

    fn add_at(&mut self, port: u16, config: &str) -> Result<usize> {
        let number = self.nodes.len();
        let config = node_config(number, port, &self.routes, &self.block, config);
        self.nodes
            .push(Node::new(start_node(&self.program, &config)?, port));
        Ok(number)
    }

    /// Starts one node that is alone: what a cluster can grow from.
    ///
    /// # Errors
    /// It does not start.
    pub fn alone() -> Result<Server> {
        start_node(&binaries::broker()?, &alone_config(0))
    }

    /// Stops nodes that were alone, and starts them again with so many empty ones as make a cluster of `count`. Returns when all
    /// listen for clients.
    ///
    /// # Errors
    /// One does not end, or not start; the message has its log.
    pub fn grow(alone: Vec<Server>, count: usize) -> Result<Self> {
        let ports = free_ports(count)?;
        let mut cluster = Self::of(&binaries::broker()?, routes(&ports), "", "");
        for (number, mut server) in alone.into_iter().enumerate() {
            server.signal(Signal::TERM)?;
            server.await_exit()?;
            let file = server.folder().join("server.conf");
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

    /// Runs a test on so many nodes. What it fails with gets the logs of all nodes.
    ///
    /// # Errors
    /// What the test fails with, or the start.
    pub async fn run(count: usize, test: impl AsyncFnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let mut cluster = Self::start(count).await?;
        let result = test(&mut cluster).await;
        result.map_err(|error| cluster.explain(error))
    }

    /// Adds the whole logs of all nodes to an error.
    #[must_use]
    pub fn explain(&self, error: Error) -> Error {
        error.context(format!("it failed; the nodes wrote:\n{}", self.logs()))
    }

    /// What all nodes have written, also before they were started again.
    #[must_use]
    pub fn logs(&self) -> String {
        let log = |(number, node): (usize, &Node)| {
            format!("--- n{number}\n{}{}", node.earlier_logs, node.server.log())
        };
        self.nodes.iter().enumerate().map(log).collect()
    }

    /// Nodes, running or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// A node; the first is 0.
    #[must_use]
    pub fn node(&self, number: usize) -> &Server {
        &self.nodes[number].server
    }

    /// Where other nodes connect to a node.
    #[must_use]
    pub fn peer_address(&self, number: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.nodes[number].peer_port).into()
    }

    /// Where clients connect to, of each node. It stays the same.
    ///
    /// # Errors
    /// A node named no address.
    pub fn urls(&self) -> Result<Vec<String>> {
        let url = |node: &Node| Ok(format!("nats://{}", node.server.nats_address()?));
        self.nodes.iter().map(url).collect()
    }

    /// Kills a node (`kill -9`), and waits until it has ended.
    ///
    /// # Errors
    /// It is gone already, or does not end.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        self.end(number, Signal::KILL)
    }

    /// Ends a node by this signal, and waits until it has.
    ///
    /// # Errors
    /// It is gone already, or does not end within [`PATIENCE`].
    pub fn end(&mut self, number: usize, signal: Signal) -> Result<()> {
        ensure!(self.nodes[number].is_up, "n{number} is down already");
        self.node(number).signal(signal)?;
        self.await_exit(number)
    }

    /// Waits until a node has ended by itself.
    ///
    /// # Errors
    /// It does not end within [`PATIENCE`].
    pub fn await_exit(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        node.server
            .await_exit()
            .with_context(|| format!("n{number} does not end"))?;
        node.is_up = false;
        Ok(())
    }

    /// Starts a node again that was ended, in the same folder and at the same cluster port. It listens for clients when
    /// this returns.
    ///
    /// # Errors
    /// It runs, or does not start; the message has its log.
    pub fn start_again(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        ensure!(!node.is_up, "n{number} is running");
        node.earlier_logs.push_str(&node.server.log());
        node.earlier_logs.push_str("--- started again\n");
        node.server.start_again()?;
        node.is_up = true;
        node.server.await_ready()
    }

    /// Ends a node as an operator does, and starts this binary in its folder. It listens for clients when this returns.
    ///
    /// # Errors
    /// It does not end or start.
    pub fn exchange(&mut self, number: usize, program: &Path) -> Result<()> {
        self.end(number, Signal::TERM)?;
        self.nodes[number].server.set_program(program);
        self.start_again(number)
    }

    /// Kills a node, starts it again, and returns when it is ready for streams.
    ///
    /// # Errors
    /// It does not end, start or get ready.
    pub async fn restart(&mut self, number: usize) -> Result<()> {
        self.kill(number)?;
        self.start_again(number)?;
        self.await_node(number).await
    }

    /// Stops a node where it is (`SIGSTOP`): its sockets stay open, and nobody answers.
    ///
    /// # Errors
    /// It is gone.
    pub fn pause(&self, number: usize) -> Result<()> {
        self.node(number).signal(Signal::STOP)
    }

    /// Lets a node go on that was paused.
    ///
    /// # Errors
    /// It is gone.
    pub fn resume(&self, number: usize) -> Result<()> {
        self.node(number).signal(Signal::CONT)
    }

    /// Returns when every node that runs is ready for streams.
    ///
    /// # Errors
    /// Too few run, or one is not ready within [`PATIENCE`].
    pub async fn await_ready(&mut self) -> Result<()> {
        let down = self.nodes.iter().filter(|node| !node.is_up).count();
        ensure!(down <= may_miss(self.len()), "{down} nodes are down");
        for number in 0..self.len() {
            if self.nodes[number].is_up {
                self.await_node(number).await?;
            }
        }
        Ok(())
    }

    /// Returns when a node is ready for streams: it answers for an account. Nothing announces it, so it is asked again and
    /// again.
    ///
    /// # Errors
    /// It is not ready within [`PATIENCE`]; the message has its last answer.
    pub async fn await_node(&self, number: usize) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let last = match ask_info(self.node(number)).await {
                Ok(info) if info.get("error").is_none() => return Ok(()),
                Ok(info) => info.to_string(),
                Err(error) => format!("{error:#}"),
            };
            if Instant::now() > deadline {
                bail!("n{number} is not ready for streams: {last}");
            }
            sleep(ASK_INTERVAL).await;
        }
    }
}

impl Cluster {
    /// Creates a stream through a node. A cluster that has just begun may have too few nodes for its replicas, or no
    /// leader, or another one in a moment: while it says so (10005, 503), or does not know what became of the request and says
    /// nothing, it is asked again, as clients do.
    ///
    /// # Errors
    /// The node refuses for another reason, or is still unavailable after [`PATIENCE`].
    pub async fn create_stream(&self, number: usize, name: &str, config: Value) -> Result<Value> {
        let deadline = Instant::now() + PATIENCE;
        let mut api = Api::open(self.node(number)).await?;
        loop {
            let is_unavailable = |error: &Error| {
                let error = error.to_string();
                error.contains("\"code\":503") || error.contains("\"err_code\":10005")
            };
            let is_late = Instant::now() > deadline;
            match timeout(ANSWER, api.stream(name, config.clone())).await {
                Err(silence) if is_late => return Err(silence.into()),
                Err(_) => {}
                Ok(Err(error)) if is_unavailable(&error) && !is_late => sleep(ASK_INTERVAL).await,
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

async fn ask_info(server: &Server) -> Result<Value> {
    let answer = Api::open(server).await?.request("$JS.API.INFO", &[], b"").await?;
    serde_json::from_slice(&answer.payload).context("the answer is no JSON")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_may_be_missing() {
        assert_eq!([1, 2, 3, 4, 5].map(may_miss), [0, 0, 1, 1, 2]);
    }
}
