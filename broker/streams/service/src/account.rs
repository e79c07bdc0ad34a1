//! An account's stream storage usage and limits.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::config::Storage;
use crate::types::AccountLimits;

/// Growth of the memory streams is announced in this many steps per limit.
const MEMORY_GROWTH_STEPS: u64 = 32;

/// Publishers to queues in memory wait while this many announced steps have not been checked.
const MAX_UNCHECKED_STEPS: u64 = 4;

/// Room above a storage limit, which only certain writes may use.
#[derive(Clone, Copy, Debug)]
pub enum Reserve {
    /// For messages that only move between streams, such as dead letters.
    Moved,
    /// For publishes that another replica found room for. Replicas count stored and removed messages at different times.
    Admitted,
}

impl Reserve {
    /// Admitted publishes get less, so that they cannot stop dead letters.
    fn bytes_above(self, limit: u64) -> u64 {
        match self {
            Self::Moved => limit / 8,
            Self::Admitted => limit / 16,
        }
    }
}

/// Bytes stored in an account's streams. Updated when streams change, so it may lag by a few entries.
#[derive(Debug)]
pub(crate) struct AccountUsage {
    is_enabled: AtomicBool,
    memory_bytes: AtomicI64,
    /// The sum of all increases of `memory_bytes`.
    memory_growth_bytes: AtomicU64,
    /// The steps of growth that were announced since the last [check](crate::Streams::check_memory_growth) began.
    pub(crate) unchecked_steps: AtomicU64,
    store_bytes: AtomicI64,
    max_memory_bytes: AtomicI64,
    max_store_bytes: AtomicI64,
    limits: Mutex<AccountLimits>,
    /// Further limits, by number of replicas.
    pub(crate) tiers: Mutex<Vec<(i32, AccountLimits)>>,
}

impl AccountUsage {
    pub(crate) fn new(limits: AccountLimits) -> Self {
        let usage = Self {
            is_enabled: AtomicBool::new(true),
            memory_bytes: AtomicI64::new(0),
            memory_growth_bytes: AtomicU64::new(0),
            unchecked_steps: AtomicU64::new(0),
            store_bytes: AtomicI64::new(0),
            max_memory_bytes: AtomicI64::new(-1),
            max_store_bytes: AtomicI64::new(-1),
            limits: Mutex::new(limits),
            tiers: Mutex::default(),
        };
        usage.set_limits(limits);
        usage
    }

    pub(crate) fn limits(&self) -> AccountLimits {
        *self.limits.lock()
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_limits(&self, limits: AccountLimits) {
        self.is_enabled.store(limits.enabled, Ordering::Relaxed);
        self.max_memory_bytes
            .store(limits.max_memory_bytes, Ordering::Relaxed);
        self.max_store_bytes
            .store(limits.max_store_bytes, Ordering::Relaxed);
        *self.limits.lock() = limits;
    }

    pub(crate) fn add(&self, storage: Storage, bytes: i64) {
        self.used_bytes(storage).fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts an increase of the memory streams. Returns the steps that it completes, if an eighth of the limit is in use.
    pub(crate) fn count_memory_growth(&self, bytes: u64) -> u64 {
        let Ok(limit) = u64::try_from(self.max_bytes(Storage::Memory)) else {
            return 0;
        };
        let step = (limit / MEMORY_GROWTH_STEPS).max(1);
        let before = self.memory_growth_bytes.fetch_add(bytes, Ordering::Relaxed);
        if self.bytes(Storage::Memory) > limit / 8 {
            (before % step + bytes) / step
        } else {
            0
        }
    }

    pub(crate) fn awaits_growth_check(&self) -> bool {
        self.unchecked_steps.load(Ordering::Relaxed) >= MAX_UNCHECKED_STEPS
    }

    pub(crate) fn bytes(&self, storage: Storage) -> u64 {
        self.used_bytes(storage).load(Ordering::Relaxed).max(0) as u64
    }

    /// The limit for this storage type; -1 means unlimited.
    pub(crate) fn max_bytes(&self, storage: Storage) -> i64 {
        match storage {
            Storage::Memory => &self.max_memory_bytes,
            Storage::File => &self.max_store_bytes,
        }
        .load(Ordering::Relaxed)
    }

    /// Whether storing `extra_bytes` more would exceed the account's limit for this storage type.
    pub(crate) fn would_exceed(&self, storage: Storage, extra_bytes: usize) -> bool {
        let limit = self.max_bytes(storage);
        limit >= 0
            && self
                .used_bytes(storage)
                .load(Ordering::Relaxed)
                .saturating_add(extra_bytes as i64)
                > limit
    }

    /// Whether the usage is above the limit by at most the `reserve`.
    pub(crate) fn has_reserve(&self, storage: Storage, reserve: Reserve) -> bool {
        let is_within = |limit| self.bytes(storage) <= limit + reserve.bytes_above(limit);
        u64::try_from(self.max_bytes(storage)).map_or(true, is_within)
    }

    fn used_bytes(&self, storage: Storage) -> &AtomicI64 {
        match storage {
            Storage::Memory => &self.memory_bytes,
            Storage::File => &self.store_bytes,
        }
    }
}
