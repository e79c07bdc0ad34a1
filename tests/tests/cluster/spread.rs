//! Tests that stream leadership is spread across nodes, both in a new cluster and by `mainstem cluster rebalance`.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::{run, run_command, status, until};
use serde_json::{Value, json};

const STREAMS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Counts the nodes that lead any of the [`STREAMS`].
async fn count_leaders(api: &mut Api) -> Result<usize> {
    let mut leaders = BTreeSet::new();
    for name in STREAMS {
        let info = api.call_ok(&format!("STREAM.INFO.{name}"), &Value::Null).await?;
        leaders.extend(info["cluster"]["leader"].as_str().map(str::to_owned));
    }
    Ok(leaders.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_created_as_the_cluster_forms_get_several_groups() -> Result<()> {
    let cluster = Cluster::spawn(3, "", "")?;
    let creations = STREAMS.map(|name| cluster.create_stream(0, name, json!({"num_replicas": 3})));
    let created = futures_util::future::try_join_all(creations).await?;
    let groups: BTreeSet<_> = created
        .iter()
        .map(|info| info["cluster"]["raft_group"].as_str())
        .collect();
    ensure!(groups.len() > 1, "{groups:?}\n{}", cluster.logs());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_spreads_streams_that_share_one_leader() -> Result<()> {
    run(3, async |cluster| {
        // New streams avoid nodes in maintenance.
        for node in ["n1", "n2"] {
            run_command(cluster, 0, &["maintenance", node])?;
        }
        let mut api = Api::open(cluster.node(0)).await?;
        for name in STREAMS {
            cluster.create_stream(0, name, json!({})).await?;
            api.publish_stored(&format!("{name}.a"), "x").await?;
        }
        ensure!(count_leaders(&mut api).await? == 1);
        for node in ["n1", "n2"] {
            run_command(cluster, 0, &["maintenance", node, "--end"])?;
        }
        until("all nodes are active", async || {
            let status = status(cluster, 0)?;
            Ok((0..3)
                .all(|node| status["nodes"][node]["state"] == "active")
                .then_some(()))
        })
        .await?;

        run_command(cluster, 0, &["rebalance"])?;
        ensure!(count_leaders(&mut api).await? == 3);
        for name in STREAMS {
            ensure!(api.state(name).await?["messages"] == 1, "{name}");
        }
        Ok(())
    })
    .await
}
