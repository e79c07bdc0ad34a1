//! Counters shared by the threads of a run, for flow control, completion and aborting.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::poll::sleep;

/// After this long without a delivery, outstanding messages count as lost.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Publish and delivery counts of a run. Each is updated once per batch, so contention is negligible.
#[derive(Debug)]
pub struct RunCounters {
    published: AtomicU64,
    delivered: AtomicU64,
    expected: AtomicU64,
    aborted: AtomicBool,
    /// Deliveries per published message.
    fanout: u64,
    /// Maximum outstanding deliveries.
    window: u64,
}

impl RunCounters {
    #[must_use]
    pub fn new(fanout: u64, window: u64) -> Self {
        Self {
            published: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            expected: AtomicU64::new(u64::MAX),
            aborted: AtomicBool::new(false),
            fanout,
            window,
        }
    }

    pub fn add_published(&self, messages: u64) {
        self.published.fetch_add(messages, Relaxed);
    }

    pub fn add_delivered(&self, messages: u64) {
        self.delivered.fetch_add(messages, Relaxed);
    }

    /// Messages published so far.
    #[must_use]
    pub fn published(&self) -> u64 {
        self.published.load(Relaxed)
    }

    /// Messages delivered so far.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.delivered.load(Relaxed)
    }

    /// Deliveries per published message.
    #[must_use]
    pub fn fanout(&self) -> u64 {
        self.fanout
    }

    /// Sets the total number of deliveries to wait for.
    pub fn set_expected(&self, deliveries: u64) {
        self.expected.store(deliveries, Relaxed);
    }

    /// Whether [`Self::set_expected`] has been called.
    #[must_use]
    pub fn is_expected_known(&self) -> bool {
        self.expected.load(Relaxed) != u64::MAX
    }

    /// Whether all expected deliveries have arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.delivered() >= self.expected.load(Relaxed)
    }

    /// Tells all threads of the run to stop.
    pub fn abort(&self) {
        self.aborted.store(true, Relaxed);
    }

    /// Aborts the run if `result` is an error.
    ///
    /// # Errors
    /// Returns `result` unchanged.
    pub fn abort_on_error<T>(&self, result: Result<T>) -> Result<T> {
        if result.is_err() {
            self.abort();
        }
        result
    }

    #[must_use]
    pub fn is_aborted(&self) -> bool {
        self.aborted.load(Relaxed)
    }

    /// Waits until the outstanding deliveries fit the window. This keeps publishers from turning a working subscriber into a
    /// slow consumer.
    ///
    /// # Errors
    /// Deliveries stall.
    pub fn await_capacity(&self) -> Result<()> {
        const POLL_INTERVAL: Duration = Duration::from_micros(100);
        if !self.is_window_full() {
            return Ok(());
        }
        let mut delivered = self.delivered();
        let mut since = Instant::now();
        while self.is_window_full() && !self.is_aborted() {
            sleep(POLL_INTERVAL);
            if self.delivered() != delivered {
                delivered = self.delivered();
                since = Instant::now();
            } else if since.elapsed() > STALL_TIMEOUT {
                let outstanding = self.published() * self.fanout - delivered;
                bail!("{outstanding} deliveries are lost: none arrived for {STALL_TIMEOUT:?}");
            }
        }
        Ok(())
    }

    /// Whether the outstanding deliveries exceed the window.
    #[must_use]
    pub fn is_window_full(&self) -> bool {
        self.published().saturating_mul(self.fanout) > self.delivered().saturating_add(self.window)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_window_counts_deliveries() {
        let counters = RunCounters::new(10, 100);
        counters.add_published(10);
        counters.await_capacity().unwrap();
        counters.add_published(1);
        assert!(counters.is_window_full());
        counters.add_delivered(10);
        assert!(!counters.is_window_full());
    }

    #[test]
    fn an_abort_ends_the_wait() {
        let counters = RunCounters::new(1, 0);
        counters.add_published(1);
        counters.abort();
        counters.await_capacity().unwrap();
    }

    #[test]
    fn completion_requires_the_expected_count() {
        let counters = RunCounters::new(1, 0);
        counters.add_delivered(5);
        assert!(!counters.is_complete() && !counters.is_expected_known());
        counters.set_expected(6);
        assert!(!counters.is_complete() && counters.is_expected_known());
        counters.add_delivered(1);
        assert!(counters.is_complete());
    }
}
