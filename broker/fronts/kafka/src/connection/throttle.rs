//! Quotas: a connection that exceeds one is not read for a while, and Produce and Fetch responses say for how long (KIP-219).

use std::time::Duration;

use mainstem_core::quota::Throttle;
use tokio::time::Instant;

/// Maximum time that a connection's first Produce waits because the quota was already exceeded. The wait keeps a client from
/// escaping its quota by reconnecting, and is shorter than clients' request timeouts.
pub(super) const MAX_INITIAL_PAUSE: Duration = Duration::from_secs(5);

/// The time until which a connection is not read, and the quotas that demand it.
#[derive(Default)]
pub(super) struct Pause(Option<(Instant, Throttle)>);

impl Pause {
    /// Makes the pause last at least `delay`. A delay below one millisecond carries over to a later pause.
    pub(super) fn extend(&mut self, throttle: &Throttle, delay: Duration) {
        if throttle_ms(delay) > 0 {
            let until = Instant::now() + Duration::from_millis(throttle_ms(delay) as u64);
            let until = self.end(throttle).map_or(until, |before| before.max(until));
            self.0 = Some((until, throttle.clone()));
        }
    }

    /// Returns when the pause ends, or `None` if it is over or the connection's quotas have changed since it began.
    pub(super) fn end(&mut self, current: &Throttle) -> Option<Instant> {
        self.0
            .take_if(|(until, throttle)| *throttle != *current || *until <= Instant::now());
        self.0.as_ref().map(|(until, _)| *until)
    }
}

/// The value of a response's `throttle_time_ms`.
pub(super) fn throttle_ms(delay: Duration) -> i32 {
    i32::try_from(delay.as_millis()).unwrap_or(i32::MAX)
}

/// Limits a Fetch response to one second's quota, so that the pause after it stays below the clients' request timeouts.
pub(super) fn max_fetch_bytes(throttle: &Throttle) -> i32 {
    let rate = throttle.lowest(|quota| quota.fetch_bytes_per_second);
    rate.and_then(|rate| rate.try_into().ok()).unwrap_or(i32::MAX)
}
