//! The data groups of a standalone node, and the placement of streams in them.
//!
//! These groups have fixed numbers and no metadata record. The extra ones are created on first use, and from then on are opened at
//! every start, whatever the configured count.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use mainstem_storage::{Durability, GroupId};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::config::StreamConfig;
use crate::meta::FIRST_CLUSTER_GROUP;
use crate::metadata::cluster::durability_of;
use crate::{StartError, Streams};

const SYNCED_GROUP: u32 = 1;
const MEMORY_GROUP: u32 = 2;
const ASYNC_GROUP: u32 = 3;

/// The groups that always exist.
pub(crate) const BASE_GROUPS: [(u32, Durability); 3] = [
    (SYNCED_GROUP, Durability::Synced),
    (MEMORY_GROUP, Durability::Memory),
    (ASYNC_GROUP, Durability::Async),
];

/// Further groups for fsynced streams.
pub(crate) const EXTRA_GROUPS: Range<u32> = ASYNC_GROUP + 1..FIRST_CLUSTER_GROUP;

/// The most groups that a standalone node spreads fsynced streams over.
pub const MAX_STANDALONE_GROUPS: usize = 1 + (EXTRA_GROUPS.end - EXTRA_GROUPS.start) as usize;

pub(crate) struct Standalone {
    streams: Weak<Streams>,
    runtime: Handle,
    /// Number of streams placed so far. Placement is round-robin, so a topic's partitions are spread whatever the groups already
    /// hold.
    placement_count: AtomicUsize,
    /// Held while a group is being created.
    pub(crate) creating: Mutex<()>,
}

impl Standalone {
    pub(crate) fn new(streams: Weak<Streams>) -> Self {
        Self {
            streams,
            runtime: Handle::current(),
            placement_count: AtomicUsize::new(0),
            creating: Mutex::new(()),
        }
    }
}

/// Whether the stream may be placed in any of the fsynced groups. Queues and internal streams stay in the base group, so that a
/// message for many of them is written once.
fn uses_extra_groups(config: &StreamConfig) -> bool {
    durability_of(config) == Durability::Synced && !config.name.starts_with('$')
}

impl Streams {
    /// The groups that this node has, or had while it was standalone.
    pub(crate) fn standalone_groups(&self) -> Vec<(u32, Durability)> {
        let extra = EXTRA_GROUPS.filter(|&number| {
            self.log.bounds(GroupId(number)).next > 0
                || self.meta.with(|catalog| catalog.group_totals(number).streams > 0)
        });
        BASE_GROUPS
            .into_iter()
            .chain(extra.map(|number| (number, Durability::Synced)))
            .collect()
    }

    pub(crate) async fn start_standalone(self: &Arc<Self>) -> Result<(), StartError> {
        let mut replicas = Vec::new();
        for (number, durability) in self.standalone_groups() {
            replicas.push(self.open_replica(number, durability, None).await?);
        }
        self.cluster().upgrade_standalone_format().await;
        // Reconciliation is proposed before any consumer gets a message.
        for replica in replicas {
            let engine = self.supervise(&replica);
            self.replicas.add(&replica, engine);
        }
        self.reconcile().await;
        self.register_all();
        let spread = self.meta.with(|catalog| {
            catalog
                .all()
                .filter(|spread| uses_extra_groups(&spread.config))
                .count()
        });
        self.standalone.placement_count.store(spread, Ordering::Relaxed);
        Ok(())
    }

    /// Picks the group for a new stream, creating it if necessary.
    pub(crate) async fn standalone_group_for(&self, config: &StreamConfig) -> u32 {
        match durability_of(config) {
            Durability::Memory => MEMORY_GROUP,
            Durability::Async => ASYNC_GROUP,
            Durability::Synced if uses_extra_groups(config) => {
                self.next_extra_group().await.unwrap_or(SYNCED_GROUP)
            }
            Durability::Synced => SYNCED_GROUP,
        }
    }

    /// Picks the next extra group round-robin. Returns `None` on the base group's turn, or if the group cannot be created now.
    async fn next_extra_group(&self) -> Option<u32> {
        let groups = self.options.standalone_groups.clamp(1, MAX_STANDALONE_GROUPS);
        let turn = self.standalone.placement_count.fetch_add(1, Ordering::Relaxed) % groups;
        let number = EXTRA_GROUPS.start + turn.checked_sub(1)? as u32;
        if self.replicas.get(number).is_none() {
            // The caller may be cancelled, and the group's tasks belong on the streams runtime.
            let streams = self.standalone.streams.upgrade()?;
            self.standalone
                .runtime
                .spawn(streams.create_extra_group(number))
                .await
                .ok()?;
        }
        self.replicas.get(number).map(|_| number)
    }

    async fn create_extra_group(self: Arc<Self>, number: u32) {
        let _creating = self.standalone.creating.lock().await;
        if *self.stopping.borrow() || self.replicas.get(number).is_some() || self.is_disk_full() {
            return;
        }
        match self.open_replica(number, Durability::Synced, None).await {
            Ok(replica) => self.replicas.add(&replica, self.supervise(&replica)),
            Err(error) => tracing::warn!(group = number, "cannot create group: {error}"),
        }
    }
}
