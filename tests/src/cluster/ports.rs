//! Allocates ports that stay free while a node restarts, also against other test processes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::Ipv4Addr;
use std::sync::LazyLock;

use anyhow::{Result, bail};
use parking_lot::Mutex;
use tokio::net::TcpSocket;

use crate::reservation::Reservation;

/// Range to allocate from. It lies below the ephemeral range, so no outgoing connection takes a stopped node's port.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// Ports are reserved in blocks, because each reservation holds a file descriptor until the process exits.
const BLOCK_SIZE: u16 = 50;

static ALLOCATOR: LazyLock<Mutex<Allocator>> = LazyLock::new(|| {
    // A random start makes it unlikely that a test gets the ports of one whose brokers are still exiting.
    let offset = RandomState::new().hash_one(()) % PORTS.len() as u64;
    Mutex::new(Allocator::new(PORTS.start + offset as u16))
});

struct Allocator {
    /// The port at which each search starts.
    start: u16,
    blocks: BTreeMap<u16, Reservation>,
    /// A bind probe is not enough, because the node that owns a port may be starting or stopped.
    allocated: BTreeSet<u16>,
}

impl Allocator {
    fn new(start: u16) -> Self {
        Self {
            start,
            blocks: BTreeMap::new(),
            allocated: BTreeSet::new(),
        }
    }

    /// Allocates a base port, and `base + offset` for each of `offsets`.
    fn allocate(&mut self, offsets: &[u16]) -> Result<u16> {
        let end = PORTS
            .end
            .saturating_sub(offsets.iter().copied().max().unwrap_or(0));
        'bases: for base in (self.start..end).chain(PORTS.start..self.start.min(end)) {
            let ports = offsets.iter().map(|offset| base + offset).chain([base]);
            for port in ports.clone() {
                if self.allocated.contains(&port) || !self.reserve_block(port)? || probe(port).is_err() {
                    continue 'bases;
                }
            }
            self.allocated.extend(ports);
            return Ok(base);
        }
        bail!("no ports are free")
    }

    /// Returns `false` if another process holds the block of `port`.
    fn reserve_block(&mut self, port: u16) -> io::Result<bool> {
        let block = port / BLOCK_SIZE;
        if let Entry::Vacant(entry) = self.blocks.entry(block) {
            let Some(reservation) = Reservation::try_new(&format!("ports/{block}"))? else {
                return Ok(false);
            };
            entry.insert(reservation);
        }
        Ok(true)
    }
}

/// Tests a port by binding without listening. A child forked by another thread briefly inherits the socket, and would block the
/// port if the socket were listening.
fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

/// Returns `count` free ports that no running test process has allocated.
///
/// # Errors
/// Too few ports are free.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    (0..count).map(|_| free_base(&[])).collect()
}

/// Returns a base port, and allocates it together with `base + offset` for each of `offsets`.
///
/// # Errors
/// No such port was found.
pub fn free_base(offsets: &[u16]) -> Result<u16> {
    ALLOCATOR.lock().allocate(offsets)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn probe_detects_a_listener_without_blocking_the_port() {
        let port = free_ports(1).unwrap()[0];
        let _kept = probe(port).unwrap();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert!(probe(port).is_err());
    }

    /// Each allocator stands for a test process.
    #[test]
    fn allocators_share_no_port_or_offset() {
        let mut allocators = [PORTS.end - 1; 2].map(Allocator::new);
        let mut ports = BTreeSet::new();
        for round in 0..6 {
            let base = allocators[round % 2].allocate(&[1, 100]).unwrap();
            for port in [base, base + 1, base + 100] {
                assert!(PORTS.contains(&port) && ports.insert(port), "{port} in {ports:?}");
            }
        }
    }

    #[test]
    fn ports_differ_and_are_free() {
        let mut ports = free_ports(20).unwrap();
        for port in &ports {
            assert!(PORTS.contains(port));
            TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).unwrap();
        }
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 20);
    }
}
