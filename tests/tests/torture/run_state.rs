//! State shared by all clients of a run: the stop flag, the clock, the findings, and the time of the last acknowledgement.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstem_tests::jetstream::Api;
use parking_lot::{Mutex, MutexGuard};

/// Timeout for connecting to a node. A paused node never completes the handshake.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay before a client reconnects.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of findings whose description is kept; more would add no information.
const MAX_DESCRIBED: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An acknowledged message is missing, or was replaced by different content.
    Lost,
    /// A message is stored more than once, or was delivered after its acknowledgement was confirmed.
    Twice,
    /// Messages are not in the order in which they were sent.
    Disorder,
    /// A refused operation took effect.
    TookEffect,
    /// A message exists that no client sent.
    Invented,
    /// Nodes have different messages at the same sequence.
    Diverged,
    /// A read misses a value that was acknowledged or read before it began.
    Stale,
    /// A revision, offset or ack floor decreased.
    Backwards,
    /// The cluster does not work although all faults are healed.
    Stuck,
    /// A connected consumer receives nothing, although messages for it are acknowledged.
    Stalled,
    /// A TTL, schedule or retention limit does not take effect, although it is due and all faults are healed.
    Overdue,
    /// One takes effect long before it is due.
    Early,
}

pub const ALL_VIOLATIONS: [(Violation, &str); 12] = [
    (Violation::Lost, "lost"),
    (Violation::Twice, "duplicated"),
    (Violation::Disorder, "out of order"),
    (Violation::TookEffect, "took effect though refused"),
    (Violation::Invented, "never sent"),
    (Violation::Diverged, "different on some node"),
    (Violation::Stale, "stale reads"),
    (Violation::Backwards, "gone backwards"),
    (Violation::Stuck, "stuck after healing"),
    (Violation::Stalled, "stalled while connected"),
    (Violation::Overdue, "timers overdue"),
    (Violation::Early, "timers fired early"),
];

/// The violations found by all clients and checkers.
#[derive(Clone, Debug, Default)]
pub struct Findings(Arc<Mutex<Vec<(Violation, String)>>>);

impl Findings {
    fn all(&self) -> MutexGuard<'_, Vec<(Violation, String)>> {
        self.0.lock()
    }

    pub fn add(&self, violation: Violation, description: String) {
        let mut all = self.all();
        let is_described = all.len() < MAX_DESCRIBED;
        if is_described {
            println!("{violation:?}: {description}");
        }
        all.push((violation, if is_described { description } else { String::new() }));
    }

    /// Records a violation unless `holds` is true.
    pub fn check(&self, holds: bool, violation: Violation, describe: impl FnOnce() -> String) {
        if !holds {
            self.add(violation, describe());
        }
    }

    pub fn count(&self) -> usize {
        self.all().len()
    }

    pub fn count_of(&self, violation: Violation) -> u64 {
        self.all().iter().filter(|(kind, _)| *kind == violation).count() as u64
    }

    #[cfg(test)]
    pub fn kinds(&self) -> Vec<Violation> {
        self.all().iter().map(|(kind, _)| *kind).collect()
    }

    pub fn first(&self) -> Option<(Violation, String)> {
        self.all().first().cloned()
    }

    /// Returns the findings whose description was kept.
    pub fn described(&self) -> Vec<(Violation, String)> {
        self.all().iter().take(MAX_DESCRIBED).cloned().collect()
    }

    pub fn at_limit(&self) -> bool {
        self.count() >= MAX_DESCRIBED
    }
}

/// Tracks the longest interval between acknowledgements.
#[derive(Debug, Default)]
pub struct AckGap {
    last_ms: AtomicU64,
    longest_ms: AtomicU64,
}

impl AckGap {
    fn record_ack(&self, now_ms: u64) {
        let last = self.last_ms.fetch_max(now_ms, Ordering::Relaxed);
        let gap = now_ms.saturating_sub(last);
        self.longest_ms.fetch_max(gap, Ordering::Relaxed);
    }

    /// Returns the longest gap since the last call, including the ongoing one.
    fn take(&self, now_ms: u64) -> u64 {
        let open = now_ms.saturating_sub(self.last_ms.load(Ordering::Relaxed));
        self.longest_ms.swap(0, Ordering::Relaxed).max(open)
    }
}

#[derive(Debug)]
pub struct RunState {
    pub findings: Findings,
    begun: Instant,
    over: AtomicBool,
    gap: AckGap,
}

impl RunState {
    pub fn new() -> Arc<RunState> {
        Arc::new(RunState {
            findings: Findings::default(),
            begun: Instant::now(),
            over: AtomicBool::new(false),
            gap: AckGap::default(),
        })
    }

    pub fn end(&self) {
        self.over.store(true, Ordering::Release);
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Whether the cluster has failed to recover, which makes further faults pointless.
    pub fn is_stuck(&self) -> bool {
        self.findings.count_of(Violation::Stuck) > 0
    }

    pub fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// Records that a publish was acknowledged.
    pub fn record_ack(&self) {
        self.gap.record_ack(self.now_ms());
    }

    /// Returns the longest time without an acknowledgement since the last call.
    pub fn take_gap_ms(&self) -> u64 {
        self.gap.take(self.now_ms())
    }

    /// Sleeps for the reconnect delay.
    pub async fn sleep_before_retry(&self) {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

pub async fn login(address: SocketAddr) -> Result<Api> {
    with_timeout(LOGIN_TIMEOUT, Api::login_at(address, "")).await
}

pub async fn with_timeout<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.context("too late")?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_includes_the_ongoing_one() {
        let gap = AckGap::default();
        for now_ms in [10, 20, 500, 510] {
            gap.record_ack(now_ms);
        }
        assert_eq!(gap.take(600), 480);
        assert_eq!(gap.take(700), 190);
    }
}
