//! Tests that replicas are spread over zones, and stay spread as nodes join and leave.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::operator::{CONFIG, check_stored, publish, run_command, status, until};
use mainstem_tests::server::Signal;
use mainstem_tests::watch;
use serde_json::{Value, json};

fn zone_tag_config(zone: &str) -> String {
    format!("\nserver_tags: [\"mainstem.zone:{zone}\"]\n")
}

fn array_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn survives_any_zone_loss<'a>(voters: impl Iterator<Item = &'a Value>) -> bool {
    let zones: Vec<_> = voters.map(|node| &node["zone"]).collect();
    let size = |zone| zones.iter().filter(|other| **other == zone).count();
    zones.len() >= 3
        && zones
            .iter()
            .all(|zone| zone.is_string() && 2 * size(*zone) < zones.len())
}

/// Waits until `count` nodes are active and every replicated group would survive the loss of any one zone.
async fn until_spread(cluster: &Cluster, at: usize, count: usize) -> Result<()> {
    until("all groups are spread over zones", async || {
        let status = status(cluster, at)?;
        let nodes = || array_items(&status["nodes"]).filter(|node| node["state"] == "active");
        ensure!(nodes().count() == count, "{status}");
        ensure!(
            survives_any_zone_loss(nodes().filter(|node| node["voter"] == true)),
            "{status}"
        );
        for group in array_items(&status["groups"]) {
            let name = group["name"].as_str().context("name")?;
            let members = nodes().filter(|node| {
                array_items(&group["replicas"]).any(|replica| replica["node"] == node["name"])
            });
            let is_settled = group["leader"].is_string()
                && array_items(&group["replicas"]).all(|replica| replica["lag"] == 0);
            ensure!(
                name == "_meta_" || name.starts_with("R1") || (is_settled && survives_any_zone_loss(members)),
                "{group}"
            );
        }
        Ok(Some(()))
    })
    .await?;
    watch::until_metric(cluster.node(at), "mainstem_zone_dependent_groups 0").await
}

async fn create_and_fill_stream(cluster: &Cluster) -> Result<BTreeMap<u64, String>> {
    let config = json!({"subjects": ["s.>"], "num_replicas": 3});
    cluster.create_stream(0, "s", config).await?;
    publish(cluster, 0, "before", 10).await
}

/// Kills the nodes of a zone, and checks that the others keep all acknowledged messages and accept writes.
async fn check_zone_loss(
    cluster: &mut Cluster,
    zone: &[usize],
    at: usize,
    mut acknowledged: BTreeMap<u64, String>,
) -> Result<()> {
    zone.iter().try_for_each(|node| cluster.kill(*node))?;
    acknowledged.extend(publish(cluster, at, "after", 10).await?);
    check_stored(cluster, at, &acknowledged).await?;
    cluster
        .create_stream(at, "new", json!({"num_replicas": 3}))
        .await?;
    watch::until_metric(cluster.node(at), "mainstem_raft_groups_without_leader 0").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_gains_uneven_zones_survives_the_loss_of_the_largest() -> Result<()> {
    let mut cluster = Cluster::start_with(5, CONFIG).await?;
    let tested = async {
        let acknowledged = create_and_fill_stream(&cluster).await?;
        for (node, zone) in ["a", "a", "a", "b", "c"].into_iter().enumerate() {
            cluster.stop(node, Signal::TERM)?;
            let file = cluster.node(node).dir().join("server.conf");
            std::fs::write(
                &file,
                std::fs::read_to_string(&file)? + zone_tag_config(zone).as_str(),
            )?;
            cluster.start_again(node)?;
            let is_ready = async || watch::get_text(cluster.node(node), "/readyz").map(Some);
            until("the node has caught up", is_ready).await?;
        }
        until_spread(&cluster, 3, 5).await?;
        check_zone_loss(&mut cluster, &[0, 1, 2], 3, acknowledged).await
    };
    tested.await.map_err(|error| cluster.attach_logs(error))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_return_to_a_zone_whose_only_node_was_replaced() -> Result<()> {
    // `Cluster::add` reuses the first configuration, so the replacement node is in zone c.
    let configs = ["c", "a", "a", "b"].map(|zone| format!("{CONFIG}{}", zone_tag_config(zone)));
    let mut cluster = Cluster::spawn_each("", &configs)?;
    let tested = async {
        let acknowledged = create_and_fill_stream(&cluster).await?;
        until_spread(&cluster, 3, 4).await?;
        cluster.kill(0)?;
        until("n0 is removed", async || {
            run_command(&cluster, 3, &["remove", "n0", "--force"]).map(Some)
        })
        .await?;
        // The metadata group and the stream's group now each have two replicas in zone a.
        watch::until_metric(cluster.node(3), "mainstem_zone_dependent_groups 2").await?;
        cluster.add()?;
        until_spread(&cluster, 3, 4).await?;
        check_zone_loss(&mut cluster, &[1, 2], 3, acknowledged).await
    };
    tested.await.map_err(|error| cluster.attach_logs(error))
}
