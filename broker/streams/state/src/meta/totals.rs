//! Totals over streams, maintained incrementally, so that creating a stream costs the same however many exist.

use crate::config::{Storage, StreamConfig};

/// Stream metadata key that requests a dedicated group.
pub const GROUP_KEY: &str = "mainstem.group";
pub const DEDICATED: &str = "dedicated";

/// Whether the stream should have a group of its own.
pub fn is_dedicated(config: &StreamConfig) -> bool {
    let wanted = config.metadata.get(GROUP_KEY);
    wanted.is_some_and(|wanted| **wanted == *DEDICATED)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub streams: i64,
    /// Number of streams that want a dedicated group.
    pub dedicated: i64,
    /// Indexed by [`Storage`].
    reserved_bytes: [i128; 2],
}

impl Totals {
    /// Adds a stream to the totals (`sign` 1) or subtracts it (-1).
    pub(super) fn add_stream(&mut self, config: &StreamConfig, sign: i64) {
        self.streams += sign;
        self.dedicated += sign * i64::from(is_dedicated(config));
        self.reserved_bytes[config.storage as usize] +=
            i128::from(sign * config.max_bytes.max(0)) * i128::from(config.num_replicas.max(1));
    }

    /// Sum of the streams' `max_bytes`, counted once per replica.
    pub fn reserved_bytes(&self, storage: Storage) -> i64 {
        self.reserved_bytes[storage as usize]
            .try_into()
            .unwrap_or(i64::MAX)
    }
}
