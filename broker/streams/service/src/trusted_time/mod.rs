//! The wall time that this process trusts. Every timestamp and deadline that decides a duration comes from [`now_ns`].
//!
//! It is the system clock for as long as that keeps pace with the monotonic clock. After a step it continues on the monotonic
//! clock, until `selector` accepts another time. Like the system clock, it belongs to the process. Without a running `watch` it is
//! the system clock.

mod selector;
mod watch;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Instant, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::selector::STEP_NS;
pub(crate) use self::selector::{MAX_SKEW_NS, PERSIST_NS};

/// A node that starts this long after its store's last entry treats its clock as unconfirmed.
const SUSPECT_GAP_NS: u64 = 24 * 3600 * 1_000_000_000;

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
static IS_WATCHED: AtomicBool = AtomicBool::new(false);
/// The trusted time minus the monotonic time.
static OFFSET_NS: AtomicI64 = AtomicI64::new(0);
/// The trusted time at which the system clock was first seen to differ from it; 0 while they agree.
static STEP_DETECTED_NS: AtomicU64 = AtomicU64::new(0);
static STEP_DETECTED: Notify = Notify::const_new();
/// The time at which the node started; 0 once its clock is confirmed.
static STARTED_NS: AtomicU64 = AtomicU64::new(0);
/// The time of the store's last entry from before the start; 0 if none is known.
static STORED_NS: AtomicU64 = AtomicU64::new(0);
static CHANGES: AtomicU64 = AtomicU64::new(0);
static LAST_CHANGE: Mutex<Change> = Mutex::new(Change {
    to_ns: 0,
    late_ns: None,
});
static CORRECTIONS: AtomicU64 = AtomicU64::new(0);
static STEPS: AtomicU64 = AtomicU64::new(0);
static PEER_SKEW_NS: AtomicI64 = AtomicI64::new(0);

/// The start of the node, a jump of the trusted time, or the confirmation of the clock after a start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) to_ns: u64,
    /// After a jump forward, the half-open range of the timestamps that were issued while the new time was unconfirmed.
    pub(crate) late_ns: Option<(u64, u64)>,
}

/// A forward step of the system clock that the trusted time has not followed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForwardStep {
    /// The trusted time at which the step was detected.
    pub(crate) since_ns: u64,
    /// The system clock minus the trusted time.
    pub(crate) step_ns: u64,
}

/// The state of this node's clock, for monitoring.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    /// The system clock minus the trusted time.
    pub skew_ns: i64,
    /// The trusted time of the peer that differs most, minus this node's.
    pub peer_skew_ns: i64,
    /// Steps of the system clock that were seen, accepted or not.
    pub steps: u64,
}

impl Status {
    /// Whether a clock is further off than nodes tolerate.
    pub fn is_skewed(&self) -> bool {
        self.skew_ns.unsigned_abs().max(self.peer_skew_ns.unsigned_abs()) > MAX_SKEW_NS
    }
}

/// Nanoseconds since the Unix epoch.
pub fn now_ns() -> u64 {
    let system_ns = system_ns();
    if !IS_WATCHED.load(Ordering::Acquire) {
        return system_ns;
    }
    let trusted_ns = steady_ns().saturating_add_signed(OFFSET_NS.load(Ordering::Acquire));
    if system_ns.abs_diff(trusted_ns) <= STEP_NS {
        return system_ns;
    }
    // Readers notice a step, so that an idle node needs no timer.
    if STEP_DETECTED_NS.load(Ordering::Relaxed) == 0 {
        STEP_DETECTED_NS.store(trusted_ns, Ordering::Relaxed);
        STEP_DETECTED.notify_one();
    }
    trusted_ns
}

/// Milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    now_ns() / 1_000_000
}

/// The time to compare with a deadline that removes data. It is `now_ns`, except just after a start that is long after the
/// store's last entry: the clock may be wrong, so for deadlines from before the start the store's time continues.
pub fn for_deadline(now_ns: u64, deadline_ns: u64) -> u64 {
    let started_ns = STARTED_NS.load(Ordering::Relaxed);
    if deadline_ns >= started_ns {
        return now_ns;
    }
    now_ns.saturating_sub(suspect_gap_ns(started_ns))
}

/// Whether a deadline that removes data has passed. See [`for_deadline`].
pub fn has_passed_ms(deadline_ms: u64) -> bool {
    let deadline_ns = deadline_ms.saturating_mul(1_000_000);
    for_deadline(now_ns(), deadline_ns) >= deadline_ns
}

/// Changes when the trusted time jumps or this node corrects stored timestamps, which outdates cached deadlines.
pub fn generation() -> u64 {
    change_count() + CORRECTIONS.load(Ordering::Relaxed)
}

pub fn status() -> Status {
    let trusted_ns = now_ns();
    let skew_ns = system_ns().wrapping_sub(trusted_ns) as i64;
    Status {
        skew_ns: if skew_ns.unsigned_abs() > STEP_NS {
            skew_ns
        } else {
            0
        },
        peer_skew_ns: PEER_SKEW_NS.load(Ordering::Relaxed),
        steps: STEPS.load(Ordering::Relaxed),
    }
}

/// Returns the forward step of the system clock that awaits confirmation, if there is one.
pub(crate) fn unconfirmed_step() -> Option<ForwardStep> {
    let since_ns = Some(STEP_DETECTED_NS.load(Ordering::Relaxed)).filter(|ns| *ns > 0)?;
    let step_ns = system_ns().saturating_sub(now_ns());
    (step_ns > crate::machine::MAX_LEAD_NS).then_some(ForwardStep { since_ns, step_ns })
}

pub(crate) fn change_count() -> u64 {
    CHANGES.load(Ordering::Acquire)
}

pub(crate) fn last_change() -> Change {
    *LAST_CHANGE.lock()
}

pub(crate) fn record_correction() {
    CORRECTIONS.fetch_add(1, Ordering::Relaxed);
}

/// Records the time of a group's last entry.
pub(crate) fn record_stored(last_ns: u64) {
    if last_ns < STARTED_NS.load(Ordering::Relaxed) {
        STORED_NS.fetch_max(last_ns, Ordering::Relaxed);
    }
}

/// The time from the store's last entry to the start, if that is long enough to make the clock suspect; otherwise 0.
fn suspect_gap_ns(started_ns: u64) -> u64 {
    let stored_ns = STORED_NS.load(Ordering::Relaxed);
    let gap_ns = started_ns.saturating_sub(stored_ns);
    if stored_ns > 0 && gap_ns > SUSPECT_GAP_NS {
        gap_ns
    } else {
        0
    }
}

fn system_ns() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_nanos() as u64)
}

fn steady_ns() -> u64 {
    ORIGIN.elapsed().as_nanos() as u64
}
