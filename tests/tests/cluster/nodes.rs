//! Tests of draining, removing and replacing nodes: acknowledged messages survive, and every group regains its replica count.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::{
    Publisher, RunningCommand, check_stored, connect_jetstream, expect_command_failure, publish, run,
    run_command, status, until, until_replicas_on,
};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_drained_under_load() -> Result<()> {
    run(4, async |cluster| {
        let publishers = [
            Publisher::start(cluster, 0, "a").await?,
            Publisher::start(cluster, 3, "b").await?,
        ];
        run_command(cluster, 1, &["drain", "n1"])?;
        let mut acknowledged = BTreeMap::new();
        for publisher in publishers {
            acknowledged.extend(publisher.stop().await?);
        }
        until_replicas_on(cluster, 0, &["n0", "n2", "n3"]).await?;
        cluster.kill(1)?;
        check_stored(cluster, 2, &acknowledged).await?;
        // Poll, because the killed node may have been the metadata leader.
        until("n1 is drained", async || {
            let status = status(cluster, 0)?;
            let drained = status["nodes"].as_array().context("nodes")?;
            let drained = drained.iter().find(|node| node["name"] == "n1").context("n1")?;
            ensure!(
                drained["state"] == "drained" && drained["replicas"] == 0,
                "{drained}"
            );
            Ok(Some(()))
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_in_a_three_node_cluster_needs_a_fourth_node() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        expect_command_failure(cluster, 0, &["drain", "n1"], "add a node first, or remove \"n1\"")?;
        expect_command_failure(cluster, 0, &["drain", "n1"], "s of account A")?;
        ensure!(
            node_status(cluster, "n1")?["state"] == "active",
            "it was changed all the same"
        );
        let new = cluster.add()?;
        until("the new node takes replicas", async || {
            run_command(cluster, 0, &["drain", "n1"])?;
            Ok(Some(()))
        })
        .await?;
        let drained = node_status(cluster, "n1")?;
        ensure!(
            drained["state"] == "drained" && drained["replicas"] == 0,
            "{drained}"
        );
        check_stored(cluster, new, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_needs_no_fourth_node_without_replicated_streams() -> Result<()> {
    run(3, async |cluster| {
        connect_jetstream(cluster, 0).await?.delete_stream("s").await?;
        run_command(cluster, 0, &["drain", "n1"])?;
        run_command(cluster, 0, &["add", "n1"])?;
        // Groups that were unusable during the drain are restored.
        until_replicas_on(cluster, 0, &["n0", "n1", "n2"]).await?;
        let config = json!({"subjects": ["t.>"], "num_replicas": 3});
        cluster.create_stream(0, "t", config).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_drain_reports_the_reason() -> Result<()> {
    run(4, async |cluster| {
        let metadata_leader = status(cluster, 0)?["leader"].clone();
        let mut number = 0;
        // Streams are assigned round-robin to the three-node groups, so keep creating streams until one leaves out a node (the
        // spare) that is not the metadata leader.
        let (spare, leaving) = until(
            "one is on all nodes but one that does not lead the names",
            async || {
                number += 1;
                let config = json!({"subjects": [format!("s{number}.>")], "num_replicas": 3});
                let created = cluster.create_stream(0, &format!("s{number}"), config).await?;
                let placement = &created["cluster"];
                let replicas = placement["replicas"].as_array().into_iter().flatten();
                let hosts: Vec<&Value> = replicas
                    .map(|replica| &replica["name"])
                    .chain([&placement["leader"]])
                    .collect();
                let spare = (0..4).find(|number| !hosts.contains(&&json!(format!("n{number}"))));
                let leaving = hosts.iter().find(|name| ***name != metadata_leader);
                let leaving = leaving.and_then(|name| name.as_str()).context("a node")?;
                let spare = spare.filter(|spare| metadata_leader != format!("n{spare}"));
                Ok(spare.map(|spare| (spare, leaving.to_owned())))
            },
        )
        .await?;
        let is_other = |number: &usize| *number != spare && leaving != format!("n{number}");
        let at = (0..4).find(is_other).context("a third")?;
        // The paused node must take over the drained node's replicas, and is not yet detected as offline.
        cluster.pause(spare)?;
        run_command(cluster, at, &["drain", &leaving, "--no-wait"])?;
        let mut waiting = RunningCommand::start(cluster, at, &["drain", &leaving])?;
        waiting.await_output("no other node can host the replicas of")?;
        cluster.resume(spare)?;
        waiting.finish()?;
        let drained = status(cluster, at)?["nodes"].clone();
        let mut drained = drained.as_array().into_iter().flatten();
        ensure!(drained.any(|node| node["name"] == *leaving && node["state"] == "drained"));
        Ok(())
    })
    .await
}

/// Returns a node's entry in `mainstem cluster status`.
fn node_status(cluster: &Cluster, name: &str) -> Result<Value> {
    let status = status(cluster, 0)?;
    let nodes = status["nodes"].as_array().context("nodes")?;
    let found = nodes.iter().find(|node| node["name"] == name);
    found.cloned().with_context(|| format!("no {name}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced() -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 50).await?;
        expect_command_failure(cluster, 0, &["remove", "n2", "--force"], "is online")?;
        expect_command_failure(cluster, 0, &["remove", "nx"], "node \"nx\" not found")?;
        cluster.kill(2)?;
        until("n2 is missed", async || {
            expect_command_failure(cluster, 0, &["remove", "n2"], "is unreachable")?;
            Ok(Some(()))
        })
        .await?;
        run_command(cluster, 0, &["remove", "n2", "--force"])?;
        acknowledged.extend(publish(cluster, 1, "without", 50).await?);
        let new = cluster.add()?;
        until_replicas_on(cluster, 0, &["n0", "n1", "n3"]).await?;
        acknowledged.extend(publish(cluster, new, "with", 50).await?);
        // The new node is a full replacement, so the cluster tolerates another failure.
        cluster.kill(0)?;
        check_stored(cluster, new, &acknowledged).await?;
        acknowledged.extend(publish(cluster, new, "after", 5).await?);
        check_stored(cluster, 1, &acknowledged).await?;
        // The removed node cannot rejoin.
        cluster.start_again(0)?;
        cluster.start_again(2)?;
        let log = cluster.node(2);
        until("the node that was removed says so", async || {
            Ok(log.log().contains("was removed from the cluster").then_some(()))
        })
        .await
    })
    .await
}

/// Creates the single-replica streams x, y and z, and returns their names keyed by hosting node.
pub(super) async fn create_stream_per_node(cluster: &Cluster) -> Result<BTreeMap<String, &'static str>> {
    // Groups are created one at a time and streams go only to existing ones, so wait for all three.
    until("each node has a group of its own", async || {
        let status = status(cluster, 0)?;
        let groups = status["groups"].as_array().context("groups")?;
        let is_own = |group: &&Value| {
            let name = group["name"].as_str().unwrap_or_default();
            name.starts_with("R1F") && group["leader"].is_string()
        };
        Ok((groups.iter().filter(is_own).count() == 3).then_some(()))
    })
    .await?;
    let mut hosts = BTreeMap::new();
    for name in ["x", "y", "z"] {
        let config = json!({"subjects": [format!("{name}.>")], "num_replicas": 1});
        let created = cluster.create_stream(0, name, config).await?;
        let leader = created["cluster"]["leader"].as_str().context("a leader")?;
        hosts.insert(leader.to_owned(), name);
    }
    Ok(hosts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaderless_stream_is_listed_and_can_be_deleted() -> Result<()> {
    run(3, async |cluster| {
        let hosts = create_stream_per_node(cluster).await?;
        let name = hosts.get("n2").context("no stream is on n2")?;
        cluster.kill(2)?;
        let context = connect_jetstream(cluster, 0).await?;
        until("it is missed", async || {
            let list: Value = context.request("STREAM.LIST", &()).await?;
            let streams = list["streams"].as_array().context("streams")?.len();
            Ok((list["total"] == streams && list["missing"] == json!([name])).then_some(()))
        })
        .await?;
        until("it is deleted", async || {
            let deleted: Value = context
                .request(format!("STREAM.DELETE.{name}"), &json!({}))
                .await?;
            // An earlier attempt may have deleted the stream but timed out.
            let is_deleted = deleted["error"]["err_code"] == 10059;
            Ok((is_deleted || deleted["success"] == true).then_some(()))
        })
        .await?;
        cluster.start_again(2)?;
        cluster.await_ready().await?;
        let config = json!({"subjects": [format!("{name}.>")], "num_replicas": 1});
        let created = cluster.create_stream(2, name, config).await?;
        ensure!(created["state"]["messages"] == 0, "{created}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_the_only_replica_requires_accept_loss() -> Result<()> {
    run(3, async |cluster| {
        let hosts = create_stream_per_node(cluster).await?;
        let name = hosts.get("n2").context("no stream is on n2")?;
        cluster.kill(2)?;
        until("n2 is missed", async || {
            expect_command_failure(
                cluster,
                0,
                &["remove", "n2", "--force"],
                &format!("{name} of account A"),
            )?;
            Ok(Some(()))
        })
        .await?;
        run_command(cluster, 0, &["remove", "n2", "--force", "--accept-loss"])?;
        let context = connect_jetstream(cluster, 0).await?;
        until("the stream is gone", async || {
            let found = context.get_stream(*name).await;
            let is_deleted = found.is_err_and(|error| error.to_string().contains("not found"));
            Ok(is_deleted.then_some(()))
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_live_node_moves_its_single_replica_streams() -> Result<()> {
    run(3, async |cluster| {
        let mut acknowledged = publish(cluster, 0, "before", 20).await?;
        for name in ["x", "y", "z"] {
            let config = json!({"subjects": [format!("{name}.>")], "num_replicas": 1});
            cluster.create_stream(0, name, config).await?;
        }
        let one = connect_jetstream(cluster, 0).await?;
        for name in ["x", "y", "z"] {
            one.publish(format!("{name}.a"), name.into()).await?.await?;
        }
        run_command(cluster, 0, &["remove", "n2"])?;
        until_replicas_on(cluster, 0, &["n0", "n1"]).await?;
        cluster.kill(2)?;
        for name in ["x", "y", "z"] {
            let message = until("a message is read", async || {
                let stream = one.get_stream_no_info(name).await?;
                Ok(Some(stream.get_raw_message(1).await?))
            })
            .await?;
            ensure!(message.payload == name.as_bytes(), "{message:?}");
        }
        acknowledged.extend(publish(cluster, 1, "after", 20).await?);
        check_stored(cluster, 0, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebalance_moves_replicas_to_a_fourth_node() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        let new = cluster.add()?;
        cluster.await_node(new).await?;
        until("n3 is part of the cluster", async || {
            let status = status(cluster, 0)?;
            let nodes = status["nodes"].as_array().context("nodes")?;
            let is_active = nodes
                .iter()
                .any(|node| node["name"] == "n3" && node["state"] == "active");
            Ok(is_active.then_some(()))
        })
        .await?;
        run_command(cluster, 0, &["rebalance"])?;
        let status = status(cluster, 0)?;
        let shares: Vec<u64> = ["n0", "n1", "n2", "n3"]
            .iter()
            .map(|name| {
                let groups = status["groups"].as_array().into_iter().flatten();
                let shared = groups.filter(|group| {
                    let replicas = group["replicas"].as_array();
                    replicas.is_some_and(|all| all.len() == 3 && all.iter().any(|one| one["node"] == *name))
                        && group["name"] != "_meta_"
                });
                shared.count() as u64
            })
            .collect();
        let min = shares.iter().min();
        let max = shares.iter().max();
        ensure!(
            max.zip(min).is_some_and(|(max, min)| max - min <= 2),
            "{shares:?}"
        );
        check_stored(cluster, new, &acknowledged).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_stream_survives_a_rolling_restart() -> Result<()> {
    run(3, async |cluster| {
        let config = json!({"subjects": ["m.>"], "num_replicas": 3, "storage": "memory"});
        cluster.create_stream(0, "m", config).await?;
        let one = connect_jetstream(cluster, 0).await?;
        for number in 0..20 {
            one.publish("m.a", number.to_string().into()).await?.await?;
        }
        for number in 0..3 {
            cluster.kill(number)?;
            cluster.start_again(number)?;
            until_replicas_on(cluster, number, &["n0", "n1", "n2"]).await?;
        }
        let one = connect_jetstream(cluster, 1).await?;
        let stream = one.get_stream("m").await?;
        ensure!(
            stream.cached_info().state.messages == 20,
            "{:?}",
            stream.cached_info()
        );
        for number in 0..20 {
            let message = stream.get_raw_message(number + 1).await?;
            ensure!(message.payload == number.to_string().as_bytes(), "{message:?}");
        }
        // A full cluster restart empties the memory stream and resets its sequence.
        for number in 0..3 {
            cluster.kill(number)?;
        }
        for number in 0..3 {
            cluster.start_again(number)?;
        }
        until_replicas_on(cluster, 2, &["n0", "n1", "n2"]).await?;
        let one = connect_jetstream(cluster, 2).await?;
        until("it is empty and takes messages", async || {
            let sequence = one.publish("m.a", "new".into()).await?.await?.sequence;
            ensure!(sequence == 1, "it was stored as {sequence}");
            Ok(Some(()))
        })
        .await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_are_removed_as_with_nats_server() -> Result<()> {
    run(3, async |cluster| {
        let acknowledged = publish(cluster, 0, "before", 20).await?;
        let mut api = Api::open(cluster.node(0)).await?;
        let peer = json!({"peer": "n1"});
        api.call_refused(10075, "STREAM.PEER.REMOVE.s", &peer).await?;
        api.call_refused(10040, "STREAM.PEER.REMOVE.s", &json!({"peer": "nx"}))
            .await?;
        api.call_refused(10059, "STREAM.PEER.REMOVE.nope", &peer).await?;
        let new = cluster.add()?;
        cluster.await_node(new).await?;
        until("another node has the replica", async || {
            let mut api = Api::open(cluster.node(0)).await?;
            let info = api.call("STREAM.INFO.s", &Value::Null).await?;
            let excludes_n1 = |info: &Value| {
                let others = info["cluster"]["replicas"]
                    .as_array()
                    .cloned()
                    .unwrap_or_default();
                let others = others.iter().map(|replica| replica["name"].clone());
                let mut all: Vec<Value> = others.chain([info["cluster"]["leader"].clone()]).collect();
                all.retain(|name| *name == "n1");
                all.is_empty()
            };
            if excludes_n1(&info) {
                return Ok(Some(()));
            }
            api.call_ok("STREAM.PEER.REMOVE.s", &peer).await?;
            Ok(None)
        })
        .await?;
        check_stored(cluster, new, &acknowledged).await
    })
    .await
}
