//! Tests `mainstem cluster recover`: after a majority is permanently lost, an operator makes the last node the only voter.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::{check_stored, publish, run, until, until_replicas_on};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Signal;

fn run_recover_command(cluster: &Cluster, number: usize, force: &[&str]) -> Result<String> {
    let program = std::fs::canonicalize(binaries::broker()?)?;
    let dir = cluster.node(number).dir().join("store").join("jetstream");
    let output = Command::new(program)
        .args(["cluster", "recover"])
        .arg(dir)
        .args(force)
        .timed_output()?;
    ensure!(output.status.success() != force.is_empty(), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_node_recovers_as_the_only_voter() -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 50).await?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        cluster.kill(0)?;
        cluster.kill(1)?;
        cluster.stop(2, Signal::TERM)?;
        let stderr = run_recover_command(cluster, 2, &[])?;
        ensure!(stderr.contains("Nothing was changed"), "{stderr}");
        let stderr = run_recover_command(cluster, 2, &["--force"])?;
        ensure!(stderr.contains("are lost"), "{stderr}");
        cluster.start_again(2)?;
        check_stored(cluster, 2, &acknowledged).await?;
        acknowledged.extend(publish(cluster, 2, "alone", 20).await?);

        // The old nodes form a majority of the old membership, but must not disturb or join the recovered cluster.
        cluster.start_again(0)?;
        cluster.start_again(1)?;
        let removed = cluster.node(0);
        until("a node that is gone says so", async || {
            Ok(removed
                .log()
                .contains("was removed from the cluster")
                .then_some(()))
        })
        .await?;
        acknowledged.extend(publish(cluster, 2, "after", 20).await?);
        check_stored(cluster, 2, &acknowledged).await?;
        cluster.kill(0)?;
        cluster.kill(1)?;

        // The forced membership applies only to the first start after `recover`. New nodes can then join and replicate all data.
        cluster.kill(2)?;
        cluster.start_again(2)?;
        cluster.add()?;
        cluster.add()?;
        until_replicas_on(cluster, 2, &["n2", "n3", "n4"]).await?;
        check_stored(cluster, 3, &acknowledged).await
    })
    .await
}
