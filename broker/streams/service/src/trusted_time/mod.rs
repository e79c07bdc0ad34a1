//! The wall time that a node trusts. Every timestamp and deadline that decides a duration comes from [`TrustedClock::wall_ns`].
//!
//! The trusted time follows the system clock while that clock keeps pace with the monotonic clock. After a step of the system
//! clock, the trusted time continues on the monotonic clock until `selector` accepts another time.

mod selector;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::selector::STEP_NS;
pub(crate) use self::selector::{MAX_SKEW_NS, PERSIST_NS};
use crate::clock::{Clock, Sleep, SystemClock};
use crate::instants::{SteadyTime, WallTime};

/// A node that starts this long after its store's last entry treats its clock as unconfirmed.
const SUSPECT_GAP_NS: u64 = 24 * 3600 * 1_000_000_000;

/// One node's trusted time, derived from a raw [`Clock`] and shared by all of the node's services.
///
/// The trusted time equals the raw wall time unless a running stream service [watches](crate::Options::watches_clock) this clock.
pub struct TrustedClock {
    /// The node's system clock and monotonic clock.
    source: Arc<dyn Clock>,
    is_watched: AtomicBool,
    /// The trusted time minus the monotonic time.
    offset_ns: AtomicI64,
    /// The trusted time at which a step of the system clock was detected; 0 while the system clock agrees with the trusted time.
    step_detected_ns: AtomicU64,
    /// Wakes the clock watch when a reader detects a step.
    step_detected: Notify,
    /// The time at which the node started; 0 once its clock is confirmed.
    started_ns: AtomicU64,
    /// The time of the store's last entry from before the start; 0 if none is known.
    stored_ns: AtomicU64,
    /// The number of [`Change`]s so far.
    changes: AtomicU64,
    last_change: Mutex<Change>,
    /// The number of times that this node has corrected stored timestamps.
    corrections: AtomicU64,
    /// See [`ClockStatus::steps`].
    steps: AtomicU64,
    /// See [`ClockStatus::peer_skew_ns`].
    peer_skew_ns: AtomicI64,
}

/// The start of the node, a jump of the trusted time, or the confirmation of the clock after a start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Change {
    /// The trusted time just after the change.
    pub(crate) to_ns: u64,
    /// The timestamps to correct, if the change is a jump forward.
    pub(crate) late: Option<LateRange>,
}

/// The half-open range of the timestamps that were issued while a jump forward was unconfirmed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateRange {
    pub(crate) first_ns: u64,
    pub(crate) end_ns: u64,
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
pub struct ClockStatus {
    /// The system clock minus the trusted time.
    pub skew_ns: i64,
    /// The trusted time of the peer that differs most, minus this node's.
    pub peer_skew_ns: i64,
    /// Steps of the system clock that were seen, accepted or not.
    pub steps: u64,
}

impl ClockStatus {
    /// Whether the system clock or a peer's time differs from the trusted time by more than nodes tolerate.
    pub fn is_skewed(&self) -> bool {
        self.skew_ns.unsigned_abs().max(self.peer_skew_ns.unsigned_abs()) > MAX_SKEW_NS
    }
}

impl TrustedClock {
    pub fn new(source: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            source,
            is_watched: AtomicBool::new(false),
            offset_ns: AtomicI64::new(0),
            step_detected_ns: AtomicU64::new(0),
            step_detected: Notify::new(),
            started_ns: AtomicU64::new(0),
            stored_ns: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            last_change: Mutex::default(),
            corrections: AtomicU64::new(0),
            steps: AtomicU64::new(0),
            peer_skew_ns: AtomicI64::new(0),
        })
    }

    /// Creates a trusted clock whose source is a [`SystemClock`].
    pub fn system() -> Arc<Self> {
        Self::new(Arc::new(SystemClock::new()))
    }

    /// The trusted time, in nanoseconds since the Unix epoch.
    pub fn wall_ns(&self) -> u64 {
        let system_ns = self.source.wall_ns();
        if !self.is_watched.load(Ordering::Acquire) {
            return system_ns;
        }
        let trusted_ns = self
            .steady_ns()
            .saturating_add_signed(self.offset_ns.load(Ordering::Acquire));
        if system_ns.abs_diff(trusted_ns) <= STEP_NS {
            return system_ns;
        }
        // Readers notice a step, so that an idle node needs no timer.
        if self.step_detected_ns.load(Ordering::Relaxed) == 0 {
            self.step_detected_ns.store(trusted_ns, Ordering::Relaxed);
            self.step_detected.notify_one();
        }
        trusted_ns
    }

    /// The trusted time, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        self.wall_ns() / 1_000_000
    }

    /// The trusted time.
    pub(crate) fn wall(&self) -> WallTime {
        WallTime::from_ns(self.wall_ns())
    }

    pub(crate) fn steady(&self) -> SteadyTime {
        SteadyTime::from_ns(self.steady_ns())
    }

    fn steady_ns(&self) -> u64 {
        self.source.steady_ns()
    }

    pub(crate) fn sleep_until(&self, time: SteadyTime) -> Sleep {
        self.source.sleep_until(time.as_ns())
    }

    pub(crate) fn precise_sleep_until(&self, time: SteadyTime) -> Sleep {
        self.source.precise_sleep_until(time.as_ns())
    }

    /// Returns the time to compare with a deadline that removes data, which is normally `now_ns`.
    ///
    /// A node that starts long after its store's last entry may have a wrong clock. Until the clock is confirmed, deadlines from
    /// before the start are compared with a time that continues from that entry.
    pub fn for_deadline(&self, now_ns: u64, deadline_ns: u64) -> u64 {
        let started_ns = self.started_ns.load(Ordering::Relaxed);
        if deadline_ns >= started_ns {
            return now_ns;
        }
        now_ns.saturating_sub(self.suspect_gap_ns(started_ns))
    }

    /// Whether a deadline that removes data has passed. See [`Self::for_deadline`].
    pub fn has_passed_ms(&self, deadline_ms: u64) -> bool {
        let deadline_ns = deadline_ms.saturating_mul(1_000_000);
        self.for_deadline(self.wall_ns(), deadline_ns) >= deadline_ns
    }

    /// A counter that grows when the trusted time jumps or this node corrects stored timestamps. Both outdate cached deadlines.
    pub fn generation(&self) -> u64 {
        self.change_count() + self.corrections.load(Ordering::Relaxed)
    }

    pub fn status(&self) -> ClockStatus {
        let trusted_ns = self.wall_ns();
        let skew_ns = self.source.wall_ns().wrapping_sub(trusted_ns) as i64;
        ClockStatus {
            skew_ns: if skew_ns.unsigned_abs() > STEP_NS {
                skew_ns
            } else {
                0
            },
            peer_skew_ns: self.peer_skew_ns.load(Ordering::Relaxed),
            steps: self.steps.load(Ordering::Relaxed),
        }
    }

    /// Returns the forward step of the system clock that awaits confirmation, if there is one.
    pub(crate) fn unconfirmed_step(&self) -> Option<ForwardStep> {
        let since_ns = self.step_detected_ns.load(Ordering::Relaxed);
        if since_ns == 0 {
            return None;
        }
        let step_ns = self.source.wall_ns().saturating_sub(self.wall_ns());
        (step_ns > crate::machine::MAX_LEAD_NS).then_some(ForwardStep { since_ns, step_ns })
    }

    pub(crate) fn change_count(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(crate) fn last_change(&self) -> Change {
        *self.last_change.lock()
    }

    pub(crate) fn record_correction(&self) {
        self.corrections.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the time of a group's last entry.
    pub(crate) fn record_stored(&self, last_ns: u64) {
        if last_ns < self.started_ns.load(Ordering::Relaxed) {
            self.stored_ns.fetch_max(last_ns, Ordering::Relaxed);
        }
    }

    /// The time from the store's last entry to the start, if that gap is long enough to make the clock suspect; otherwise 0.
    fn suspect_gap_ns(&self, started_ns: u64) -> u64 {
        let stored_ns = self.stored_ns.load(Ordering::Relaxed);
        let gap_ns = started_ns.saturating_sub(stored_ns);
        if stored_ns > 0 && gap_ns > SUSPECT_GAP_NS {
            gap_ns
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::watch::Watch;
    use super::*;
    use crate::timed::SECOND_NS;

    const START_NS: u64 = 1_700_000_000 * SECOND_NS;
    const HOUR_NS: u64 = 3600 * SECOND_NS;

    /// A clock whose monotonic time stands still, so that every change of its wall time is a step.
    struct SteppedClock(AtomicU64);

    impl Clock for SteppedClock {
        fn wall_ns(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn steady_ns(&self) -> u64 {
            0
        }

        fn sleep_until(&self, _: u64) -> Sleep {
            Box::pin(std::future::pending())
        }

        fn precise_sleep_until(&self, steady_ns: u64) -> Sleep {
            self.sleep_until(steady_ns)
        }
    }

    #[test]
    fn two_clocks_are_independent() {
        let source = Arc::new(SteppedClock(START_NS.into()));
        let stepped = TrustedClock::new(Arc::<SteppedClock>::clone(&source));
        let other_ns = START_NS + 5 * HOUR_NS;
        let other = TrustedClock::new(Arc::new(SteppedClock(other_ns.into())));
        let watch = Watch::start(&stepped);
        let other_watch = Watch::start(&other);

        source.0.fetch_add(HOUR_NS, Ordering::Relaxed);
        assert_eq!(stepped.wall_ns(), START_NS);
        assert_eq!(stepped.unconfirmed_step().map(|step| step.step_ns), Some(HOUR_NS));
        assert!(stepped.status().is_skewed());
        assert_eq!(other.wall_ns(), other_ns);
        assert!(other.unconfirmed_step().is_none());
        assert!(!other.status().is_skewed());

        // An old store holds back the deadlines of its own node only.
        stepped.record_stored(START_NS - 2 * SUSPECT_GAP_NS);
        let deadline_ms = (START_NS - HOUR_NS) / 1_000_000;
        assert!(!stepped.has_passed_ms(deadline_ms));
        assert!(other.has_passed_ms(deadline_ms));

        stepped.record_correction();
        assert_eq!(stepped.generation(), other.generation() + 1);

        // A clock returns to its raw wall time only when its own watch ends.
        drop(other_watch);
        assert_eq!(stepped.wall_ns(), START_NS);
        drop(watch);
        assert_eq!(stepped.wall_ns(), START_NS + HOUR_NS);
    }
}
