//! Rate limiting for log messages about persistent failures.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// Failures shorter than this are not logged, because nodes do not all start at the same time.
const GRACE: Duration = Duration::from_secs(1);
/// A failure that has not recurred for this long is considered resolved.
const REST: Duration = Duration::from_secs(10);
/// Initial and maximum interval before a message is repeated.
const AGAIN: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(600));
/// Maximum distinct messages tracked.
const MOST: usize = 256;

/// Tracks repeated log messages by their text.
#[derive(Debug, Default)]
pub struct Said(BTreeMap<String, Line>);

#[derive(Debug)]
struct Line {
    last: Instant,
    /// The earliest time at which to log the message.
    next: Instant,
    pause: Duration,
}

impl Said {
    /// Records an occurrence of `line`, and returns whether to log it now.
    pub fn is_due(&mut self, line: &str, now: Instant) -> bool {
        self.0.retain(|_, line| now.duration_since(line.last) < REST);
        if self.0.len() >= MOST && !self.0.contains_key(line) {
            return false;
        }
        let line = self.0.entry(line.to_owned()).or_insert(Line {
            last: now,
            next: now + GRACE,
            pause: AGAIN.0,
        });
        line.last = now;
        let is_due = now >= line.next;
        if is_due {
            line.next = now + line.pause;
            line.pause = (line.pause * 2).min(AGAIN.1);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports a failure four times per second for `duration_s`, and returns the seconds in which it is logged.
    fn seconds(said: &mut Said, start: Instant, of: u64) -> Vec<u64> {
        let quarters = (0..of * 4).filter(|quarter| {
            let now = start + Duration::from_millis(quarter * 250);
            said.is_due("n1: refused", now)
        });
        quarters.map(|quarter| quarter / 4).collect()
    }

    #[test]
    fn what_goes_on_is_said_now_and_then() {
        let (mut said, start) = (Said::default(), Instant::now());
        assert_eq!(seconds(&mut said, start, 300), [1, 31, 91, 211]);
        // The failure was resolved and then recurs.
        let later = start + Duration::from_secs(400);
        assert_eq!(seconds(&mut said, later, 20), [1]);
        assert!(!said.is_due("n1: timed out", later + Duration::from_secs(20)));
    }

    #[test]
    fn no_more_is_known_than_has_room() {
        let (mut said, start) = (Said::default(), Instant::now());
        for node in 0..2 * MOST {
            said.is_due(&format!("n{node}"), start);
        }
        assert_eq!(said.0.len(), MOST);
        said.is_due("new", start + REST);
        assert_eq!(said.0.len(), 1);
    }
}
