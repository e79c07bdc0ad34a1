//! How long a node may route by what it knows: it asks whoever leads the stream, every second while it routes, and
//! without an answer it stops in time. An idle node lets its lease expire.
//! The leader remembers whom it answered. So who changes something knows how long a node that can not be reached may route by what was
//! there before.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use mainstem_streams::Lead;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;

/// What an answer is good for, from the question on.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
/// After this nobody routes by an older answer: a leader that others have replaced may not know that for a second.
pub(crate) const ENDED: Duration = Duration::from_millis(6_500);

const NEVER: u64 = 0;
const FOR_EVER: u64 = u64::MAX;

/// What this node may do itself.
pub(crate) struct Lease {
    began: Instant,
    /// Milliseconds since then.
    until_ms: AtomicU64,
    /// Set if it was used since the last renewal.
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
    /// Also has the lease renewed.
    pub(crate) fn is_valid(&self) -> bool {
        self.lasts(Duration::ZERO)
    }

    /// Whether it remains valid for `margin`. Also has it renewed.
    pub(crate) fn lasts(&self, margin: Duration) -> bool {
        let until_ms = self.until_ms.load(Ordering::Acquire);
        if until_ms == FOR_EVER {
            return true;
        }
        self.want();
        (self.began.elapsed() + margin).as_millis() < u128::from(until_ms)
    }

    /// Whether it was granted since the rows were last reloaded.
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

    /// The leader was asked at this time, and all that it knew then is known here.
    pub(crate) fn extend(&self, asked: Instant) {
        let until = asked + LEASE - self.began;
        self.until_ms.store(until.as_millis() as u64, Ordering::Release);
    }

    /// There are no other nodes.
    pub(crate) fn extend_for_ever(&self) {
        self.until_ms.store(FOR_EVER, Ordering::Release);
    }

    pub(crate) fn end(&self) {
        self.until_ms.store(NEVER, Ordering::Release);
    }
}

/// Whom this node answered as the leader of streams, by their accounts.
#[derive(Default)]
pub(crate) struct Granted(Mutex<HashMap<Box<str>, OfStream>>);

struct OfStream {
    lead: Lead,
    /// When it was first asked in this time. Nobody here knows whom others answered before.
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

    /// How long a node may still route without having asked again.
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
