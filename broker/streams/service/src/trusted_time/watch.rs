//! The task that reads this node's clocks and its peers', and publishes the selector's decisions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_rpc::clock::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::selector::{ClockSelector, MAX_SKEW_NS, PERSIST_NS, STEP_NS, Vote};
use super::{Change, LateRange, TrustedClock};
use crate::Streams;
use crate::machine::MAX_LEAD_NS;

/// Interval between rounds while a clock is unconfirmed.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between rounds while a peer is silent, disagrees, or has not settled on a time.
const PEER_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between rounds while all nodes agree, since clocks also drift apart without a step.
const AGREED_INTERVAL: Duration = Duration::from_secs(60);
/// Time limit for a peer's response. A slower response says too little about the peer's clock.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// Simultaneous readings of the monotonic clock and the system clock.
struct SystemReading {
    steady_ns: u64,
    /// The system clock minus `steady_ns`.
    offset_ns: i64,
}

/// A peer's response, relative to this node's monotonic clock.
struct PeerReading {
    vote: Vote,
    /// The peer's trusted time minus this node's monotonic time.
    trusted_offset_ns: i64,
}

/// The result of asking all peers for their time.
struct PeerSurvey {
    /// One reading for each peer that responded in time.
    peers: Vec<PeerReading>,
    /// The number of cluster members, including this node.
    members: usize,
}

/// While a watch exists, its clock ignores steps of the system clock that the selector has not accepted.
pub(super) struct Watch {
    clock: Arc<TrustedClock>,
    selector: Mutex<ClockSelector>,
    /// Wakes the watch on each call from a peer that has not settled on a time.
    unsettled_peer: Notify,
}

impl Drop for Watch {
    fn drop(&mut self) {
        let clock = &self.clock;
        clock.is_watched.store(false, Ordering::Release);
        clock.started_ns.store(0, Ordering::Relaxed);
        clock.peer_skew_ns.store(0, Ordering::Relaxed);
    }
}

impl Streams {
    /// Starts guarding the trusted time, if `watches_clock` is set. Peers are asked once before this returns, so that a node that
    /// starts with a wrong clock never leads a group with that time.
    pub(crate) async fn watch_clock(self: &Arc<Self>) {
        if !self.options.watches_clock {
            return;
        }
        let watch = Arc::new(Watch::start(&self.clock));
        self.cluster().serve_call(&watch, |watch, request: Request| {
            if request.is_unsettled {
                watch.unsettled_peer.notify_one();
            }
            std::future::ready(Some(watch.respond()))
        });
        let mut pause = watch.round(self).await;
        let streams = Arc::downgrade(self);
        let mut stopping = self.stopping.subscribe();
        tokio::spawn(async move {
            let clock = &watch.clock;
            loop {
                let next_round = clock.steady() + pause.unwrap_or_default().as_nanos() as u64;
                tokio::select! {
                    () = clock.step_detected.notified() => {}
                    () = watch.unsettled_peer.notified(), if pause == Some(AGREED_INTERVAL) => {
                        pause = Some(PEER_INTERVAL);
                        continue;
                    }
                    () = clock.sleep_until(next_round), if pause.is_some() => {}
                    _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
                }
                let Some(streams) = streams.upgrade() else { return };
                pause = watch.round(&streams).await;
            }
            // Keep the watch until the service is dropped, so that writes during shutdown do not follow a wrong system clock.
            while stopping.changed().await.is_ok() {}
        });
    }
}

impl Watch {
    /// Sets the trusted time to the system clock, which counts as unconfirmed at first.
    pub(super) fn start(clock: &Arc<TrustedClock>) -> Self {
        let SystemReading { steady_ns, offset_ns } = read_system_clock(clock);
        clock.offset_ns.store(offset_ns, Ordering::Release);
        clock.stored_ns.store(0, Ordering::Relaxed);
        let started_ns = steady_ns.saturating_add_signed(offset_ns);
        clock.started_ns.store(started_ns, Ordering::Relaxed);
        *clock.last_change.lock() = Change {
            to_ns: started_ns,
            late: None,
        };
        clock.changes.fetch_add(1, Ordering::Release);
        clock.is_watched.store(true, Ordering::Release);
        Self {
            clock: Arc::clone(clock),
            selector: Mutex::new(ClockSelector::new(steady_ns, offset_ns)),
            unsettled_peer: Notify::new(),
        }
    }

    fn respond(&self) -> Response {
        let own = self.selector.lock().own;
        Response {
            settled_ns: self.clock.steady_ns().saturating_add_signed(own.offset_ns),
            trusted_ns: self.clock.wall_ns(),
            is_starting: own.is_starting,
        }
    }

    /// Compares the clocks once. Returns the pause before the next round, or `None` if no round is needed until a step.
    async fn round(&self, streams: &Streams) -> Option<Duration> {
        let clock = &self.clock;
        let PeerSurvey { peers, members } = ask_peers(streams).await;
        let votes: Vec<Vote> = peers.iter().map(|peer| peer.vote).collect();
        let SystemReading {
            steady_ns,
            offset_ns: system_ns,
        } = read_system_clock(clock);
        let gap_ns = clock.suspect_gap_ns(clock.started_ns.load(Ordering::Relaxed));
        let mut selector = self.selector.lock();
        let before_ns = selector.trusted_ns;
        let step_ns = selector.observe(steady_ns, system_ns, gap_ns > 0);
        selector.decide(&votes, members);
        let trusted_ns = selector.trusted_ns;
        let is_starting = selector.own.is_starting;
        drop(selector);

        let skew_ns = system_ns.saturating_sub(trusted_ns);
        let is_unconfirmed = skew_ns.unsigned_abs() > STEP_NS;
        if let Some(step_ns) = step_ns {
            clock.steps.fetch_add(1, Ordering::Relaxed);
            log_step(step_ns, skew_ns);
        }
        let jump_ns = trusted_ns.saturating_sub(before_ns);
        let has_jumped = jump_ns.unsigned_abs() > STEP_NS;
        let confirms_start = !is_starting && gap_ns > 0;
        let from_ns = steady_ns.saturating_add_signed(before_ns);
        let to_ns = steady_ns.saturating_add_signed(trusted_ns);
        if has_jumped || confirms_start {
            // Leaders must learn of the change before they can read the new time.
            *clock.last_change.lock() = Change {
                to_ns,
                late: late_range(clock, from_ns, to_ns),
            };
            clock.changes.fetch_add(1, Ordering::Release);
        }
        if !is_starting {
            clock.started_ns.store(0, Ordering::Relaxed);
        } else if has_jumped {
            clock.started_ns.store(to_ns, Ordering::Relaxed);
        }
        clock.offset_ns.store(trusted_ns, Ordering::Release);
        if has_jumped || !is_unconfirmed {
            clock
                .step_detected_ns
                .store(if is_unconfirmed { to_ns } else { 0 }, Ordering::Relaxed);
        }
        if has_jumped {
            log_jump(jump_ns, skew_ns);
        } else if confirms_start {
            tracing::info!(
                gap_s = gap_ns / 1_000_000_000,
                "accepting the clock, which is far ahead of the store's last entry: what expired in between is removed now"
            );
        }
        // Wake the group leaders, which correct their groups' time, and record or withdraw an unconfirmed step.
        if has_jumped || confirms_start || is_unconfirmed || step_ns.is_some() {
            for replica in streams.replicas.all() {
                replica.inbox.wake();
            }
        }
        record_peer_skew(
            clock,
            peers
                .iter()
                .map(|peer| peer.trusted_offset_ns.saturating_sub(trusted_ns)),
        );

        if is_unconfirmed || (is_starting && streams.peers.is_some()) {
            Some(UNCONFIRMED_INTERVAL)
        } else if is_starting {
            Some(Duration::from_nanos(
                self.selector.lock().start_remaining_ns(steady_ns),
            ))
        } else {
            let interval = peer_interval(
                members - 1 - peers.len(),
                clock.peer_skew_ns.load(Ordering::Relaxed),
            );
            streams.peers.is_some().then_some(interval)
        }
    }
}

/// The pause between rounds on a cluster node whose own clock is confirmed.
fn peer_interval(silent_peers: usize, peer_skew_ns: i64) -> Duration {
    if silent_peers == 0 && peer_skew_ns.unsigned_abs() <= MAX_SKEW_NS {
        AGREED_INTERVAL
    } else {
        PEER_INTERVAL
    }
}

/// The timestamps that were issued while a jump forward was unconfirmed, such as after the machine was suspended. Their messages
/// would otherwise age by the whole jump.
fn late_range(clock: &TrustedClock, from_ns: u64, to_ns: u64) -> Option<LateRange> {
    let detected_ns = clock.step_detected_ns.load(Ordering::Relaxed);
    if detected_ns == 0 || to_ns <= from_ns.saturating_add(MAX_LEAD_NS) {
        return None;
    }
    Some(LateRange {
        first_ns: detected_ns.max(from_ns.saturating_sub(2 * PERSIST_NS)),
        end_ns: from_ns + MAX_SKEW_NS,
    })
}

fn read_system_clock(clock: &TrustedClock) -> SystemReading {
    loop {
        let before_ns = clock.steady_ns();
        let system_ns = clock.source.wall_ns();
        // A pause of the process between the readings would look like a step.
        if clock.steady_ns() - before_ns < STEP_NS / 10 {
            return SystemReading {
                steady_ns: before_ns,
                offset_ns: system_ns.wrapping_sub(before_ns) as i64,
            };
        }
    }
}

async fn ask_peers(streams: &Streams) -> PeerSurvey {
    let Some(peers) = &streams.peers else {
        return PeerSurvey {
            peers: Vec::new(),
            members: 1,
        };
    };
    let mut others: Vec<u64> = streams
        .meta
        .with_members(|members| members.nodes().map(|node| node.id).collect());
    others.retain(|node| *node != peers.node_id());
    let members = others.len() + 1;
    others.retain(|node| peers.is_connected(*node));
    let responses = join_all(others.into_iter().map(|node| ask(streams, node))).await;
    PeerSurvey {
        peers: responses.into_iter().flatten().collect(),
        members,
    }
}

async fn ask(streams: &Streams, node: u64) -> Option<PeerReading> {
    let clock = &streams.clock;
    let request = Request {
        is_unsettled: clock.status().skew_ns != 0 || clock.started_ns.load(Ordering::Relaxed) != 0,
    };
    let sent_ns = clock.steady_ns();
    let call = streams.cluster().call(node, &request);
    let response = tokio::time::timeout(PEER_TIMEOUT, call).await.ok()?.ok()?;
    // The timeout does not fire if this process was paused.
    let round_trip_ns = clock.steady_ns() - sent_ns;
    if Duration::from_nanos(round_trip_ns) > PEER_TIMEOUT {
        return None;
    }
    let offset = |time_ns: u64| time_ns.wrapping_sub(sent_ns + round_trip_ns / 2) as i64;
    let vote = Vote {
        offset_ns: offset(response.settled_ns),
        is_starting: response.is_starting,
    };
    Some(PeerReading {
        vote,
        trusted_offset_ns: offset(response.trusted_ns),
    })
}

fn record_peer_skew(clock: &TrustedClock, skews_ns: impl Iterator<Item = i64>) {
    let skew_ns = skews_ns.max_by_key(|ns| ns.unsigned_abs()).unwrap_or(0);
    let before_ns = clock.peer_skew_ns.swap(skew_ns, Ordering::Relaxed);
    if skew_ns.unsigned_abs() > MAX_SKEW_NS && before_ns.unsigned_abs() <= MAX_SKEW_NS {
        tracing::warn!(
            skew_s = seconds(skew_ns),
            "a peer's clock disagrees with this node's"
        );
    }
}

fn log_step(step_ns: i64, skew_ns: i64) {
    let step_s = seconds(step_ns);
    if skew_ns.unsigned_abs() > STEP_NS {
        tracing::warn!(
            step_s,
            skew_s = seconds(skew_ns),
            "the system clock stepped: ignoring it until it has persisted for {} s and most nodes agree",
            PERSIST_NS / 1_000_000_000
        );
    } else {
        tracing::info!(
            step_s,
            "the system clock stepped, and agrees with the time in use"
        );
    }
}

fn log_jump(jump_ns: i64, skew_ns: i64) {
    let step_s = seconds(jump_ns);
    if skew_ns.unsigned_abs() > STEP_NS {
        tracing::warn!(
            step_s,
            skew_s = seconds(skew_ns),
            "the system clock disagrees with most nodes: using their time"
        );
    } else {
        tracing::warn!(step_s, "accepting the time of the system clock");
    }
}

/// Converts nanoseconds to seconds, truncated to whole milliseconds.
fn seconds(ns: i64) -> f64 {
    (ns / 1_000_000) as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_asked_rarely_only_while_all_respond_and_agree() {
        assert_eq!(peer_interval(0, -1_000_000), AGREED_INTERVAL);
        assert_eq!(peer_interval(1, 0), PEER_INTERVAL);
        assert_eq!(peer_interval(0, -3_000_000_000), PEER_INTERVAL);
    }
}
