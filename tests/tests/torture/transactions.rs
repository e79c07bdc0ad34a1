//! Kafka workload: transactions over three partitions and a group's offsets, an idempotent producer, and a `read_committed`
//! consumer. The client is librdkafka, in `clients/python/kafka_load.py`, which prints the results of its operations.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Result, bail};

use crate::torture::kafka_client::{KafkaClient, parse_line};
use crate::torture::run_state::{Findings, Violation};

/// The partition of the idempotent producer. Transactions write to the lower partitions.
const IDEMPOTENT_PARTITION: u64 = 3;

pub struct KafkaWorkload(KafkaClient);

impl KafkaWorkload {
    pub fn begin(nodes: &[SocketAddr]) -> Result<Self> {
        KafkaClient::begin("kafka_load", nodes).map(Self)
    }

    /// Makes the client stop and read back all partitions, then checks its output. Returns the number of committed transactions.
    pub fn check(self, findings: &Findings) -> Result<u64> {
        let output = self.0.finish(findings)?;
        output.map_or(Ok(0), |output| check(&output, findings))
    }
}

/// Record numbers by partition and offset.
type RecordsByPosition = BTreeMap<(u64, u64), u64>;

#[derive(Default)]
struct History {
    stored: RecordsByPosition,
    /// Partition and number of each record that was stored at an offset unknown to the client.
    stored_without_offset: BTreeSet<(u64, u64)>,
    read: RecordsByPosition,
    final_log: RecordsByPosition,
    /// The writer of each transaction whose commit was attempted. `committed` has those whose commit was confirmed.
    commits: BTreeMap<u64, u64>,
    committed: BTreeSet<u64>,
    /// The lower bound on each writer's group offset. `offsets` has all offsets that the broker reported.
    min_offsets: BTreeMap<u64, u64>,
    offsets: BTreeSet<u64>,
}

fn check(client_output: &str, findings: &Findings) -> Result<u64> {
    let mut history = History::default();
    for line in client_output.lines().filter(|line| *line != "begun") {
        history.record_line(line, findings)?;
    }
    history.check(findings);
    Ok(history.committed.len() as u64)
}

impl History {
    fn record_line(&mut self, line: &str, findings: &Findings) -> Result<()> {
        let (what, numbers) = parse_line(line)?;
        match (what, &*numbers) {
            ("stored" | "read" | "kept", &[partition, offset, number]) => {
                let log = match what {
                    "stored" => &mut self.stored,
                    "read" => &mut self.read,
                    _ => &mut self.final_log,
                };
                findings.check(
                    log.insert((partition, offset), number).is_none(),
                    Violation::Twice,
                    || format!("Kafka: {line}"),
                );
            }
            ("placed", &[partition, number]) => _ = self.stored_without_offset.insert((partition, number)),
            ("commits", &[writer, number]) => drop(self.commits.insert(number, writer)),
            ("committed" | "offset", &[writer, number]) => {
                let before = self.min_offsets.insert(writer, number).unwrap_or(0);
                findings.check(number >= before, Violation::Backwards, || {
                    format!("Kafka: {line} after {before}")
                });
                let all = if what == "offset" {
                    &mut self.offsets
                } else {
                    &mut self.committed
                };
                all.insert(number);
            }
            _ => bail!("{line}"),
        }
        Ok(())
    }

    fn check(&self, findings: &Findings) {
        let check = |holds, violation, what: &str, number: &u64| {
            findings.check(holds, violation, || format!("Kafka: {number} {what}"))
        };
        check(!self.committed.is_empty(), Violation::Stuck, "were committed", &0);
        let mut seen = BTreeMap::<u64, Vec<u64>>::new();
        for (&(partition, offset), number) in &self.final_log {
            let is_read = self.read.range((partition, offset)..(partition + 1, 0)).next();
            check(
                is_read.is_none_or(|((_, next), _)| *next == offset),
                Violation::Stale,
                "was passed over",
                number,
            );
            match partition {
                IDEMPOTENT_PARTITION => check(
                    offset == *number,
                    Violation::Disorder,
                    "is not at its offset",
                    number,
                ),
                _ => seen.entry(*number).or_default().push(partition),
            }
        }
        for (number, partitions) in &seen {
            let writer = self.commits.get(number);
            check(
                writer.is_some(),
                Violation::TookEffect,
                "was aborted, and is there",
                number,
            );
            check(
                partitions.len() as u64 <= IDEMPOTENT_PARTITION,
                Violation::Twice,
                "is there twice",
                number,
            );
            check(
                (0..IDEMPOTENT_PARTITION).all(|one| partitions.contains(&one)),
                Violation::Lost,
                "is there in part",
                number,
            );
            let has_offset = writer.is_none() || self.offsets.contains(number);
            check(has_offset, Violation::Lost, "is there without its offset", number);
        }
        for number in self.committed.union(&self.offsets).filter(|number| **number > 0) {
            check(
                seen.contains_key(number),
                Violation::Lost,
                "was committed, and is not there",
                number,
            );
        }
        for (position, number) in self.stored.iter().filter(|((partition, _), number)| {
            *partition == IDEMPOTENT_PARTITION || seen.contains_key(number)
        }) {
            check(
                self.final_log.get(position) == Some(number),
                Violation::Lost,
                "is not where it was stored",
                number,
            );
        }
        // The atomicity of transactions was checked above. A non-transactional record's offset equals its number.
        for (_, number) in self.stored_without_offset.range((IDEMPOTENT_PARTITION, 0)..) {
            check(
                self.final_log.get(&(IDEMPOTENT_PARTITION, *number)) == Some(number),
                Violation::Lost,
                "was stored, and is not there",
                number,
            );
        }
        for (position, number) in &self.read {
            check(
                self.final_log.get(position) == Some(number),
                Violation::Diverged,
                "was read, and is not there",
                number,
            );
        }
    }
}

#[test]
fn each_kind_of_violation_is_found() -> Result<()> {
    let valid =
        "commits 0 2,committed 0 2,offset 0 2,kept 0 0 2,kept 1 0 2,kept 2 0 2,stored 3 0 0,kept 3 0 0";
    for (extra, expected) in [
        ("commits 0 4,stored 0 2 4,read 0 0 2", None),
        ("kept 0 2 4,kept 1 2 4,kept 2 2 4", Some(Violation::TookEffect)),
        ("commits 0 4,offset 0 4,kept 0 2 4", Some(Violation::Lost)),
        (
            "commits 0 4,kept 0 2 4,kept 1 2 4,kept 2 2 4",
            Some(Violation::Lost),
        ),
        ("committed 0 4", Some(Violation::Lost)),
        ("stored 3 1 1", Some(Violation::Lost)),
        ("placed 3 1,kept 3 1 1,placed 0 4", None),
        ("placed 3 1", Some(Violation::Lost)),
        ("kept 0 1 2", Some(Violation::Twice)),
        ("kept 3 2 1", Some(Violation::Disorder)),
        ("offset 0 0", Some(Violation::Backwards)),
        ("read 0 0 2,read 0 2 4", Some(Violation::Diverged)),
        ("kept 3 1 1,read 3 1 1", Some(Violation::Stale)),
    ] {
        let findings = Findings::default();
        check(&format!("{valid},{extra}").replace(',', "\n"), &findings)?;
        assert_eq!(findings.kinds(), Vec::from_iter(expected), "{extra}");
    }
    Ok(())
}
