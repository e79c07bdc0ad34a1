//! Pings the links of a leaf cluster every second, so that a standby replaces a silent link long before the ping timeout.

use std::rc::Rc;
use std::time::{Duration, Instant};

use mainstem_core::Conn;
use wire_nats::encode;

use super::session::{Connection, Session, front};
use crate::error::CloseReason;

const INTERVAL: Duration = Duration::from_secs(1);
/// The rate assumed for a link that has not recently carried more, in bytes per second.
const MIN_RATE: u64 = 8 << 10;
/// The estimated size of a subscription's frame, or of a message's frame without its body.
const FRAME_BYTES: u64 = 64;

/// A link's heartbeat timer, and an estimate of how long a PING waits behind earlier output. nats-server sends nothing while it
/// reads a backlog, so without the estimate a slow link would look dead.
#[derive(Default)]
pub(super) struct Heartbeat {
    /// The time of the previous beat, or `None` if the link has no heartbeat.
    beat_at: Option<Instant>,
    /// Whether the previous beat sent a PING.
    expects_input: bool,
    pings: u64,
    pongs: u64,
    /// The unanswered PING that is being timed.
    pending: Option<TimedPing>,
    answered: Option<TimedPing>,
    /// The rate at which the output between the last two answered PINGs has arrived, in bytes per second.
    rate: u64,
}

#[derive(Clone, Copy)]
struct TimedPing {
    number: u64,
    sent_at: Instant,
    /// The estimated total of the link's output before this PING.
    offset: u64,
}

impl Heartbeat {
    fn on_ping(&mut self, now: Instant, offset: u64) {
        self.pings += 1;
        self.pending.get_or_insert(TimedPing {
            number: self.pings,
            sent_at: now,
            offset,
        });
    }

    pub(super) fn on_pong(&mut self, now: Instant) {
        self.pongs = self.pings.min(self.pongs + 1);
        if let Some(ping) = self.pending.take_if(|ping| ping.number <= self.pongs)
            && let Some(previous) = self.answered.replace(ping)
        {
            let elapsed_ms = now.duration_since(previous.sent_at).as_millis() as u64;
            // A short sample, such as between a beat and a regular PING, says nothing about the rate.
            if ping.sent_at >= previous.sent_at + INTERVAL / 2 {
                self.rate = ping.offset.saturating_sub(previous.offset) * 1000 / elapsed_ms.max(1);
            }
        }
    }

    /// Whether the timed PING would have arrived by now, even at half the link's recent rate.
    fn is_overdue(&self, now: Instant) -> bool {
        self.pending.is_some_and(|ping| {
            let backlog = ping
                .offset
                .saturating_sub(self.answered.map_or(0, |ping| ping.offset));
            let transfer_ms = backlog * 1000 / MIN_RATE.max(self.rate / 2);
            now.duration_since(ping.sent_at) > Duration::from_millis(transfer_ms)
        })
    }
}

impl Session {
    /// Records a PING that is about to be sent, and returns when the oldest unanswered one was sent.
    pub(super) fn record_ping(&mut self, conn: &Conn, now: Instant) -> Instant {
        let announced = self.linked().map_or(0, |linked| linked.link.stats().announced);
        let traffic = conn.traffic();
        let offset = traffic.out_bytes + FRAME_BYTES * (traffic.out_msgs + announced as u64);
        self.heartbeat.on_ping(now, offset);
        *self.ping_sent.get_or_insert(now)
    }
}

/// Starts the heartbeat of a new link if its leaf is a Mainstem cluster. Other leaves have no standby links.
pub(super) fn start(connection: &Connection, conn: &Conn) {
    let mut session = connection.session.borrow_mut();
    let far = &session.far;
    let is_leaf_cluster = if far.is_hub {
        front(connection).cluster().is_some()
    } else {
        // A standalone leaf sends its own name as that of its cluster.
        far.is_mainstem && !far.cluster.is_empty() && far.cluster != far.name.replace(' ', "_")
    };
    if is_leaf_cluster {
        let now = Instant::now();
        session.heartbeat.beat_at = Some(now);
        connection.local.timers.schedule(now + INTERVAL, conn.id());
    }
}

/// If a beat is due, checks the link's health, and then closes or pings it.
pub(super) fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
    let now = Instant::now();
    let worker = &connection.local.worker;
    let mut session = connection.session.borrow_mut();
    let (Some(linked), Some(previous)) = (session.linked(), session.heartbeat.beat_at) else {
        return;
    };
    if now < previous + INTERVAL {
        return;
    }
    let link = Rc::clone(&linked.link);
    // A hub need not watch a standby link, which announces no interest.
    let needs_ping = session.far.is_hub || link.stats().remote_interest > 0;
    let heartbeat = &mut session.heartbeat;
    let heard_at = connection.last_heard(conn, connection.last_activity.get());
    let is_silent = heartbeat.expects_input && heard_at < previous && !worker.is_stalled(conn);
    let is_overdue = heartbeat.is_overdue(now);
    heartbeat.beat_at = Some(now);
    heartbeat.expects_input = needs_ping;
    drop(session);

    link.check_health(worker, is_silent);
    if is_overdue && link.should_be_replaced() {
        return connection.close(CloseReason::StaleConnection.into());
    }
    if needs_ping {
        connection.session.borrow_mut().record_ping(conn, now);
        worker.enqueue(conn, |out| out.extend_from_slice(encode::PING));
    }
    connection.local.timers.schedule(now + INTERVAL, conn.id());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_behind_a_burst_gets_more_time_than_one_in_steady_traffic() {
        let start = Instant::now();
        for (earlier_bytes, is_overdue) in [(0, false), (1 << 20, true)] {
            let mut heartbeat = Heartbeat::default();
            for (now, offset) in [(start, 0), (start + INTERVAL, earlier_bytes)] {
                heartbeat.on_ping(now, offset);
                heartbeat.on_pong(now);
            }
            heartbeat.on_ping(start + 2 * INTERVAL, earlier_bytes + (1 << 20));
            assert_eq!(heartbeat.is_overdue(start + 5 * INTERVAL), is_overdue);
        }
    }
}
