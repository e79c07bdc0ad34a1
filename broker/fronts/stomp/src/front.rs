//! What all connections of the front share, on every worker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use front_common::Open;
use mainstem_core::Node;
use mainstem_core::auth::Access;
use mainstem_queues::Backend;
use mainstem_streams::Guest;
use wire_stomp::Limits;

use crate::config::StompConfig;

/// A frame of who is not let in yet.
const HELLO_BYTES: usize = 64 << 10;

/// Shared state of the front.
pub struct Front {
    /// New with each start of the process: part of the names of inboxes.
    pub(crate) start: u64,
    pub node: Arc<Node>,
    pub(crate) open: Open,
    pub config: ArcSwap<StompConfig>,
    pub(crate) access: Arc<Access>,
    pub(crate) counts: Counts,
    store: ArcSwapOption<Backend>,
    /// Set on a cluster node without streams.
    pub guest: ArcSwapOption<Guest>,
}

/// Rare events since the start.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) connections: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) slow_consumers: AtomicU64,
    pub(crate) stalls: AtomicU64,
    /// Connections that ended with an ERROR.
    pub(crate) errors: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Front {
    pub fn new(node: Arc<Node>, config: StompConfig, access: Arc<Access>) -> Self {
        Self {
            start: rand::random(),
            node,
            open: Open::default(),
            config: ArcSwap::from_pointee(config),
            access,
            counts: Counts::default(),
            store: ArcSwapOption::empty(),
            guest: ArcSwapOption::empty(),
        }
    }

    /// There are streams now; `None`: not any more, and there are no queues.
    pub fn set_store(&self, store: Option<Arc<Backend>>) {
        self.store.store(store);
    }

    pub(crate) fn store(&self) -> Option<Arc<Backend>> {
        self.store.load_full()
    }

    /// What a client may send, before and after it was let in.
    pub(crate) fn limits(&self, is_known: bool) -> Limits {
        let config = self.config.load();
        let most = if is_known { usize::MAX } else { HELLO_BYTES };
        Limits {
            max_frame_bytes: config.max_frame_bytes.min(most),
            max_line_bytes: config.max_header_bytes,
            max_headers: config.max_headers,
        }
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
