//! One network namespace per node, joined by a bridge. Each link can be cut in either direction.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, bail, ensure};
use mainstem_tests::process::Timed as _;
use mainstem_tests::reservation::Reservation;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// An unused MAC address; frames sent to it are dropped.
const BLACKHOLE_MAC: &str = "02:00:00:00:00:ff";

/// Stands for another broker where a node's number is expected. Its address belongs to the test process, but a node that is cut
/// from it still reaches the test's clients.
pub const REMOTE: usize = 252;

/// Directory of the named network namespaces.
const NETNS_DIR: &str = "/run/netns";

/// Number of networks that this process has created.
static NETWORKS_CREATED: AtomicU8 = AtomicU8::new(0);

/// One network namespace per node. Dropping this removes them.
pub struct Network {
    prefix: String,
    /// Third octet of all addresses, within the range reserved for benchmarking (198.18.0.0/15).
    subnet: u8,
    _subnet_reservation: Reservation,
    count: usize,
    cut: BTreeSet<(usize, usize)>,
    rate_limited_nodes: Vec<usize>,
}

impl Network {
    /// Creates the namespaces. If this machine does not allow it, prints the reason and returns `None`.
    pub fn create(count: usize) -> Option<Network> {
        if !rustix::process::geteuid().is_root() {
            println!("without root there are no partitions");
            return None;
        }
        Self::try_create(count)
            .inspect_err(|error| println!("no partitions: {error:#}"))
            .ok()
    }

    fn try_create(count: usize) -> Result<Network> {
        let index = NETWORKS_CREATED.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let (subnet, reservation) = reserve_subnet(pid as u8)?;
        let mut network = Network {
            prefix: format!("ms{pid}{}", char::from(b'a' + index % 26)),
            subnet,
            _subnet_reservation: reservation,
            count: 0,
            cut: BTreeSet::new(),
            rate_limited_nodes: Vec::new(),
        };
        network.set_up(count)?;
        Ok(network)
    }

    fn set_up(&mut self, count: usize) -> Result<()> {
        remove_stale_namespaces();
        let bridge = self.prefix.clone();
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {}/24 dev {bridge}", self.host()))?;
        ip(&format!("addr add {}/24 dev {bridge}", self.address(REMOTE)))?;
        ip(&format!("link set {bridge} address {} up", mac_address(REMOTE)))?;
        for node in 0..count {
            let netns = self.namespace(node);
            let link = format!("{bridge}{node}");
            ip(&format!("netns add {netns}"))?;
            self.count = node + 1;
            ip(&format!("link add {link} type veth peer name eth0 netns {netns}"))?;
            ip(&format!("link set {link} master {bridge} up"))?;
            ip(&format!("-n {netns} link set lo up"))?;
            ip(&format!("-n {netns} addr add {}/24 dev eth0", self.address(node)))?;
            ip(&format!(
                "-n {netns} link set eth0 address {} up",
                mac_address(node)
            ))?;
        }
        for (from, to) in node_pairs(count) {
            self.set_neighbour(from, to, &mac_address(to))?;
        }
        Ok(())
    }

    pub fn namespace(&self, node: usize) -> String {
        format!("{}-{node}", self.prefix)
    }

    /// The address of the test's clients.
    fn host(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, 254)
    }

    pub fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, node as u8 + 1)
    }

    /// Opens a socket in a node's namespace, so that its packets follow the same path as the node's.
    pub fn socket(&self, node: usize) -> Result<UdpSocket> {
        let netns = File::open(Path::new(NETNS_DIR).join(self.namespace(node)))?;
        let address = self.address(node);
        // Use a separate thread, because it stays in the namespace.
        let binder = thread::spawn(move || -> Result<UdpSocket> {
            move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(UdpSocket::bind((address, 0))?)
        });
        binder.join().map_err(|_| anyhow!("no socket at {address}"))?
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut(&mut self, from: usize, to: usize) -> Result<()> {
        self.set_neighbour(from, to, BLACKHOLE_MAC)?;
        self.cut.insert((from, to));
        Ok(())
    }

    /// Limits the rate at which each node sends.
    pub fn limit_bandwidth(&mut self, mbit: usize) -> Result<()> {
        for node in 0..self.count {
            self.tc(
                node,
                &format!("add dev eth0 root tbf rate {mbit}mbit burst 128kb latency 50ms"),
            )?;
            self.rate_limited_nodes.push(node);
        }
        Ok(())
    }

    /// Returns whether the bandwidth limit has delayed any packet.
    pub fn has_throttled(&self) -> Result<bool> {
        let statistics: Result<Vec<_>> = self
            .rate_limited_nodes
            .iter()
            .map(|node| self.tc(*node, "show dev eth0"))
            .collect();
        Ok(statistics?
            .iter()
            .any(|text| text.contains("tbf") && !text.contains("overlimits 0 ")))
    }

    fn tc(&self, node: usize, arguments: &str) -> Result<String> {
        iproute("tc", &format!("-s -n {} qdisc {arguments}", self.namespace(node)))
    }

    /// Removes all rate limits and restores all links.
    pub fn heal(&mut self) -> Result<()> {
        for node in std::mem::take(&mut self.rate_limited_nodes) {
            self.tc(node, "del dev eth0 root")?;
        }
        for (from, to) in std::mem::take(&mut self.cut) {
            self.set_neighbour(from, to, &mac_address(to))?;
        }
        Ok(())
    }

    /// Sets the MAC address of `to` in the neighbour table of `from`.
    fn set_neighbour(&self, from: usize, to: usize, mac: &str) -> Result<()> {
        ip(&format!(
            "-n {} neigh replace {} lladdr {mac} dev eth0 nud permanent",
            self.namespace(from),
            self.address(to)
        ))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Ignore errors: the namespaces or the bridge may not exist.
        for node in 0..self.count {
            drop(ip(&format!("netns del {}", self.namespace(node))));
        }
        drop(ip(&format!("link del {}", self.prefix)));
    }
}

/// Reserves the first subnet from `start` on that no other test uses.
fn reserve_subnet(start: u8) -> Result<(u8, Reservation)> {
    for subnet in (start..=u8::MAX).chain(0..start) {
        if let Some(reservation) = Reservation::try_new(&format!("subnets/{subnet}"))? {
            return Ok((subnet, reservation));
        }
    }
    bail!("no subnet is free")
}

/// All ordered pairs of different nodes.
pub fn node_pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count)
        .flat_map(move |from| (0..count).map(move |to| (from, to)))
        .filter(|(from, to)| from != to)
}

fn mac_address(node: usize) -> String {
    format!("02:00:00:00:00:{:02x}", node + 1)
}

fn ip(arguments: &str) -> Result<()> {
    iproute("ip", arguments).map(drop)
}

fn iproute(program: &str, arguments: &str) -> Result<String> {
    let output = Command::new(program)
        .args(arguments.split(' '))
        .timed_output()
        .with_context(|| format!("`{program}` is needed (iproute2)"))?;
    ensure!(
        output.status.success(),
        "{program} {arguments}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Removes the namespaces and bridges left behind by killed test processes.
fn remove_stale_namespaces() {
    let Ok(namespaces) = std::fs::read_dir(NETNS_DIR) else {
        return;
    };
    let names = namespaces.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    for name in names {
        if let Ok((pid, bridge)) = parse_namespace_name(&name)
            && !Path::new("/proc").join(pid).exists()
        {
            drop(ip(&format!("netns del {name}")));
            drop(ip(&format!("link del {bridge}")));
        }
    }
}

/// Parses a namespace's name into the PID of its creator and the name of its bridge.
fn parse_namespace_name(name: &str) -> Result<(&str, &str)> {
    let (bridge, _) = name.split_once('-').context("none of ours")?;
    let pid = bridge.strip_prefix("ms").context("none of ours")?;
    let pid = pid.trim_end_matches(|c: char| c.is_ascii_lowercase());
    match pid.parse::<u32>() {
        Ok(_) => Ok((pid, bridge)),
        Err(_) => bail!("none of ours"),
    }
}
