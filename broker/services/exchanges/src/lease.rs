//! The lease that allows a node to route by its copy of the topology. While routing, a node renews it with the stream's leader
//! every second, and stops routing if it expires. An idle node lets it expire.
//!
//! The leader records the leases that it grants, so a change knows how long an unreachable node may still route by the old
//! topology.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use mainstem_streams::Lead;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

/// Lease duration, counted from when it was requested.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
/// The time after which a granted lease has certainly expired. It adds a margin because a deposed leader may keep granting
/// leases for a second.
pub(crate) const ENDED: Duration = Duration::from_millis(6_500);

const NEVER: u64 = 0;
const FOR_EVER: u64 = u64::MAX;

/// This node's lease.
pub(crate) struct Lease {
    began: Instant,
    /// Expiry in milliseconds since `epoch`.
    until_ms: AtomicU64,
    /// Set if the lease was used since the last renewal.
    is_wanted: AtomicBool,
    wanted: watch::Sender<()>,
}

impl Default for Lease {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            until_ms: AtomicU64::new(NEVER),
            is_wanted: AtomicBool::new(false),
            wanted: watch::Sender::new(()),
        }
    }
}

impl Lease {
    /// Also requests a renewal.
    pub(crate) fn is_valid(&self) -> bool {
        self.lasts(Duration::ZERO)
    }

    /// Whether the lease remains valid for at least `margin`. Also requests a renewal.
    pub(crate) fn lasts(&self, margin: Duration) -> bool {
        let until_ms = self.until_ms.load(Ordering::Acquire);
        if until_ms == FOR_EVER {
            return true;
        }
        self.want();
        (self.began.elapsed() + margin).as_millis() < u128::from(until_ms)
    }

    /// Whether the lease was granted since the last full reload.
    pub(crate) fn was_granted(&self) -> bool {
        self.until_ms.load(Ordering::Acquire) != NEVER
    }

    pub(crate) fn want(&self) {
        if !self.is_wanted.load(Ordering::Relaxed) && !self.is_wanted.swap(true, Ordering::AcqRel) {
            self.wanted.send_replace(());
        }
    }

    /// Takes the demand for a renewal. If there is none, returns a receiver that signals the next.
    pub(crate) fn take_demand(&self) -> Option<watch::Receiver<()>> {
        let wanted = self.wanted.subscribe();
        (!self.is_wanted.swap(false, Ordering::AcqRel)).then_some(wanted)
    }

    /// Extends the lease from the time of its request. The caller has applied all rows that the leader had then.
    pub(crate) fn extend(&self, asked: Instant) {
        let until = asked + LEASE - self.began;
        self.until_ms.store(until.as_millis() as u64, Ordering::Release);
    }

    /// Makes the lease permanent, for a standalone node.
    pub(crate) fn extend_for_ever(&self) {
        self.until_ms.store(FOR_EVER, Ordering::Release);
    }

    pub(crate) fn end(&self) {
        self.until_ms.store(NEVER, Ordering::Release);
    }
}

/// The leases that this node granted as a stream's leader, by account.
#[derive(Default)]
pub(crate) struct Granted(Mutex<HashMap<Box<str>, OfStream>>);

struct OfStream {
    lead: Lead,
    /// The first request in this leadership term. Leases from earlier leaders are unknown, so they are assumed to date from
    /// then.
    since: Instant,
    nodes: HashMap<u64, Instant>,
}

impl Granted {
    fn all(&self) -> MutexGuard<'_, HashMap<Box<str>, OfStream>> {
        self.0.lock()
    }

    pub(crate) fn note(&self, account: &str, lead: Lead, node: u64) {
        let mut all = self.all();
        of_stream(&mut all, account, lead)
            .nodes
            .insert(node, Instant::now());
    }

    /// The remaining time of a node's lease.
    pub(crate) fn left(&self, account: &str, lead: Lead, node: u64) -> Duration {
        let mut all = self.all();
        let of_stream = of_stream(&mut all, account, lead);
        let last = of_stream.nodes.get(&node).unwrap_or(&of_stream.since);
        ENDED.saturating_sub(last.elapsed())
    }
}

fn of_stream<'a>(all: &'a mut HashMap<Box<str>, OfStream>, account: &str, lead: Lead) -> &'a mut OfStream {
    let new = || OfStream {
        lead,
        since: Instant::now(),
        nodes: HashMap::default(),
    };
    let known = all.entry(account.into()).or_insert_with(new);
    if known.lead != lead {
        *known = new();
    }
    known
}
