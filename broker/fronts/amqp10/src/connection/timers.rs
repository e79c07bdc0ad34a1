//! A connection's timers: the handshake timeout, the idle timeouts of both sides, and the write deadline.

use std::time::{Duration, Instant};

use front_common::Session as _;
use wire_amqp10::{EMPTY_FRAME, condition};

use super::Context;
use crate::error::CloseReason;

/// Maximum interval between liveness checks. It bounds how long a closed connection's timer stays in the worker's timer heap.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between liveness checks during the handshake, which password verification can prolong past its deadline.
const HANDSHAKE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Timers {
    pub(super) last_inbound: Instant,
    /// Time of the next liveness check. The connection's timer also fires earlier, for other deadlines.
    next_check: Instant,
    /// Time without input after which the client is considered dead: twice the idle timeout that the broker announced.
    max_silence: Option<Duration>,
    /// The interval between empty heartbeat frames: half of the client's idle timeout.
    heartbeat_interval: Option<Duration>,
    next_heartbeat: Instant,
}

impl Timers {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last_inbound: now,
            next_check: now,
            max_silence: None,
            heartbeat_interval: None,
            next_heartbeat: now,
        }
    }
}

pub(super) fn start_heartbeats(cx: Context<'_>, client_timeout: Option<Duration>) {
    let own_timeout = Duration::from_secs(cx.front().config.load().heartbeat_s.into());
    let mut state = cx.connection.session.borrow_mut();
    let timers = &mut state.timers;
    timers.max_silence = (!own_timeout.is_zero()).then_some(2 * own_timeout);
    timers.heartbeat_interval = client_timeout.map(|timeout| timeout / 2);
    timers.next_heartbeat = Instant::now() + timers.heartbeat_interval.unwrap_or_default();
    drop(state);
    check_liveness(cx);
}

/// Handles the expiry of a connection's timer. A timer does not identify its deadline, so every deadline is checked.
pub(super) fn on_timer(cx: Context<'_>) {
    let now = Instant::now();
    // The write deadline does not apply to a connection that has consumed from a queue: a slow consumer gets backpressure
    // instead. The idle timeout and TCP detect a dead consumer.
    if cx.with_client(|client| Some(client.readers.last_number() > 0)) != Some(true) {
        if cx
            .connection
            .write_deadline()
            .is_some_and(|deadline| now >= deadline)
        {
            return cx.connection.close(CloseReason::WriteDeadline);
        }
        cx.connection.schedule_write_check(cx.conn.id());
    }
    if now >= cx.connection.session.borrow().timers.next_check {
        check_liveness(cx);
    }
}

/// Enforces the handshake and idle timeouts, sends an empty heartbeat frame if one is due, and schedules the next check.
pub(super) fn check_liveness(cx: Context<'_>) {
    let now = Instant::now();
    let mut state = cx.connection.session.borrow_mut();
    let is_paused = state.is_paused();
    let mut next = now + MAX_CHECK_INTERVAL;
    if state.client.is_none() {
        let deadline =
            cx.connection.info.start + Duration::from_millis(cx.front().config.load().connect_timeout_ms);
        if now >= deadline && !is_paused {
            return cx
                .connection
                .close(CloseReason::Refused("handshake timed out (amqp.connect_timeout)"));
        }
        next = deadline.max(now + HANDSHAKE_CHECK_INTERVAL);
    }
    let timers = &mut state.timers;
    if let Some(max_silence) = timers.max_silence {
        // A paused connection does not read the client's frames, so treat the client as alive during the pause.
        let last_heard = if is_paused {
            now
        } else {
            cx.connection.last_heard(cx.conn, timers.last_inbound)
        };
        if now >= last_heard + max_silence {
            let text = "no frame arrived within the idle timeout (amqp.heartbeat)";
            return cx
                .connection
                .close(CloseReason::error(condition::RESOURCE_LIMIT_EXCEEDED, text));
        }
        next = next.min(last_heard + max_silence);
    }
    let mut is_heartbeat_due = false;
    if let Some(interval) = timers.heartbeat_interval {
        is_heartbeat_due = now >= timers.next_heartbeat;
        if is_heartbeat_due {
            timers.next_heartbeat = now + interval;
        }
        next = next.min(timers.next_heartbeat);
    }
    timers.next_check = next;
    drop(state);
    if is_heartbeat_due {
        cx.send_bytes(EMPTY_FRAME);
    }
    cx.connection.local.timers.schedule(next, cx.conn.id());
}
