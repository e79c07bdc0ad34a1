//! What all clients of a run share: its end, its clock, what was wrong, and when something was acknowledged last.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstem_tests::jetstream::Api;
use parking_lot::{Mutex, MutexGuard};

/// How long a node may take to accept a client. One that is paused accepts none.
const LOGIN: Duration = Duration::from_secs(3);

/// How long a client waits before it connects again.
const PAUSE: Duration = Duration::from_millis(100);

/// Findings at most that are kept in words: more would say nothing new.
const MANY: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wrong {
    /// Acknowledged, and gone; or other bytes are in its place.
    Lost,
    /// There more than once, or delivered after its acknowledgement was confirmed.
    Twice,
    /// Not in the order in which it was sent.
    Disorder,
    /// Refused, and there.
    TookEffect,
    /// There, and nobody sent it.
    Invented,
    /// Nodes have different messages at one sequence.
    Diverged,
    /// A read does not show what was acknowledged, or read, before it began.
    Stale,
    /// A position went back.
    Backwards,
    /// Nothing is wrong with the cluster any more, and it does not work.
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

/// What was wrong, collected from all who look.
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

    /// Adds it if the condition does not hold.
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

    /// Those that were kept with a description.
    pub fn described(&self) -> Vec<(Wrong, String)> {
        self.all().iter().take(MANY).cloned().collect()
    }

    pub fn are_many(&self) -> bool {
        self.count() >= MANY
    }
}

/// When something was acknowledged last, and the longest time without.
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

    /// The longest gap since the last call, with the one that goes on.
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

    /// The cluster does not come back: more faults would show nothing.
    pub fn is_stuck(&self) -> bool {
        self.findings.of(Wrong::Stuck) > 0
    }

    pub fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// A publish was acknowledged.
    pub fn acknowledged(&self) {
        self.gap.acknowledged(self.now_ms());
    }

    /// The longest time without an acknowledgement since the last call.
    pub fn take_gap_ms(&self) -> u64 {
        self.gap.take(self.now_ms())
    }

    /// Before a client connects again.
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
