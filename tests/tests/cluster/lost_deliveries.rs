//! A JetStream delivery that may have been lost with its client's node does not count towards `max_deliver`.

use anyhow::Result;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::{run, run_command, until};
use mainstem_tests::server::Signal;
use serde_json::json;

const SECOND: u64 = 1_000_000_000;

async fn check_redelivery(drop_clients: impl Fn(&mut Cluster, usize) -> Result<()>) -> Result<()> {
    run(3, async |cluster| {
        cluster
            .create_stream(0, "jobs", json!({"num_replicas": 3}))
            .await?;
        let [leader, follower, _] = cluster.await_preferred_leader("jobs").await?;
        let config = |ack_wait| json!({"ack_policy": "explicit", "max_deliver": 1, "ack_wait": ack_wait});
        let mut survivor = Api::open(cluster.node(leader)).await?;
        survivor.publish_stored("jobs.a", "job").await?;
        survivor.consumer("jobs", "c", config(3600 * SECOND)).await?;
        let mut dropped = Api::open(cluster.node(follower)).await?;
        let (held, _) = dropped.fetch("jobs", "c", json!({"batch": 1})).await?;
        assert_eq!(held[0].text(), "job");

        // The ack wait is shortened only afterwards, so that it cannot end first.
        drop_clients(cluster, follower)?;
        survivor.consumer("jobs", "c", config(2 * SECOND)).await?;
        let pull = survivor.pull("jobs", "c", json!({"batch": 100})).await?;
        let again = survivor.next(&pull).await?;
        assert_eq!((again.text().as_str(), again.delivery_count()?), ("job", 2));

        until("a timeout of the surviving client counts", async || {
            let info = survivor.consumer_info("jobs", "c").await?;
            Ok((info["num_ack_pending"] == 0).then_some(()))
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_returns_after_its_clients_node_stops() -> Result<()> {
    check_redelivery(|cluster, node| cluster.stop(node, Signal::TERM)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_returns_after_its_clients_node_is_killed() -> Result<()> {
    check_redelivery(Cluster::kill).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_returns_after_its_clients_node_enters_maintenance() -> Result<()> {
    check_redelivery(|cluster, node| {
        run_command(cluster, (node + 1) % 3, &["maintenance", &format!("n{node}")])?;
        cluster
            .node(node)
            .await_log("disconnecting all clients")
            .map(drop)
    })
    .await
}
