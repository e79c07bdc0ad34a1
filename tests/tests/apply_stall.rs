//! Tests stalls: a standalone node's hung fsync, and an apply that holds its thread and its state machine's lock.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::faultfs::ErrorInjector;
use mainstem_tests::http::Client;
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::{Launch, Signal};
use mainstem_tests::{binaries, operator, watch};
use serde_json::{Value, json};

/// The number of subjects to store: enough that the broker does not cache all their index entries at startup.
const SUBJECTS: u64 = 3000;

#[tokio::test]
async fn a_group_that_applies_nothing_is_reported_and_the_probes_pass() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let config = "data_dir: store\nlimits: {stream_threads: 1, stream_groups: 1}";
    let launch = errors.attach(Launch::serve(&binaries::broker()?, config)?)?;
    let mut server = launch.start()?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"max_msgs_per_subject": 1})).await?;
    for number in 0..SUBJECTS {
        api.send(&format!("s.{number}"), "old").await?;
    }
    api.until_state("s", |state| state["messages"] == SUBJECTS)
        .await?;
    // After a restart, applying a publish needs a disk read to find the older message that it replaces.
    server.restart(Signal::TERM)?;
    let mut api = Api::open(&server).await?;
    let console = Client::for_api(&server, "console")?;
    errors.hang("r", Path::new(".sst"))?;
    let reply = api
        .send_request(&format!("s.{}", SUBJECTS / 2), &[], b"new")
        .await?;

    server.await_log("Raft group has applied nothing for 5 s")?;
    let health = watch::get_text(&server, "/healthz").err();
    let health = health.context("the node is healthy")?.to_string();
    ensure!(
        health.contains("503") && health.contains("is not applying"),
        "{health}"
    );
    let metrics = watch::get_text(&server, "/metrics")?;
    ensure!(
        metrics.contains("\nmainstem_raft_apply_stalled_groups 1\n"),
        "{metrics}"
    );
    for probe in [
        "/livez",
        "/readyz",
        "/healthz?js-server-only=true",
        "/healthz?js-enabled-only=true",
    ] {
        watch::get_text(&server, probe)?;
    }
    let overview = console.get("/api/v1/overview")?.ok()?;
    ensure!(overview["alarms"][0]["kind"] == "apply_stalled", "{overview}");

    errors.clear()?;
    ensure!(api.await_response(&reply).await?.json()?["seq"] == SUBJECTS + 1);
    server.await_log("Raft group applies entries again")?;
    watch::get_text(&server, "/healthz")?;
    watch::until_metric(&server, "mainstem_raft_apply_stalled_groups 0").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_applies_nothing_hands_its_group_over() -> Result<()> {
    let errors = ErrorInjector::new()?;
    operator::run_binary(&errors.write_wrapper_script()?, 3, async |cluster| {
        let config = json!({"num_replicas": 3, "max_msgs_per_subject": 1});
        cluster.create_stream(0, "k", config).await?;
        let [leader, other, _] = cluster.await_preferred_leader("k").await?;
        let mut api = Api::open(cluster.node(other)).await?;
        for number in 0..SUBJECTS {
            api.send(&format!("k.{number}"), "old").await?;
        }
        api.until_state("k", |state| state["messages"] == SUBJECTS)
            .await?;
        cluster.stop(leader, Signal::TERM)?;
        cluster.start_again(leader)?;
        ensure!(cluster.await_preferred_leader("k").await?[0] == leader);
        let stalled = cluster.node(leader);
        errors.hang("r", stalled.dir())?;
        api.send(&format!("k.{}", SUBJECTS / 2), "new").await?;

        stalled.await_log("Raft group has applied nothing for 5 s")?;
        operator::until("another node leads", async || {
            let mut api = Api::open(cluster.node(other)).await?;
            let info = api.call("STREAM.INFO.k", &Value::Null);
            let info = tokio::time::timeout(Duration::from_secs(1), info).await??;
            let name = &info["cluster"]["leader"];
            Ok((name.is_string() && *name != format!("n{leader}")).then_some(()))
        })
        .await?;
        api.publish_stored("k.after", "moved").await?;

        errors.clear()?;
        stalled.await_log("Raft group applies entries again")?;
        cluster.await_replicas("k").await?;
        api.until_state("k", |state| state["last_seq"] == SUBJECTS + 2)
            .await
            .map(drop)
    })
    .await
}

#[tokio::test]
async fn a_hung_disk_is_reported_and_the_probes_pass() -> Result<()> {
    let errors = ErrorInjector::new()?;
    let server = errors
        .attach(Launch::serve(&binaries::broker()?, "data_dir: store")?)?
        .start()?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    errors.hang("s", Path::new("store"))?;
    let reply = api.send_request("s.a", &[], b"new").await?;

    server.await_log("the disk has stalled")?;
    watch::until_metric(&server, "mainstem_log_disk_stalled 1").await?;
    let overview = Client::for_api(&server, "console")?
        .get("/api/v1/overview")?
        .ok()?;
    ensure!(overview["alarms"][0]["kind"] == "disk_stalled", "{overview}");
    ensure!(
        watch::get_text(&server, "/healthz").is_err(),
        "the node is healthy"
    );
    for probe in ["/livez", "/readyz"] {
        watch::get_text(&server, probe)?;
    }

    errors.clear()?;
    ensure!(api.await_response(&reply).await?.json()?["seq"] == 1);
    server.await_log("the disk completes writes again")?;
    watch::until_metric(&server, "mainstem_log_disk_stalled 0").await
}
