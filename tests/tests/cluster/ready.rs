//! Tests of `/readyz`: a node becomes ready once it has caught up, and stays ready if its peers fail later.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::publish;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch::{self, POLL_INTERVAL};
use serde_json::json;

fn is_ready(cluster: &Cluster, number: usize) -> bool {
    watch::get_json(cluster.node(number), "/readyz").is_ok()
}

async fn until(condition: impl Fn() -> bool) -> Result<()> {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    Ok(tokio::time::timeout(WAIT_TIMEOUT, waiting).await?)
}

#[tokio::test]
async fn a_node_is_ready_when_it_has_caught_up_and_stays_so_without_a_quorum() -> Result<()> {
    Cluster::run(3, async |cluster| {
        cluster
            .create_stream(0, "s", json!({"subjects": ["s.>"], "num_replicas": 3}))
            .await?;
        for number in 0..3 {
            until(|| is_ready(cluster, number)).await?;
        }
        cluster.kill(2)?;
        publish(cluster, 0, "missed", 100).await?;
        cluster.kill(1)?;
        until(|| watch::get_json(cluster.node(0), "/healthz").is_err()).await?;
        ensure!(
            is_ready(cluster, 0),
            "a lost quorum takes the last node out of service"
        );

        cluster.kill(0)?;
        cluster.start_again(2)?;
        ensure!(
            !is_ready(cluster, 2),
            "it lacks messages, and nobody is there to tell"
        );
        cluster.start_again(0)?;
        // After a full cluster stop, in-memory groups restart only once all nodes are back.
        cluster.start_again(1)?;
        until(|| is_ready(cluster, 2)).await?;
        let jsz = watch::get_json(cluster.node(2), "/jsz")?;
        ensure!(
            jsz["messages"] == 100,
            "it was ready without what it missed: {jsz}"
        );
        Ok(())
    })
    .await
}
