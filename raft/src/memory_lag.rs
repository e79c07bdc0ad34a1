//! Limits the dead entries that an in-memory group retains for lagging replicas.
//!
//! Memory can fill between two checks of the [lag monitor](crate::lag), so each replica applies this limit to its own log at every
//! purge. A replica that is further behind gets a snapshot.

use std::ops::Range;
use std::sync::Weak;

use mainstem_storage::{GroupId, LogStore, MEMORY_ENTRY_OVERHEAD_BYTES};

#[derive(Clone)]
pub struct MemoryLag {
    pub log: Weak<dyn LogStore>,
    pub group: GroupId,
    pub max_bytes: u64,
}

impl MemoryLag {
    /// Returns the first index to keep, of the applied entries that some replica lacks.
    pub async fn floor(&self, lacking: Range<u64>) -> u64 {
        let start = lacking.start;
        let Some(log) = self.log.upgrade() else {
            return start;
        };
        let Self { group, max_bytes, .. } = *self;
        if lacking.is_empty() || log.bytes(group, lacking.clone()) + overhead_bytes(&lacking) <= max_bytes {
            return start;
        }
        let shorten = move || {
            let mut kept = lacking;
            while !kept.is_empty() && log.dead_bytes(group, kept.clone()) + overhead_bytes(&kept) > max_bytes
            {
                kept.start += (kept.end - kept.start).div_ceil(4);
            }
            kept.start
        };
        #[allow(clippy::disallowed_methods, reason = "one at a time for each of a few groups")]
        let floor = tokio::task::spawn_blocking(shorten).await;
        // A join error means that the runtime is shutting down.
        floor.unwrap_or(start)
    }
}

fn overhead_bytes(range: &Range<u64>) -> u64 {
    (range.end - range.start) * MEMORY_ENTRY_OVERHEAD_BYTES
}
