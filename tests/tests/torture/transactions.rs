//! Kafka workload: transactions over three partitions and a group's offsets, an idempotent producer, and a `read_committed`
//! consumer. The client is librdkafka, in `clients/python/kafka_load.py`, which prints the results of its operations.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::thread::JoinHandle;

use anyhow::{Context, Result, anyhow, bail, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::kafka::bootstrap;

use crate::world::{Findings, Wrong};

/// The partition of the idempotent producer. Transactions write to the lower partitions.
const PLAIN: u64 = 3;

pub struct Transactions {
    client: Child,
    said: JoinHandle<std::io::Result<String>>,
}

impl Transactions {
    pub fn begin(nodes: &[SocketAddr]) -> Result<Self> {
        let mut command = Client::Python.program("kafka_load")?;
        let mut client = command
            .arg(bootstrap(nodes))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut output = BufReader::new(client.stdout.take().context("it has an output")?);
        ensure!(!output.fill_buf()?.is_empty(), "the client has ended");
        let said = std::thread::spawn(|| std::io::read_to_string(output));
        Ok(Self { client, said })
    }

    /// Closes the client's stdin, which makes it stop and read back all partitions, then checks its output. Returns the number
    /// of committed transactions.
    pub fn check(mut self, findings: &Findings) -> Result<u64> {
        let status = self.client.wait()?;
        if !status.success() {
            findings.add(Wrong::Stuck, format!("the client of Kafka ended with {status}"));
            return Ok(0);
        }
        check(
            &self.said.join().map_err(|_| anyhow!("its output is lost"))??,
            findings,
        )
    }
}

/// Record numbers by partition and offset.
type Log = BTreeMap<(u64, u64), u64>;

#[derive(Default)]
struct History {
    stored: Log,
    /// Partition and number of each record that was stored at an offset unknown to the client.
    placed: BTreeSet<(u64, u64)>,
    read: Log,
    kept: Log,
    /// The writer of each transaction whose commit was attempted. `committed` has those whose commit was confirmed.
    commits: BTreeMap<u64, u64>,
    committed: BTreeSet<u64>,
    /// The lower bound on each writer's group offset. `offsets` has all offsets that the broker reported.
    floors: BTreeMap<u64, u64>,
    offsets: BTreeSet<u64>,
}

fn check(said: &str, findings: &Findings) -> Result<u64> {
    let mut history = History::default();
    for line in said.lines().filter(|line| *line != "begun") {
        history.note(line, findings)?;
    }
    history.check(findings);
    Ok(history.committed.len() as u64)
}

impl History {
    fn note(&mut self, line: &str, findings: &Findings) -> Result<()> {
        let (what, numbers) = line.split_once(' ').context("a word and numbers")?;
        let numbers: Vec<u64> = numbers
            .split(' ')
            .map(str::parse)
            .collect::<Result<_, _>>()
            .context(line.to_owned())?;
        match (what, &*numbers) {
            ("stored" | "read" | "kept", &[partition, offset, number]) => {
                let log = match what {
                    "stored" => &mut self.stored,
                    "read" => &mut self.read,
                    _ => &mut self.kept,
                };
                findings.check(
                    log.insert((partition, offset), number).is_none(),
                    Wrong::Twice,
                    || format!("Kafka: {line}"),
                );
            }
            ("placed", &[partition, number]) => _ = self.placed.insert((partition, number)),
            ("commits", &[writer, number]) => drop(self.commits.insert(number, writer)),
            ("committed" | "offset", &[writer, number]) => {
                let before = self.floors.insert(writer, number).unwrap_or(0);
                findings.check(number >= before, Wrong::Backwards, || {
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
        let check = |holds, wrong, what: &str, number: &u64| {
            findings.check(holds, wrong, || format!("Kafka: {number} {what}"))
        };
        check(!self.committed.is_empty(), Wrong::Stuck, "were committed", &0);
        let mut seen = BTreeMap::<u64, Vec<u64>>::new();
        for (&(partition, offset), number) in &self.kept {
            let is_read = self.read.range((partition, offset)..(partition + 1, 0)).next();
            check(
                is_read.is_none_or(|((_, next), _)| *next == offset),
                Wrong::Stale,
                "was passed over",
                number,
            );
            match partition {
                PLAIN => check(offset == *number, Wrong::Disorder, "is not at its offset", number),
                _ => seen.entry(*number).or_default().push(partition),
            }
        }
        for (number, partitions) in &seen {
            let writer = self.commits.get(number);
            check(
                writer.is_some(),
                Wrong::TookEffect,
                "was aborted, and is there",
                number,
            );
            check(
                partitions.len() as u64 <= PLAIN,
                Wrong::Twice,
                "is there twice",
                number,
            );
            check(
                (0..PLAIN).all(|one| partitions.contains(&one)),
                Wrong::Lost,
                "is there in part",
                number,
            );
            let has_offset = writer.is_none() || self.offsets.contains(number);
            check(has_offset, Wrong::Lost, "is there without its offset", number);
        }
        for number in self.committed.union(&self.offsets).filter(|number| **number > 0) {
            check(
                seen.contains_key(number),
                Wrong::Lost,
                "was committed, and is not there",
                number,
            );
        }
        for (place, number) in self
            .stored
            .iter()
            .filter(|((partition, _), number)| *partition == PLAIN || seen.contains_key(number))
        {
            check(
                self.kept.get(place) == Some(number),
                Wrong::Lost,
                "is not where it was stored",
                number,
            );
        }
        // The atomicity of transactions was checked above. A non-transactional record's offset equals its number.
        for (_, number) in self.placed.range((PLAIN, 0)..) {
            check(
                self.kept.get(&(PLAIN, *number)) == Some(number),
                Wrong::Lost,
                "was stored, and is not there",
                number,
            );
        }
        for (place, number) in &self.read {
            check(
                self.kept.get(place) == Some(number),
                Wrong::Diverged,
                "was read, and is not there",
                number,
            );
        }
    }
}

#[test]
fn what_must_not_be_is_found() -> Result<()> {
    let whole =
        "commits 0 2,committed 0 2,offset 0 2,kept 0 0 2,kept 1 0 2,kept 2 0 2,stored 3 0 0,kept 3 0 0";
    for (more, wanted) in [
        ("commits 0 4,stored 0 2 4,read 0 0 2", None),
        ("kept 0 2 4,kept 1 2 4,kept 2 2 4", Some(Wrong::TookEffect)),
        ("commits 0 4,offset 0 4,kept 0 2 4", Some(Wrong::Lost)),
        ("commits 0 4,kept 0 2 4,kept 1 2 4,kept 2 2 4", Some(Wrong::Lost)),
        ("committed 0 4", Some(Wrong::Lost)),
        ("stored 3 1 1", Some(Wrong::Lost)),
        ("placed 3 1,kept 3 1 1,placed 0 4", None),
        ("placed 3 1", Some(Wrong::Lost)),
        ("kept 0 1 2", Some(Wrong::Twice)),
        ("kept 3 2 1", Some(Wrong::Disorder)),
        ("offset 0 0", Some(Wrong::Backwards)),
        ("read 0 0 2,read 0 2 4", Some(Wrong::Diverged)),
        ("kept 3 1 1,read 3 1 1", Some(Wrong::Stale)),
    ] {
        let findings = Findings::default();
        check(&format!("{whole},{more}").replace(',', "\n"), &findings)?;
        assert_eq!(findings.kinds(), Vec::from_iter(wanted), "{more}");
    }
    Ok(())
}
