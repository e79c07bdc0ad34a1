//! The lease that allows a node to route by its copy of the topology. While routing, a node renews it with the stream's leader
//! every second, and stops routing if it expires. An idle node lets it expire.
//!
//! The leader records the leases that it grants, so a change knows how long an unreachable node may still route by the old
//! topology.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use mainstem_streams::Leadership;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

/// Lease duration, counted from when it was requested.
pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(5);
/// The time after which a granted lease has certainly expired. It adds a margin because a deposed leader may keep granting
/// leases for a second.
pub(crate) const MAX_LEASE_AGE: Duration = Duration::from_millis(6_500);

const NOT_GRANTED: u64 = 0;
const NEVER_EXPIRES: u64 = u64::MAX;

/// This node's lease.
pub(crate) struct Lease {
    epoch: Instant,
    /// Expiry in milliseconds since `epoch`.
    until_ms: AtomicU64,
    /// Set if the lease was used since the last renewal.
    needs_renewal: AtomicBool,
    renewal_requested: watch::Sender<()>,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            epoch: Instant::now(),
            until_ms: AtomicU64::new(NOT_GRANTED),
            needs_renewal: AtomicBool::new(false),
            renewal_requested: watch::Sender::new(()),
        }
    }
}

impl Lease {
    /// Whether the lease is currently valid. Also requests a renewal.
    pub(crate) fn is_valid(&self) -> bool {
        self.is_valid_for(Duration::ZERO)
    }

    /// Whether the lease remains valid for at least `margin`. Also requests a renewal.
    pub(crate) fn is_valid_for(&self, margin: Duration) -> bool {
        let until_ms = self.until_ms.load(Ordering::Acquire);
        if until_ms == NEVER_EXPIRES {
            return true;
        }
        self.request_renewal();
        (self.epoch.elapsed() + margin).as_millis() < u128::from(until_ms)
    }

    /// Whether the lease was granted since the last full reload.
    pub(crate) fn was_granted(&self) -> bool {
        self.until_ms.load(Ordering::Acquire) != NOT_GRANTED
    }

    pub(crate) fn request_renewal(&self) {
        if !self.needs_renewal.load(Ordering::Relaxed) && !self.needs_renewal.swap(true, Ordering::AcqRel) {
            self.renewal_requested.send_replace(());
        }
    }

    /// Clears a pending renewal request and returns `None`. If none is pending, returns a receiver that signals the next one.
    pub(crate) fn take_renewal_request(&self) -> Option<watch::Receiver<()>> {
        let receiver = self.renewal_requested.subscribe();
        (!self.needs_renewal.swap(false, Ordering::AcqRel)).then_some(receiver)
    }

    /// Extends the lease from the time of its request. The caller has applied all rows that the leader had then.
    pub(crate) fn extend(&self, requested_at: Instant) {
        let until = requested_at + LEASE_DURATION - self.epoch;
        self.until_ms.store(until.as_millis() as u64, Ordering::Release);
    }

    /// Makes the lease permanent, for a standalone node.
    pub(crate) fn extend_forever(&self) {
        self.until_ms.store(NEVER_EXPIRES, Ordering::Release);
    }

    pub(crate) fn revoke(&self) {
        self.until_ms.store(NOT_GRANTED, Ordering::Release);
    }
}

/// The leases that this node granted as a stream's leader, by account.
#[derive(Default)]
pub(crate) struct GrantedLeases(Mutex<HashMap<Box<str>, StreamLeases>>);

struct StreamLeases {
    leadership: Leadership,
    /// Time of the first request in this leadership term. Leases from earlier leaders are unknown, so they are assumed to have
    /// been granted at this time.
    since: Instant,
    nodes: HashMap<u64, Instant>,
}

impl GrantedLeases {
    fn all(&self) -> MutexGuard<'_, HashMap<Box<str>, StreamLeases>> {
        self.0.lock()
    }

    pub(crate) fn record(&self, account: &str, lead: Leadership, node: u64) {
        let mut all = self.all();
        stream_leases(&mut all, account, lead)
            .nodes
            .insert(node, Instant::now());
    }

    /// The remaining time of a node's lease.
    pub(crate) fn remaining(&self, account: &str, lead: Leadership, node: u64) -> Duration {
        let mut all = self.all();
        let leases = stream_leases(&mut all, account, lead);
        let last = leases.nodes.get(&node).unwrap_or(&leases.since);
        MAX_LEASE_AGE.saturating_sub(last.elapsed())
    }
}

fn stream_leases<'a>(
    all: &'a mut HashMap<Box<str>, StreamLeases>,
    account: &str,
    lead: Leadership,
) -> &'a mut StreamLeases {
    let new = || StreamLeases {
        leadership: lead,
        since: Instant::now(),
        nodes: HashMap::default(),
    };
    let known = all.entry(account.into()).or_insert_with(new);
    if known.leadership != lead {
        *known = new();
    }
    known
}
