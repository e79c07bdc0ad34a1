//! A bridge's state and counters, for monitoring.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;

/// Message counters of one direction since startup.
#[derive(Debug, Default)]
pub(crate) struct FlowCounters {
    messages: AtomicU64,
    dropped: AtomicU64,
    refused: AtomicU64,
    undeliverable: AtomicU64,
    is_stalled: AtomicBool,
}

impl FlowCounters {
    pub(crate) fn count_sent(&self) {
        self.messages.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_refused(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an undeliverable message. Returns whether it is the first.
    pub(crate) fn count_undeliverable(&self) -> bool {
        self.undeliverable.fetch_add(1, Ordering::Relaxed) == 0
    }

    /// Records whether the receiver is full. Returns true if it has just become so.
    pub(crate) fn set_stalled(&self, is_stalled: bool) -> bool {
        !self.is_stalled.swap(is_stalled, Ordering::Relaxed) && is_stalled
    }

    pub(crate) fn snapshot(&self) -> CountsSnapshot {
        let [messages, dropped, refused] =
            [&self.messages, &self.dropped, &self.refused].map(|count| count.load(Ordering::Relaxed));
        CountsSnapshot {
            messages,
            dropped,
            refused,
            undeliverable: self.undeliverable.load(Ordering::Relaxed),
            stalled: self.is_stalled.load(Ordering::Relaxed),
        }
    }
}

/// A snapshot of [`FlowCounters`].
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct CountsSnapshot {
    /// Forwarded to the receiver.
    pub messages: u64,
    /// Dropped: too large for the receiver, expired, or QoS 0 while its send buffer was full.
    pub dropped: u64,
    /// Rejected by the receiver.
    pub refused: u64,
    /// Undeliverable, for any reason.
    pub undeliverable: u64,
    /// The receiver is full, and messages wait at their sender.
    pub stalled: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct RefusedFilter {
    filter: String,
    by: &'static str,
    reason: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// A connection attempt is in progress.
    #[default]
    Connecting,
    Connected,
    /// Waiting to retry.
    Waiting,
    /// Another node runs the bridge, or is about to.
    Elsewhere,
    /// `max_attempts` has been reached.
    GivenUp,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionStatus {
    pub(crate) state: State,
    pub(crate) since_ms: u64,
    /// The reason why the bridge is not connected.
    pub(crate) error: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Status {
    current: Mutex<ConnectionStatus>,
    refusals: Mutex<Vec<RefusedFilter>>,
    has_failed_to_save: AtomicBool,
    pub(crate) connections: AtomicU64,
    pub(crate) failures: AtomicU64,
    /// Counters from the peer to the local broker, and in the opposite direction.
    pub(crate) inward: Arc<FlowCounters>,
    pub(crate) outward: Arc<FlowCounters>,
}

impl Status {
    pub(crate) fn current(&self) -> ConnectionStatus {
        self.current.lock().clone()
    }

    /// Sets the state. The last error is kept until the bridge connects or moves to another node.
    pub(crate) fn set(&self, state: State) {
        self.change(state, |current| {
            if state == State::Elsewhere {
                current.error = None;
            }
        });
    }

    /// Records a successful connection. Returns whether it is this node's first.
    pub(crate) fn record_connected(&self) -> bool {
        let earlier = self.connections.fetch_add(1, Ordering::Relaxed);
        self.change(State::Connected, |current| current.error = None);
        earlier == 0
    }

    pub(crate) fn refusals(&self) -> MutexGuard<'_, Vec<RefusedFilter>> {
        self.refusals.lock()
    }

    pub(crate) fn clear_refusals(&self) {
        self.refusals().clear();
    }

    /// Records or clears a filter's refusal. Returns whether the filter was not refused before.
    pub(crate) fn set_refusal(&self, by: &'static str, filter: &str, reason: Option<String>) -> bool {
        let mut refusals = self.refusals();
        let earlier = refusals
            .extract_if(.., |known| known.by == by && known.filter == filter)
            .count();
        refusals.extend(reason.map(|reason| RefusedFilter {
            filter: filter.to_owned(),
            by,
            reason,
        }));
        earlier == 0
    }

    pub(crate) fn record_save_failure(&self) -> bool {
        !self.has_failed_to_save.swap(true, Ordering::Relaxed)
    }

    /// Records a connection failure. Returns whether the error differs from the previous one.
    pub(crate) fn record_failure(&self, state: State, error: &str) -> bool {
        self.change(state, |current| {
            let is_new = current.error.as_deref() != Some(error);
            current.error = Some(error.to_owned());
            is_new
        })
    }

    fn change<R>(&self, state: State, change: impl FnOnce(&mut ConnectionStatus) -> R) -> R {
        let mut current = self.current.lock();
        if current.state != state || current.since_ms == 0 {
            let since = SystemTime::now().duration_since(UNIX_EPOCH);
            current.since_ms = since.map_or(0, |since| since.as_millis() as u64);
        }
        current.state = state;
        change(&mut current)
    }
}
