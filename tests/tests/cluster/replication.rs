//! Tests that a stream with fewer replicas than requested is reported as under-replicated until a node joins.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::{self, until};
use mainstem_tests::watch;
use serde_json::{Value, json};

async fn await_under_replicated(cluster: &Cluster, streams: &[Value]) -> Result<()> {
    let reported = until("the status and the metric report it", async || {
        let status = operator::status(cluster, 0)?;
        ensure!(status["replication"]["streams"] == json!(streams), "{status}");
        let metric = format!("\nmainstem_streams_under_replicated {}\n", streams.len());
        Ok(watch::get_text(cluster.node(0), "/metrics")?
            .contains(&metric)
            .then_some(()))
    });
    reported.await.map_err(|error| cluster.attach_logs(error))
}

#[tokio::test]
async fn under_replication_shows_in_the_status_and_the_metrics() -> Result<()> {
    let mut cluster = Cluster::start_with(2, operator::CONFIG).await?;
    cluster
        .create_stream(0, "S", json!({"metadata": {"mainstem.replicas": "3"}}))
        .await?;
    await_under_replicated(
        &cluster,
        &[json!({"account": "A", "stream": "S", "replicas": 1, "wanted": 3})],
    )
    .await?;
    cluster.add()?;
    await_under_replicated(&cluster, &[]).await
}
