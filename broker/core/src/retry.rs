//! Exponential backoff for retries, and rate limiting for the log messages of recurring failures.

use std::time::Duration;

use tokio::time::Instant;

/// A retry delay that doubles with each attempt, up to a maximum.
#[derive(Debug)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    retries: u32,
}

impl Backoff {
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self {
            initial,
            max,
            retries: 0,
        }
    }

    /// The delay that follows `retries` earlier delays, for callers that count their own attempts.
    pub fn delay_after(&self, retries: u32) -> Duration {
        self.initial
            .saturating_mul(2_u32.saturating_pow(retries))
            .min(self.max)
    }

    /// Returns the next delay, and doubles the one after it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay_after(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Sleeps for the next delay.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Whether the next delay is the maximum, which indicates a persistent failure.
    pub fn is_at_max(&self) -> bool {
        self.delay_after(self.retries) == self.max
    }

    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

/// Returns a random duration between half and all of `delay`, so that clients that failed together do not retry together.
pub fn jitter(delay: Duration) -> Duration {
    delay.mul_f64(rand::random_range(0.5..=1.0))
}

/// Limits how often a recurring message is logged.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogThrottle {
    logged_at: Option<Instant>,
}

impl LogThrottle {
    /// Returns true on the first call, and then at most once per `interval`.
    pub fn should_log(&mut self, interval: Duration) -> bool {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            self.logged_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn backoff_doubles_up_to_its_maximum_until_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        for seconds in [1, 2, 4, 5, 5] {
            assert_eq!(backoff.is_at_max(), seconds == 5);
            assert_eq!(backoff.next_delay().as_secs(), seconds);
        }
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND);
        assert_eq!(backoff.delay_after(u32::MAX), 5 * SECOND);
    }

    #[test]
    fn jitter_varies_between_half_and_all_of_the_delay() {
        let delays: Vec<_> = (0..1000).map(|_| jitter(SECOND)).collect();
        assert!(delays.iter().all(|delay| (SECOND / 2..=SECOND).contains(delay)));
        assert!(delays.iter().any(|delay| *delay != delays[0]));
    }

    #[test]
    fn suppressed_messages_do_not_postpone_the_next_one() {
        let interval = 60 * SECOND;
        let mut throttle = LogThrottle::default();
        assert!(throttle.should_log(interval));
        let first = throttle.logged_at;
        assert!(!throttle.should_log(interval));
        assert_eq!(throttle.logged_at, first);
        throttle.logged_at = first.map(|at| at - interval);
        assert!(throttle.should_log(interval));
        assert!(!throttle.should_log(interval));
    }
}
