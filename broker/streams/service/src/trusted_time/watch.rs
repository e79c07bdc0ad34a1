//! The task that reads this node's clocks and its peers', and publishes the selector's decisions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_rpc::clock::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::selector::{ClockSelector, MAX_SKEW_NS, PERSIST_NS, STEP_NS, Vote};
use super::{
    CHANGES, Change, IS_WATCHED, LAST_CHANGE, OFFSET_NS, PEER_SKEW_NS, STARTED_NS, STEP_DETECTED,
    STEP_DETECTED_NS, STEPS, STORED_NS, now_ns, status, steady_ns, suspect_gap_ns, system_ns,
};
use crate::Streams;
use crate::machine::MAX_LEAD_NS;

/// Interval between rounds while a clock is unconfirmed.
const UNCONFIRMED_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between rounds while a peer is silent, disagrees, or has not settled on a time.
const PEER_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between rounds while all nodes agree, since clocks also drift apart without a step.
const AGREED_INTERVAL: Duration = Duration::from_secs(60);
/// A slower response says too little about the peer's clock.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

struct Watch {
    selector: Mutex<ClockSelector>,
    /// Notified by each call from a peer that has not settled on a time.
    unsettled_peer: Notify,
}

impl Drop for Watch {
    fn drop(&mut self) {
        IS_WATCHED.store(false, Ordering::Release);
        STARTED_NS.store(0, Ordering::Relaxed);
        PEER_SKEW_NS.store(0, Ordering::Relaxed);
    }
}

impl Streams {
    /// Starts guarding the trusted time, if the options say so. Peers are asked once before this returns, so that a node that
    /// starts with a wrong clock never leads with it.
    pub(crate) async fn watch_clock(self: &Arc<Self>) {
        if !self.options.watches_clock {
            return;
        }
        let (steady_ns, offset_ns) = read_system_clock();
        OFFSET_NS.store(offset_ns, Ordering::Release);
        STORED_NS.store(0, Ordering::Relaxed);
        let started_ns = steady_ns.saturating_add_signed(offset_ns);
        STARTED_NS.store(started_ns, Ordering::Relaxed);
        *LAST_CHANGE.lock() = Change {
            to_ns: started_ns,
            late_ns: None,
        };
        CHANGES.fetch_add(1, Ordering::Release);
        IS_WATCHED.store(true, Ordering::Release);
        let watch = Arc::new(Watch {
            selector: Mutex::new(ClockSelector::new(steady_ns, offset_ns)),
            unsettled_peer: Notify::new(),
        });
        self.serve_call(&watch, |watch, request: Request| {
            if request.is_unsettled {
                watch.unsettled_peer.notify_one();
            }
            std::future::ready(Some(watch.respond()))
        });
        let mut pause = watch.round(self).await;
        let streams = Arc::downgrade(self);
        let mut stopping = self.stopping.subscribe();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = STEP_DETECTED.notified() => {}
                    () = watch.unsettled_peer.notified(), if pause == Some(AGREED_INTERVAL) => {
                        pause = Some(PEER_INTERVAL);
                        continue;
                    }
                    () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                    _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
                }
                let Some(streams) = streams.upgrade() else { return };
                pause = watch.round(&streams).await;
            }
            // What the node still writes while it stops must not follow a wrong clock.
            while stopping.changed().await.is_ok() {}
        });
    }
}

impl Watch {
    fn respond(&self) -> Response {
        let own = self.selector.lock().own;
        Response {
            settled_ns: steady_ns().saturating_add_signed(own.offset_ns),
            trusted_ns: now_ns(),
            is_starting: own.is_starting,
        }
    }

    /// Compares the clocks once. Returns the pause before the next round, or `None` if only a step calls for one.
    async fn round(&self, streams: &Streams) -> Option<Duration> {
        let (peers, members) = ask_peers(streams).await;
        let votes: Vec<Vote> = peers.iter().map(|(vote, _)| *vote).collect();
        let (steady_ns, system_ns) = read_system_clock();
        let gap_ns = suspect_gap_ns(STARTED_NS.load(Ordering::Relaxed));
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
            STEPS.fetch_add(1, Ordering::Relaxed);
            log_step(step_ns, skew_ns);
        }
        let jump_ns = trusted_ns.saturating_sub(before_ns);
        let has_jumped = jump_ns.unsigned_abs() > STEP_NS;
        let confirms_start = !is_starting && gap_ns > 0;
        let [from_ns, to_ns] = [before_ns, trusted_ns].map(|ns| steady_ns.saturating_add_signed(ns));
        if has_jumped || confirms_start {
            // Leaders must learn of the change before they can read the new time.
            *LAST_CHANGE.lock() = Change {
                to_ns,
                late_ns: late_range(from_ns, to_ns),
            };
            CHANGES.fetch_add(1, Ordering::Release);
        }
        if !is_starting {
            STARTED_NS.store(0, Ordering::Relaxed);
        } else if has_jumped {
            STARTED_NS.store(to_ns, Ordering::Relaxed);
        }
        OFFSET_NS.store(trusted_ns, Ordering::Release);
        if has_jumped || !is_unconfirmed {
            STEP_DETECTED_NS.store(if is_unconfirmed { to_ns } else { 0 }, Ordering::Relaxed);
        }
        if has_jumped {
            log_jump(jump_ns, skew_ns);
        } else if confirms_start {
            tracing::info!(
                gap_s = gap_ns / 1_000_000_000,
                "accepting the clock, which is far ahead of the store's last entry: what expired in between is removed now"
            );
        }
        // Leaders also record an unconfirmed step in their groups, and withdraw it.
        if has_jumped || confirms_start || is_unconfirmed || step_ns.is_some() {
            for replica in streams.replicas.all() {
                replica.inbox.wake();
            }
        }
        record_peer_skew(
            peers
                .iter()
                .map(|(_, peer_ns)| peer_ns.saturating_sub(trusted_ns)),
        );

        if is_unconfirmed || (is_starting && streams.peers.is_some()) {
            Some(UNCONFIRMED_INTERVAL)
        } else if is_starting {
            Some(Duration::from_nanos(
                self.selector.lock().start_remaining_ns(steady_ns),
            ))
        } else {
            let interval = peer_interval(members - 1 - peers.len(), PEER_SKEW_NS.load(Ordering::Relaxed));
            streams.peers.is_some().then_some(interval)
        }
    }
}

/// The pause of a cluster node whose own clock is confirmed.
fn peer_interval(silent_peers: usize, peer_skew_ns: i64) -> Duration {
    if silent_peers == 0 && peer_skew_ns.unsigned_abs() <= MAX_SKEW_NS {
        AGREED_INTERVAL
    } else {
        PEER_INTERVAL
    }
}

/// The timestamps that were issued while a jump forward was unconfirmed, such as after the machine was suspended. Their messages
/// would otherwise age by the whole jump.
fn late_range(from_ns: u64, to_ns: u64) -> Option<(u64, u64)> {
    let detected_ns = STEP_DETECTED_NS.load(Ordering::Relaxed);
    let first_ns = detected_ns.max(from_ns.saturating_sub(2 * PERSIST_NS));
    (detected_ns > 0 && to_ns > from_ns.saturating_add(MAX_LEAD_NS))
        .then_some((first_ns, from_ns + MAX_SKEW_NS))
}

/// The monotonic time, and the system clock's offset from it.
fn read_system_clock() -> (u64, i64) {
    loop {
        let before_ns = steady_ns();
        let system_ns = system_ns();
        // A pause of the process between the readings would look like a step.
        if steady_ns() - before_ns < STEP_NS / 10 {
            return (before_ns, system_ns.wrapping_sub(before_ns) as i64);
        }
    }
}

/// Returns the vote and the trusted time of each peer that responds, and the number of members that could vote.
async fn ask_peers(streams: &Streams) -> (Vec<(Vote, i64)>, usize) {
    let Some(peers) = &streams.peers else {
        return (Vec::new(), 1);
    };
    let mut others: Vec<u64> = streams
        .meta
        .with_members(|members| members.nodes().map(|node| node.id).collect());
    others.retain(|node| *node != peers.node_id());
    let members = others.len() + 1;
    others.retain(|node| peers.is_connected(*node));
    let responses = join_all(others.into_iter().map(|node| ask(streams, node))).await;
    (responses.into_iter().flatten().collect(), members)
}

async fn ask(streams: &Streams, node: u64) -> Option<(Vote, i64)> {
    let request = Request {
        is_unsettled: status().skew_ns != 0 || STARTED_NS.load(Ordering::Relaxed) != 0,
    };
    let sent_ns = steady_ns();
    let call = streams.call(node, &request);
    let response = tokio::time::timeout(PEER_TIMEOUT, call).await.ok()?.ok()?;
    // The timeout does not fire if this process was paused.
    let round_trip_ns =
        Some(steady_ns() - sent_ns).filter(|ns| u128::from(*ns) <= PEER_TIMEOUT.as_nanos())?;
    let offset = |time_ns: u64| time_ns.wrapping_sub(sent_ns + round_trip_ns / 2) as i64;
    let vote = Vote {
        offset_ns: offset(response.settled_ns),
        is_starting: response.is_starting,
    };
    Some((vote, offset(response.trusted_ns)))
}

fn record_peer_skew(skews_ns: impl Iterator<Item = i64>) {
    let skew_ns = skews_ns.max_by_key(|ns| ns.unsigned_abs()).unwrap_or(0);
    let before_ns = PEER_SKEW_NS.swap(skew_ns, Ordering::Relaxed);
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

/// Rounded to milliseconds.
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
