//! Transactions, compaction, timestamp lookup and KIP-848 groups, mostly checked by `clients/python/kafka_exact.py`.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{address, kcat, on_one_and_three, start_cluster};
use mainstem_tests::operator::until;
use mainstem_tests::server::Server;
use mainstem_tests::{binaries, watch};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

fn run(node: &Server, checks: &[&str]) -> Result<()> {
    let (nats, kafka) = (
        format!("nats://{}", node.nats_address()?),
        address(node)?.to_string(),
    );
    Client::Python.passes("kafka_exact", &[&[&*nats, &kafka], checks].concat(), checks)
}

#[test]
fn transactions_are_seen_whole_or_not_at_all() -> Result<()> {
    on_one_and_three(|nodes| run(&nodes[0], &["isolation", "fencing", "offsets", "other_protocols"]))
}

#[test]
fn of_each_key_the_last_record_stays() -> Result<()> {
    on_one_and_three(|nodes| run(&nodes[0], &["compaction"]))
}

#[test]
fn records_are_found_by_the_times_of_their_producers() -> Result<()> {
    on_one_and_three(|nodes| run(&nodes[0], &["times"]))
}

#[test]
fn the_broker_assigns_partitions() -> Result<()> {
    on_one_and_three(|nodes| run(&nodes[0], &["assigned"]))
}

#[tokio::test]
async fn a_partition_moves_without_what_was_removed_of_its_batches() -> Result<()> {
    let nodes = start_cluster()?;
    kcat(&nodes[0], &["-t", "t", "-P", "-X", "linger.ms=500"], "a\nb\nc\n")?;
    let mut api = Api::open(&nodes[0]).await?;
    api.done("STREAM.MSG.DELETE.t", &json!({"seq": 2})).await?;
    let mut info = api.done("STREAM.INFO.t", &Value::Null).await?;
    assert_eq!(info["config"]["num_replicas"], 3);
    info["config"]["num_replicas"] = 1.into();
    api.done("STREAM.UPDATE.t", &info["config"]).await?;
    let has_moved = |node: &Server| node.log().contains("stream move completed");
    until("it has moved", async || {
        Ok(nodes.iter().any(has_moved).then_some(()))
    })
    .await?;
    assert_eq!(kcat(&nodes[1], &["-t", "t", "-C", "-e", "-q"], "")?, "a\nc\n");
    Ok(())
}

#[test]
fn operators_see_how_far_groups_are_behind() -> Result<()> {
    on_one_and_three(|nodes| {
        kcat(&nodes[0], &["-t", "t", "-P"], "a\n")?;
        kcat(
            &nodes[0],
            &["-G", "a \"group\"", "-X", "auto.offset.reset=earliest", "-e", "t"],
            "",
        )?;
        kcat(&nodes[0], &["-t", "t", "-P"], "b\nc\n")?;
        for node in nodes {
            let groups = |more: &[&str]| -> Result<String> {
                let mut command = Command::new(std::fs::canonicalize(binaries::broker()?)?);
                let url = format!("nats://{}", node.nats_address()?);
                let said = command
                    .args(["kafka", "groups", "--server", &url])
                    .args(more)
                    .output()?;
                Ok(String::from_utf8([said.stdout, said.stderr].concat())?
                    .split_whitespace()
                    .collect::<Vec<_>>()
                    .join(" "))
            };
            assert_eq!(
                groups(&[])?,
                "ACCOUNT GROUP PROTOCOL STATE MEMBERS LAG $G a \"group\" classic Empty 0 2"
            );
            assert_eq!(
                groups(&["a \"group\""])?,
                "TOPIC PARTITION OFFSET END LAG t 0 1 3 2"
            );
            assert!(groups(&["other"])?.contains("group \"other\" not found"));
        }
        // Only the coordinator reports the lag, and it can change between the scrapes of two nodes.
        let wanted = r#"mainstem_kafka_group_lag{account="$G",group="a \"group\"",topic="t"} 2"#;
        Runtime::new()?.block_on(until("one node reports the lag", async || {
            let mut figures = String::new();
            for node in nodes {
                figures += &watch::text(node, "/metrics")?;
            }
            let lags: Vec<_> = figures
                .lines()
                .filter(|line| line.starts_with("mainstem_kafka_group_lag"))
                .collect();
            ensure!(lags == [wanted], "{lags:?}");
            Ok(Some(()))
        }))
    })
}
