//! The data groups of a standalone node, and the placement of streams in them.
//!
//! These groups have fixed numbers and no metadata record. The extra ones are created on first use, and from then on are opened at
//! every start, whatever the configured count. Older releases would not open them, so they need format 5.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use mainstem_storage::{GroupId, Kept};
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::config::StreamConfig;
use crate::meta::FIRST_GROUP;
use crate::metadata::cluster::kept;
use crate::{StartError, Streams};

const SYNCED: u32 = 1;
const MEMORY: u32 = 2;
const ASYNC: u32 = 3;

/// The groups that always exist.
pub(crate) const BASE: [(u32, Kept); 3] = [
    (SYNCED, Kept::Synced),
    (MEMORY, Kept::Memory),
    (ASYNC, Kept::Async),
];

/// Further groups for fsynced streams.
pub(crate) const EXTRA: Range<u32> = ASYNC + 1..FIRST_GROUP;

/// The most groups that a standalone node spreads fsynced streams over.
pub const MAX_STANDALONE_GROUPS: usize = 1 + (EXTRA.end - EXTRA.start) as usize;

pub(crate) struct Standalone {
    streams: Weak<Streams>,
    runtime: Handle,
    /// Placement is round-robin, so the partitions of a topic are spread whatever the groups already hold.
    placed: AtomicUsize,
    /// Held while a group is being created.
    pub(crate) creating: Mutex<()>,
}

impl Standalone {
    pub(crate) fn new(streams: Weak<Streams>) -> Self {
        Self {
            streams,
            runtime: Handle::current(),
            placed: AtomicUsize::new(0),
            creating: Mutex::new(()),
        }
    }
}

/// Queues and internal streams stay together, so that a message for many of them is written once.
fn is_spread(config: &StreamConfig) -> bool {
    kept(config) == Kept::Synced && !config.name.starts_with('$')
}

impl Streams {
    /// The groups that this node has, or had while it was standalone.
    pub(crate) fn standalone_groups(&self) -> Vec<(u32, Kept)> {
        let extra = EXTRA.filter(|&number| {
            self.log.bounds(GroupId(number)).next > 0
                || self.meta.with(|names| names.load(number).streams > 0)
        });
        BASE.into_iter()
            .chain(extra.map(|number| (number, Kept::Synced)))
            .collect()
    }

    pub(crate) async fn start_alone(self: &Arc<Self>) -> Result<(), StartError> {
        let mut lanes = Vec::new();
        for (number, kept) in self.standalone_groups() {
            lanes.push(self.open_lane(number, kept, None).await?);
        }
        if lanes.len() > BASE.len() {
            // A repair may have lost the format version. This fails only on a store that cannot be written.
            let _ = self.level_5().await;
        }
        // Reconciliation is proposed before any consumer gets a message.
        for lane in lanes {
            let engine = self.supervise(&lane);
            self.lanes.add(&lane, engine);
        }
        self.reconcile().await;
        self.register_all();
        let placed = self
            .meta
            .with(|names| names.all().filter(|placed| is_spread(&placed.config)).count());
        self.standalone.placed.store(placed, Ordering::Relaxed);
        Ok(())
    }

    /// Picks the group for a new stream, creating it if necessary.
    pub(crate) async fn standalone_group_for(&self, config: &StreamConfig) -> u32 {
        match kept(config) {
            Kept::Memory => MEMORY,
            Kept::Async => ASYNC,
            Kept::Synced if is_spread(config) => self.next_extra_group().await.unwrap_or(SYNCED),
            Kept::Synced => SYNCED,
        }
    }

    /// Picks the next extra group round-robin. Returns `None` on the base group's turn, or if the group cannot be created now.
    async fn next_extra_group(&self) -> Option<u32> {
        let groups = self.options.standalone_groups.clamp(1, MAX_STANDALONE_GROUPS);
        let turn = self.standalone.placed.fetch_add(1, Ordering::Relaxed) % groups;
        let number = EXTRA.start + turn.checked_sub(1)? as u32;
        if self.lanes.get(number).is_none() {
            // The caller may be cancelled, and the group's tasks belong on the streams runtime.
            let streams = self.standalone.streams.upgrade()?;
            self.standalone
                .runtime
                .spawn(streams.create_extra_group(number))
                .await
                .ok()?;
        }
        self.lanes.get(number).map(|_| number)
    }

    async fn create_extra_group(self: Arc<Self>, number: u32) {
        let _creating = self.standalone.creating.lock().await;
        if *self.stopping.borrow() || self.lanes.get(number).is_some() || self.is_disk_full() {
            return;
        }
        let Ok(Some(_)) = self.level_5().await else { return };
        match self.open_lane(number, Kept::Synced, None).await {
            Ok(lane) => self.lanes.add(&lane, self.supervise(&lane)),
            Err(error) => tracing::warn!(group = number, "cannot create group: {error}"),
        }
    }
}
