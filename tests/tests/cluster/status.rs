//! What `mainstem cluster status` shows about disks and lost streams.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::{self, until};
use mainstem_tests::{binaries, kafka};
use serde_json::json;

fn table(cluster: &Cluster, at: usize) -> Result<String> {
    let mut command = Command::new(std::fs::canonicalize(binaries::broker()?)?);
    command
        .args(["cluster", "status", "--user", "sys", "--password", "secret"])
        .args(["--server", &cluster.urls()?[at]]);
    kafka::run(&mut command, "")
}

#[tokio::test]
async fn status_shows_disk_use_and_the_stream_of_a_node_that_is_down() -> Result<()> {
    operator::run(3, async |cluster| {
        cluster
            .create_stream(0, "alone", json!({"subjects": ["alone"], "num_replicas": 1}))
            .await?;
        let holder = until("a node stores the message", async || {
            Api::open(cluster.node(0))
                .await?
                .publish_stored("alone", "x")
                .await?;
            let status = operator::status(cluster, 0)?;
            ensure!(status["unavailable"]["count"] == 0, "{status}");
            let mut nodes = status["nodes"].as_array().context("nodes")?.iter();
            ensure!(nodes.len() == 3, "{status}");
            Ok(nodes.position(|node| node["disk"]["stored_bytes"].as_u64() > Some(0)))
        })
        .await?;
        cluster.kill(holder)?;
        let other = (holder + 1) % 3;
        until("the stream is unavailable", async || {
            let status = operator::status(cluster, other)?;
            let unavailable = &status["unavailable"];
            ensure!(
                unavailable["count"] == 1 && unavailable["streams"][0]["stream"] == "alone",
                "{status}"
            );
            let group = unavailable["streams"][0]["group"].as_str().context("group")?;
            let table = table(cluster, other)?;
            let groups: Vec<_> = table.lines().filter(|line| line.starts_with('R')).collect();
            let is_lost = |line: &&str| line.starts_with(group) && line.ends_with("(OFFLINE)");
            // The status lists only the two streams' Raft groups, and omits groups without streams.
            ensure!(groups.len() == 2 && groups.iter().any(is_lost), "{table}");
            ensure!(
                table.contains("Unavailable streams: 1") && table.contains("DISK FREE"),
                "{table}"
            );
            Ok(Some(()))
        })
        .await
    })
    .await
}
