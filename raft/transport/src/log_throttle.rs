//! Rate limiting for log messages about persistent failures.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Failures shorter than this are not logged, because nodes do not all start at the same time.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// A failure that has not recurred for this long is considered resolved.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Initial and maximum interval before a message is repeated.
const REPEAT_INTERVAL: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(600));
/// Maximum distinct messages tracked.
const MAX_TRACKED: usize = 256;

/// Tracks repeated log messages by their text.
#[derive(Debug, Default)]
pub struct LogThrottle(BTreeMap<String, Occurrence>);

#[derive(Debug)]
struct Occurrence {
    last_seen: Instant,
    /// The earliest time at which to log the message.
    next_log_at: Instant,
    interval: Duration,
}

impl LogThrottle {
    /// Records an occurrence of `line`, and returns whether to log it now.
    pub fn should_log(&mut self, line: &str, now: Instant) -> bool {
        self.should_log_after(GRACE_PERIOD, line, now)
    }

    /// Like [`should_log`](Self::should_log), for a failure that matters even if it occurs only once.
    pub fn should_log_at_once(&mut self, line: &str, now: Instant) -> bool {
        self.should_log_after(Duration::ZERO, line, now)
    }

    fn should_log_after(&mut self, grace_period: Duration, line: &str, now: Instant) -> bool {
        self.0
            .retain(|_, line| now.duration_since(line.last_seen) < FORGET_AFTER);
        if self.0.len() >= MAX_TRACKED && !self.0.contains_key(line) {
            return false;
        }
        let line = self.0.entry(line.to_owned()).or_insert(Occurrence {
            last_seen: now,
            next_log_at: now + grace_period,
            interval: REPEAT_INTERVAL.0,
        });
        line.last_seen = now;
        let is_due = now >= line.next_log_at;
        if is_due {
            line.next_log_at = now + line.interval;
            line.interval = (line.interval * 2).min(REPEAT_INTERVAL.1);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a failure four times per second for `duration_s`, and returns the seconds in which it is logged.
    fn logged_seconds(throttle: &mut LogThrottle, start: Instant, duration_s: u64) -> Vec<u64> {
        let quarters = (0..duration_s * 4).filter(|quarter| {
            let now = start + Duration::from_millis(quarter * 250);
            throttle.should_log("n1: refused", now)
        });
        quarters.map(|quarter| quarter / 4).collect()
    }

    #[test]
    fn persistent_failure_is_logged_with_backoff() {
        let mut throttle = LogThrottle::default();
        let start = Instant::now();
        assert_eq!(logged_seconds(&mut throttle, start, 300), [1, 31, 91, 211]);
        // The failure was resolved and then recurs.
        let later = start + Duration::from_secs(400);
        assert_eq!(logged_seconds(&mut throttle, later, 20), [1]);
        assert!(!throttle.should_log("n1: timed out", later + Duration::from_secs(20)));
    }

    #[test]
    fn tracked_messages_are_bounded() {
        let mut throttle = LogThrottle::default();
        let start = Instant::now();
        for node in 0..2 * MAX_TRACKED {
            throttle.should_log(&format!("n{node}"), start);
        }
        assert_eq!(throttle.0.len(), MAX_TRACKED);
        throttle.should_log("new", start + FORGET_AFTER);
        assert_eq!(throttle.0.len(), 1);
    }
}
