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
const LOGIN: Duration = Duration::from_secs(3);

/// Delay before a client reconnects.
const PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of findings whose description is kept; more would add no information.
const MANY: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wrong {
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
}

pub const ALL_WRONGS: [(Wrong, &str); 10] = [
    (Wrong::Lost, "lost"),
    (Wrong::Twice, "duplicated"),
    (Wrong::Disorder, "out of order"),
    (Wrong::TookEffect, "took effect though refused"),
    (Wrong::Invented, "never sent"),
    (Wrong::Diverged, "different on some node"),
    (Wrong::Stale, "stale reads"),
    (Wrong::Backwards, "gone backwards"),
    (Wrong::Stuck, "stuck after healing"),
    (Wrong::Stalled, "stalled while connected"),
];

/// The violations found by all clients and checkers.
#[derive(Clone, Debug, Default)]
pub struct Findings(Arc<Mutex<Vec<(Wrong, String)>>>);

impl Findings {
    fn all(&self) -> MutexGuard<'_, Vec<(Wrong, String)>> {
        self.0.lock()
    }

    pub fn add(&self, wrong: Wrong, what: String) {
        let mut all = self.all();
        let is_new = all.len() < MANY;
        if is_new {
            println!("{wrong:?}: {what}");
        }
        all.push((wrong, if is_new { what } else { String::new() }));
    }

    /// Records a violation unless `holds` is true.
    pub fn check(&self, holds: bool, wrong: Wrong, what: impl FnOnce() -> String) {
        if !holds {
            self.add(wrong, what());
        }
    }

    pub fn count(&self) -> usize {
        self.all().len()
    }

    pub fn of(&self, wrong: Wrong) -> u64 {
        self.all().iter().filter(|(kind, _)| *kind == wrong).count() as u64
    }

    #[cfg(test)]
    pub fn kinds(&self) -> Vec<Wrong> {
        self.all().iter().map(|(kind, _)| *kind).collect()
    }

    pub fn first(&self) -> Option<(Wrong, String)> {
        self.all().first().cloned()
    }

    /// Returns the findings whose description was kept.
    pub fn described(&self) -> Vec<(Wrong, String)> {
        self.all().iter().take(MANY).cloned().collect()
    }

    pub fn are_many(&self) -> bool {
        self.count() >= MANY
    }
}

/// Tracks the longest interval between acknowledgements.
#[derive(Debug, Default)]
pub struct Gap {
    last_ms: AtomicU64,
    longest_ms: AtomicU64,
}

impl Gap {
    fn acknowledged(&self, now_ms: u64) {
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
pub struct World {
    pub findings: Findings,
    begun: Instant,
    over: AtomicBool,
    gap: Gap,
}

impl World {
    pub fn new() -> Arc<World> {
        Arc::new(World {
            findings: Findings::default(),
            begun: Instant::now(),
            over: AtomicBool::new(false),
            gap: Gap::default(),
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
        self.findings.of(Wrong::Stuck) > 0
    }

    pub fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// Records that a publish was acknowledged.
    pub fn acknowledged(&self) {
        self.gap.acknowledged(self.now_ms());
    }

    /// Returns the longest time without an acknowledgement since the last call.
    pub fn take_gap_ms(&self) -> u64 {
        self.gap.take(self.now_ms())
    }

    /// Sleeps for the reconnect delay.
    pub async fn pause(&self) {
        tokio::time::sleep(PAUSE).await;
    }
}

pub async fn login(address: SocketAddr) -> Result<Api> {
    within(LOGIN, Api::login_at(address, "")).await
}

pub async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.context("too late")?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_counts_also_if_it_goes_on() {
        let gap = Gap::default();
        for now_ms in [10, 20, 500, 510] {
            gap.acknowledged(now_ms);
        }
        assert_eq!(gap.take(600), 480);
        assert_eq!(gap.take(700), 190);
    }
}
