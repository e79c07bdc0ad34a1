//! Final check of the streams after a run: all replicas must be identical and match the responses that clients received.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstem_tests::replica;

use crate::torture::append::{self, Producer};
use crate::torture::append_checker::{AppendedMessage, check_producers};
use crate::torture::bucket::{self, Bucket};
use crate::torture::cas::KeyRevision;
use crate::torture::consumer::{self, ConsumerWorkload, Job};
use crate::torture::nemesis::Nemesis;
use crate::torture::nodes::Nodes;
use crate::torture::run_state::{Findings, RunState, Violation, login, with_timeout};
use crate::torture::sources;

/// Timeout for a node to report a stream's last sequence.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for a stale leader to learn, after a partition, of its replacement and of newer messages.
const STALE_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn check_streams(
    nemesis: &Nemesis,
    producers: &[Producer],
    bucket: &Bucket,
    work: &ConsumerWorkload,
    world: &RunState,
) -> Result<()> {
    let findings = &world.findings;
    let last_acked = producers.iter().flat_map(Producer::acknowledged_sequences).max();
    let (_, rows) = read_all_replicas(
        nemesis,
        append::STREAM,
        last_acked,
        AppendedMessage::parse,
        findings,
    )
    .await?;
    check_replicas(&rows, |row| row.sequence, findings);
    check_producers(producers, &rows[0], findings);

    let last_acked = bucket.history().last_revision();
    let (_, steps) =
        read_all_replicas(nemesis, bucket::STREAM, last_acked, KeyRevision::parse, findings).await?;
    check_replicas(&steps, |step| step.revision, findings);
    bucket.history().check(&steps[0]);

    let last_acked = work.last_stored_sequence();
    let (last, jobs) = read_all_replicas(nemesis, consumer::STREAM, last_acked, Job::parse, findings).await?;
    check_replicas(&jobs, |job| job.sequence, findings);
    for copy in sources::COPY_STREAMS
        .into_iter()
        .filter(|_| findings.count() == 0)
    {
        sources::await_copy(&nemesis.nodes, copy, last).await;
        let (_, copies) = read_all_replicas(nemesis, copy, None, Job::parse, findings).await?;
        check_replicas(&copies, |job| job.sequence, findings);
        sources::check(copy, &jobs[0], &copies[0], findings);
    }
    if let Err(error) = work.drain(nemesis.nodes.address(0), last).await {
        findings.add(Violation::Stuck, format!("the consumer: {error:#}"));
    }
    Ok(())
}

/// Returns a stream's last sequence and each node's messages. `last_acked` is the highest sequence that clients have observed.
pub async fn read_all_replicas<T>(
    nemesis: &Nemesis,
    stream: &str,
    last_acked: Option<u64>,
    parse: impl Fn(u64, &str, &[u8]) -> Result<T>,
    findings: &Findings,
) -> Result<(u64, Vec<Vec<T>>)> {
    // After heavy data loss, do not wait for sequences that will never appear.
    let last_acked = last_acked.filter(|_| !findings.at_limit());
    let nodes = &nemesis.nodes;
    let last = last_sequence(nodes, stream, last_acked.unwrap_or(0)).await?;
    let mut replicas = Vec::new();
    for node in 0..nodes.len() {
        let mut rows = Vec::new();
        let reading = nemesis.retry_after_quarantine(node, async || {
            rows.clear();
            let reading = replica::read(nodes.address(node), stream, last, |sequence, message| {
                // Unacknowledged publishes may still be stored after `last`.
                if sequence <= last {
                    let subject = message.header("Nats-Subject").unwrap_or_default();
                    rows.push(parse(sequence, subject, &message.payload)?);
                }
                Ok(())
            });
            reading.await
        });
        if let Err(error) = reading.await {
            findings.add(Violation::Diverged, format!("{stream} on n{node}: {error:#}"));
        }
        replicas.push(rows);
    }
    Ok((last, replicas))
}

async fn last_sequence(nodes: &Nodes, stream: &str, last_acked: u64) -> Result<u64> {
    let begun = Instant::now();
    loop {
        let request = async {
            let state = login(nodes.address(0)).await?.state(stream).await?;
            state["last_seq"].as_u64().context("a last sequence")
        };
        match with_timeout(RESPONSE_TIMEOUT, request).await {
            Ok(last) if last >= last_acked || begun.elapsed() > STALE_LEADER_TIMEOUT => return Ok(last),
            Err(error) if begun.elapsed() > RESPONSE_TIMEOUT => {
                return Err(error.context(format!("where {stream} ends")));
            }
            _ => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Checks that all nodes have the same messages, with no gaps.
pub fn check_replicas<T: PartialEq + Debug>(
    replicas: &[Vec<T>],
    sequence: impl Fn(&T) -> u64,
    findings: &Findings,
) {
    let Some((first, others)) = replicas.split_first() else {
        return;
    };
    let gap = (1u64..)
        .zip(first)
        .find(|(expected, row)| sequence(row) != *expected);
    findings.check(gap.is_none(), Violation::Lost, || {
        format!("instead of the first: {gap:?}")
    });
    for (node, rows) in (1..).zip(others) {
        let differs = first.iter().zip(rows).find(|(one, other)| one != other);
        findings.check(differs.is_none(), Violation::Diverged, || {
            format!("n0 and n{node} have {differs:?}")
        });
        findings.check(first.len() == rows.len(), Violation::Diverged, || {
            format!("n0 has {} messages, and n{node} {}", first.len(), rows.len())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_that_differ_are_found() {
        let complete = vec![(1, 'a'), (2, 'b')];
        let cases = [
            (vec![complete.clone(), complete.clone()], vec![]),
            (vec![complete.clone(), vec![(1, 'a')]], vec![Violation::Diverged]),
            (
                vec![complete.clone(), vec![(1, 'a'), (2, 'c')]],
                vec![Violation::Diverged],
            ),
            (vec![vec![(2, 'b')]], vec![Violation::Lost]),
        ];
        for (replicas, expected) in cases {
            let findings = Findings::default();
            check_replicas(&replicas, |row| row.0, &findings);
            assert_eq!(findings.kinds(), expected);
        }
    }
}
