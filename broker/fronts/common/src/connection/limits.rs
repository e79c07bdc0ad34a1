//! Enforces a connection's quotas and the expiry of its token. Neither applies to an in-process connection, because the HTTP
//! requests that it serves are authenticated and charged themselves.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use mainstem_core::quota::Pacer;
use mainstem_net::disconnects::{self, Level};
use tokio::time::{Sleep, sleep_until};

use super::Connection;
use crate::local::READ_BYTES;
use crate::session::{Progress, Session};

/// A paused connection checks this often whether its quota has changed.
const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum delay of a token expiry timer, because a timer stays in the worker's heap after its connection has closed.
const MAX_EXPIRY_TIMER: Duration = Duration::from_secs(120);

impl<S: Session> Connection<S> {
    /// The time from which keepalive timeouts count: `last_inbound`, or the end of a later pause in reading, for a quota
    /// or for request memory.
    pub fn last_heard(&self, conn: &Conn, last_inbound: Instant) -> Instant {
        // A changed quota ends the pause at once, but the connection is read again only when it wakes up.
        let until = conn.throttled_until().max(self.throttle_check_at.get());
        let until = until.max(self.charge.borrow().waited_until().map(Instant::from));
        until.map_or(last_inbound, |until| until.min(Instant::now()).max(last_inbound))
    }

    /// Charges a message of `bytes` to the connection's quotas. If this returns false, the session must leave the message
    /// unconsumed, and is given it again when the quotas allow it.
    #[inline]
    pub fn admit_message(&self, conn: &Conn, bytes: usize) -> bool {
        !conn.has_limits() || self.admit_limited_message(conn, bytes)
    }

    fn admit_limited_message(&self, conn: &Conn, bytes: usize) -> bool {
        let is_due = self.reserve_message(conn, bytes);
        if is_due {
            self.pace(conn, |pacer| pacer.admit(bytes as u64));
        }
        is_due
    }

    /// Like [`admit_message`](Self::admit_message), but keeps the charge reserved, so the next call of either does not repeat it.
    pub fn reserve_message(&self, conn: &Conn, bytes: usize) -> bool {
        let is_due = self.pace(conn, |pacer| pacer.reserve(1, bytes as u64)) != Some(false);
        self.is_message_waiting.set(!is_due);
        is_due
    }

    /// Charges the bytes that the session has consumed to the connection's quotas.
    #[inline]
    pub(super) fn charge_input(&self, conn: &Conn, progress: &Progress) {
        self.pace(conn, |pacer| {
            pacer.charge_input(progress.used as u64, self.is_message_waiting.get());
            // A large message waits before it is read, so that it does not hold the node's memory budget meanwhile.
            if progress.needs > READ_BYTES && !pacer.is_within_message() {
                pacer.reserve(1, progress.needs as u64);
            }
        });
    }

    /// Logs a warning and counts a refusal if the connection ends while a quota is still delaying one of its messages.
    pub(super) fn report_delayed_message(&self, conn: &Conn) {
        if self.pace(conn, |pacer| pacer.has_delayed_message()) == Some(true) {
            self.pace(conn, |pacer| pacer.throttle().count_refusal());
            let text = "the connection ended while a quota delayed it: unacknowledged messages were lost";
            disconnects::log_as(Level::WARN, self.label(conn), text);
        }
    }

    #[inline]
    fn pace<T>(&self, conn: &Conn, access: impl FnOnce(&mut Pacer) -> T) -> Option<T> {
        if conn.has_limits() && self.info.embedded.is_none() {
            conn.with_pacer(access)
        } else {
            None
        }
    }

    /// Returns `Ready` once the connection is no longer paused by a quota.
    pub(super) fn poll_throttle(
        &self,
        conn: &Conn,
        pause: &mut Option<Pin<Box<Sleep>>>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        while let Some(until) = self.pace(conn, Pacer::current_pause).flatten() {
            self.update_budget();
            let wake_at = || until.min(Instant::now() + THROTTLE_POLL_INTERVAL);
            let sleep = pause.get_or_insert_with(|| Box::pin(sleep_until(wake_at().into())));
            self.throttle_check_at.set(Some(sleep.deadline().into_std()));
            ready!(sleep.as_mut().poll(cx));
            *pause = None;
        }
        Poll::Ready(())
    }

    /// Schedules a timer for no later than the token's expiry, which a recheck of the credentials may have moved earlier.
    pub fn schedule_expiry(&self, conn: &Conn) {
        if let Some(expires) = conn.expires()
            && self.expiry_check_at.get().is_none_or(|at| at > expires)
        {
            let at = expires.min(Instant::now() + MAX_EXPIRY_TIMER);
            self.expiry_check_at.set(Some(at));
            self.local.timers.schedule(at, conn.id());
        }
    }

    /// Closes the connection if its token has expired. Called whenever one of the connection's timers fires.
    pub(crate) fn check_expiry(&self, conn: &Conn) {
        let Some(at) = self.expiry_check_at.get() else {
            return;
        };
        let now = Instant::now();
        if conn.expires().is_some_and(|expires| expires <= now) {
            self.close(S::expired_reason(conn.expiry_error()));
        } else if at <= now {
            self.expiry_check_at.set(None);
            self.schedule_expiry(conn);
        }
    }
}
