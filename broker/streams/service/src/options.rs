//! Settings of the stream service.

use std::time::Duration;

use crate::tier::TierOptions;
use crate::types::AccountLimits;

/// Limits and tuning of the stream service.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limit on the total size of memory streams; -1 means unlimited.
    pub max_memory_bytes: i64,
    /// Limit on the total size of file streams; -1 means unlimited.
    pub max_store_bytes: i64,
    /// Limits of the accounts that are not in `account_limits`.
    pub default_limits: AccountLimits,
    /// Limits by account name.
    pub account_limits: Vec<(Box<str>, AccountLimits)>,
    /// Maximum duplicate window; 0 means unlimited.
    pub max_duplicate_window_ns: i64,
    /// Maximum `max_ack_pending` of a consumer; 0 means unlimited.
    pub max_ack_pending: i64,
    /// Maximum messages per pull request; 0 means unlimited.
    pub max_request_batch: i64,
    /// Interval between passes of the log cleaner.
    pub clean_interval: Duration,
    /// Number of disk reader threads. Simulations set 0, so that reads run on tokio's blocking pool, which they schedule.
    pub reader_threads: usize,
    /// Groups that a standalone node spreads new fsynced streams over.
    pub standalone_groups: usize,
    /// Whether this service guards the [trusted time](crate::TrustedClock). At most one service per clock may.
    pub watches_clock: bool,
    /// `None`: there is no bucket for tiered storage.
    pub tier: Option<TierOptions>,
    pub raft: mainstem_raft::Options,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_memory_bytes: -1,
            max_store_bytes: -1,
            default_limits: AccountLimits::default(),
            account_limits: Vec::new(),
            max_duplicate_window_ns: 0,
            max_ack_pending: 0,
            max_request_batch: 0,
            clean_interval: Duration::from_secs(2),
            reader_threads: 4,
            standalone_groups: 1,
            watches_clock: false,
            tier: None,
            raft: mainstem_raft::Options::default(),
        }
    }
}
