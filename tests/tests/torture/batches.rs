//! Atomic batch workload: each batch is stored completely, contiguously and once, or not at all.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use mainstem_tests::jetstream::{Api, publication};
use serde_json::json;
use tokio::task::JoinSet;

use crate::append::Fate;
use crate::look::{check_replicas, read};
use crate::nemesis::Nemesis;
use crate::nodes::Nodes;
use crate::world::{Findings, World, Wrong, login, within};

const STREAM: &str = "batches";
const SIZE: u64 = 8;
const TIMEOUT: Duration = Duration::from_secs(8);

/// Outcome of each batch, keyed by its unique subject.
type Fates = HashMap<String, Fate>;

/// A message's stream sequence, subject and batch sequence.
type Row = (u64, String, u64);

/// One publisher per node.
pub struct Batches(JoinSet<Fates>);

impl Batches {
    pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
        let config = json!({"num_replicas": replicas, "allow_direct": true, "allow_atomic": true});
        api.stream(STREAM, config).await.map(drop)
    }

    pub fn begin(nodes: &Nodes, world: &Arc<World>) -> Self {
        Self(
            (0..nodes.len())
                .map(|node| run(node, nodes.address(node), Arc::clone(world)))
                .collect(),
        )
    }

    pub async fn check(self, nemesis: &Nemesis, findings: &Findings) -> Result<()> {
        let fates: Fates = self.0.join_all().await.into_iter().flatten().collect();
        let last = fates
            .values()
            .filter_map(|fate| match fate {
                Fate::Acknowledged(seq) => Some(*seq),
                _ => None,
            })
            .max();
        findings.check(last.is_some(), Wrong::Stuck, || {
            "no batch was acknowledged".to_owned()
        });
        let parse = |seq: u64, subject: &str, payload: &[u8]| -> Result<Row> {
            Ok((seq, subject.to_owned(), str::from_utf8(payload)?.trim().parse()?))
        };
        let (_, rows) = read(nemesis, STREAM, last, parse, findings).await?;
        check_replicas(&rows, |row| row.0, findings);
        println!(
            "{} of {} atomic batches are stored",
            rows[0].len() as u64 / SIZE,
            fates.len()
        );
        compare(fates, &rows[0], findings);
        Ok(())
    }
}

async fn run(node: usize, address: SocketAddr, world: Arc<World>) -> Fates {
    let (mut fates, mut connection) = (Fates::new(), None);
    while !world.is_over() {
        if let Some(api) = &mut connection {
            let subject = format!("{STREAM}.{node}.{}", fates.len());
            let fate = within(TIMEOUT, publish(api, &subject, fates.len())).await;
            if fate.is_err() {
                connection = None;
            }
            fates.insert(subject, fate.unwrap_or(Fate::Unknown));
        } else {
            connection = login(address).await.ok();
        }
        world.pause().await;
    }
    fates
}

/// Some batches are larger than a normal log entry, and some end with an expectation that fails.
async fn publish(api: &mut Api, subject: &str, number: usize) -> Result<Fate> {
    let width = if number % 32 == 3 { 12_000 } else { 1 };
    for seq in 1..SIZE {
        let headers = [
            ("Nats-Batch-Id", subject),
            ("Nats-Batch-Sequence", &seq.to_string()),
        ];
        api.send_raw(&publication(
            subject,
            "",
            &headers,
            format!("{seq:width$}").as_bytes(),
        ))
        .await?;
    }
    let headers = [
        ("Nats-Batch-Id", subject),
        ("Nats-Batch-Sequence", &SIZE.to_string()),
        ("Nats-Batch-Commit", "1"),
        (
            "Nats-Expected-Stream",
            if number % 5 == 4 { "other" } else { STREAM },
        ),
    ];
    let ack = api.put(subject, &headers, SIZE.to_string()).await?;
    Ok(ack["seq"]
        .as_u64()
        .filter(|seq| *seq > 0)
        .map_or(Fate::Refused, Fate::Acknowledged))
}

fn compare(mut fates: Fates, rows: &[Row], findings: &Findings) {
    for batch in rows.chunk_by(|one, other| one.1 == other.1) {
        let (last, subject, _) = &batch[batch.len() - 1];
        let is_whole = batch.iter().map(|row| row.2).eq(1..=SIZE);
        findings.check(is_whole, Wrong::Lost, || format!("incomplete batch: {batch:?}"));
        let wrong = match fates.remove(subject) {
            None => Wrong::Twice,
            Some(Fate::Refused) => Wrong::TookEffect,
            Some(Fate::Acknowledged(seq)) if seq != *last => Wrong::Disorder,
            Some(_) => continue,
        };
        findings.add(wrong, format!("batch {subject} at sequence {last}"));
    }
    for (subject, fate) in fates {
        findings.check(!matches!(fate, Fate::Acknowledged(_)), Wrong::Lost, || {
            format!("batch {subject}: {fate:?}")
        });
    }
}

#[test]
fn finds_partial_missing_and_refused_batches() {
    for (fate, stored, expected) in [
        (Fate::Acknowledged(SIZE), SIZE, &[][..]),
        (Fate::Unknown, 0, &[]),
        (Fate::Unknown, SIZE - 1, &[Wrong::Lost]),
        (Fate::Acknowledged(SIZE), 0, &[Wrong::Lost]),
        (Fate::Refused, SIZE, &[Wrong::TookEffect]),
    ] {
        let rows: Vec<Row> = (1..=stored).map(|seq| (seq, "a".to_owned(), seq)).collect();
        let findings = Findings::default();
        compare([("a".to_owned(), fate)].into(), &rows, &findings);
        assert_eq!(findings.kinds(), expected);
    }
}
