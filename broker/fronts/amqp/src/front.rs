//! What all connections of the front share, on every worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use front_common::Open;
use mainstem_core::Node;
use mainstem_core::auth::Access;
use mainstem_queues::Backend;

use crate::config::AmqpConfig;
use crate::consume::get::Returning;

/// Shared state of the front.
pub struct Front {
    /// New with each start of the process: part of the names of inboxes.
    pub(crate) start: u64,
    pub node: Arc<Node>,
    pub(crate) open: Open,
    pub config: ArcSwap<AmqpConfig>,
    pub(crate) access: Arc<Access>,
    pub(crate) counts: Counts,
    pub(crate) returning: Returning,
    store: ArcSwapOption<Backend>,
}

/// Rare events since the start.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) connections: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) slow_consumers: AtomicU64,
    pub(crate) stalls: AtomicU64,
    /// Connections that the broker closed for an error.
    pub(crate) errors: AtomicU64,
    pub(crate) channel_errors: AtomicU64,
    /// Messages that no queue took.
    pub(crate) unroutable: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Front {
    pub fn new(node: Arc<Node>, config: AmqpConfig, access: Arc<Access>) -> Self {
        Self {
            start: rand::random(),
            node,
            open: Open::default(),
            config: ArcSwap::from_pointee(config),
            access,
            counts: Counts::default(),
            returning: Returning::default(),
            store: ArcSwapOption::empty(),
        }
    }

    /// There are streams now; `None`: not any more, and there are no queues.
    pub fn set_store(&self, store: Option<Arc<Backend>>) {
        self.store.store(store);
    }

    pub(crate) fn store(&self) -> Option<Arc<Backend>> {
        self.store.load_full()
    }
}

impl front_common::Front for Front {
    fn node(&self) -> &Arc<Node> {
        &self.node
    }

    fn open(&self) -> &Open {
        &self.open
    }

    fn write_deadline(&self) -> Duration {
        Duration::from_millis(self.config.load().write_deadline_ms)
    }

    fn stalled(&self) {
        count(&self.counts.stalls);
    }
}
