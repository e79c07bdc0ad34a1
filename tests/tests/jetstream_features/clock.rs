//! Tests JetStream's timers, such as message expiry, on a node whose wall clock is wrong.

use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::faultfs::WallClock;
use mainstem_tests::jetstream::{self, Api};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::watch::until_metric;
use serde_json::json;

use crate::jetstream_features::support;

const SECOND_NS: u64 = 1_000_000_000;
const DAY_NS: u64 = 86_400 * SECOND_NS;

fn start(clock: &WallClock) -> Result<Server> {
    clock
        .attach(Launch::jetstream(&binaries::broker()?, "http: \"127.0.0.1:-1\"")?)?
        .start()
}

/// Creates the stream `kept`, with one message that lives for a day.
async fn store_for_a_day(api: &mut Api) -> Result<()> {
    api.stream("kept", json!({"subjects": ["kept"], "max_age": DAY_NS}))
        .await?;
    api.publish_stored("kept", "x").await.map(drop)
}

/// Waits until `max_age` and a TTL have each removed a message from a new stream.
async fn await_timers(api: &mut Api, name: &str) -> Result<()> {
    let [aged, ttl] = ["aged", "ttl"].map(|kind| format!("{name}-{kind}"));
    api.stream(&aged, json!({"subjects": [aged], "max_age": SECOND_NS}))
        .await?;
    api.stream(&ttl, json!({"subjects": [ttl], "allow_msg_ttl": true}))
        .await?;
    api.publish_stored(&aged, "x").await?;
    api.put(&ttl, &[("Nats-TTL", "1s")], "x").await?;
    await_empty(api, &aged).await?;
    await_empty(api, &ttl).await
}

async fn await_empty(api: &mut Api, stream: &str) -> Result<()> {
    let is_empty = |state: &serde_json::Value| state["messages"] == 0 && state["last_seq"] != 0;
    api.until_state(stream, is_empty).await.map(drop)
}

#[tokio::test]
async fn brief_step_neither_stops_timers_nor_expires_messages() -> Result<()> {
    let clock = WallClock::new()?;
    let server = start(&clock)?;
    let mut api = Api::open(&server).await?;
    store_for_a_day(&mut api).await?;
    for (step, offset) in [WallClock::YEAR, 0, -WallClock::YEAR, 0].into_iter().enumerate() {
        clock.set_offset(offset)?;
        api.publish_stored("kept", "x").await?;
        await_timers(&mut api, &format!("step{step}")).await?;
    }
    assert_eq!(api.state("kept").await?["messages"], 5);
    server.await_log("the system clock stepped")?;
    until_metric(&server, "mainstem_clock_steps_total 4").await
}

#[tokio::test]
async fn timers_run_in_a_store_whose_time_is_ahead() -> Result<()> {
    let clock = WallClock::new()?;
    clock.set_offset(WallClock::YEAR)?;
    let mut server = start(&clock)?;
    let mut api = Api::open(&server).await?;
    api.stream("aged", json!({"subjects": ["aged"], "max_age": 3 * SECOND_NS}))
        .await?;
    api.stream("ttl", json!({"subjects": ["ttl"], "allow_msg_ttl": true}))
        .await?;
    api.stream("s", json!({"subjects": ["s.>"], "allow_msg_schedules": true}))
        .await?;
    store_for_a_day(&mut api).await?;
    api.consumer(
        "kept",
        "c",
        json!({"ack_policy": "explicit", "ack_wait": 3 * SECOND_NS}),
    )
    .await?;
    let inbox = api.pull("kept", "c", json!({"batch": 1})).await?;
    api.next(&inbox).await?;
    let schedule = [
        ("Nats-Schedule", "@every 2s"),
        ("Nats-Schedule-Target", "s.fired"),
    ];
    api.put("s.schedule", &schedule, "x").await?;
    api.publish_stored("aged", "x").await?;
    api.put("ttl", &[("Nats-TTL", "3s")], "x").await?;
    clock.set_offset(0)?;
    server.restart(Signal::TERM)?;

    let mut api = Api::open(&server).await?;
    let fired = api.state("s").await?["last_seq"].clone();
    await_empty(&mut api, "aged").await?;
    await_empty(&mut api, "ttl").await?;
    api.until_state("s", |state| state["last_seq"] != fired).await?;
    let inbox = api.pull("kept", "c", json!({"batch": 1})).await?;
    api.next(&inbox).await?;
    server.restart(Signal::KILL)?;
    let mut api = Api::open(&server).await?;
    await_timers(&mut api, "new").await?;
    assert_eq!(api.state("kept").await?["messages"], 1);
    Ok(())
}

#[tokio::test]
async fn timers_run_in_a_restored_backup() -> Result<()> {
    const CONFIG: &str = "accounts { $SYS { users: [{user: sys, password: sys}] }
        A { jetstream: enabled, users: [{user: a, password: a}] } }
        no_auth_user: a";
    for offset in [0, WallClock::YEAR] {
        let clock = WallClock::new()?;
        clock.set_offset(offset)?;
        let source = clock
            .attach(Launch::jetstream(&binaries::broker()?, CONFIG)?)?
            .start()?;
        let target = jetstream::start(CONFIG)?;
        let mut api = Api::open(&source).await?;
        api.stream("aged", json!({"subjects": ["aged"], "max_age": 3 * SECOND_NS}))
            .await?;
        api.consumer(
            "aged",
            "c",
            json!({"ack_policy": "explicit", "inactive_threshold": 3 * SECOND_NS}),
        )
        .await?;
        api.publish_stored("aged", "x").await?;
        for (verb, server) in [("backup", &source), ("restore", &target)] {
            let url = format!("--server=nats://sys:sys@{}", server.nats_address()?);
            let mut command = Command::new(std::fs::canonicalize(binaries::broker()?)?);
            let output = command
                .args([verb, &url, "--timeout=60s"])
                .arg(source.dir().join("archive"))
                .timed_output()?;
            ensure!(output.status.success(), "{output:?}");
        }
        let is_expired = |state: &serde_json::Value| state["messages"] == 0 && state["consumer_count"] == 0;
        Api::open(&target).await?.until_state("aged", is_expired).await?;
    }
    Ok(())
}

#[tokio::test]
async fn start_with_a_wrong_clock_loses_no_message() -> Result<()> {
    let clock = WallClock::new()?;
    let mut server = start(&clock)?;
    store_for_a_day(&mut Api::open(&server).await?).await?;
    let stored = Api::open(&server).await?.state("kept").await?["first_ts"].clone();
    for (round, offset) in [WallClock::YEAR, 0, -WallClock::YEAR, 0].into_iter().enumerate() {
        clock.set_offset(offset)?;
        server.restart(Signal::KILL)?;
        let mut api = Api::open(&server).await?;
        await_timers(&mut api, &format!("round{round}")).await?;
        assert_eq!(api.publish_stored("kept", "x").await?, round as u64 + 2);
        assert_eq!(api.state("kept").await?["first_seq"], 1, "{offset}");
    }
    let state = Api::open(&server).await?.state("kept").await?;
    assert_eq!((&state["messages"], &state["first_ts"]), (&json!(5), &stored));
    Ok(())
}

#[tokio::test]
async fn lasting_step_expires_only_what_was_stored_before_it() -> Result<()> {
    let clock = WallClock::new()?;
    let server = start(&clock)?;
    let mut api = Api::open(&server).await?;
    store_for_a_day(&mut api).await?;
    clock.set_offset(WallClock::YEAR)?;
    api.publish_stored("kept", "x").await?;
    support::retry("the step is accepted", async || {
        let state = api.state("kept").await?;
        ensure!(state["first_seq"] != 1, "{state}");
        Ok(())
    })
    .await?;
    await_timers(&mut api, "after").await?;
    assert_eq!(api.state("kept").await?["messages"], 1);
    Ok(())
}

#[tokio::test]
async fn message_stored_during_an_unconfirmed_step_is_corrected_after_a_restart() -> Result<()> {
    let clock = WallClock::new()?;
    let mut server = start(&clock)?;
    let mut api = Api::open(&server).await?;
    api.stream("kept", json!({"subjects": ["kept"], "max_age": DAY_NS / 24}))
        .await?;
    api.publish_stored("kept", "before").await?;
    clock.set_offset(2 * 3600)?;
    api.publish_stored("kept", "in doubt").await?;
    server.restart(Signal::KILL)?;

    let mut api = Api::open(&server).await?;
    api.until_state("kept", |state| state["first_seq"] != 1).await?;
    assert_eq!(api.state("kept").await?["messages"], 1);
    Ok(())
}

#[tokio::test]
async fn node_that_restarts_with_a_wrong_clock_uses_the_time_of_its_peers() -> Result<()> {
    Cluster::run_on_clocks(async |cluster, clocks| {
        let mut api = Api::open(cluster.node(0)).await?;
        let config = json!({"name": "kept", "subjects": ["kept"], "max_age": DAY_NS});
        support::request(&mut api, "STREAM.CREATE.kept", &config).await?;
        api.publish_stored("kept", "x").await?;
        let leader = support::find_leader(cluster, 0, "kept").await?;
        cluster.kill(leader)?;
        clocks[leader].set_offset(WallClock::YEAR)?;
        cluster.start_again(leader)?;
        cluster.await_ready().await?;
        cluster.node(leader).await_log("using their time")?;

        let mut api = Api::open(cluster.node(leader)).await?;
        support::retry("a publish is stored", async || {
            api.publish_stored("kept", "x").await
        })
        .await?;
        let state = api.state("kept").await?;
        ensure!(state["first_seq"] == 1, "{state}");
        Ok(())
    })
    .await
}
