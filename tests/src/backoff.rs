//! Delays between polls. Tests share the cores with their brokers, so a long wait must not keep a core busy.

use std::time::{Duration, Instant};

const MAX_DELAY: Duration = Duration::from_millis(500);

/// A delay that grows to an eighth of the time waited so far.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    start: Instant,
    min_delay: Duration,
}

impl Backoff {
    #[must_use]
    pub fn start(min_delay: Duration) -> Self {
        Self {
            start: Instant::now(),
            min_delay,
        }
    }

    #[must_use]
    pub fn delay(self) -> Duration {
        (self.start.elapsed() / 8).min(MAX_DELAY).max(self.min_delay)
    }

    pub async fn sleep(self) {
        tokio::time::sleep(self.delay()).await;
    }
}
