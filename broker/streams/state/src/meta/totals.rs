//! Sums over streams, kept as they come and go: making one costs the same however many there are.

use crate::config::{Storage, StreamConfig};

/// A stream's metadata that has it alone in a group.
pub const GROUP_KEY: &str = "mainstem.group";
pub const DEDICATED: &str = "dedicated";

/// The stream is to have a group of its own.
pub fn is_dedicated(config: &StreamConfig) -> bool {
    let wanted = config.metadata.get(GROUP_KEY);
    wanted.is_some_and(|wanted| **wanted == *DEDICATED)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub streams: i64,
    /// Those that are to be alone.
    pub dedicated: i64,
    /// By [`Storage`].
    reserved_bytes: [i128; 2],
}

impl Totals {
    /// Counts a stream in (1) or out (-1).
    pub(super) fn count(&mut self, config: &StreamConfig, sign: i64) {
        self.streams += sign;
        self.dedicated += sign * i64::from(is_dedicated(config));
        self.reserved_bytes[config.storage as usize] +=
            i128::from(sign * config.max_bytes.max(0)) * i128::from(config.num_replicas.max(1));
    }

    /// What their `max_bytes` come to, each replica counted.
    pub fn reserved_bytes(&self, storage: Storage) -> i64 {
        self.reserved_bytes[storage as usize]
            .try_into()
            .unwrap_or(i64::MAX)
    }
}
