//! Slow and unauthenticated links between nodes.

use anyhow::{Result, ensure};
use mainstem_tests::bulk::{self, StoredMessage};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{Api, stream_config};
use mainstem_tests::link::Link;
use mainstem_tests::operator::until;
use mainstem_tests::random::Random;
use mainstem_tests::watch;

/// Bandwidth of a slow link, in bytes per second.
const SLOW_LINK_RATE: u64 = 1_000_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_message_crosses_each_slow_link_once() -> Result<()> {
    const BYTES: u64 = 7 * SLOW_LINK_RATE;
    Cluster::run_on_links(async |cluster, links| {
        cluster.create_stream(0, "s", bulk::config(3, -1)).await?;
        let [_, follower, _] = cluster.await_preferred_leader("s").await?;
        let mut api = Api::open(cluster.node(follower)).await?;
        bulk::store(&mut api, "s", 1, 1).await?;
        links.iter().for_each(|link| link.set_rate(SLOW_LINK_RATE));
        let payload = Random::new(1).bytes(BYTES as usize);
        let sequence = api.publish_stored("s.a", &payload).await?;
        ensure!(api.publish_stored("s.a", "next").await? == sequence + 1);
        let stored = StoredMessage {
            stream: "s",
            sequence,
            payload,
        };
        cluster.await_replicas("s").await?;
        for (node, link) in links.iter().enumerate() {
            until("the message has crossed the link", async || {
                Ok((link.forwarded_bytes() >= BYTES).then_some(()))
            })
            .await?;
            let carried = link.forwarded_bytes();
            ensure!(carried < BYTES * 3 / 2, "{carried} bytes were sent to n{node}");
        }
        stored.await_at(cluster.node(follower).nats_address()?).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_of_large_messages_moves_over_slow_links() -> Result<()> {
    Cluster::run_on_links(async |cluster, links| {
        cluster.create_stream(0, "s", bulk::config(1, -1)).await?;
        let mut api = Api::open(cluster.node(0)).await?;
        let last = bulk::store(&mut api, "s", 2, 3 * SLOW_LINK_RATE as usize).await?;
        links.iter().for_each(|link| link.set_rate(SLOW_LINK_RATE));
        let update = stream_config("s", bulk::config(3, -1)).to_string();
        api.send_request("$JS.API.STREAM.UPDATE.s", &[], update.as_bytes())
            .await?;
        for node in cluster.await_replicas("s").await? {
            last.await_at(cluster.node(node).nats_address()?).await?;
        }
        ensure!(
            links
                .iter()
                .filter(|link| link.forwarded_bytes() >= 6 * SLOW_LINK_RATE)
                .count()
                >= 2
        );
        let next = bulk::store(&mut api, "s", 1, 1).await?;
        ensure!(api.state("s").await?["messages"] == next.sequence && next.sequence > last.sequence);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_cannot_commit_is_reported_and_recovers() -> Result<()> {
    Cluster::run_on_links(async |cluster, links| {
        cluster.create_stream(0, "s", bulk::config(3, -1)).await?;
        let leader = cluster.node(cluster.await_preferred_leader("s").await?[0]);
        let is_stalled = || -> Result<bool> {
            let is_set =
                |line: &str| line.starts_with("mainstem_raft_commit_stalled{") && line.ends_with(" 1");
            Ok(watch::get_text(leader, "/metrics")?.lines().any(is_set))
        };
        ensure!(!is_stalled()?);
        // Heartbeats get through, so the group keeps its leader, but the entry would take a minute.
        links.iter().for_each(|link| link.set_rate(SLOW_LINK_RATE / 4));
        let mut api = Api::open(leader).await?;
        api.send_request("s.a", &[], &Random::new(1).bytes(15 * SLOW_LINK_RATE as usize))
            .await?;
        leader.await_log("Raft group cannot commit")?;
        until("the metric and the health check report it", async || {
            let health = format!("{:?}", watch::get_text(leader, "/healthz"));
            ensure!(
                health.contains(" 503 ") && health.contains("cannot commit"),
                "{health}"
            );
            Ok(is_stalled()?.then_some(()))
        })
        .await?;
        links.iter().for_each(|link| link.set_rate(Link::UNLIMITED));
        bulk::store(&mut api, "s", 1, 1).await?;
        leader.await_log("Raft group is no longer stalled")?;
        until("the node is healthy", async || {
            watch::get_text(leader, "/healthz")?;
            Ok((!is_stalled()?).then_some(()))
        })
        .await
    })
    .await
}

#[test]
fn an_exposed_cluster_port_without_authentication_gets_a_warning() -> Result<()> {
    for (block, warns) in [
        ("", false),
        ("host: \"0.0.0.0\"", true),
        ("host: \"0.0.0.0\", authorization { user: a, password: b }", false),
    ] {
        let log = Cluster::spawn(1, block, "")?
            .node(0)
            .await_log("Server is ready")?;
        let is_warning = |line: &str| line.contains("cluster port") && line.contains("no authentication");
        ensure!(log.lines().any(is_warning) == warns, "{block}: {log}");
    }
    Ok(())
}
