//! One node or a cluster, serving all five protocols on ports that survive a restart.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, anyhow, ensure};
use mainstem_tests::cluster::free_ports;
use mainstem_tests::issuer::Issuer;
use mainstem_tests::protocols::{Endpoint, Nats, Protocol, retry};
use mainstem_tests::server::{Launch, Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http, watch, wire};
use serde_json::{Value, json};

/// The unrestricted user that every configuration must have.
pub const ADMIN: &str = "admin";
/// The name in [`issuer_config`].
pub const ISSUER: &str = "corp";
/// Log lines per node in a failure report.
const LOG_LINES: usize = 30;

pub struct Brokers {
    nodes: Vec<(Server, [SocketAddr; 5])>,
    http_gateway_ports: Vec<u16>,
}

pub fn user(name: &str) -> Value {
    json!({"name": name, "password": name})
}

/// [`ADMIN`] with the role that [`Brokers::change`] needs.
pub fn administrator() -> Value {
    json!({"name": ADMIN, "password": ADMIN, "admin_role": "administrator"})
}

pub fn issuer_config(issuer: &Issuer) -> Value {
    json!({"name": ISSUER, "url": issuer.url(), "audiences": ["mainstem"], "clock_skew": "0s"})
}

impl Brokers {
    pub fn start(count: usize, config: &Value) -> Result<Self> {
        let peers: Vec<_> = free_ports(count)?
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let mut nodes = Vec::new();
        let http_gateway_ports = free_ports(count)?;
        for (number, peer) in peers.iter().enumerate() {
            let ports = free_ports(Protocol::ALL.len())?;
            let mut launch = Launch::program(&binaries::broker()?.canonicalize()?, "Server is ready")?
                .free_http_ports()
                .args(["serve", "--config", "mainstem.yaml", "--admin-port", "0"])
                .arg(format!("--http-port={}", http_gateway_ports[number]))
                .args(["--server-name", &format!("n{number}")]);
            std::fs::write(launch.dir().join("mainstem.yaml"), config.to_string())?;
            for (name, port) in Protocol::ALL.map(Protocol::name).iter().zip(&ports) {
                launch = launch.args([
                    format!("--{name}-host=127.0.0.1"),
                    format!("--{name}-port={port}"),
                ]);
            }
            if count > 1 {
                launch = launch.args(["--cluster-listen", peer, "--cluster-peers", &peers.join(",")]);
            }
            let addresses = std::array::from_fn(|index| (Ipv4Addr::LOCALHOST, ports[index]).into());
            nodes.push((launch.start()?, addresses));
        }
        let brokers = Self {
            nodes,
            http_gateway_ports,
        };
        retry(WAIT_TIMEOUT, || {
            Nats::connect(&brokers.endpoint(0, ADMIN))?.create_stream("ready", json!({}))
        })?;
        brokers.await_ready()?;
        Ok(brokers)
    }

    /// Returns the connection settings for `user` on a node. `node` is taken modulo the node count.
    pub fn endpoint(&self, node: usize, user: &str) -> Endpoint {
        Endpoint {
            addresses: self.nodes[node % self.nodes.len()].1,
            user: user.to_owned(),
            password: user.to_owned(),
            gateway: None,
            replicas: self.nodes.len(),
            timeout: wire::WAIT_TIMEOUT,
        }
    }

    pub fn gateway_address(&self, node: usize) -> SocketAddr {
        (
            Ipv4Addr::LOCALHOST,
            self.http_gateway_ports[node % self.nodes.len()],
        )
            .into()
    }

    pub fn server(&self, node: usize) -> &Server {
        &self.nodes[node % self.nodes.len()].0
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// A client of an HTTP API on the endpoint's node, logged in as its user.
    pub fn http(&self, api: &str, endpoint: &Endpoint) -> Result<http::Client> {
        let node = self
            .nodes
            .iter()
            .find(|(_, addresses)| *addresses == endpoint.addresses);
        let (server, _) = node.context("no such node")?;
        Ok(http::Client::for_api(server, api)?.login(&endpoint.user, &endpoint.password))
    }

    /// Changes users, roles, quotas or revocations through the admin API. Every node must confirm the change.
    pub fn change(&self, administrator: &Endpoint, method: &str, path: &str, body: &Value) -> Result<()> {
        let api = self.http("console", administrator)?;
        let response = api.json(method, &format!("/api/v1/{path}"), body)?.ok();
        let response = response.with_context(|| format!("{method} {path}"))?;
        ensure!(response["missing"] == json!([]), "{method} {path}: {response}");
        Ok(())
    }

    pub fn await_ready(&self) -> Result<()> {
        for (server, _) in &self.nodes {
            retry(WAIT_TIMEOUT, || {
                watch::get_text(server, "/readyz").and_then(|_| watch::get_text(server, "/healthz"))
            })?;
        }
        Ok(())
    }

    /// Waits until every node knows all live subscriptions.
    pub fn propagate_interest(&self) -> Result<()> {
        for node in 0..self.nodes.len() {
            for distance in 1..self.nodes.len() {
                self.endpoint(node, ADMIN)
                    .propagate_interest(&self.endpoint(node + distance, ADMIN))?;
            }
        }
        Ok(())
    }

    pub fn reload(&self, config: &Value) -> Result<()> {
        for (server, _) in &self.nodes {
            let start = server.log().len();
            std::fs::write(server.dir().join("mainstem.yaml"), config.to_string())?;
            server.signal(Signal::HUP)?;
            retry(WAIT_TIMEOUT, || {
                let log = &server.log()[start..];
                ensure!(log.contains("Reloaded server configuration"), "no reload: {log}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Kills all nodes and starts them again, without waiting for their ports.
    pub fn crash(&mut self) -> Result<()> {
        self.nodes
            .iter()
            .try_for_each(|(server, _)| server.signal(Signal::KILL))?;
        for (server, _) in &mut self.nodes {
            server.await_exit()?;
            server.start_again()?;
        }
        Ok(())
    }

    /// Like [`crash`](Self::crash), but returns when all nodes are ready.
    pub fn restart(&mut self) -> Result<()> {
        self.crash()?;
        self.nodes
            .iter_mut()
            .try_for_each(|(server, _)| server.await_ready())?;
        self.await_ready()
    }

    /// Kills a node, and starts it again once the others lead all of their Raft groups.
    pub fn fail_over(&mut self, node: usize) -> Result<()> {
        let (server, _) = &mut self.nodes[node];
        server.signal(Signal::KILL)?;
        server.await_exit()?;
        retry(WAIT_TIMEOUT, || {
            let mut has_leader = BTreeMap::new();
            for distance in 1..self.nodes.len() {
                let raftz = watch::get_json(self.server(node + distance), "/raftz")?;
                for (name, group) in raftz["$SYS"].as_object().context("no groups")? {
                    *has_leader.entry(name.clone()).or_insert(false) |= group["state"] == "LEADER";
                }
            }
            ensure!(has_leader.values().all(|has| *has), "leaders: {has_leader:?}");
            Ok(())
        })?;
        let (server, _) = &mut self.nodes[node];
        server.start_again()?;
        server.await_ready()?;
        self.await_ready()
    }

    /// Prints the tail of each node's log and returns an error listing the failures, if any cell (test matrix case) failed.
    pub fn report(&self, cells: Vec<(String, Result<()>)>) -> Result<()> {
        let failures: Vec<_> = cells
            .iter()
            .filter_map(|(name, result)| Some(format!("{name}: {:#}", result.as_ref().err()?)))
            .collect();
        if failures.is_empty() {
            println!("{} cells passed", cells.len());
            return Ok(());
        }
        for (number, (server, _)) in self.nodes.iter().enumerate() {
            let log = server.log();
            for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES)) {
                println!("n{number}: {line}");
            }
        }
        Err(anyhow!(
            "{} of {} cells failed:\n{}",
            failures.len(),
            cells.len(),
            failures.join("\n")
        ))
    }
}

/// Runs `run` on each cell (one case of a test matrix) in its own thread, and returns the results in order.
pub fn in_parallel<T: Sync>(cells: &[T], run: impl Fn(&T) -> Result<()> + Sync) -> Vec<Result<()>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = cells.iter().map(|cell| scope.spawn(|| run(cell))).collect();
        threads.into_iter().map(join).collect()
    })
}

pub fn join(thread: std::thread::ScopedJoinHandle<'_, Result<()>>) -> Result<()> {
    thread.join().map_err(|_| anyhow!("panicked"))?
}
