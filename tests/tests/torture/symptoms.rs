//! Externally observable symptoms of a fault: dead nodes, paused nodes and cut links.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::torture::nemesis::Fault;
use crate::torture::net::{Network, node_pairs};
use crate::torture::nodes::Nodes;

/// Timeout for a packet on a working link.
const PACKET_TIMEOUT: Duration = Duration::from_secs(10);
/// Sender ID in packets that come from the test process rather than from a node.
const TEST_PROCESS_ID: u8 = 0xFF;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// Nodes whose port refuses connections.
    pub dead: BTreeSet<usize>,
    /// Nodes whose process is paused by SIGSTOP.
    pub paused: BTreeSet<usize>,
    /// Directed links `(from, to)` that drop all packets.
    pub cut: BTreeSet<(usize, usize)>,
}

impl Symptoms {
    fn dead<const N: usize>(nodes: [usize; N]) -> Symptoms {
        Symptoms {
            dead: nodes.into(),
            ..Symptoms::default()
        }
    }

    fn paused<const N: usize>(nodes: [usize; N]) -> Symptoms {
        Symptoms {
            paused: nodes.into(),
            ..Symptoms::default()
        }
    }

    fn cut<const N: usize>(links: [(usize, usize); N]) -> Symptoms {
        Symptoms {
            cut: links.into(),
            ..Symptoms::default()
        }
    }

    /// Returns the symptoms of `fault` when it targets n0 of three nodes.
    fn for_first_node(fault: Fault) -> Symptoms {
        match fault {
            Fault::KillOne | Fault::KillLeader | Fault::PowerOne | Fault::SmallDisks => Symptoms::dead([0]),
            Fault::FlipBits
            | Fault::TruncateFile
            | Fault::DeleteFile
            | Fault::ClockSkew
            | Fault::FsyncLeader => Symptoms::dead([0]),
            Fault::KillMajority => Symptoms::dead([0, 1]),
            Fault::KillAll | Fault::PowerAll | Fault::FsyncAll => Symptoms::dead([0, 1, 2]),
            Fault::PauseOne | Fault::PauseLeader => Symptoms::paused([0]),
            Fault::PauseMajority => Symptoms::paused([0, 1]),
            Fault::IsolateLeader | Fault::IsolateOne => Symptoms::cut([(0, 1), (0, 2), (1, 0), (2, 0)]),
            Fault::Halves => Symptoms::cut([(0, 2), (1, 2), (2, 0), (2, 1)]),
            Fault::DropToLeader => Symptoms::cut([(1, 0), (2, 0)]),
            Fault::DropFromLeader => Symptoms::cut([(0, 1), (0, 2)]),
            Fault::OneWay => Symptoms::cut([(0, 1)]),
            Fault::SlowLinks | Fault::RollingRestart | Fault::RemoveOne => Symptoms::default(),
            Fault::RotRunning | Fault::RotStopped => Symptoms::default(),
            Fault::ClockAhead | Fault::ClockBehind | Fault::FullLeader => Symptoms::default(),
        }
    }

    /// Returns the symptoms of `fault` when it targets `victim` of three nodes.
    pub fn expected(fault: Fault, victim: usize) -> Symptoms {
        let signs = Symptoms::for_first_node(fault);
        let node = |number: usize| (number + victim) % 3;
        let links = signs.cut.into_iter();
        Symptoms {
            dead: signs.dead.into_iter().map(node).collect(),
            paused: signs.paused.into_iter().map(node).collect(),
            cut: links.map(|(from, to)| (node(from), node(to))).collect(),
        }
    }
}

/// Observes a cluster's symptoms.
pub struct Observer {
    /// A socket in each node's network namespace, with its address.
    sockets: Vec<(UdpSocket, SocketAddr)>,
    test_process_socket: UdpSocket,
}

impl Observer {
    pub fn open(nodes: &Nodes) -> Result<Observer> {
        let socket = |network: &Network, node| -> Result<(UdpSocket, SocketAddr)> {
            let socket = network.socket(node)?;
            socket.set_read_timeout(Some(PACKET_TIMEOUT))?;
            let address = socket.local_addr()?;
            Ok((socket, address))
        };
        let sockets: Result<Vec<_>> = match &nodes.network {
            Some(network) => (0..nodes.len()).map(|node| socket(network, node)).collect(),
            None => Ok(Vec::new()),
        };
        Ok(Observer {
            sockets: sockets.context("sockets of nodes")?,
            test_process_socket: UdpSocket::bind("0.0.0.0:0")?,
        })
    }

    pub fn observe(&self, nodes: &Nodes) -> Result<Symptoms> {
        let mut signs = Symptoms {
            cut: self.cut_links()?,
            ..Symptoms::default()
        };
        for node in 0..nodes.len() {
            if refuses_connections(nodes.address(node))? {
                signs.dead.insert(node);
            } else if is_stopped(nodes.pid(node))? {
                signs.paused.insert(node);
            }
        }
        Ok(signs)
    }

    fn cut_links(&self) -> Result<BTreeSet<(usize, usize)>> {
        let mut cut: BTreeSet<_> = node_pairs(self.sockets.len()).collect();
        for (from, to) in node_pairs(self.sockets.len()) {
            self.sockets[from].0.send_to(&[from as u8], self.sockets[to].1)?;
        }
        for (to, (socket, address)) in self.sockets.iter().enumerate() {
            // End marker: once it arrives, no probe packet is still in flight.
            self.test_process_socket.send_to(&[TEST_PROCESS_ID], address)?;
            let mut from = [0];
            loop {
                socket.recv(&mut from).context("nothing arrives from outside")?;
                match from {
                    [TEST_PROCESS_ID] => break,
                    [from] => cut.remove(&(usize::from(from), to)),
                };
            }
        }
        Ok(cut)
    }
}

fn refuses_connections(address: SocketAddr) -> Result<bool> {
    match TcpStream::connect(address) {
        Ok(_) => Ok(false),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn is_stopped(pid: u32) -> Result<bool> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, state) = stat.rsplit_once(") ").context("a state")?;
    Ok(state.starts_with('T'))
}
