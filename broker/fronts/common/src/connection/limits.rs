//! Enforces a connection's quotas and the expiry of its token. Neither applies to an in-process connection, because the HTTP
//! requests that it serves are authenticated and charged themselves.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use tokio::time::{Sleep, sleep_until};

use super::Connection;
use crate::session::Session;

/// A paused connection checks this often whether its quota has changed.
const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A timer stays in the worker's heap after its connection has closed, so none is set further ahead.
const MAX_EXPIRY_TIMER: Duration = Duration::from_secs(120);

impl<S: Session> Connection<S> {
    /// `last_inbound`, or the later time until which the connection was not read because of a quota. Keepalives count from it.
    pub fn last_heard(&self, conn: &Conn, last_inbound: Instant) -> Instant {
        // A changed quota ends the pause at once, but the connection is read again only when it wakes up.
        let until = conn.throttled_until().max(self.throttle_check_at.get());
        until.map_or(last_inbound, |until| until.min(Instant::now()).max(last_inbound))
    }

    /// Charges `bytes` of input, and the messages since the last call.
    #[inline]
    pub(super) fn charge_input(&self, conn: &Conn, bytes: usize) {
        // NATS counts its messages in the core, and the other protocols count their own.
        let messages = self.own_traffic.get().in_msgs.max(conn.traffic().in_msgs);
        let charged = self.charged_messages.replace(messages);
        if conn.has_limits() && self.info.embedded.is_none() {
            conn.charge(messages - charged, bytes as u64);
        }
    }

    /// The most bytes to read at once.
    #[inline]
    pub(super) fn read_limit(&self, conn: &Conn) -> usize {
        if !conn.has_limits() || self.info.embedded.is_some() {
            return usize::MAX;
        }
        let average = self
            .own_traffic
            .get()
            .in_bytes
            .checked_div(self.charged_messages.get());
        conn.read_limit(average.unwrap_or(0))
    }

    /// Ready once the connection has paid for its input.
    pub(super) fn poll_throttle(
        &self,
        conn: &Conn,
        pause: &mut Option<Pin<Box<Sleep>>>,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        while let Some(until) = conn.throttled_until().filter(|until| *until > Instant::now()) {
            let wake_at = || until.min(Instant::now() + THROTTLE_POLL_INTERVAL);
            let sleep = pause.get_or_insert_with(|| Box::pin(sleep_until(wake_at().into())));
            self.throttle_check_at.set(Some(sleep.deadline().into_std()));
            ready!(sleep.as_mut().poll(cx));
            *pause = None;
        }
        Poll::Ready(())
    }

    /// Makes sure that a timer fires no later than the token expires.
    pub(super) fn schedule_expiry(&self, conn: &Conn) {
        if let Some(expires) = conn.expires()
            && self.expiry_check_at.get().is_none_or(|at| at > expires)
        {
            let at = expires.min(Instant::now() + MAX_EXPIRY_TIMER);
            self.expiry_check_at.set(Some(at));
            self.local.timers.schedule(at, conn.id());
        }
    }

    /// Called for each of the connection's timers. Closes it if its token has expired.
    pub(crate) fn check_expiry(&self, conn: &Conn) {
        let Some(at) = self.expiry_check_at.get() else {
            return;
        };
        let now = Instant::now();
        if conn.expires().is_some_and(|expires| expires <= now) {
            self.close(S::expired_reason());
        } else if at <= now {
            self.expiry_check_at.set(None);
            self.schedule_expiry(conn);
        }
    }
}
