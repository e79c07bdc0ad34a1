//! Counts and logs the records that routes forward and skip.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use mainstem_core::retry::LogThrottle;
use parking_lot::Mutex;

/// Each reason is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const LABELS: [&str; 8] = [
    "no_key",
    "invalid_key",
    "too_large",
    "unreadable",
    "denied",
    "retention",
    "loop",
    "mapping",
];

/// The reason for skipping a record, in the order of [`LABELS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SkipReason {
    NoKey,
    InvalidKey,
    TooLarge,
    Unreadable,
    Denied,
    Retention,
    Loop,
    Mapping,
}

#[derive(Default)]
pub(super) struct Stats {
    pub(super) forwarded: AtomicU64,
    /// For each reason, the count and the log throttle.
    skipped: Mutex<[(u64, LogThrottle); LABELS.len()]>,
}

impl Stats {
    pub(super) fn record_skipped(
        &self,
        account: &str,
        stream: &str,
        offset: u64,
        reason: SkipReason,
        count: u64,
    ) {
        let (total, throttle) = &mut self.skipped.lock()[reason as usize];
        *total += count;
        if throttle.should_log(LOG_INTERVAL) {
            tracing::warn!(
                account,
                stream,
                offset,
                reason = LABELS[reason as usize],
                count,
                total = *total,
                "mainstem.to skipped records"
            );
        }
    }

    pub(super) fn skipped(&self) -> Vec<(&'static str, u64)> {
        LABELS
            .into_iter()
            .zip(self.skipped.lock().map(|(total, _)| total))
            .collect()
    }
}
