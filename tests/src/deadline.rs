//! Timeouts for test steps that could otherwise wait forever. A timeout error names the caller's source line.

use std::panic::Location;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::server::WAIT_TIMEOUT;

/// Timeout for a polling loop. It exceeds `WAIT_TIMEOUT`, so that a wait inside the loop fails first, with a more specific error.
const LOOP_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(2);

/// Bounds a loop that polls, retries, or skips messages that may keep arriving, such as heartbeats.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    #[must_use]
    pub fn start() -> Self {
        Self(Instant::now() + LOOP_TIMEOUT)
    }

    /// # Errors
    /// The deadline has passed.
    #[track_caller]
    pub fn check(self) -> Result<()> {
        let location = Location::caller();
        ensure!(Instant::now() < self.0, "the loop at {location} timed out");
        Ok(())
    }
}

/// Awaits `future` for at most [`WAIT_TIMEOUT`].
///
/// # Errors
/// The wait times out.
#[track_caller]
pub fn in_time<T>(future: impl Future<Output = T>) -> impl Future<Output = Result<T>> {
    let location = Location::caller();
    async move {
        let result = tokio::time::timeout(WAIT_TIMEOUT, future).await;
        result.with_context(|| format!("the wait at {location} timed out"))
    }
}
