//! Quotas: a connection that exceeds one is not read for a while, and Produce and Fetch responses say for how long (KIP-219).

use std::time::Duration;

use mainstem_core::quota::{Pacer, Resource, Throttle};
use tokio::time::{Instant, sleep_until};

use super::Connection;
use crate::error::CloseReason;

/// Maximum time that a connection's first Produce or Fetch waits for its user's debt. It is below clients' default request
/// timeouts, so that a Produce is not stored after its client has given up on it.
const MAX_INITIAL_PAUSE: Duration = Duration::from_secs(10);

impl Connection {
    /// The connection's pacer, under its principal's current quotas.
    pub(super) fn pacer(&mut self) -> &mut Pacer {
        if let Some(principal) = self.login.principal() {
            self.pacer.follow(principal.throttle());
        }
        &mut self.pacer
    }

    pub(super) fn pause_end(&mut self) -> Option<Instant> {
        self.pacer().current_pause().map(Instant::from)
    }

    /// Waits for the debt of the user's other connections, so that a client cannot escape its quota by reconnecting. If that takes
    /// too long and the client `will_retry`, closes the connection, which keeps pipelined requests in order.
    pub(super) async fn await_earlier_debt(
        &mut self,
        resources: &[Resource],
        will_retry: bool,
    ) -> Result<(), CloseReason> {
        let deadline = Instant::now() + MAX_INITIAL_PAUSE;
        for resource in resources {
            self.pacer().charge(*resource, 0);
        }
        while let Some(end) = self.pause_end() {
            tokio::select! {
                biased;
                rechecked = self.login.wait_and_recheck(&self.client) => rechecked?,
                () = self.client.registration.kicked() => return Err(CloseReason::Kicked),
                reason = self.client.memory.expired() => return Err(reason),
                reason = self.socket.expired() => return Err(reason),
                () = sleep_until(deadline), if will_retry => {
                    self.pacer.throttle().count_refusal();
                    return Err(CloseReason::QuotaExceeded);
                }
                () = sleep_until(end) => {}
            }
        }
        Ok(())
    }
}

/// The value of a response's `throttle_time_ms`.
pub(super) fn throttle_ms(delay: Duration) -> i32 {
    i32::try_from(delay.as_millis()).unwrap_or(i32::MAX)
}

/// Limits a Fetch response to one second's quota, so that the pause after it stays below the clients' request timeouts.
pub(super) fn max_fetch_bytes(throttle: &Throttle) -> i32 {
    let rate = throttle.lowest(Resource::FetchedBytes);
    rate.and_then(|rate| rate.try_into().ok()).unwrap_or(i32::MAX)
}
