//! A leaf connection's timeouts: for the handshake, for blocked writes, and for detecting a dead peer.

use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use wire_nats::encode;

use super::session::{Connection, Phase, front};
use crate::error::CloseReason;

/// Leaf links are pinged more often than clients, because nothing else would detect a dead link.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(20);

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
    let unanswered_since = *session.ping_sent.get_or_insert(now);
    session.next_ping = now + interval;
    drop(session);
    let heard = connection.last_heard(conn, connection.last_activity.get());
    if now.saturating_duration_since(heard.max(unanswered_since)) >= timeout && !worker.is_stalled(conn) {
        return connection.close(CloseReason::StaleConnection.into());
    }
    worker.enqueue(conn, |out| out.extend_from_slice(encode::PING));
    connection.local.timers.schedule(now + interval, conn.id());
}

pub(super) fn on_pong(connection: &Connection) {
    let mut session = connection.session.borrow_mut();
    if let Some(sent) = session.ping_sent.take() {
        session.rtt = Some(sent.elapsed());
    }
}
