//! A network of its own for each node, joined by a bridge, in which what one node sends to another can be lost.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Where nobody is: frames to it are lost.
const NOBODY: &str = "02:00:00:00:00:ff";

/// Where the kernel has names for networks.
const SPACES: &str = "/run/netns";

/// Networks that this process has made.
static NETWORKS: AtomicU8 = AtomicU8::new(0);

/// Network namespaces, one a node. Dropping it removes them.
pub struct Network {
    prefix: String,
    /// Third byte of all addresses, of a range that is reserved for such tests (198.18.0.0/15).
    subnet: u8,
    count: usize,
    cut: BTreeSet<(usize, usize)>,
    limited: Vec<usize>,
}

impl Network {
    /// `None`: this machine does not let us. It says why.
    pub fn make(count: usize) -> Option<Network> {
        if !rustix::process::geteuid().is_root() {
            println!("without root there are no partitions");
            return None;
        }
        let own = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let mut network = Network {
            prefix: format!("ms{pid}{}", char::from(b'a' + own % 26)),
            subnet: (pid as u8).wrapping_mul(7).wrapping_add(own),
            count: 0,
            cut: BTreeSet::new(),
            limited: Vec::new(),
        };
        match network.set_up(count) {
            Ok(()) => Some(network),
            Err(error) => {
                println!("no partitions: {error:#}");
                None
            }
        }
    }

    fn set_up(&mut self, count: usize) -> Result<()> {
        remove_stale();
        let bridge = self.prefix.clone();
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {}/24 dev {bridge}", self.host()))?;
        ip(&format!("link set {bridge} up"))?;
        for node in 0..count {
            let (space, link) = (self.namespace(node), format!("{bridge}{node}"));
            ip(&format!("netns add {space}"))?;
            self.count = node + 1;
            ip(&format!("link add {link} type veth peer name eth0 netns {space}"))?;
            ip(&format!("link set {link} master {bridge} up"))?;
            ip(&format!("-n {space} link set lo up"))?;
            ip(&format!("-n {space} addr add {}/24 dev eth0", self.address(node)))?;
            ip(&format!("-n {space} link set eth0 address {} up", hardware(node)))?;
        }
        for (from, to) in pairs(count) {
            self.point(from, to, &hardware(to))?;
        }
        Ok(())
    }

    pub fn namespace(&self, node: usize) -> String {
        format!("{}-{node}", self.prefix)
    }

    /// Where the nodes reach the test process.
    pub fn host(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, 254)
    }

    pub fn address(&self, node: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, self.subnet, node as u8 + 1)
    }

    /// A socket in a node's network: what is sent from it takes the way of what the node sends.
    pub fn socket(&self, node: usize) -> Result<UdpSocket> {
        let space = File::open(Path::new(SPACES).join(self.namespace(node)))?;
        let address = self.address(node);
        // A thread of its own, as it does not come back from there.
        let making = thread::spawn(move || -> Result<UdpSocket> {
            move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(UdpSocket::bind((address, 0))?)
        });
        making.join().map_err(|_| anyhow!("no socket at {address}"))?
    }

    /// From now on nothing arrives that `from` sends to `to`.
    pub fn cut(&mut self, from: usize, to: usize) -> Result<()> {
        self.point(from, to, NOBODY)?;
        self.cut.insert((from, to));
        Ok(())
    }

    /// Limits the rate at which each node sends.
    pub fn limit(&mut self, mbit: usize) -> Result<()> {
        for node in 0..self.count {
            self.tc(
                node,
                &format!("add dev eth0 root tbf rate {mbit}mbit burst 128kb latency 50ms"),
            )?;
            self.limited.push(node);
        }
        Ok(())
    }

    /// Whether the limit has delayed any packet.
    pub fn has_throttled(&self) -> Result<bool> {
        let statistics: Result<Vec<_>> = self
            .limited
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

    /// Everything arrives again.
    pub fn heal(&mut self) -> Result<()> {
        for node in std::mem::take(&mut self.limited) {
            self.tc(node, "del dev eth0 root")?;
        }
        for (from, to) in std::mem::take(&mut self.cut) {
            self.point(from, to, &hardware(to))?;
        }
        Ok(())
    }

    /// Has `from` believe that this is the hardware address of `to`.
    fn point(&self, from: usize, to: usize, hardware: &str) -> Result<()> {
        ip(&format!(
            "-n {} neigh replace {} lladdr {hardware} dev eth0 nud permanent",
            self.namespace(from),
            self.address(to)
        ))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // What is not there any more needs no removal.
        for node in 0..self.count {
            drop(ip(&format!("netns del {}", self.namespace(node))));
        }
        drop(ip(&format!("link del {}", self.prefix)));
    }
}

/// All ordered pairs of different nodes.
pub fn pairs(count: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..count)
        .flat_map(move |from| (0..count).map(move |to| (from, to)))
        .filter(|(from, to)| from != to)
}

fn hardware(node: usize) -> String {
    format!("02:00:00:00:00:{:02x}", node + 1)
}

fn ip(arguments: &str) -> Result<()> {
    iproute("ip", arguments).map(drop)
}

fn iproute(program: &str, arguments: &str) -> Result<String> {
    let output = Command::new(program)
        .args(arguments.split(' '))
        .output()
        .with_context(|| format!("`{program}` is needed (iproute2)"))?;
    ensure!(
        output.status.success(),
        "{program} {arguments}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Removes what test processes left that were killed.
fn remove_stale() {
    let Ok(spaces) = std::fs::read_dir(SPACES) else {
        return;
    };
    let names = spaces.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    for name in names {
        if let Ok((pid, bridge)) = owner(&name)
            && !Path::new("/proc").join(pid).exists()
        {
            drop(ip(&format!("netns del {name}")));
            drop(ip(&format!("link del {bridge}")));
        }
    }
}

/// The process that made a namespace, and its bridge.
fn owner(name: &str) -> Result<(&str, &str)> {
    let (bridge, _) = name.split_once('-').context("none of ours")?;
    let pid = bridge.strip_prefix("ms").context("none of ours")?;
    let pid = pid.trim_end_matches(|c: char| c.is_ascii_lowercase());
    match pid.parse::<u32>() {
        Ok(_) => Ok((pid, bridge)),
        Err(_) => bail!("none of ours"),
    }
}
