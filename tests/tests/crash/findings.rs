//! Violations found during a run, and the run's summary.

use std::fmt;
use std::sync::Arc;

use anyhow::{Result, ensure};
use parking_lot::{Mutex, MutexGuard};

/// A run stops after this many violations.
const MAX_FINDINGS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Acknowledged data is missing or altered.
    Lost,
    /// Data is duplicated, or reappeared after removal.
    Twice,
    /// Messages are not in publish order.
    Disorder,
    /// A sequence or position regressed.
    Backwards,
    /// A request failed unexpectedly.
    Refused,
}

/// Violations, shared by all workloads.
#[derive(Clone, Debug, Default)]
pub struct Findings(Arc<Mutex<Vec<(Violation, String)>>>);

impl Findings {
    fn all(&self) -> MutexGuard<'_, Vec<(Violation, String)>> {
        self.0.lock()
    }

    pub fn add(&self, violation: Violation, description: String) {
        println!("{violation:?}: {description}");
        self.all().push((violation, description));
    }

    /// Records a violation unless `condition` holds.
    pub fn check(&self, condition: bool, violation: Violation, description: impl FnOnce() -> String) {
        if !condition {
            self.add(violation, description());
        }
    }

    pub fn count(&self) -> usize {
        self.all().len()
    }

    pub fn limit_reached(&self) -> bool {
        self.count() >= MAX_FINDINGS
    }

    fn count_of(&self, violation: Violation) -> usize {
        self.all().iter().filter(|(kind, _)| *kind == violation).count()
    }
}

/// Summary of a run: injected faults, acknowledged operations and violations.
#[derive(Debug)]
pub struct RunSummary {
    pub kills: u64,
    pub kills_at_start: u64,
    pub power_failures: u64,
    pub lost_bytes: u64,
    pub lost_dir_entries: u64,
    pub published: u64,
    pub updates: u64,
    pub acks: u64,
    pub deletes: u64,
    pub purges: u64,
    pub findings: Findings,
}

impl RunSummary {
    pub fn ensure_clean(&self) -> Result<()> {
        let all = self.findings.all();
        ensure!(all.is_empty(), "{} findings, the first: {:?}", all.len(), all[0]);
        Ok(())
    }
}

impl fmt::Display for RunSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = [
            ("kills", self.kills),
            ("  of them while starting", self.kills_at_start),
            ("  of them with a power failure", self.power_failures),
            ("unsynced bytes taken away", self.lost_bytes),
            ("unsynced names taken away", self.lost_dir_entries),
            ("publishes acknowledged", self.published),
            ("key updates acknowledged", self.updates),
            ("deliveries' acks confirmed", self.acks),
            ("deletes confirmed", self.deletes),
            ("purges confirmed", self.purges),
            ("lost", self.findings.count_of(Violation::Lost) as u64),
            ("duplicated", self.findings.count_of(Violation::Twice) as u64),
            ("out of order", self.findings.count_of(Violation::Disorder) as u64),
            (
                "gone backwards",
                self.findings.count_of(Violation::Backwards) as u64,
            ),
            (
                "wrongly refused",
                self.findings.count_of(Violation::Refused) as u64,
            ),
        ];
        for (name, count) in rows {
            writeln!(f, "{name:<34}{count:>12}")?;
        }
        Ok(())
    }
}
