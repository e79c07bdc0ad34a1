//! The report of a run.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::torture::nemesis::{FAULTS, Fault, FaultStats};
use crate::torture::run_state::{ALL_VIOLATIONS, Findings};
use crate::torture::timeline::Timeline;

/// A run's injected faults, acknowledged operations and findings.
pub struct Report {
    pub seed: u64,
    pub nodes: usize,
    pub duration: Duration,
    pub fault_stats: BTreeMap<Fault, FaultStats>,
    pub lost_bytes: u64,
    pub lost_dir_entries: u64,
    pub published: u64,
    pub refused: u64,
    pub key_updates: u64,
    pub mqtt_messages: u64,
    pub amqp_messages: u64,
    pub stomp_messages: u64,
    pub transactions: u64,
    pub share_accepts: u64,
    pub cross_protocol_messages: u64,
    pub timers: u64,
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
        for (violation, description) in self.findings.described() {
            text.push_str(&format!("- {violation:?}: {description}\n"));
        }
        let file = directory.join(format!("{name}.md"));
        std::fs::create_dir_all(directory)?;
        std::fs::write(file.with_extension("svg"), self.timeline.to_string())?;
        std::fs::write(&file, text)?;
        Ok(file)
    }

    pub fn ensure_clean(&self) -> Result<()> {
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
            self.duration.as_secs()
        )?;
        writeln!(
            f,
            "{:<34}{:>8}{:>18}{:>14}",
            "fault", "times", "longest gap, ms", "recovery, ms"
        )?;
        for (fault, name) in FAULTS {
            if let Some(stats) = self.fault_stats.get(&fault) {
                writeln!(
                    f,
                    "{name:<34}{:>8}{:>18}{:>14}",
                    stats.times, stats.max_ack_gap_ms, stats.max_recovery_ms
                )?;
            }
        }
        let rows = [
            ("unsynced bytes taken away", self.lost_bytes),
            ("unsynced names taken away", self.lost_dir_entries),
            ("publishes acknowledged", self.published),
            ("publishes refused", self.refused),
            ("key updates acknowledged", self.key_updates),
            ("MQTT messages acknowledged", self.mqtt_messages),
            ("AMQP messages confirmed", self.amqp_messages),
            ("STOMP messages with a receipt", self.stomp_messages),
            ("Kafka transactions committed", self.transactions),
            ("share group accepts confirmed", self.share_accepts),
            ("crossing messages acknowledged", self.cross_protocol_messages),
            ("timers fired when due", self.timers),
            ("deliveries' acks confirmed", self.acks),
            ("messages delivered again", self.redelivered),
        ];
        let violations = ALL_VIOLATIONS.map(|(violation, name)| (name, self.findings.count_of(violation)));
        for (name, count) in rows.into_iter().chain(violations) {
            writeln!(f, "{name:<34}{count:>8}")?;
        }
        Ok(())
    }
}
