//! Tests sources whose origin behind a leaf link is replaced, or sources them in turn.

use std::process::Command;

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::{Server, Signal};
use serde_json::{Value, json};

use super::domains::EDGE;
use super::sources::{await_error, copy_config, expect, origin, publish, start};
use super::support::{Proxy, start_leaf};

async fn source(api: &mut Api, name: &str, origin: Value) -> Result<()> {
    let config = copy_config(json!({"sources": [origin]}));
    api.stream(name, config).await.map(drop)
}

/// Waits for a cycle's error, and checks that the stream has stored its one message this many times.
async fn expect_cycle(api: &mut Api, stream: &str, copies: usize) -> Result<()> {
    await_error(api, stream, "cycle").await?;
    expect(api, stream, vec![1; copies]).await
}

#[tokio::test]
async fn a_replacement_is_copied_from_its_first_message_and_its_predecessor_can_return() -> Result<()> {
    let (mut hub, old, old_proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let new_proxy = Proxy::start(hub.port).await?;
    new_proxy.cut();
    let new = start_leaf(new_proxy.port, "", "", EDGE)?;
    let fill = async |leaf: &Server, numbers: std::ops::RangeInclusive<u64>| {
        let mut down = Api::open(leaf).await?;
        down.stream("log", json!({"max_msgs": 8})).await?;
        publish(&mut down, "log.a", numbers.clone()).await?;
        for name in ["jobs", "tasks"] {
            down.stream(name, json!({"retention": "workqueue"})).await?;
        }
        publish(&mut down, "tasks.a", numbers.clone().take(1)).await?;
        publish(&mut down, "jobs.a", numbers).await
    };
    // The replacement's messages are the older ones, and its limit has removed the first two from `log`.
    fill(&new, 11..=20).await?;
    fill(&old, 1..=6).await?;
    source(&mut up, "log", origin("edge", "log", json!({}))).await?;
    source(
        &mut up,
        "late",
        origin("edge", "log", json!({"opt_start_seq": 5})),
    )
    .await?;
    source(&mut up, "jobs", origin("edge", "jobs", json!({}))).await?;
    let mirror = json!({"mirror": origin("edge", "tasks", json!({}))});
    up.stream("tasks", copy_config(mirror)).await?;
    publish(&mut Api::open(&old).await?, "tasks.a", [2]).await?;
    for (name, numbers) in [("log", 1..=6), ("late", 5..=6), ("jobs", 1..=6), ("tasks", 1..=2)] {
        expect(&mut up, name, numbers).await?;
    }

    old_proxy.cut();
    hub.server.restart(Signal::KILL)?;
    new_proxy.restore();
    up = Api::open(&hub.server).await?;
    expect(&mut up, "log", (1..=6).chain(13..=20)).await?;
    expect(&mut up, "late", (5..=6).chain(13..=20)).await?;
    expect(&mut up, "jobs", (1..=6).chain(11..=20)).await?;
    await_error(&mut up, "tasks", "recreated").await?;
    assert_eq!(Api::open(&new).await?.state("tasks").await?["messages"], 1);

    // A start sequence applies to the replacement once the source is added again.
    let mut late = copy_config(json!({"name": "late"}));
    up.call_ok("STREAM.UPDATE.late", &late).await?;
    up.call_ok("STREAM.PURGE.late", &Value::Null).await?;
    late["sources"] = json!([origin("edge", "log", json!({"opt_start_seq": 9}))]);
    up.call_ok("STREAM.UPDATE.late", &late).await?;
    expect(&mut up, "late", 19..=20).await?;

    new_proxy.cut();
    fill(&old, 7..=8).await?;
    hub.server.restart(Signal::KILL)?;
    old_proxy.restore();
    up = Api::open(&hub.server).await?;
    expect(&mut up, "log", (1..=6).chain(13..=20).chain(7..=8)).await?;
    expect(&mut up, "jobs", (1..=6).chain(11..=20).chain(7..=8)).await?;
    expect(&mut up, "tasks", [1, 2, 7]).await
}

#[tokio::test]
async fn a_clone_of_the_origins_disk_is_another_origin() -> Result<()> {
    let (hub, mut leaf, _proxy) = start("").await?;
    let restart_after = async |leaf: &mut Server, script: &str| {
        leaf.signal(Signal::TERM)?;
        leaf.await_exit()?;
        let status = Command::new("sh")
            .args(["-c", script])
            .current_dir(leaf.dir())
            .status()?;
        assert!(status.success());
        leaf.start_again()?;
        leaf.await_ready()?;
        Api::open(leaf).await
    };
    let swap_disks = "mv store old && mv clone store && mv old clone";
    let names = ["empty", "used", "jobs"];
    let mut down = Api::open(&leaf).await?;
    down.stream("empty", json!({})).await?;
    down.stream("jobs", json!({"retention": "workqueue"})).await?;
    down.stream("used", json!({})).await?;
    down.stream("tasks", json!({"retention": "workqueue"})).await?;
    publish(&mut down, "used.a", [0]).await?;
    for (script, numbers) in [("cp -a store clone", 4..=9), (swap_disks, 1..=3)] {
        down = restart_after(&mut leaf, script).await?;
        publish(&mut down, "tasks.a", numbers.clone()).await?;
        for name in names {
            publish(&mut down, &format!("{name}.a"), numbers.clone()).await?;
        }
    }
    let mut up = Api::open(&hub.server).await?;
    for name in names {
        source(&mut up, name, origin("edge", name, json!({}))).await?;
        expect(&mut up, name, u64::from(name != "used")..=3).await?;
    }
    // A source with a start option cannot recognize the clone, and must report what it skips.
    for name in ["empty", "tasks"] {
        let late = format!("late-{name}");
        let start = json!({"opt_start_time": "2020-01-01T00:00:00Z"});
        source(&mut up, &late, origin("edge", name, start)).await?;
        expect(&mut up, &late, 1..=3).await?;
    }
    assert!(!hub.server.log().contains("are not copied"));

    restart_after(&mut leaf, swap_disks).await?;
    for late in ["late-empty", "late-tasks"] {
        hub.server.await_log_where(|log| {
            log.lines()
                .any(|line| line.contains(late) && line.contains("up to sequence 3 are not copied"))
        })?;
    }
    expect(&mut up, "empty", 1..=9).await?;
    expect(&mut up, "jobs", 1..=9).await?;
    expect(&mut up, "used", [0, 1, 2, 3, 0].into_iter().chain(4..=9)).await
}

#[tokio::test]
async fn streams_that_source_each_other_store_a_message_once() -> Result<()> {
    let (hub, leaf, _proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    let config = |subject, domain| json!({"subjects": [subject], "allow_direct": true, "max_msgs": 100, "sources": [origin(domain, "events", json!({}))]});
    up.stream("events", config("hub", "edge")).await?;
    down.stream("events", config("edge", "hub")).await?;
    publish(&mut down, "edge", [1]).await?;
    expect_cycle(&mut down, "events", 1).await?;
    publish(&mut up, "hub", [2]).await?;
    await_error(&mut up, "events", "cycle").await?;
    expect(&mut up, "events", [1, 2]).await?;
    expect(&mut down, "events", [1, 2]).await?;

    // A recreated stream can be filled from the copy of its predecessor.
    let without_source = json!({"name": "events", "subjects": ["edge"]});
    down.call_ok("STREAM.UPDATE.events", &without_source).await?;
    up.call_ok("STREAM.DELETE.events", &Value::Null).await?;
    up.stream("events", config("hub", "edge")).await?;
    expect(&mut up, "events", [1, 2]).await
}

#[tokio::test]
async fn a_cycle_through_mirrors_and_local_sources_stops() -> Result<()> {
    let (hub, leaf, _proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    for (api, subject, other) in [(&mut up, "hub", "edge"), (&mut down, "edge", "hub")] {
        let mirror = json!({"mirror": origin(other, "all", json!({})), "max_msgs": 100});
        api.stream("other", copy_config(mirror)).await?;
        let all = json!({"subjects": [subject], "sources": [{"name": "other"}], "allow_direct": true, "max_msgs": 100});
        api.stream("all", all).await?;
    }
    publish(&mut down, "edge", [1]).await?;
    expect_cycle(&mut down, "all", 2).await?;
    expect(&mut up, "all", [1, 1]).await
}

#[tokio::test]
async fn a_client_can_publish_a_copy_to_its_origin_again() -> Result<()> {
    let (hub, leaf, _proxy) = start("").await?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    down.stream("log", json!({})).await?;
    source(&mut up, "copy", origin("edge", "log", json!({}))).await?;
    publish(&mut down, "log.a", [1]).await?;
    for count in 1..=3 {
        expect(&mut up, "copy", vec![1; count]).await?;
        let copy = up.request("$JS.API.DIRECT.GET.copy.log.a", &[], b"").await?;
        assert_eq!(copy.header("Mainstem-Sourced-By"), None);
        let headers = [("Nats-Stream-Source", copy.header("Nats-Stream-Source").unwrap())];
        down.request("log.a", &headers, copy.text().as_bytes()).await?;
    }
    Ok(())
}
