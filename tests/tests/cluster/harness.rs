//! Smoke test of the cluster harness: three nodes form a cluster and survive a kill, restart or pause of one node.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use serde_json::json;

/// Publishes to the stream `s` through a node, and returns the sequence.
async fn store(cluster: &Cluster, number: usize) -> Result<u64> {
    let mut api = Api::open(cluster.node(number)).await?;
    let reply = api.request("s.a", &[], b"x").await?;
    let reply: serde_json::Value = serde_json::from_slice(&reply.payload)?;
    reply["seq"]
        .as_u64()
        .ok_or_else(|| anyhow::anyhow!("n{number} answered {reply}"))
}

#[tokio::test]
async fn nodes_are_killed_paused_and_started_again() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let urls = cluster.urls()?;
        ensure!(urls.len() == 3 && urls[0] != urls[1], "{urls:?}");
        cluster.create_stream(0, "s", json!({"num_replicas": 3})).await?;
        for (number, sequence) in [(0, 1), (1, 2), (2, 3)] {
            assert_eq!(store(cluster, number).await?, sequence);
        }
        cluster.kill(2)?;
        cluster.await_ready().await?;
        cluster.start_again(2)?;
        cluster.await_ready().await?;
        cluster.restart(1).await?;
        cluster.pause(0)?;
        cluster.resume(0)?;
        cluster.await_ready().await?;
        ensure!(cluster.logs().matches("--- started again").count() == 2);
        Ok(())
    })
    .await
}
