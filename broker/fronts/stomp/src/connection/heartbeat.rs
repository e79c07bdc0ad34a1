//! A connection's timer: heartbeats in both directions, the CONNECT timeout and the write deadline.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers;
use mainstem_core::Conn;
use wire_stomp::encode::HEART_BEAT;

use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;

/// Check interval for a client with heartbeats disabled in both directions.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum check interval before authentication. It applies when a password check outlasts the CONNECT timeout.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Handles a timer event. Timers carry no reason, so this checks every deadline.
pub(crate) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    // The write deadline does not apply to subscribers. A busy consumer gets backpressure instead, and heartbeats and TCP detect
    // a dead one.
    if connection.with_client(|client| client.readers.last_number() > 0 || !client.subscriptions.is_empty())
        != Some(true)
    {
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
        check_deadlines(connection, conn, now);
    }
    consumers::pump(connection, conn);
}

/// Enforces the CONNECT and heartbeat timeouts, sends a heartbeat if one is due, and schedules the next check.
pub(crate) fn check_deadlines(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let (is_paused, last_inbound, next_heartbeat, heartbeats) = {
        let session = connection.session.borrow();
        let heartbeats = session
            .client
            .as_ref()
            .map(|client| (client.heartbeat_timeout, client.heartbeat_interval));
        // A paused connection is not read, so its silence does not count.
        let is_paused = session.is_busy();
        let last_inbound = if is_paused {
            now
        } else {
            connection.last_heard(conn, session.last_inbound)
        };
        (is_paused, last_inbound, session.next_heartbeat, heartbeats)
    };
    let next = match heartbeats {
        None => {
            let limit = connection.local.front.config.load().connect_timeout_ms;
            let deadline = connection.info.start + Duration::from_millis(limit);
            if now >= deadline && !is_paused {
                return connection.close(CloseReason::refused(
                    "timed out waiting for CONNECT (stomp.connect_timeout)",
                ));
            }
            deadline.max(now + LOGIN_CHECK_INTERVAL)
        }
        Some((timeout, interval)) => {
            let expires_at = timeout.map(|timeout| last_inbound + timeout);
            if expires_at.is_some_and(|expires_at| now >= expires_at) {
                return connection.close(CloseReason::refused("heart-beat timeout"));
            }
            let next_heartbeat = match (interval, next_heartbeat) {
                (Some(interval), Some(at)) if now >= at => {
                    let worker = &connection.local.worker;
                    worker.enqueue(conn, |out| out.extend_from_slice(HEART_BEAT));
                    Some(now + interval)
                }
                (_, at) => at,
            };
            connection.session.borrow_mut().next_heartbeat = next_heartbeat;
            expires_at
                .into_iter()
                .chain(next_heartbeat)
                .min()
                .unwrap_or(now + IDLE_CHECK_INTERVAL)
        }
    };
    connection.session.borrow_mut().next_check = next;
    connection.local.timers.schedule(next, conn.id());
}
