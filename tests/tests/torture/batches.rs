//! Atomic batch workload: each batch is stored completely, contiguously and once, or not at all.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use mainstem_tests::jetstream::{Api, encode_publish};
use serde_json::json;
use tokio::task::JoinSet;

use crate::torture::append::PublishOutcome;
use crate::torture::final_check::{check_replicas, read_all_replicas};
use crate::torture::nemesis::Nemesis;
use crate::torture::nodes::Nodes;
use crate::torture::run_state::{Findings, RunState, Violation, login, with_timeout};

const STREAM: &str = "batches";
const BATCH_SIZE: u64 = 8;
const TIMEOUT: Duration = Duration::from_secs(8);

/// Outcome of each batch, keyed by its unique subject.
type Outcomes = HashMap<String, PublishOutcome>;

/// A message's stream sequence, subject and batch sequence.
type BatchMessage = (u64, String, u64);

/// The atomic batch workload: one publisher task per node, each returning the outcomes of its batches.
pub struct BatchWorkload(JoinSet<Outcomes>);

impl BatchWorkload {
    pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
        let config = json!({"num_replicas": replicas, "allow_direct": true, "allow_atomic": true});
        api.stream(STREAM, config).await.map(drop)
    }

    pub fn begin(nodes: &Nodes, world: &Arc<RunState>) -> Self {
        Self(
            (0..nodes.len())
                .map(|node| run_publisher(node, nodes.address(node), Arc::clone(world)))
                .collect(),
        )
    }

    pub async fn check(self, nemesis: &Nemesis, findings: &Findings) -> Result<()> {
        let outcomes: Outcomes = self.0.join_all().await.into_iter().flatten().collect();
        let last = outcomes
            .values()
            .filter_map(|outcome| match outcome {
                PublishOutcome::Acknowledged(seq) => Some(*seq),
                _ => None,
            })
            .max();
        findings.check(last.is_some(), Violation::Stuck, || {
            "no batch was acknowledged".to_owned()
        });
        let parse = |seq: u64, subject: &str, payload: &[u8]| -> Result<BatchMessage> {
            Ok((seq, subject.to_owned(), str::from_utf8(payload)?.trim().parse()?))
        };
        let (_, rows) = read_all_replicas(nemesis, STREAM, last, parse, findings).await?;
        check_replicas(&rows, |row| row.0, findings);
        println!(
            "{} of {} atomic batches are stored",
            rows[0].len() as u64 / BATCH_SIZE,
            outcomes.len()
        );
        check_batch_outcomes(outcomes, &rows[0], findings);
        Ok(())
    }
}

async fn run_publisher(node: usize, address: SocketAddr, world: Arc<RunState>) -> Outcomes {
    let mut outcomes = Outcomes::new();
    let mut connection = None;
    while !world.is_over() {
        if let Some(api) = &mut connection {
            let subject = format!("{STREAM}.{node}.{}", outcomes.len());
            let outcome = with_timeout(TIMEOUT, publish_batch(api, &subject, outcomes.len())).await;
            if outcome.is_err() {
                connection = None;
            }
            outcomes.insert(subject, outcome.unwrap_or(PublishOutcome::Unknown));
        } else {
            connection = login(address).await.ok();
        }
        world.sleep_before_retry().await;
    }
    outcomes
}

/// Publishes and commits one atomic batch. Depending on `number`, it is larger than a normal log entry, or names the wrong
/// `Nats-Expected-Stream` so that the commit fails.
async fn publish_batch(api: &mut Api, subject: &str, number: usize) -> Result<PublishOutcome> {
    let width = if number % 32 == 3 { 12_000 } else { 1 };
    for seq in 1..BATCH_SIZE {
        let headers = [
            ("Nats-Batch-Id", subject),
            ("Nats-Batch-Sequence", &seq.to_string()),
        ];
        api.send_raw(&encode_publish(
            subject,
            "",
            &headers,
            format!("{seq:width$}").as_bytes(),
        ))
        .await?;
    }
    let headers = [
        ("Nats-Batch-Id", subject),
        ("Nats-Batch-Sequence", &BATCH_SIZE.to_string()),
        ("Nats-Batch-Commit", "1"),
        (
            "Nats-Expected-Stream",
            if number % 5 == 4 { "other" } else { STREAM },
        ),
    ];
    let ack = api.put(subject, &headers, BATCH_SIZE.to_string()).await?;
    Ok(ack["seq"]
        .as_u64()
        .filter(|seq| *seq > 0)
        .map_or(PublishOutcome::Refused, PublishOutcome::Acknowledged))
}

fn check_batch_outcomes(mut outcomes: Outcomes, rows: &[BatchMessage], findings: &Findings) {
    for batch in rows.chunk_by(|one, other| one.1 == other.1) {
        let (last, subject, _) = &batch[batch.len() - 1];
        let is_complete = batch.iter().map(|row| row.2).eq(1..=BATCH_SIZE);
        findings.check(is_complete, Violation::Lost, || {
            format!("incomplete batch: {batch:?}")
        });
        let violation = match outcomes.remove(subject) {
            None => Violation::Twice,
            Some(PublishOutcome::Refused) => Violation::TookEffect,
            Some(PublishOutcome::Acknowledged(seq)) if seq != *last => Violation::Disorder,
            Some(_) => continue,
        };
        findings.add(violation, format!("batch {subject} at sequence {last}"));
    }
    for (subject, outcome) in outcomes {
        findings.check(
            !matches!(outcome, PublishOutcome::Acknowledged(_)),
            Violation::Lost,
            || format!("batch {subject}: {outcome:?}"),
        );
    }
}

#[test]
fn finds_partial_missing_and_refused_batches() {
    for (outcome, stored, expected) in [
        (PublishOutcome::Acknowledged(BATCH_SIZE), BATCH_SIZE, &[][..]),
        (PublishOutcome::Unknown, 0, &[]),
        (PublishOutcome::Unknown, BATCH_SIZE - 1, &[Violation::Lost]),
        (PublishOutcome::Acknowledged(BATCH_SIZE), 0, &[Violation::Lost]),
        (PublishOutcome::Refused, BATCH_SIZE, &[Violation::TookEffect]),
    ] {
        let rows: Vec<BatchMessage> = (1..=stored).map(|seq| (seq, "a".to_owned(), seq)).collect();
        let findings = Findings::default();
        check_batch_outcomes([("a".to_owned(), outcome)].into(), &rows, &findings);
        assert_eq!(findings.kinds(), expected);
    }
}
