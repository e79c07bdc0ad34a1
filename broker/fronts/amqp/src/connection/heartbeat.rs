//! A connection's timers: heartbeats in both directions, the handshake timeout and the write deadline.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers;
use mainstem_core::Conn;
use wire_amqp::ReplyCode;
use wire_amqp::encode::HEART_BEAT;

use crate::connection::{Connection, WithClient, blocked};
use crate::consume::{get, qos};
use crate::error::CloseReason;

/// Interval between checks of a client that has disabled heartbeats.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between checks during the handshake, which a password verification can prolong.
const HANDSHAKE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Handles a timer expiry. Timers carry no type, so this checks each of the connection's deadlines.
pub(crate) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    // A busy consumer gets backpressure instead. Heartbeats and TCP detect a dead one.
    if connection.with_client(|client| client.readers.last_number() > 0) != Some(true) {
        if connection
            .write_deadline()
            .is_some_and(|deadline| now >= deadline)
        {
            return connection.close(CloseReason::WriteDeadline);
        }
        connection.schedule_write_check(conn.id());
    }
    let next_check = connection.session.borrow().next_check;
    if now >= next_check {
        check_liveness(connection, conn, now);
    }
    blocked::on_timer(connection, conn, now);
    qos::resize_consumers(connection);
    consumers::pump(connection, conn);
    get::retry_if_due(connection);
}

/// Enforces the handshake and heartbeat timeouts, sends a heartbeat if one is due, and schedules the next check.
pub(crate) fn check_liveness(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let (is_open, is_waiting, heartbeat, last_inbound, next_heartbeat) = {
        let session = connection.session.borrow();
        // The client's heartbeats are not read while the session is paused.
        let is_waiting = session.is_busy();
        let last_inbound = if is_waiting {
            now
        } else {
            connection.last_heard(conn, session.last_inbound)
        };
        let is_open = session.client.is_some();
        (
            is_open,
            is_waiting,
            session.heartbeat,
            last_inbound,
            session.next_heartbeat,
        )
    };
    let mut next = now + IDLE_CHECK_INTERVAL;
    if !is_open {
        let limit = connection.local.front.config.load().connect_timeout_ms;
        let deadline = connection.info.start + Duration::from_millis(limit);
        if now >= deadline && !is_waiting {
            // Close without sending anything, as RabbitMQ does.
            return connection.close(CloseReason::Refused("handshake timed out (amqp.connect_timeout)"));
        }
        next = deadline.max(now + HANDSHAKE_CHECK_INTERVAL);
    }
    if let Some(heartbeat) = heartbeat {
        let expires_at = last_inbound + 2 * heartbeat;
        if now >= expires_at {
            let text = "missed heartbeats from client";
            return connection.close(CloseReason::exception(ReplyCode::CONNECTION_FORCED, text));
        }
        let mut send_at = next_heartbeat.unwrap_or(now);
        if now >= send_at {
            let worker = &connection.local.worker;
            worker.enqueue(conn, |out| out.extend_from_slice(HEART_BEAT));
            send_at = now + heartbeat / 2;
            connection.session.borrow_mut().next_heartbeat = Some(send_at);
        }
        next = next.min(expires_at).min(send_at);
    }
    connection.session.borrow_mut().next_check = next;
    connection.local.timers.schedule(next, conn.id());
}
