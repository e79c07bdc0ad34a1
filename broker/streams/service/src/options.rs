//! Settings of the stream service.

use std::time::Duration;

use crate::types::AccountLimits;

/// How the service behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bytes of all memory streams; -1: no limit.
    pub max_memory_bytes: i64,
    /// Bytes of all file streams; -1: no limit.
    pub max_store_bytes: i64,
    /// Limits of accounts that are not named.
    pub default_limits: AccountLimits,
    /// Limits of some accounts.
    pub account_limits: Vec<(Box<str>, AccountLimits)>,
    /// Longest duplicate window; 0: no limit.
    pub max_duplicate_window_ns: i64,
    /// Largest `max_ack_pending` of a consumer; 0: no limit.
    pub max_ack_pending: i64,
    /// Messages of a pull request at most; 0: no limit.
    pub max_request_batch: i64,
    /// Time between two cleanings of the log.
    pub clean_every: Duration,
    /// Threads that read the disk; at least 1.
    pub reader_threads: usize,
    /// Groups that a standalone node spreads new fsynced streams over.
    pub standalone_groups: usize,
    /// How groups behave.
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
            clean_every: Duration::from_secs(2),
            reader_threads: 4,
            standalone_groups: 1,
            raft: mainstem_raft::Options::default(),
        }
    }
}
