//! Externally observable symptoms of a fault: dead nodes, paused nodes and cut links.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::nemesis::Fault;
use crate::net::{Network, pairs};
use crate::nodes::Nodes;

/// Timeout for a packet on a working link.
const PACKET_TIMEOUT: Duration = Duration::from_secs(10);
/// Sender ID in packets that come from the test process rather than from a node.
const OUTSIDE: u8 = 0xFF;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// Nodes whose port refuses connections.
    pub gone: BTreeSet<usize>,
    /// Nodes whose process is paused by SIGSTOP.
    pub still: BTreeSet<usize>,
    /// Directed links `(from, to)` that drop all packets.
    pub cut: BTreeSet<(usize, usize)>,
}

impl Signs {
    fn gone<const N: usize>(nodes: [usize; N]) -> Signs {
        Signs {
            gone: nodes.into(),
            ..Signs::default()
        }
    }

    fn still<const N: usize>(nodes: [usize; N]) -> Signs {
        Signs {
            still: nodes.into(),
            ..Signs::default()
        }
    }

    fn cut<const N: usize>(links: [(usize, usize); N]) -> Signs {
        Signs {
            cut: links.into(),
            ..Signs::default()
        }
    }

    /// Returns the symptoms of `fault` when it targets n0 of three nodes.
    fn for_first_node(fault: Fault) -> Signs {
        match fault {
            Fault::KillOne | Fault::KillLeader | Fault::PowerOne | Fault::SmallDisks => Signs::gone([0]),
            Fault::FlipBits | Fault::TruncateFile | Fault::DeleteFile | Fault::ClockSkew => Signs::gone([0]),
            Fault::KillMajority => Signs::gone([0, 1]),
            Fault::KillAll | Fault::PowerAll => Signs::gone([0, 1, 2]),
            Fault::PauseOne | Fault::PauseLeader => Signs::still([0]),
            Fault::PauseMajority => Signs::still([0, 1]),
            Fault::IsolateLeader | Fault::IsolateOne => Signs::cut([(0, 1), (0, 2), (1, 0), (2, 0)]),
            Fault::Halves => Signs::cut([(0, 2), (1, 2), (2, 0), (2, 1)]),
            Fault::DropToLeader => Signs::cut([(1, 0), (2, 0)]),
            Fault::DropFromLeader => Signs::cut([(0, 1), (0, 2)]),
            Fault::OneWay => Signs::cut([(0, 1)]),
            Fault::SlowLinks | Fault::RollingRestart => Signs::default(),
        }
    }

    /// Returns the symptoms of `fault` when it targets `victim` of three nodes.
    pub fn expected(fault: Fault, victim: usize) -> Signs {
        let (signs, node) = (Signs::for_first_node(fault), |number: usize| {
            (number + victim) % 3
        });
        let links = signs.cut.into_iter();
        Signs {
            gone: signs.gone.into_iter().map(node).collect(),
            still: signs.still.into_iter().map(node).collect(),
            cut: links.map(|(from, to)| (node(from), node(to))).collect(),
        }
    }
}

/// Observes a cluster's symptoms.
pub struct Observer {
    /// A socket in each node's network namespace, with its address.
    sockets: Vec<(UdpSocket, SocketAddr)>,
    outside: UdpSocket,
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
            outside: UdpSocket::bind("0.0.0.0:0")?,
        })
    }

    pub fn observe(&self, nodes: &Nodes) -> Result<Signs> {
        let mut signs = Signs {
            cut: self.cut_links()?,
            ..Signs::default()
        };
        for node in 0..nodes.len() {
            if refuses(nodes.address(node))? {
                signs.gone.insert(node);
            } else if is_stopped(nodes.pid(node))? {
                signs.still.insert(node);
            }
        }
        Ok(signs)
    }

    fn cut_links(&self) -> Result<BTreeSet<(usize, usize)>> {
        let mut cut: BTreeSet<_> = pairs(self.sockets.len()).collect();
        for (from, to) in pairs(self.sockets.len()) {
            self.sockets[from].0.send_to(&[from as u8], self.sockets[to].1)?;
        }
        for (to, (socket, address)) in self.sockets.iter().enumerate() {
            // End marker: once it arrives, no probe packet is still in flight.
            self.outside.send_to(&[OUTSIDE], address)?;
            let mut from = [0];
            loop {
                socket.recv(&mut from).context("nothing arrives from outside")?;
                match from {
                    [OUTSIDE] => break,
                    [from] => cut.remove(&(usize::from(from), to)),
                };
            }
        }
        Ok(cut)
    }
}

fn refuses(address: SocketAddr) -> Result<bool> {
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
