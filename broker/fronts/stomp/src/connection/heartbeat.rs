//! A connection's timer: heartbeats in both directions, the CONNECT timeout and the write deadline.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers;
use mainstem_core::Conn;
use wire_stomp::encode::HEART_BEAT;

use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;

/// Check interval for a client with heartbeats disabled in both directions.
const SELDOM: Duration = Duration::from_secs(300);
/// Minimum check interval before authentication. It applies when a password check outlasts the CONNECT timeout.
const SOON: Duration = Duration::from_secs(1);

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
        connection.watch_write(conn.id());
    }
    let next_look = connection.session.borrow().next_look;
    if now >= next_look {
        look(connection, conn, now);
    }
    consumers::pump(connection, conn);
}

/// Enforces the CONNECT and heartbeat timeouts, sends a heartbeat if one is due, and schedules the next check.
pub(crate) fn look(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let (is_waiting, last_inbound, next_beat, times) = {
        let session = connection.session.borrow();
        let times = session
            .client
            .as_ref()
            .map(|client| (client.patience, client.beat));
        // A paused connection is not read, so its silence does not count.
        let is_waiting = session.is_busy();
        let last_inbound = if is_waiting { now } else { session.last_inbound };
        (is_waiting, last_inbound, session.next_beat, times)
    };
    let next = match times {
        None => {
            let limit = connection.local.front.config.load().connect_timeout_ms;
            let deadline = connection.facts.start + Duration::from_millis(limit);
            if now >= deadline && !is_waiting {
                return connection.close(CloseReason::refused(
                    "timed out waiting for CONNECT (stomp.connect_timeout)",
                ));
            }
            deadline.max(now + SOON)
        }
        Some((patience, beat)) => {
            let until = patience.map(|patience| last_inbound + patience);
            if until.is_some_and(|until| now >= until) {
                return connection.close(CloseReason::refused("heart-beat timeout"));
            }
            let next_beat = match (beat, next_beat) {
                (Some(beat), Some(at)) if now >= at => {
                    let worker = &connection.local.worker;
                    worker.enqueue(conn, |out| out.extend_from_slice(HEART_BEAT));
                    Some(now + beat)
                }
                (_, at) => at,
            };
            connection.session.borrow_mut().next_beat = next_beat;
            until.into_iter().chain(next_beat).min().unwrap_or(now + SELDOM)
        }
    };
    connection.session.borrow_mut().next_look = next;
    connection.local.timers.schedule(next, conn.id());
}
