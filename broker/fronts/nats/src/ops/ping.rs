//! PING and PONG in both directions, and a connection's timers.

use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use wire_nats::encode;

use crate::connection::Connection;
use crate::error::CloseReason;
use crate::ops;

/// The first PING is sent early, to measure the round-trip time (nats-server's `firstClientPingInterval`).
const FIRST_PING_DELAY: Duration = Duration::from_secs(2);
/// Interval at which the round-trip time is measured again, even on a busy connection.
const RTT_REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// Handles a PING from the client.
pub(crate) fn ping(connection: &Connection, conn: &Rc<Conn>) {
    connection
        .local
        .worker
        .enqueue(conn, |out| out.extend_from_slice(encode::PONG));
    let wants_info = {
        let mut session = connection.session.borrow_mut();
        session.connected
            && !std::mem::replace(&mut session.first_pong_sent, true)
            && session.options.protocol >= 1
    };
    if wants_info {
        ops::info::send(connection, conn, true);
    }
}

/// Handles a PONG from the client.
pub(crate) fn pong(connection: &Connection) {
    let mut session = connection.session.borrow_mut();
    session.pings_out = 0;
    session.rtt = session.last_ping.map(|sent| sent.elapsed());
}

/// Schedules the first PING with up to 20% jitter, so that clients are not pinged in lockstep.
pub(crate) fn schedule_first(connection: &Connection, conn: &Conn) {
    let interval =
        Duration::from_millis(connection.local.front.config.load().ping_interval_ms).min(FIRST_PING_DELAY);
    let jitter = interval.mul_f64(rand::random::<f64>() / 5.0);
    schedule(connection, conn, interval + jitter);
}

fn schedule(connection: &Connection, conn: &Conn, after: Duration) {
    let at = Instant::now() + after;
    connection.session.borrow_mut().next_ping = at;
    connection.local.timers.schedule(at, conn.id());
}

/// Handles a timer expiry. Timers carry no type, so this checks each of the connection's deadlines.
pub(crate) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    let config = connection.local.front.config.load();
    let (awaits_auth, next_ping) = {
        let session = connection.session.borrow();
        // The authentication timeout no longer applies once CONNECT has arrived, because password verification may be queued for
        // longer.
        (session.awaits_auth && !session.connected, session.next_ping)
    };
    if awaits_auth && now >= connection.info.start + Duration::from_millis(config.auth_timeout_ms) {
        connection.close(CloseReason::AuthenticationTimeout);
    } else if connection
        .write_deadline()
        .is_some_and(|deadline| now >= deadline)
    {
        connection.close(CloseReason::SlowConsumerDeadline);
    } else {
        connection.schedule_write_check(conn.id());
        if now >= next_ping {
            on_ping_time(connection, conn, now);
        }
    }
}

fn on_ping_time(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let config = connection.local.front.config.load();
    let interval = Duration::from_millis(config.ping_interval_ms);
    let mut session = connection.session.borrow_mut();
    let needs_rtt = session.rtt.is_none()
        || session
            .last_ping
            .is_none_or(|sent| now - sent > RTT_REFRESH_INTERVAL);
    // A client that waits for the answer to its CONNECT takes a PING for a protocol error.
    if session.pending_verification.is_some() {
        drop(session);
        return schedule_first(connection, conn);
    }
    if needs_rtt
        || now.saturating_duration_since(connection.last_heard(conn, session.last_inbound)) >= interval
    {
        if session.pings_out + 1 > config.max_pings_out {
            drop(session);
            return connection.close(CloseReason::StaleConnection);
        }
        session.pings_out += 1;
        session.last_ping = Some(now);
        connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(encode::PING));
    }
    drop(session);
    schedule(connection, conn, interval);
}
