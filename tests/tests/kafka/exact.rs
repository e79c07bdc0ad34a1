//! Transactions, compaction, timestamp lookup and KIP-848 groups, mostly checked by `clients/python/kafka_exact.py`.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::clients::Client;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{address, kcat, on_standalone_and_cluster, start_cluster};
use mainstem_tests::operator::until;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use mainstem_tests::{binaries, watch};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

fn run_python_checks(node: &Server, checks: &[&str]) -> Result<()> {
    let nats = format!("nats://{}", node.nats_address()?);
    let kafka = address(node)?.to_string();
    Client::Python.run_checks("kafka_exact", &[&[&*nats, &kafka], checks].concat(), checks)
}

#[test]
fn transactions_are_atomic() -> Result<()> {
    on_standalone_and_cluster(|nodes| {
        run_python_checks(&nodes[0], &["isolation", "fencing", "offsets", "other_protocols"])
    })
}

#[test]
fn compaction_keeps_the_last_record_of_each_key() -> Result<()> {
    on_standalone_and_cluster(|nodes| run_python_checks(&nodes[0], &["compaction"]))
}

#[test]
fn offsets_are_looked_up_by_producer_timestamp() -> Result<()> {
    on_standalone_and_cluster(|nodes| run_python_checks(&nodes[0], &["times"]))
}

#[test]
fn the_broker_assigns_partitions() -> Result<()> {
    on_standalone_and_cluster(|nodes| run_python_checks(&nodes[0], &["assigned"]))
}

#[tokio::test]
async fn a_partition_move_does_not_restore_deleted_records() -> Result<()> {
    let nodes = start_cluster()?;
    kcat(&nodes[0], &["-t", "t", "-P", "-X", "linger.ms=500"], "a\nb\nc\n")?;
    let mut api = Api::open(&nodes[0]).await?;
    api.call_ok("STREAM.MSG.DELETE.t", &json!({"seq": 2})).await?;
    let mut info = api.call_ok("STREAM.INFO.t", &Value::Null).await?;
    assert_eq!(info["config"]["num_replicas"], 3);
    info["config"]["num_replicas"] = 1.into();
    api.call_ok("STREAM.UPDATE.t", &info["config"]).await?;
    let has_moved = |node: &Server| node.log().contains("stream move completed");
    until("it has moved", async || {
        Ok(nodes.iter().any(has_moved).then_some(()))
    })
    .await?;
    assert_eq!(kcat(&nodes[1], &["-t", "t", "-C", "-e", "-q"], "")?, "a\nc\n");
    Ok(())
}

#[test]
fn group_lag_is_shown_by_the_cli_and_metrics() -> Result<()> {
    on_standalone_and_cluster(|nodes| {
        kcat(&nodes[0], &["-t", "t", "-P"], "a\n")?;
        kcat(
            &nodes[0],
            &["-G", "a \"group\"", "-X", "auto.offset.reset=earliest", "-e", "t"],
            "",
        )?;
        kcat(&nodes[0], &["-t", "t", "-P"], "b\nc\n")?;
        for node in nodes {
            let groups = |extra_args: &[&str]| -> Result<String> {
                let mut command = Command::new(std::fs::canonicalize(binaries::broker()?)?);
                let url = format!("nats://{}", node.nats_address()?);
                let output = command
                    .args(["kafka", "groups", "--server", &url])
                    .args(extra_args)
                    .timed_output()?;
                Ok(String::from_utf8([output.stdout, output.stderr].concat())?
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
        let expected = r#"mainstem_kafka_group_lag{account="$G",group="a \"group\"",topic="t"} 2"#;
        Runtime::new()?.block_on(until("one node reports the lag", async || {
            let mut metrics = String::new();
            for node in nodes {
                metrics += &watch::get_text(node, "/metrics")?;
            }
            let lags: Vec<_> = metrics
                .lines()
                .filter(|line| line.starts_with("mainstem_kafka_group_lag"))
                .collect();
            ensure!(lags == [expected], "{lags:?}");
            Ok(Some(()))
        }))
    })
}
