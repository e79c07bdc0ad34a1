//! The report of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::nemesis::{FAULTS, Fault, Tally};
use crate::timeline::Timeline;
use crate::world::{ALL_WRONGS, Findings};

/// A run's injected faults, acknowledged operations and findings.
pub struct Report {
    pub seed: u64,
    pub nodes: usize,
    pub time: Duration,
    pub tallies: BTreeMap<Fault, Tally>,
    pub lost_bytes: u64,
    pub lost_names: u64,
    pub published: u64,
    pub refused: u64,
    pub updates: u64,
    pub of_sessions: u64,
    pub of_queues: u64,
    pub receipts: u64,
    pub transactions: u64,
    pub crossings: u64,
    pub acks: u64,
    pub redelivered: u64,
    pub findings: Findings,
    pub timeline: Timeline,
}

impl Report {
    /// Writes `NAME.svg` and `NAME.md`, and returns the path of the latter.
    pub fn write(&self, directory: &Path, name: &str) -> Result<PathBuf> {
        let verdict = if self.findings.count() == 0 {
            "passed"
        } else {
            "failed"
        };
        let mut text = format!("# Torture run: {verdict}\n![Timeline]({name}.svg)\n\n```text\n{self}```\n\n");
        for (wrong, what) in self.findings.described() {
            text.push_str(&format!("- {wrong:?}: {what}\n"));
        }
        let file = directory.join(format!("{name}.md"));
        std::fs::create_dir_all(directory)?;
        std::fs::write(file.with_extension("svg"), self.timeline.to_string())?;
        std::fs::write(&file, text)?;
        Ok(file)
    }

    pub fn must_be_clean(&self) -> Result<()> {
        let first = self.findings.first();
        ensure!(
            first.is_none(),
            "{} findings, the first: {first:?}",
            self.findings.count()
        );
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} nodes, seed {}, {} s",
            self.nodes,
            self.seed,
            self.time.as_secs()
        )?;
        writeln!(
            f,
            "{:<34}{:>8}{:>18}{:>14}",
            "fault", "times", "longest gap, ms", "recovery, ms"
        )?;
        for (fault, name) in FAULTS {
            if let Some(tally) = self.tallies.get(&fault) {
                writeln!(
                    f,
                    "{name:<34}{:>8}{:>18}{:>14}",
                    tally.times, tally.gap_ms, tally.recovery_ms
                )?;
            }
        }
        let rows = [
            ("unsynced bytes taken away", self.lost_bytes),
            ("unsynced names taken away", self.lost_names),
            ("publishes acknowledged", self.published),
            ("publishes refused", self.refused),
            ("key updates acknowledged", self.updates),
            ("MQTT messages acknowledged", self.of_sessions),
            ("AMQP messages confirmed", self.of_queues),
            ("STOMP messages with a receipt", self.receipts),
            ("Kafka transactions committed", self.transactions),
            ("crossing messages acknowledged", self.crossings),
            ("deliveries' acks confirmed", self.acks),
            ("messages delivered again", self.redelivered),
        ];
        let wrongs = ALL_WRONGS.map(|(wrong, name)| (name, self.findings.of(wrong)));
        for (name, count) in rows.into_iter().chain(wrongs) {
            writeln!(f, "{name:<34}{count:>8}")?;
        }
        Ok(())
    }
}
