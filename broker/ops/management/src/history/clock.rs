//! The history's clock, which divides time into five-second slots. Slots begin together on all nodes, and a wall clock step
//! does not renumber them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_streams::TrustedClock;

pub(super) const SLOT_MS: i64 = 5_000;
/// The number of time slots in an hour, which is how long the metrics history is kept.
pub(super) const HOUR: i64 = 3_600_000 / SLOT_MS;

pub(super) struct Clock {
    started: Instant,
    started_ms: i64,
    trusted: Arc<TrustedClock>,
}

#[derive(Clone, Copy)]
pub(super) struct Now {
    /// The wall time in milliseconds, shifted by whole slots to stay within half a slot of the monotonic clock.
    pub(super) ms: i64,
    /// The offset from `ms` to the wall clock time. It is always a whole number of five-second slots.
    pub(super) wall_offset_ms: i64,
}

impl Clock {
    pub(super) fn new(trusted: Arc<TrustedClock>) -> Self {
        Self {
            started: Instant::now(),
            started_ms: trusted.wall_ms() as i64,
            trusted,
        }
    }

    pub(super) fn now(&self) -> Now {
        let steady_ms = self.started_ms + self.started.elapsed().as_millis() as i64;
        Now::new(self.trusted.wall_ms() as i64, steady_ms)
    }

    pub(super) fn first_slot(&self) -> i64 {
        self.started_ms / SLOT_MS
    }
}

impl Now {
    fn new(wall_ms: i64, steady_ms: i64) -> Self {
        let wall_offset_ms = nearest_slots(wall_ms - steady_ms) * SLOT_MS;
        Self {
            ms: wall_ms - wall_offset_ms,
            wall_offset_ms,
        }
    }

    pub(super) fn slot(self) -> i64 {
        self.ms / SLOT_MS
    }

    pub(super) fn slot_at(self, earlier: Instant) -> i64 {
        (self.ms - earlier.elapsed().as_millis() as i64) / SLOT_MS
    }

    pub(super) fn until_start_of(self, slot: i64) -> Duration {
        Duration::from_millis((slot * SLOT_MS - self.ms).max(0) as u64)
    }

    /// The wall time at which a slot begins.
    pub(super) fn wall_ms(self, slot: i64) -> u64 {
        (slot * SLOT_MS + self.wall_offset_ms).max(0) as u64
    }
}

pub(super) fn nearest_slots(ms: i64) -> i64 {
    (ms + SLOT_MS / 2).div_euclid(SLOT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_the_clock_moves_times_but_not_slots() {
        let steady_ms = 1_000_002_000;
        let slot = Now::new(steady_ms, steady_ms).slot();
        for step_ms in [-86_400_000, -3_601_000, 900, 7_200_000] {
            let wall_ms = steady_ms + step_ms;
            let now = Now::new(wall_ms, steady_ms);
            assert_eq!(now.slot(), slot, "{step_ms}");
            assert_eq!(now.wall_ms(slot) as i64, wall_ms - wall_ms % SLOT_MS, "{step_ms}");
        }
    }
}
