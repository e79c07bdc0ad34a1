//! Tests of `mainstem cluster maintenance`: leaders and clients move away, and the data stays.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::{
    Publisher, RunningCommand, check_stored, expect_command_failure, run, run_command, status, until,
    until_replicas_on,
};
use mainstem_tests::watch;
use serde_json::{Value, json};

/// Waits until node `number` is in `state`. The node must be ready and lead replicated groups only if `state` is `active`.
async fn until_state(cluster: &Cluster, number: usize, state: &str) -> Result<()> {
    let name = format!("n{number}");
    let is_active = state == "active";
    until(&format!("{name} is in state {state}"), async || {
        let status = status(cluster, number)?;
        let is_led = |group: &Value| group["leader"] == name && group["replicas"][1].is_object();
        let leads = status["groups"].as_array().context("groups")?.iter().any(is_led);
        let is_ready = watch::get_json(cluster.node(number), "/readyz").is_ok();
        ensure!(
            status["nodes"][number]["state"] == state && leads == is_active && is_ready == is_active,
            "ready: {is_ready}, {status}"
        );
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_stay_away_until_maintenance_is_ended_or_the_node_restarts() -> Result<()> {
    run(3, async |cluster| {
        for name in ["a", "b", "c"] {
            cluster.create_stream(0, name, json!({})).await?;
        }
        let leader = until("the metadata group has a leader", async || {
            let status = status(cluster, 0)?;
            Ok((0..3).find(|node| status["leader"] == format!("n{node}")))
        })
        .await?;
        let name = format!("n{leader}");
        let other = (leader + 1) % 3;
        let publisher = Publisher::start(cluster, other, "a").await?;

        let mut command = RunningCommand::start(cluster, other, &["maintenance", &name])?;
        command.await_output(&format!("only {name} can lead these"))?;
        command.finish()?;
        until_state(cluster, leader, "maintenance").await?;
        let acknowledged = publisher.stop().await?;
        until_replicas_on(cluster, other, &["n0", "n1", "n2"]).await?;

        run_command(cluster, leader, &["maintenance", &name, "--end"])?;
        until_state(cluster, leader, "active").await?;

        run_command(cluster, leader, &["maintenance", &name])?;
        cluster.restart(leader).await?;
        until_state(cluster, leader, "active").await?;
        check_stored(cluster, leader, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_is_refused_with_a_reason_and_ends_without_a_quorum() -> Result<()> {
    run(3, async |cluster| {
        expect_command_failure(cluster, 0, &["maintenance", "n9"], "node \"n9\" not found")?;
        run_command(cluster, 0, &["maintenance", "n0"])?;
        cluster.kill(2)?;
        for (node, reason) in [("n2", "is offline"), ("n1", "no other node could lead")] {
            // Retry, because n1 may still be allowed to enter maintenance until it notices that n2 is down.
            until(&format!("{node} is refused"), async || {
                run_command(cluster, 1, &["maintenance", "n1", "--end"])?;
                expect_command_failure(cluster, 1, &["maintenance", node, "--no-wait"], reason).map(Some)
            })
            .await?;
        }
        cluster.kill(1)?;
        run_command(cluster, 0, &["maintenance", "n0", "--end"])?;
        until("n0 is ready", async || {
            watch::get_json(cluster.node(0), "/readyz").map(Some)
        })
        .await?;
        Ok(())
    })
    .await
}
