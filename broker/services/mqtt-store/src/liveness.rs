//! Measures how long each process has written no heartbeat, on the monotonic clock.
//!
//! Only time during which this node has led the session stream and could write to it counts.

use std::collections::HashMap;
use std::time::{Duration, Instant};

#[derive(Default)]
pub(crate) struct Liveness {
    /// The estimated write time of each heartbeat seen at the last check, by stream sequence.
    written_at: HashMap<u64, Instant>,
    last_check: Option<Instant>,
}

impl Liveness {
    /// Returns each heartbeat's age on the monotonic clock, given its stream sequence and its age on the wall clock.
    pub(crate) fn ages(
        &mut self,
        heartbeats: impl Iterator<Item = (u64, Duration)>,
        now: Instant,
    ) -> Vec<Duration> {
        let last_check = self.last_check.replace(now).unwrap_or(now);
        let known = std::mem::take(&mut self.written_at);
        heartbeats
            .map(|(seq, age)| {
                // A new heartbeat was written since the last check, whatever the wall clock did meanwhile.
                let estimate = || now.checked_sub(age).map_or(last_check, |at| at.max(last_check));
                let written_at = known.get(&seq).copied().unwrap_or_else(estimate);
                self.written_at.insert(seq, written_at);
                now - written_at
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_step_neither_ages_a_heartbeat_nor_restarts_its_age() {
        const YEAR: u64 = 365 * 86_400;
        let start = Instant::now();
        let mut liveness = Liveness::default();
        let mut check = |at, heartbeats: [(u64, u64); 2]| {
            let heartbeats = heartbeats.map(|(seq, age)| (seq, Duration::from_secs(age)));
            let ages = liveness.ages(heartbeats.into_iter(), start + Duration::from_secs(at));
            ages.iter().map(Duration::as_secs).collect::<Vec<_>>()
        };
        assert_eq!(check(0, [(1, 100), (2, 3)]), [0, 0]);
        assert_eq!(check(5, [(1, 105), (3, 2)]), [5, 2]);
        assert_eq!(check(10, [(1, YEAR), (4, YEAR)]), [10, 5]);
        assert_eq!(check(15, [(1, 0), (4, 0)]), [15, 10]);
    }
}
