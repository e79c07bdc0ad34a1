//! A leaf connection's timeouts: for the handshake, for blocked writes, and for detecting a dead peer.

use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use wire_nats::encode;

use super::domains;
use super::session::{Connection, Phase, front};
use crate::error::CloseReason;

/// Leaf links are pinged more often than clients, because nothing else would detect a dead link.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(20);

/// How long a link may stay silent after a server has linked that may be its own, restarted.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn start(connection: &Connection, conn: &Conn) {
    if let Some(deadline) = handshake_deadline(connection) {
        connection.local.timers.schedule(deadline, conn.id());
    }
}

/// When the handshake times out. `None` once the link is established, and during authentication, which has its own timeouts.
fn handshake_deadline(connection: &Connection) -> Option<Instant> {
    let session = connection.session.borrow();
    let timeout_ms = match (&session.phase, &session.dial) {
        (Phase::LoggingIn(_) | Phase::Linked(_), _) => return None,
        (_, Some(dial)) => dial.remote.config.connect_timeout_ms,
        (_, None) => front(connection).leaf.config.load().auth_timeout_ms,
    };
    Some(connection.info.start + Duration::from_millis(timeout_ms))
}

pub(super) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    if connection
        .write_deadline()
        .is_some_and(|deadline| deadline <= now)
    {
        return connection.close(CloseReason::SlowConsumerDeadline.into());
    }
    connection.schedule_write_check(conn.id());
    match handshake_deadline(connection) {
        Some(deadline) if deadline <= now => connection.close(CloseReason::AuthenticationTimeout.into()),
        // A reload has raised the handshake timeout, so schedule the timer again.
        Some(_) => start(connection, conn),
        None => {
            let session = connection.session.borrow();
            let is_due = session.linked().is_some() && session.next_ping <= now;
            drop(session);
            if is_due {
                ping(connection, conn);
            }
            let is_alive = finish_liveness_check(connection, conn, now);
            domains::review(connection, conn, is_alive);
        }
    }
}

/// Sends a PING and schedules the next, or closes a link that has been silent for too long. Any input counts as a sign of life,
/// because a PONG may wait behind many messages. For the same reason a busy link is pinged too: the other side may have
/// nothing else to read.
pub(super) fn ping(connection: &Connection, conn: &Rc<Conn>) {
    let config = front(connection).config.load();
    let interval = Duration::from_millis(config.ping_interval_ms).min(MAX_PING_INTERVAL);
    let timeout = interval.saturating_mul(config.max_pings_out.max(1));
    let worker = &connection.local.worker;
    let now = Instant::now();
    let mut session = connection.session.borrow_mut();
    let unanswered_since = session.record_ping(conn, now);
    session.next_ping = now + interval;
    drop(session);
    let heard = connection.last_heard(conn, connection.last_activity.get());
    if now.saturating_duration_since(heard.max(unanswered_since)) >= timeout && !worker.is_stalled(conn) {
        return connection.close(CloseReason::StaleConnection.into());
    }
    worker.enqueue(conn, |out| out.extend_from_slice(encode::PING));
    connection.local.timers.schedule(now + interval, conn.id());
}

/// Sends a PING, and closes the link unless any input arrives within [`LIVENESS_TIMEOUT`].
pub(super) fn check_liveness(connection: &Connection, conn: &Rc<Conn>) {
    if connection.session.borrow().checked_since.is_some() {
        return;
    }
    let now = Instant::now();
    connection.session.borrow_mut().checked_since = Some(now);
    let local = &connection.local;
    local
        .worker
        .enqueue(conn, |out| out.extend_from_slice(encode::PING));
    local.timers.schedule(now + LIVENESS_TIMEOUT, conn.id());
}

/// Ends a liveness check that has got no PONG in time. Returns whether one has passed because of other input.
fn finish_liveness_check(connection: &Connection, conn: &Rc<Conn>, now: Instant) -> bool {
    let mut session = connection.session.borrow_mut();
    let Some(since) = session
        .checked_since
        .take_if(|since| *since + LIVENESS_TIMEOUT <= now)
    else {
        return false;
    };
    drop(session);
    let heard = connection.last_heard(conn, connection.last_activity.get());
    let is_alive = heard > since || connection.local.worker.is_stalled(conn);
    if !is_alive {
        connection.close(CloseReason::StaleConnection.into());
    }
    is_alive
}

pub(super) fn on_pong(connection: &Connection, conn: &Rc<Conn>) {
    let mut session = connection.session.borrow_mut();
    session.heartbeat.on_pong(Instant::now());
    if let Some(sent) = session.ping_sent.take() {
        session.rtt = Some(sent.elapsed());
    }
    if session.checked_since.take().is_some() {
        drop(session);
        domains::review(connection, conn, true);
    }
}
