//! Applies the node's storage limits, and corrects the default of `streams.max_memory` for what the memory plan cannot know.
//!
//! - The limit counts messages, but each log entry takes memory too. Many small entries lower it.
//! - Streams may have reserved more under an earlier default, or while the node had more memory. Their reservations raise it.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use front_jetstream::JetStream;
use mainstem_storage::Storage;
use mainstem_streams::Streams;
use parking_lot::Mutex;

use super::settings::{StorageLimits, format_bytes, signed_limit};

/// Time between updates while a correction is in force, since deletions can end it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct LimitKeeper {
    streams: Arc<Streams>,
    store: Arc<Storage>,
    jetstream: Arc<JetStream>,
    node_memory_bytes: u64,
    /// Only the streams that existed at this time raise the limit.
    started_ns: u64,
    state: Mutex<State>,
}

struct State {
    limits: StorageLimits,
    /// How the memory limit in force compares with the one in `limits`.
    correction: Ordering,
}

impl LimitKeeper {
    pub(super) fn new(
        streams: &Arc<Streams>,
        store: &Arc<Storage>,
        jetstream: &Arc<JetStream>,
        limits: StorageLimits,
        node_memory_bytes: u64,
    ) -> Arc<Self> {
        let keeper = Self {
            streams: Arc::clone(streams),
            store: Arc::clone(store),
            jetstream: Arc::clone(jetstream),
            node_memory_bytes,
            started_ns: streams.wall_ns(),
            state: Mutex::new(State {
                limits,
                correction: Ordering::Equal,
            }),
        };
        keeper.update();
        Arc::new(keeper)
    }

    pub(super) fn set(&self, limits: StorageLimits) {
        self.state.lock().limits = limits;
        self.update();
    }

    /// Updates the limits as memory streams grow, also by copying from other nodes.
    pub(super) async fn run(self: Arc<Self>) {
        let mut growth = self.streams.watch_memory_growth();
        loop {
            let is_corrected = self.state.lock().correction.is_ne();
            tokio::select! {
                Ok(()) = growth.changed() => self.update(),
                () = tokio::time::sleep(RECHECK_INTERVAL), if is_corrected => self.update(),
                else => return,
            }
        }
    }

    fn update(&self) {
        let mut state = self.state.lock();
        let limits = state.limits;
        let mut bytes = limits.memory_bytes;
        if limits.is_memory_planned {
            let facts = Facts {
                node_memory_bytes: self.node_memory_bytes,
                entry_overhead_bytes: self.store.memory_entry_overhead_bytes(),
                reserved_bytes: self.streams.memory_reserved_beyond(bytes, self.started_ns),
            };
            bytes = facts.correct(bytes);
        }
        self.streams
            .set_limits(signed_limit(Some(bytes)), signed_limit(Some(limits.store_bytes)));
        self.jetstream.set_storage_limits(bytes, limits.store_bytes);
        let correction = bytes.cmp(&limits.memory_bytes);
        if std::mem::replace(&mut state.correction, correction) == correction {
            return;
        }
        let planned = format_bytes(limits.memory_bytes);
        match correction {
            Ordering::Greater => tracing::warn!(
                "existing memory streams reserve more than the {planned} of the memory plan, and may use {}: lower their \
                 max_bytes or give the node more memory, or it may run out",
                format_bytes(bytes)
            ),
            Ordering::Less => tracing::info!(
                "memory streams may hold less than {planned}, because their messages are small and were stored one at a time"
            ),
            Ordering::Equal => tracing::info!("memory streams may hold {planned}"),
        }
    }
}

/// What the correction depends on.
struct Facts {
    node_memory_bytes: u64,
    entry_overhead_bytes: u64,
    /// The reservations of existing streams, if they exceed the planned limit.
    reserved_bytes: Option<u64>,
}

impl Facts {
    fn correct(&self, planned_bytes: u64) -> u64 {
        // The plan has this much for the overhead of entries. Beside reservations, it is left for the other streams.
        let margin_bytes = planned_bytes / 4;
        match self.reserved_bytes {
            // No default has ever let streams hold more than three quarters of the memory.
            Some(bytes) => bytes
                .saturating_add(margin_bytes)
                .min(self.node_memory_bytes / 4 * 3)
                .max(planned_bytes),
            None => (planned_bytes + margin_bytes)
                .saturating_sub(self.entry_overhead_bytes)
                .min(planned_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_lower_the_limit_and_reservations_raise_it() {
        let limit = |entry_overhead_bytes, reserved_bytes| {
            let facts = Facts {
                node_memory_bytes: 256,
                entry_overhead_bytes,
                reserved_bytes,
            };
            facts.correct(32)
        };
        assert_eq!([0, 8, 20, 50].map(|bytes| limit(bytes, None)), [32, 32, 20, 0]);
        assert_eq!(
            [33, 100, u64::MAX].map(|bytes| limit(20, Some(bytes))),
            [41, 108, 192]
        );
    }
}
