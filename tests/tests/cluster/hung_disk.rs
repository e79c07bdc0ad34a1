//! Tests a node whose fsyncs hang.

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::faultfs::ErrorInjector;
use mainstem_tests::operator::{check_stored, publish, run_binary, status, until};
use mainstem_tests::watch;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_hung_disk_gives_up_its_leaders_and_clients_and_returns() -> Result<()> {
    let errors = ErrorInjector::new()?;
    run_binary(&errors.write_wrapper_script()?, 3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 5).await?;
        let [leader, other, _] = cluster.await_preferred_leader("s").await?;
        let hung = cluster.node(leader);
        errors.hang("s", hung.dir())?;
        acknowledged.extend(publish(cluster, other, "hung", 5).await?);

        hung.await_log("the disk has stalled")?;
        watch::until_metric(hung, "mainstem_log_disk_stalled 1").await?;
        ensure!(watch::get_text(hung, "/healthz").is_err(), "the node is healthy");
        let name = format!("n{leader}");
        until("other nodes lead the replicated groups", async || {
            let status = status(cluster, other)?;
            let groups = status["groups"].as_array().context("groups")?;
            let replicated = groups.iter().filter(|group| group["replicas"][1].is_object());
            let mut leaders = replicated.chain([&status]).map(|group| &group["leader"]);
            ensure!(
                leaders.all(|leader| leader.is_string() && *leader != name),
                "{status}"
            );
            Ok(Some(()))
        })
        .await?;
        acknowledged.extend(publish(cluster, other, "moved", 5).await?);
        until("the node is not ready", async || {
            Ok(watch::get_text(hung, "/readyz").err())
        })
        .await?;
        for probe in ["/livez", "/healthz?js-server-only=true"] {
            watch::get_text(hung, probe)?;
        }
        watch::get_text(cluster.node(other), "/readyz")?;

        errors.clear()?;
        hung.await_log("this node accepts clients again")?;
        watch::until_metric(hung, "mainstem_log_disk_stalled 0").await?;
        check_stored(cluster, leader, &acknowledged).await
    })
    .await
}
