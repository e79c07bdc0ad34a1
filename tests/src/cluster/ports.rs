//! Allocates ports that stay free while a node restarts.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::Ipv4Addr;

use anyhow::{Result, bail, ensure};
use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// Range to allocate from. It lies below the ephemeral range, so no outgoing connection takes a stopped node's port.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// Ports already allocated. A bind probe is not enough, because the owning node may be starting or stopped.
static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Tests a port by binding without listening. A child forked by another thread briefly inherits the socket, and would block the
/// port if the socket were listening.
fn probe(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

/// Returns `count` free ports that this process has not allocated before.
///
/// # Errors
/// Too few ports are free.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let mut allocated = ALLOCATED.lock();
    let mut ports = Vec::new();
    let mut tries = 0;
    while ports.len() < count {
        tries += 1;
        ensure!(tries < 1000, "no ports are free");
        let random_offset = RandomState::new().hash_one(tries) % (PORTS.len() as u64);
        let port = PORTS.start + u16::try_from(random_offset)?;
        if allocated.insert(port) && probe(port).is_ok() {
            ports.push(port);
        }
    }
    Ok(ports)
}

/// Returns a base port such that `base + offset` is free for each of `offsets`.
///
/// # Errors
/// No such port was found.
pub fn free_base(offsets: &[u16]) -> Result<u16> {
    for _ in 0..1000 {
        let base = free_ports(1)?[0];
        let is_free = |offset: &u16| {
            let port = base.saturating_add(*offset);
            port < PORTS.end && probe(port).is_ok()
        };
        if offsets.iter().all(is_free) {
            return Ok(base);
        }
    }
    bail!("no ports are free")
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
