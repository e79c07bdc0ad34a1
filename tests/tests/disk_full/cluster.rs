//! Clusters on small disks.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::bulk::{self, StoredMessage};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::random::Random;
use mainstem_tests::watch;
use serde_json::json;

/// Payload size: four messages per MiB.
const PAYLOAD_BYTES: usize = 256 << 10;

/// Creates stream `s`. Returns a client connected to its leader, and the indexes of its followers.
async fn create_stream_and_connect(cluster: &Cluster, max_msgs: i64) -> Result<(Api, [usize; 2])> {
    cluster.create_stream(0, "s", bulk::config(3, max_msgs)).await?;
    let [leader, followers @ ..] = cluster.await_preferred_leader("s").await?;
    Ok((Api::open(cluster.node(leader)).await?, followers))
}

/// Waits until every replica has the message `last`, and no node reports a full disk.
async fn await_recovery(cluster: &Cluster, last: StoredMessage) -> Result<()> {
    for node in cluster.await_replicas("s").await? {
        last.await_at(cluster.node(node).nats_address()?).await?;
        until(&format!("n{node} has disk space"), async || {
            let log = cluster.node(node).log();
            Ok(
                (log.rfind("required; rejecting new writes") <= log.rfind("disk space recovered"))
                    .then_some(()),
            )
        })
        .await?;
    }
    Ok(())
}

/// Waits until the node is ready and accepts clients, or else does neither because of its disk.
async fn await_service(cluster: &Cluster, number: usize, is_serving: bool) -> Result<()> {
    let node = cluster.node(number);
    until(&format!("n{number} serves clients: {is_serving}"), async || {
        let ready = watch::get_text(node, "/readyz");
        let is_expected = if is_serving {
            ready.is_ok()
        } else {
            format!("{ready:?}").contains("run out of disk space")
        };
        ensure!(is_expected, "{ready:?}");
        Ok((Api::open(node).await.is_ok() == is_serving).then_some(()))
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn a_node_that_is_down_does_not_fill_the_other_disks() -> Result<()> {
    Cluster::run_on_disks(64, async |cluster, _| {
        let (mut api, [down, _]) = create_stream_and_connect(cluster, 16).await?;
        cluster.kill(down)?;
        let last = bulk::store(&mut api, "s", 3 * 64 * 4, PAYLOAD_BYTES).await?;
        cluster.start_again(down)?;
        await_recovery(cluster, last).await
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn one_full_follower_is_left_behind_and_recovers_after_a_purge() -> Result<()> {
    Cluster::run_on_disks(256, async |cluster, disks| {
        let (mut api, [small, _]) = create_stream_and_connect(cluster, -1).await?;
        disks[small].shrink(32 << 20)?;
        bulk::store(&mut api, "s", 80 * 4, PAYLOAD_BYTES).await?;
        cluster.node(small).await_log("the disk is full")?;
        api.call_ok("STREAM.PURGE.s", &json!({})).await?;
        await_recovery(cluster, bulk::store(&mut api, "s", 1, PAYLOAD_BYTES).await?).await
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn two_full_followers_refuse_publishes_and_commit_a_purge() -> Result<()> {
    Cluster::run_on_disks(256, async |cluster, disks| {
        let (mut api, followers) = create_stream_and_connect(cluster, -1).await?;
        for node in followers {
            disks[node].shrink(32 << 20)?;
        }
        let payload = Random::new(1).bytes(PAYLOAD_BYTES);
        for count in 0.. {
            let ack = api.put("s.a", &[], &payload).await?;
            if ack["error"]["err_code"] == 10023 && count > 0 {
                break;
            }
            ensure!(ack["error"].is_null() && count < 80 * 4, "message {count}: {ack}");
        }
        api.call_ok("STREAM.PURGE.s", &json!({})).await?;
        await_recovery(cluster, bulk::store(&mut api, "s", 16 * 4, PAYLOAD_BYTES).await?).await
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn returning_node_discards_its_stale_replica_to_fit_a_snapshot() -> Result<()> {
    Cluster::run_on_disks(128, async |cluster, _| {
        let (mut api, [down, other]) = create_stream_and_connect(cluster, 70 * 4).await?;
        await_recovery(cluster, bulk::store(&mut api, "s", 70 * 4, PAYLOAD_BYTES).await?).await?;
        cluster.kill(down)?;
        let last = bulk::store(&mut api, "s", 120 * 4, PAYLOAD_BYTES).await?;
        cluster.start_again(down)?;
        cluster.node(down).await_log("discarding an outdated replica")?;
        await_recovery(cluster, last).await?;
        cluster.kill(other)?;
        let last = bulk::store(&mut api, "s", 1, PAYLOAD_BYTES).await?;
        last.await_at(cluster.node(down).nats_address()?).await
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn three_full_nodes_keep_their_reserve_and_recover_after_a_purge() -> Result<()> {
    Cluster::run_on_disks(256, async |cluster, disks| {
        create_stream_and_connect(cluster, -1).await?;
        let [leader, ..] = cluster.await_preferred_leader("s").await?;
        for disk in disks.iter() {
            disk.shrink(96 << 20)?;
        }
        let payload = Random::new(1).bytes(2 * PAYLOAD_BYTES);
        for _ in 0..2 {
            // The last node to regain space may have released its clients.
            let connect = async || Api::open(cluster.node(leader)).await.map(Some);
            let mut api = until("the node accepts clients", connect).await?;
            let mut refused = 0;
            for _ in 0..600 {
                refused += usize::from(api.put("s.a", &[], &payload).await?["error"]["err_code"] == 10023);
            }
            ensure!((300..600).contains(&refused), "{refused} of 600 were refused");
            api.call_ok("STREAM.PURGE.s", &json!({})).await?;
            await_recovery(cluster, bulk::store(&mut api, "s", 1, PAYLOAD_BYTES).await?).await?;
        }
        for node in 0..3 {
            ensure!(!cluster.node(node).log().contains("No space left"));
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn full_leader_hands_over_its_groups_until_it_has_space() -> Result<()> {
    Cluster::run_on_disks(256, async |cluster, disks| {
        let metadata_leader = || {
            let jsz = watch::get_json(cluster.node(0), "/jsz")?;
            let leader = (0..3).find(|node| jsz["meta_cluster"]["leader"] == format!("n{node}"));
            anyhow::Ok(leader)
        };
        // A stream whose preferred leader is another node would leave the full one anyway.
        let mut streams = BTreeMap::new();
        for name in ["s", "t", "u"] {
            cluster.create_stream(0, name, json!({"num_replicas": 3})).await?;
            streams.insert(cluster.await_preferred_leader(name).await?[0], name);
        }
        let full = until("the metadata group has a leader", async || metadata_leader()).await?;
        let stream = streams.get(&full).context("each node leads a stream")?;
        disks[full].fill(1 << 20)?;
        cluster.node(full).await_log("the disk is full")?;

        let other = (full + 1) % 3;
        let mut api = Api::open(cluster.node(other)).await?;
        until("another node leads the metadata group", async || {
            Ok(metadata_leader()?.filter(|leader| *leader != full))
        })
        .await?;
        for name in ["single0", "single1", "single2"] {
            cluster.create_stream(other, name, json!({})).await?;
        }
        for name in [stream, "single0", "single1", "single2"] {
            until(&format!("{name} stores a message"), async || {
                api.publish_stored(&format!("{name}.a"), "x").await.map(Some)
            })
            .await?;
        }

        disks[full].remove_filler()?;
        cluster.await_preferred_leader(stream).await.map(drop)
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
async fn full_node_releases_its_clients_only_while_a_majority_has_space() -> Result<()> {
    Cluster::run_on_disks(256, async |cluster, disks| {
        cluster.create_stream(0, "s", bulk::config(3, -1)).await?;
        let mut released = Api::open(cluster.node(0)).await?;
        disks[0].fill(1 << 20)?;
        await_service(cluster, 0, false).await?;
        until("the client is disconnected", async || {
            Ok(released.state("s").await.err())
        })
        .await?;

        disks[1].fill(1 << 20)?;
        await_service(cluster, 0, true).await?;
        until("a purge through the full node succeeds", async || {
            let mut api = Api::open(cluster.node(0)).await?;
            api.call_ok("STREAM.PURGE.s", &json!({})).await.map(Some)
        })
        .await?;

        disks[1].remove_filler()?;
        await_service(cluster, 0, false).await?;
        let last = bulk::store(&mut Api::open(cluster.node(2)).await?, "s", 8, PAYLOAD_BYTES).await?;
        disks[0].remove_filler()?;
        await_service(cluster, 0, true).await?;
        last.await_at(cluster.node(0).nats_address()?).await
    })
    .await
}
