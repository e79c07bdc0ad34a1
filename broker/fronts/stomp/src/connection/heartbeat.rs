//! What is due for a connection: signs of life both ways, and what waits for its socket.

use std::rc::Rc;
use std::time::{Duration, Instant};

use front_queues::consumers;
use mainstem_core::Conn;
use wire_stomp::encode::HEART_BEAT;

use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;

/// Time between two looks at a client that promised no signs of life, and wants none.
const SELDOM: Duration = Duration::from_secs(300);
/// The same while a password is being checked.
const SOON: Duration = Duration::from_secs(1);

/// A time that was scheduled has come; which one is seen by looking.
pub(crate) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    // A busy consumer gets backpressure instead. Heartbeats and TCP detect a dead one.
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

/// Looks whether the client is still there, shows that the broker is, and says when that is done next.
pub(crate) fn look(connection: &Connection, conn: &Rc<Conn>, now: Instant) {
    let (is_waiting, last_inbound, next_beat, times) = {
        let session = connection.session.borrow();
        let times = session
            .client
            .as_ref()
            .map(|client| (client.patience, client.beat));
        // What it sends is not read meanwhile.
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
