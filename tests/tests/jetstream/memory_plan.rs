//! Memory streams on nodes with the smallest memory limit, where they may hold 32 MiB by default.

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::start_cluster_with;
use mainstem_tests::watch::{self, await_balanced, start_with_yaml, until_metric};
use serde_json::json;

const MIB: u64 = 1 << 20;
const SMALLEST: &str = "limits: {memory: 256MiB}";
/// Two of these messages fill a MiB.
static PAYLOAD: [u8; (512 << 10) - 64] = [7; _];

async fn until_limit(server: &Server, mib: u64) -> Result<()> {
    let line = format!("mainstem_limit_max{{limit=\"streams.max_memory\"}} {}", mib * MIB);
    until_metric(server, &line).await
}

async fn store(api: &mut Api, subject: &str, mib: u64) -> Result<()> {
    for _ in 0..2 * mib {
        api.publish_stored(subject, &PAYLOAD[..]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_plan_is_reported_and_limits_memory_streams() -> Result<()> {
    let server = start_with_yaml(SMALLEST)?;
    server.await_log("Memory plan for 256 MiB: process 64, output 32, memory_streams 48, ")?;
    until_metric(
        &server,
        "mainstem_memory_part_limit_bytes{part=\"output\"} 33554432",
    )
    .await?;
    until_metric(&server, "mainstem_memory_part_used_bytes{part=\"requests\"} 0").await?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"storage": "memory", "subjects": ["s"]}))
        .await?;
    store(&mut api, "s", 32).await?;
    until("the stream is full", async || {
        Ok(api.put("s", &[], &PAYLOAD[..]).await?.get("error").cloned())
    })
    .await?;
    ensure!(api.state("s").await?["bytes"].as_u64() < Some(40 * MIB));

    let config = format!("{SMALLEST}\nstreams: {{max_memory: 200MiB}}");
    std::fs::write(server.dir().join("mainstem.yaml"), config)?;
    server.signal(Signal::HUP)?;
    server.await_log("but the memory limit is 256 MiB")?;
    store(&mut api, "s", 1).await
}

#[tokio::test]
async fn a_busy_stream_frees_its_discarded_messages_in_time() -> Result<()> {
    let server = start_with_yaml(SMALLEST)?;
    let mut api = Api::open(&server).await?;
    api.stream(
        "s",
        json!({"storage": "memory", "subjects": ["s"], "max_bytes": 16 * MIB}),
    )
    .await?;
    store(&mut api, "s", 1).await?;
    let before = watch::memory(&server)?.resident;
    store(&mut api, "s", 400).await?;
    let grown = watch::memory(&server)?.peak - before;
    ensure!(grown < 96 * MIB, "grew by {} MiB", grown / MIB);
    Ok(())
}

#[tokio::test]
async fn a_stopped_replica_does_not_fill_the_memory_of_the_others() -> Result<()> {
    let nodes = start_cluster_with(&binaries::broker()?, SMALLEST)?;
    await_balanced(&nodes)?;
    let config = json!({"storage": "memory", "subjects": ["s"], "num_replicas": 3, "max_bytes": 4 * MIB});
    let info = Api::open(&nodes[0]).await?.stream("s", config).await?;
    let mut running = Vec::new();
    let mut stopped = None;
    for node in &nodes {
        if stopped.is_none() && watch::get_json(node, "/varz")?["server_name"] != info["cluster"]["leader"] {
            node.pause()?;
            stopped = Some(node);
        } else {
            running.push((node, watch::memory(node)?.resident));
        }
    }
    store(&mut Api::open(running[0].0).await?, "s", 120).await?;
    for (node, before) in running {
        let grown = watch::memory(node)?.peak - before;
        ensure!(grown < 96 * MIB, "grew by {} MiB", grown / MIB);
    }
    let stopped = stopped.context("no follower")?;
    stopped.signal(Signal::CONT)?;
    let has_caught_up =
        |jsz: &serde_json::Value| jsz["account_details"][0]["stream_detail"][0]["state"]["last_seq"] == 240;
    watch::until(stopped, "/jsz?streams=true", has_caught_up).await?;
    Ok(())
}

#[tokio::test]
async fn streams_keep_their_messages_and_reservations_when_the_default_shrinks() -> Result<()> {
    let mut nodes = start_cluster_with(&binaries::broker()?, "limits: {memory: 1GiB}")?;
    await_balanced(&nodes)?;
    let mut api = Api::open(&nodes[0]).await?;
    let config = json!({"storage": "memory", "subjects": ["s"], "num_replicas": 3, "max_bytes": 40 * MIB});
    api.stream("s", config).await?;
    store(&mut api, "s", 36).await?;

    for node in &mut nodes {
        std::fs::write(node.dir().join("mainstem.yaml"), SMALLEST)?;
        node.restart(Signal::KILL)?;
        let has_copied = |jsz: &serde_json::Value| jsz["memory"].as_u64() > Some(35 * MIB);
        watch::until(node, "/jsz", has_copied).await?;
        until("the node is healthy", async || {
            Ok(watch::get_text(node, "/healthz").ok())
        })
        .await?;
        until_limit(node, 48).await?;
        node.await_log("existing memory streams reserve more than")?;
    }
    await_balanced(&nodes)?;
    let mut api = Api::open(&nodes[0]).await?;
    assert_eq!(api.state("s").await?["messages"], 72);
    store(&mut api, "s", 8).await?;
    assert_eq!(api.state("s").await?["messages"], 80);

    // The room goes with the stream, and no new one can reserve more than a node has.
    api.call_ok("STREAM.DELETE.s", &json!(null)).await?;
    for node in &nodes {
        until_limit(node, 32).await?;
    }
    let config = json!({"name": "t", "storage": "memory", "max_bytes": 40 * MIB});
    api.call_refused(10028, "STREAM.CREATE.t", &config).await?;
    Ok(())
}
