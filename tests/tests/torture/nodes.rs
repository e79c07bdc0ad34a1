//! The cluster's node processes.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::faultfs::{Loss, LossStats, PowerFailureSimulator, WallClock};
use mainstem_tests::http;
use mainstem_tests::mount::Mount;
use mainstem_tests::process::Timed as _;
use mainstem_tests::random::Random;
use mainstem_tests::server::{Launch, Server, Signal};
use serde_json::Value;

use crate::torture::damage::Damage;
use crate::torture::net::{Network, REMOTE};

/// Each node's listeners and their ports.
const PORTS: [(&str, u16); 8] = [
    ("admin", 8222),
    ("leaf", 7422),
    ("cluster", 6222),
    ("nats", 4222),
    ("mqtt", 1883),
    ("amqp", 5672),
    ("stomp", 61613),
    ("kafka", 9092),
];

/// In the settings, this stands for the keys of each node's leaf listener.
pub const LEAF_LISTENER: &str = "LEAF_LISTENER";

/// Users: `sys` can query the cluster status, and `a` runs the workloads.
const USERS: &str = "auth:
  accounts: [{ name: A }]
  no_auth_user: a
  users:
    - { name: sys, password: secret, account: $SYS }
    - { name: a, password: a, account: A }
";

/// Size of each node's tmpfs disk while no fault has shrunk it.
const DISK_MIB: u64 = 512;
/// Size of a disk's free space before it is filled, which bounds the filler's memory.
const FILLER_BYTES: u64 = 64 << 20;

/// Cluster size and disk setup.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterOptions {
    pub count: usize,
    /// Enables simulated power failures: a preloaded library in each process writes an undo log. Otherwise each node gets a
    /// tmpfs that can shrink. The two exclude each other, because the undo log keeps deleted files.
    pub with_power: bool,
}

pub struct Nodes {
    /// Declared first, so that the disks are unmounted before the directories are removed.
    pub disks: Vec<Mount>,
    nodes: Vec<Node>,
    pub network: Option<Network>,
    /// Whether the disks report fsyncs as successful without syncing.
    pub fake_fsync: bool,
    /// The node whose disk has been filled.
    full: Option<usize>,
    /// The node that has been removed from the cluster, and not yet replaced.
    removed: Option<usize>,
}

struct Node {
    server: Server,
    power: Option<PowerFailureSimulator>,
    clock: WallClock,
    ports: BTreeMap<&'static str, SocketAddr>,
    is_up: bool,
    /// Log output from before the latest start.
    earlier_log: String,
}

impl Nodes {
    pub fn start(options: ClusterOptions) -> Result<Nodes> {
        Self::start_with(options, |_| Ok(String::new()))
    }

    /// Starts the nodes. `settings` returns extra configuration, given the address at which the nodes reach the test process.
    pub fn start_with(
        options: ClusterOptions,
        settings: impl FnOnce(Ipv4Addr) -> Result<String>,
    ) -> Result<Nodes> {
        let network = Network::create(options.count);
        let host = network
            .as_ref()
            .map_or(Ipv4Addr::LOCALHOST, |network| network.address(REMOTE));
        let settings = settings(host)? + USERS;
        let address = |node: usize, (name, port)| match &network {
            Some(network) => Ok((name, (network.address(node), port).into())),
            None => Ok((name, (Ipv4Addr::LOCALHOST, free_ports(1)?[0]).into())),
        };
        let node_ports = |node| PORTS.into_iter().map(|port| address(node, port)).collect();
        let addresses: Vec<BTreeMap<_, SocketAddr>> =
            (0..options.count).map(node_ports).collect::<Result<_>>()?;
        let peers: Vec<String> = addresses
            .iter()
            .map(|ports| ports["cluster"].to_string())
            .collect();
        let mut nodes = Vec::new();
        let mut disks = Vec::new();
        for (number, ports) in addresses.into_iter().enumerate() {
            let netns = network.as_ref().map(|network| network.namespace(number));
            let clock = WallClock::new()?;
            let (launch, power) = launch(netns.as_deref(), options, &clock)?;
            if !options.with_power {
                disks.push(Mount::new(launch.dir(), DISK_MIB)?);
            }
            let store = launch.dir().join("store");
            let config = launch.dir().join("mainstem.yaml");
            let leaf = format!("host: {}, port: {}", ports["leaf"].ip(), ports["leaf"].port());
            std::fs::write(&config, settings.replace(LEAF_LISTENER, &leaf))?;
            let mut launch = launch.arg("--data-dir").arg(store).arg("--config").arg(config);
            for (front, address) in ports
                .iter()
                .filter(|(name, _)| !matches!(**name, "cluster" | "leaf"))
            {
                let host = address.ip().to_string();
                let port = address.port().to_string();
                launch = launch.args([format!("--{front}-host"), host, format!("--{front}-port"), port]);
            }
            let launch = launch
                .args(["--set", "nats.max_payload=8MiB"])
                // Some commits of every workload go to blobs.
                .env("MAINSTEM_STREAMS_BLOB_THRESHOLD", "2KiB")
                .args(["--drain-timeout", "1s"])
                .args(["--server-name", &format!("n{number}")])
                .env("MAINSTEM_CLUSTER_SECRET", "the secret of the tortured cluster")
                .args(["--cluster-listen", &peers[number]])
                .args(["--cluster-peers", &peers.join(",")]);
            nodes.push(Node {
                server: launch.start()?,
                power,
                clock,
                ports,
                is_up: true,
                earlier_log: String::new(),
            });
        }
        Ok(Nodes {
            disks,
            nodes,
            network,
            fake_fsync: false,
            full: None,
            removed: None,
        })
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a node's NATS address, which is stable across restarts.
    pub fn address(&self, number: usize) -> SocketAddr {
        self.nodes[number].ports["nats"]
    }

    /// Returns a frontend's address on each node.
    pub fn addresses(&self, front: &str) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.ports[front]).collect()
    }

    pub fn simulates_power_failures(&self) -> bool {
        self.nodes.iter().all(|node| node.power.is_some())
    }

    pub fn power(&self, number: usize) -> Result<&PowerFailureSimulator> {
        self.nodes[number].power.as_ref().context("no undo log")
    }

    /// Returns a node's data directory.
    pub fn store(&self, number: usize) -> PathBuf {
        self.nodes[number].server.dir().join("store")
    }

    /// Returns the value of a node's metric that has no labels.
    pub fn metric(&self, number: usize, name: &str) -> Result<u64> {
        let metrics = http::Client::new(self.nodes[number].ports["admin"])
            .get("/metrics")?
            .text();
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value
            .with_context(|| format!("n{number} has no {name}"))?
            .parse()?)
    }

    pub fn pid(&self, number: usize) -> u32 {
        self.nodes[number].server.pid()
    }

    /// Waits until a node logs `needle`, and returns its log since the latest start.
    pub fn await_log(&self, number: usize, needle: &str) -> Result<String> {
        self.nodes[number].server.await_log(needle)
    }

    /// Makes all disks report fsyncs as successful without syncing.
    pub fn enable_fake_fsync(&mut self) -> Result<()> {
        self.fake_fsync = true;
        let mut powers = self.nodes.iter().filter_map(|node| node.power.as_ref());
        powers.try_for_each(PowerFailureSimulator::fake_syncs)
    }

    pub fn signal(&self, number: usize, signal: Signal) -> Result<()> {
        self.nodes[number].server.signal(signal)
    }

    /// Stops a node gracefully, and starts it again.
    pub fn restart(&mut self, number: usize) -> Result<()> {
        self.signal(number, Signal::TERM)?;
        let node = &mut self.nodes[number];
        node.server.await_exit()?;
        node.power
            .iter()
            .try_for_each(PowerFailureSimulator::reset_journal)?;
        self.start_again(&[number])?;
        self.await_ready(&[number])
    }

    /// Kills and starts nodes. What they have not synced can still be lost in a later power failure.
    pub fn restart_with_page_cache(&mut self, numbers: &[usize]) -> Result<()> {
        for &number in numbers {
            self.signal(number, Signal::KILL)?;
            self.nodes[number].server.await_exit()?;
            self.power(number)?.keep_journal()?;
        }
        self.start_again(numbers)?;
        self.await_ready(numbers)
    }

    pub fn skew_clock(&self, number: usize, seconds: i64) -> Result<()> {
        self.nodes[number].clock.set_offset(seconds)
    }

    /// Fills a node's disk until about `leave` bytes are free.
    pub fn fill_disk(&mut self, number: usize, leave: u64) -> Result<()> {
        self.disks[number].shrink(FILLER_BYTES)?;
        self.disks[number].fill(leave)?;
        self.full = Some(number);
        Ok(())
    }

    /// Removes a node from the cluster, and leaves its process and clients to themselves.
    pub fn remove(&mut self, number: usize) -> Result<()> {
        self.cluster_command((number + 1) % self.len(), &["remove", &format!("n{number}")])?;
        self.removed = Some(number);
        Ok(())
    }

    /// Kills a node and empties its data directory, so that it starts as a new node.
    fn erase(&mut self, number: usize) -> Result<()> {
        self.kill(&[number], None, &mut Random::new(0))?;
        // The directory itself may be a mount point.
        for entry in std::fs::read_dir(self.store(number))? {
            let path = entry?.path();
            if path.is_dir() {
                std::fs::remove_dir_all(path)?;
            } else {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Kills the nodes simultaneously. With `loss`, also simulates a power failure that discards unsynced writes.
    pub fn kill(&mut self, numbers: &[usize], loss: Option<Loss>, random: &mut Random) -> Result<LossStats> {
        for number in numbers {
            self.signal(*number, Signal::KILL)?;
        }
        let mut all = LossStats::default();
        for number in numbers {
            let node = &mut self.nodes[*number];
            node.server.await_exit()?;
            node.is_up = false;
            let Some(power) = &node.power else { continue };
            match loss {
                Some(loss) => {
                    let lost = power
                        .simulate_failure(loss, random)
                        .context("the power failure")?;
                    all.bytes += lost.bytes;
                    all.directory_changes += lost.directory_changes;
                }
                None => power.reset_journal()?,
            }
        }
        Ok(all)
    }

    /// Damages a file of a stopped node, and returns a description of the damage.
    pub fn corrupt(&self, number: usize, damage: Damage, random: &mut Random) -> Result<String> {
        damage.apply(&self.store(number), random)
    }

    /// Returns each replicated group's commit index, by group number. Fails if a group has no leader.
    pub fn commit_indexes(&self) -> Result<BTreeMap<String, u64>> {
        let groups = self.replicated_groups()?;
        let commit_indexes = groups.iter().map(|group| {
            group["leader"]
                .as_str()
                .with_context(|| format!("no leader: {group}"))?;
            let commit_indexes = group["committed"].as_u64().context("committed")?;
            Ok((group_number(group), commit_indexes))
        });
        commit_indexes.collect()
    }

    /// Checks that every group has all its replicas, and that each has reached the group's index in `committed`.
    pub fn check_full_replication(&self, commit_indexes: &BTreeMap<String, u64>) -> Result<()> {
        for group in &self.replicated_groups()? {
            let name = group["name"].as_str().unwrap_or_default();
            let count = match name.as_bytes() {
                [b'R', count, ..] => usize::from(count - b'0'),
                _ => self.len(),
            };
            // The group may have been created after `committed` was read.
            let earlier = commit_indexes.get(&group_number(group)).copied().unwrap_or(0);
            let now = group["committed"].as_u64().context("committed")?;
            let has_all = |replica: &Value| {
                let lag = replica["lag"].as_u64();
                lag.is_some_and(|lag| now >= earlier + lag)
            };
            let replicas = group["replicas"].as_array().context("replicas")?;
            let is_replicated = replicas.len() == count && replicas.iter().all(has_all);
            ensure!(is_replicated, "{earlier} was committed: {group}");
        }
        Ok(())
    }

    /// Checks that all nodes are members, and that no stream has fewer replicas than it wants.
    pub fn check_replica_counts(&self) -> Result<()> {
        let members = self.active_node_ids()?;
        ensure!(members.len() == self.len(), "the members are {members:?}");
        let replication = &self.status()?["replication"];
        ensure!(replication["under_replicated"] == 0, "{replication}");
        Ok(())
    }

    /// Returns the IDs of the active nodes, by name.
    pub fn active_node_ids(&self) -> Result<BTreeMap<String, String>> {
        let status = self.status()?;
        let nodes = status["nodes"].as_array().context("nodes")?;
        let active = nodes.iter().filter(|node| node["state"] == "active");
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        Ok(active
            .map(|node| (text(&node["name"]), text(&node["id"])))
            .collect())
    }

    /// Returns the status of all groups except single-replica ones, which cannot recover lost data.
    fn replicated_groups(&self) -> Result<Vec<Value>> {
        let mut status = self.status()?;
        let Value::Array(mut groups) = status["groups"].take() else {
            bail!("no groups: {status}");
        };
        groups.retain(|group| !group["name"].as_str().is_some_and(|name| name.starts_with("R1")));
        Ok(groups)
    }

    fn status(&self) -> Result<Value> {
        Ok(serde_json::from_slice(
            &self.cluster_command(0, &["status", "--json"])?,
        )?)
    }

    /// Runs `mainstem cluster` against a node, and returns its output.
    fn cluster_command(&self, number: usize, arguments: &[&str]) -> Result<Vec<u8>> {
        let program = std::fs::canonicalize(binaries::broker()?)?;
        let output = Command::new(program)
            .arg("cluster")
            .args(arguments)
            .args(["--user", "sys", "--password", "secret"])
            .args(["--server", &format!("nats://{}", self.address(number))])
            .timed_output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(output.stdout)
    }

    /// Starts stopped nodes, without waiting until they are ready.
    pub fn start_again(&mut self, numbers: &[usize]) -> Result<()> {
        for number in numbers {
            let node = &mut self.nodes[*number];
            node.earlier_log.push_str(&node.server.log());
            node.earlier_log.push_str("--- started again\n");
            node.server.start_again()?;
            node.is_up = true;
        }
        Ok(())
    }

    /// Waits until the nodes are ready.
    pub fn await_ready(&mut self, numbers: &[usize]) -> Result<()> {
        for number in numbers {
            let started = self.nodes[*number].server.await_ready();
            started.with_context(|| format!("n{number} does not start"))?;
        }
        Ok(())
    }

    /// Returns the nodes that were killed and not yet restarted.
    pub fn killed_nodes(&self) -> Vec<usize> {
        (0..self.len())
            .filter(|number| !self.nodes[*number].is_up)
            .collect()
    }

    /// Undoes all faults: restores links, disks and clocks, resumes paused nodes, restarts killed ones and replaces a removed one.
    pub fn heal(&mut self) -> Result<()> {
        if let Some(network) = &mut self.network {
            network.heal()?;
        }
        if let Some(number) = self.full.take() {
            self.disks[number].remove_filler()?;
        }
        if let Some(number) = self.removed.take() {
            self.erase(number)?;
        }
        for disk in &self.disks {
            disk.resize(DISK_MIB << 20)?;
        }
        (0..self.len()).try_for_each(|number| self.skew_clock(number, 0))?;
        let killed_nodes = self.killed_nodes();
        for number in (0..self.len()).filter(|number| !killed_nodes.contains(number)) {
            self.signal(number, Signal::CONT)?;
        }
        self.start_again(&killed_nodes)?;
        self.await_ready(&killed_nodes)
    }

    /// Returns how often the node's current process has quarantined a damaged data directory.
    pub fn quarantine_count(&self, number: usize) -> usize {
        let log = self.nodes[number].server.log();
        log.matches("damaged data directory quarantined").count()
    }

    /// Checks that no node has ever given up its store because of damage.
    pub fn check_stores_kept(&self) -> Result<()> {
        for (number, node) in self.nodes.iter().enumerate() {
            let log = node.server.log();
            for line in node.earlier_log.lines().chain(log.lines()) {
                ensure!(
                    !line.contains("quarantined") && !line.contains("is now read-only"),
                    "n{number}: {line}"
                );
            }
        }
        Ok(())
    }

    /// Writes all nodes' logs to `dir`.
    pub fn save_logs(&self, dir: &Path) -> Result<()> {
        std::fs::create_dir_all(dir)?;
        for (number, node) in self.nodes.iter().enumerate() {
            let log = format!("{}{}", node.earlier_log, node.server.log());
            std::fs::write(dir.join(format!("n{number}.log")), log)?;
        }
        Ok(())
    }
}

/// Builds the command that runs a node in its network namespace, with the fault injection libraries preloaded.
fn launch(
    netns: Option<&str>,
    options: ClusterOptions,
    clock: &WallClock,
) -> Result<(Launch, Option<PowerFailureSimulator>)> {
    let mut launch = Launch::program(Path::new("/usr/bin/env"), "Server is ready")?;
    if let Some(netns) = netns {
        launch = launch.args(["ip", "netns", "exec", netns, "env"]);
    }
    let mut power = None;
    let mut variables = clock.environment()?.to_vec();
    if options.with_power {
        let failing = PowerFailureSimulator::new(&launch.dir().join("store"), launch.dir())?;
        variables.extend(failing.environment()?);
        power = Some(failing);
    }
    // Set these variables after `ip`, so that its writes are not tracked.
    let mut libraries = Vec::new();
    for (name, value) in variables {
        match name {
            "LD_PRELOAD" => libraries.push(value.display().to_string()),
            _ => launch = launch.arg(format!("{name}={}", value.display())),
        }
    }
    launch = launch.arg(format!("LD_PRELOAD={}", libraries.join(":")));
    let program = std::fs::canonicalize(binaries::broker()?)?;
    Ok((launch.free_http_ports().arg(program).arg("serve"), power))
}

/// Returns a group's number: the part of its name after the replica count.
fn group_number(group: &Value) -> String {
    let name = group["name"].as_str().unwrap_or_default();
    name.rsplit('-').next().unwrap_or(name).to_owned()
}
