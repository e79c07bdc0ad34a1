//! Three nodes on loopback whose addresses survive restarts, and the commands that an operator runs against them.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::cluster::free_ports;
use mainstem_tests::process::Timed as _;
use mainstem_tests::protocols::{Endpoint, Protocol, retry};
use mainstem_tests::server::{Launch, Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{binaries, http, watch};

pub const NODES: usize = 3;
/// The password of all users but `app`.
const PASSWORD: &str = "a-long-password";

/// The parts of the configuration that change during a run.
#[derive(Default)]
pub struct Settings {
    /// An administrator that exists besides `root`.
    pub user: Option<String>,
    pub node_max_store: Option<u64>,
    pub account_max_store: Option<u64>,
}

impl Settings {
    fn to_yaml(&self) -> String {
        let size = |limit: Option<u64>| limit.map_or("off".to_owned(), |bytes| format!("{bytes}B"));
        let mut yaml = format!(
            "streams:
  max_store: {}
  accounts: [{{ name: A, max_store: {} }}]
auth:
  accounts: [{{ name: A }}]
  no_auth_user: app
  users:
    - {{ name: app, password: app, account: A }}
    - {{ name: sys, password: {PASSWORD}, account: $SYS }}
",
            size(self.node_max_store),
            size(self.account_max_store)
        );
        for name in ["root"].into_iter().chain(self.user.as_deref()) {
            let fields = format!("name: {name}, password: {PASSWORD}, account: A, admin_role: administrator");
            yaml.push_str(&format!("    - {{ {fields} }}\n"));
        }
        yaml
    }
}

pub struct Cluster {
    servers: Vec<Server>,
    pub endpoints: Vec<Endpoint>,
    /// The logs of the processes that have been stopped.
    earlier_logs: String,
}

impl Cluster {
    pub fn start() -> Result<Self> {
        let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let peers = free_ports(NODES)?.into_iter();
        let peers: Vec<String> = peers.map(|port| local(port).to_string()).collect();
        let mut servers = Vec::new();
        let mut endpoints = Vec::new();
        for (number, peer) in peers.iter().enumerate() {
            let mut launch = Launch::program(&binaries::broker()?.canonicalize()?, "Server is ready")?;
            let config = launch.dir().join("mainstem.yaml");
            std::fs::write(&config, Settings::default().to_yaml())?;
            let store = launch.dir().join("store");
            launch = launch.free_http_ports().arg("serve");
            launch = launch.arg("--config").arg(config).arg("--data-dir").arg(store);
            let ports = free_ports(Protocol::ALL.len())?;
            for (protocol, port) in Protocol::ALL.iter().zip(&ports) {
                let name = protocol.name();
                launch = launch
                    .args([format!("--{name}-host"), Ipv4Addr::LOCALHOST.to_string()])
                    .args([format!("--{name}-port"), port.to_string()]);
            }
            let launch = launch
                .args(["--admin-host", "127.0.0.1", "--admin-port", "0"])
                .args(["--server-name", &format!("n{number}")])
                .args(["--cluster-listen", peer, "--cluster-peers", &peers.join(",")]);
            servers.push(launch.start()?);
            endpoints.push(Endpoint {
                addresses: Protocol::ALL.map(|protocol| local(ports[protocol as usize])),
                gateway: None,
                user: "app".to_owned(),
                password: "app".to_owned(),
                replicas: NODES,
                timeout: WAIT_TIMEOUT,
            });
        }
        watch::await_balanced(&servers)?;
        Ok(Self {
            servers,
            endpoints,
            earlier_logs: String::new(),
        })
    }

    /// Rewrites the configuration of each node, and waits until it has reloaded.
    pub fn reload(&self, settings: &Settings) -> Result<()> {
        let reloads = |log: &str| log.matches("Reloaded server configuration").count();
        for server in &self.servers {
            let before = reloads(&server.log());
            std::fs::write(server.dir().join("mainstem.yaml"), settings.to_yaml())?;
            server.signal(Signal::HUP)?;
            server.await_log_where(|log| reloads(log) > before)?;
        }
        Ok(())
    }

    /// Stops a node cleanly, starts it again, and waits until it is ready.
    pub fn restart(&mut self, number: usize) -> Result<()> {
        let server = &mut self.servers[number];
        server.signal(Signal::TERM)?;
        server.await_exit()?;
        self.earlier_logs
            .push_str(&format!("--- n{number}\n{}", server.log()));
        server.start_again()?;
        server.await_ready()?;
        retry(WAIT_TIMEOUT, || watch::get_text(server, "/readyz")).map(drop)
    }

    /// Returns a client of the admin API, which logs in as `root`.
    pub fn admin_api(&self) -> Result<http::Client> {
        Ok(http::Client::for_api(&self.servers[0], "console")?.login("root", PASSWORD))
    }

    /// Runs `mainstem apply --prune` as `user`. Its users get their password from the variable `NATS_PASSWORD`.
    pub fn apply(&self, user: &str, set: &str, yaml: &str) -> Result<()> {
        let file = self.servers[0].dir().join("resources.yaml");
        std::fs::write(&file, yaml)?;
        let url = format!("http://{}", self.admin_api()?.address);
        let file = file.display().to_string();
        let arguments = [
            "apply",
            "--prune",
            "--allow-data-loss",
            "--set",
            set,
            "--url",
            &url,
            "-f",
            &file,
        ];
        run_command(user, &arguments)
    }

    /// Runs `mainstem cluster` through the node `number`.
    pub fn command(&self, number: usize, arguments: &[&str]) -> Result<()> {
        let server = format!("nats://{}", self.endpoints[number].address(Protocol::Nats));
        let arguments = [&["cluster"][..], arguments, &["--server", &server]].concat();
        run_command("sys", &arguments)
    }

    pub fn logs(&self) -> String {
        let mut logs = self.earlier_logs.clone();
        for (number, server) in self.servers.iter().enumerate() {
            logs.push_str(&format!("--- n{number}\n{}", server.log()));
        }
        logs
    }
}

/// Repeats a command until it succeeds: any of them can fail while leaders change.
fn run_command(user: &str, arguments: &[&str]) -> Result<()> {
    retry(WAIT_TIMEOUT, || {
        let mut command = Command::new(binaries::broker()?.canonicalize()?);
        command
            .args(arguments)
            .env("NATS_USER", user)
            .env("NATS_PASSWORD", PASSWORD);
        let output = command.timed_output()?;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(())
    })
}
