//! Decides whether a group's entries are [stepped](mainstem_record::EntryReader::is_stepped), which requires format 6.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;

use crate::Streams;
use crate::machine::{GroupMachine, StreamState, View};

/// Proposed bytes between two searches for a large stream. An entry counts as at least `MIN_ENTRY_BYTES`.
const SEARCH_INTERVAL_BYTES: usize = 1 << 20;
const MIN_ENTRY_BYTES: usize = 1 << 10;

/// A group with this many bytes activates the format for the sake of blob files, however few messages each stream has.
const BULK_BYTES: u64 = 64 << 20;

pub(crate) struct Stepping {
    streams: Weak<Streams>,
    machine: Weak<GroupMachine>,
    is_active: AtomicBool,
    bytes_since_search: AtomicUsize,
}

impl Stepping {
    pub(crate) fn new(streams: &Arc<Streams>, machine: &Arc<GroupMachine>) -> Self {
        Self {
            streams: Arc::downgrade(streams),
            machine: Arc::downgrade(machine),
            is_active: AtomicBool::new(false),
            bytes_since_search: AtomicUsize::new(SEARCH_INTERVAL_BYTES),
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    pub(super) fn group_time_ns(&self) -> u64 {
        let machine = self.machine.upgrade();
        machine.map_or(0, |machine| machine.with(|view| view.last_timestamp_ns()))
    }

    /// Activates the format. Returns whether that succeeded within `limit`.
    pub(super) fn activate(&self, limit: Duration) -> impl Future<Output = bool> + Send + use<> {
        let streams = self.streams.upgrade();
        async move {
            let Some(streams) = streams else { return false };
            matches!(timeout(limit, streams.require_format_6()).await, Ok(Ok(Some(_))))
        }
    }

    /// Whether the next entry, of about this size, is stepped. Starts to activate the format once the group has a large stream,
    /// because a rollup or an inactivity timer cannot wait for that.
    pub(super) fn is_stepped(&self, entry_bytes: usize) -> bool {
        if self.is_active() {
            return true;
        }
        let (Some(streams), Some(machine)) = (self.streams.upgrade(), self.machine.upgrade()) else {
            return false;
        };
        let mut is_active = streams.load_format_version() >= 6;
        let bytes = entry_bytes.max(MIN_ENTRY_BYTES);
        if !is_active && self.bytes_since_search.fetch_add(bytes, Ordering::Relaxed) >= SEARCH_INTERVAL_BYTES
        {
            self.bytes_since_search.store(0, Ordering::Relaxed);
            let has_large = |view: &mut View| {
                view.streams().any(StreamState::is_large)
                    || view.streams().map(|stream| stream.bytes).sum::<u64>() > BULK_BYTES
            };
            is_active = machine.with(has_large) && streams.try_format_6().is_some();
        }
        self.is_active.store(is_active, Ordering::Relaxed);
        is_active
    }
}
