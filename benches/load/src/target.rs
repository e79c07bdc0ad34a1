//! The broker under test.

use anyhow::{Context as _, Result};

use crate::address::Address;

/// A standalone broker or a cluster.
#[derive(Clone, Debug)]
pub struct Target {
    /// One address per node. Connections use them round-robin.
    pub addresses: Vec<Address>,
    /// The nodes' process IDs in the same order, to measure CPU time and memory; empty if unknown.
    pub server_pids: Vec<u32>,
}

impl Target {
    /// The address for connection `index`.
    ///
    /// # Panics
    /// There is no address.
    #[must_use]
    pub fn address(&self, index: usize) -> &Address {
        &self.addresses[index % self.addresses.len()]
    }

    /// # Errors
    /// The process ID of node `index` is unknown.
    pub fn pid(&self, index: usize) -> Result<u32> {
        let is_paired = self.server_pids.len() == self.addresses.len();
        let pid = self.server_pids.get(index).filter(|_| is_paired);
        pid.copied()
            .context("--server-pid is required for each --url, in the same order")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn target(server_pids: Vec<u32>) -> Target {
        let addresses = ["h:1", "h:2", "h:3"].map(|url| url.parse().unwrap()).to_vec();
        Target {
            addresses,
            server_pids,
        }
    }

    #[test]
    fn addresses_are_used_round_robin() {
        let target = target(vec![]);
        let ports = [0, 1, 2, 3, 4].map(|index| target.address(index).port);
        assert_eq!(ports, [1, 2, 3, 1, 2]);
    }

    #[test]
    fn pid_requires_one_pid_per_address() {
        assert_eq!(target(vec![7, 8, 9]).pid(1).unwrap(), 8);
        assert!(target(vec![7]).pid(0).is_err());
        assert!(target(vec![7, 8, 9]).pid(3).is_err());
    }
}
