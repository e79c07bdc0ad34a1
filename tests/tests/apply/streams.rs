//! Streams, buckets and durable consumers.

use std::time::Duration;

use anyhow::Result;
use async_nats::jetstream::{self, kv, object_store};
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::{kafka, watch};
use serde_json::{Value, json};

use super::{Cli, start};

const EVERYTHING: &str = "
streams:
  - {name: ALL, description: All, subjects: [a.>, b], replicas: 1, max_age: 7d, max_bytes: 1MB, max_messages: 90,
     max_messages_per_subject: 9, max_message_bytes: 4KiB, max_consumers: 8, discard: new, discard_new_per_subject: true,
     duplicate_window: 5s, first_sequence: 100, compression: s2, subject_transform: {src: b, dest: a.b},
     republish: {dest: out.>, headers_only: true}, consumer_limits: {inactive_threshold: 1h, max_ack_pending: 5000},
     deny_delete: true, allow_direct: true, allow_atomic: true, allow_batched: true, subject_delete_marker_ttl: 1m,
     placement: {tags: [ssd]}, metadata: {team: '007'}}
  - {name: ASYNC, subjects: c, persist_mode: async, no_ack: true, allow_message_schedules: true, max_age: 1m, placement: {}}
  - {name: COUNT, subjects: d, allow_message_counter: true, deny_purge: true, sealed: true, max_age: 1m}
  - {name: JOBS, subjects: e.*, retention: workqueue, storage: memory, duplicate_window: 2m}
  - {name: AHEAD, mirror: {name: ALL, start_sequence: 5, filter_subject: a.b}}
  - {name: REMOTE, mirror: {name: ALL, domain: edge}, mirror_direct: true}
  - name: SUM
    retention: interest
    sources:
      - {name: JOBS, subject_transforms: [{src: e.*, dest: 'f.{{wildcard(1)}}'}]}
      - {name: LATER, start_time: '2026-01-31T13:00:00.5+01:00', external: {api: other.api, deliver: other.in}}
      - {name: OWN, consumer: {name: feed, deliver_subject: feed}}
buckets:
  - {name: same, description: Keys, history: 5, ttl: 1m, max_bytes: 1MiB, max_value_bytes: 1KiB, limit_marker_ttl: 5s,
     compression: s2, republish: {dest: changes.>}, metadata: {a: b}}
  - {name: same, type: object, storage: memory, sealed: true}
  - {name: copy, history: 1, mirror: {name: KV_same}}
consumers:
  - {stream: ALL, name: plain, ack_wait: 30s, max_waiting: 512}
  - {stream: ALL, name: pull, description: Pull, filter_subjects: [a.a, a.b], deliver_policy: by_start_sequence, start_sequence: 7,
     backoff: [1s, 1m], max_deliver: 5, max_ack_pending: 1000, headers_only: true, sample_frequency: 10%, inactive_threshold: 30m,
     max_waiting: 3, max_batch: 4, max_bytes: 1KiB, max_expires: 9s, priority_policy: pinned_client, priority_groups: [g],
     priority_timeout: 1m, replicas: 1, memory_storage: true, metadata: {a: b}}
  - {stream: ASYNC, name: push, filter_subjects: [c], deliver_subject: to, deliver_group: g, flow_control: true, idle_heartbeat: 2s,
     rate_limit_bps: 8000, replay_policy: original, ack_policy: all, ack_wait: 3s, max_ack_pending: -1,
     deliver_policy: by_start_time, start_time: '2026-01-31T12:00:00Z'}
  - {stream: SUM, name: flow, deliver_subject: flow, ack_policy: flow_control}
  - {stream: KV_same, name: keys, ack_policy: none}
  - {stream: events, topic: events, name: partition}
topics: [{name: events, partitions: 1}]
";

fn stream(settings: &str) -> String {
    format!("streams: [{{name: S, subjects: s.*, {settings}}}]\n")
}

fn consumer(settings: &str) -> String {
    format!("consumers: [{{stream: S, name: c, {settings}}}]\n")
}

async fn config(api: &mut Api, stream: &str) -> Result<Value> {
    Ok(api.call_ok(&format!("STREAM.INFO.{stream}"), &json!({})).await?["config"].take())
}

#[test]
fn every_setting_survives_an_export_and_is_pruned() -> Result<()> {
    let server = start("")?;
    let empty = start("")?;
    let cli = Cli::new(&server)?;
    let copy = Cli::new(&empty)?;
    let report = cli.apply(EVERYTHING, "--set all")?;
    assert!(
        report["warnings"]
            .to_string()
            .contains("sealing cannot be undone")
    );
    let export = cli.check_round_trip(&copy)?;
    for hidden in ["_nats", "mainstem.", "JS_SRC", "512"] {
        assert!(!export.contains(hidden), "{export}");
    }
    assert_eq!(cli.run("export", "")?.stderr, "");
    copy.expect(EVERYTHING, "--check", 0, "")?;
    cli.expect(&stream(""), "--set all --prune", 1, "--allow-data-loss")?;
    assert_eq!(cli.export()?, export);
    cli.apply(&stream(""), "--set all --prune --allow-data-loss")?;
    assert_eq!(cli.export()?.matches("name:").count(), 1);
    Ok(())
}

#[tokio::test]
async fn buckets_are_those_of_nats_clients() -> Result<()> {
    let server = start("")?;
    let empty = start("")?;
    let client = jetstream::new(async_nats::connect(server.nats_address()?.to_string()).await?);
    let keys = kv::Config {
        bucket: "k".into(),
        history: 3,
        max_age: Duration::from_secs(3600),
        ..Default::default()
    };
    let keys = client.create_key_value(keys).await?;
    client
        .create_object_store(object_store::Config {
            bucket: "o".into(),
            ..Default::default()
        })
        .await?;
    let cli = Cli::new(&server)?;
    cli.check_round_trip(&Cli::new(&empty)?)?;
    let mut api = Api::open(&server).await?;
    let mut copy = Api::open(&empty).await?;
    for name in ["KV_k", "OBJ_o"] {
        assert_eq!(config(&mut copy, name).await?, config(&mut api, name).await?);
    }

    keys.put("key", "value".into()).await?;
    let mut changed = config(&mut api, "KV_k").await?;
    changed["max_consumers"] = 7.into();
    api.call_ok("STREAM.UPDATE.KV_k", &changed).await?;
    assert!(cli.run("export", "")?.stderr.contains("max_consumers: 7"));
    cli.expect("buckets: [{name: k}]", "", 1, "history is lower")?;
    cli.expect("buckets: [{name: k, history: 3, ttl: 1m}]", "", 1, "ttl is lower")?;
    cli.apply("buckets: [{name: k, history: 4, max_bytes: 1B}]", "")?;
    assert_eq!(config(&mut api, "KV_k").await?["max_consumers"], 7);
    assert_eq!(keys.get("key").await?, Some("value".into()));
    Ok(())
}

#[tokio::test]
async fn stream_changes_that_delete_messages_need_the_flag() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let mut api = Api::open(&server).await?;
    cli.apply(&stream("max_messages: 10"), "")?;
    api.fill("s.a", 5).await?;
    for settings in [
        "max_messages: 9",
        "max_bytes: 1GB",
        "max_age: 1d",
        "max_messages_per_subject: 1",
        "retention: interest",
        "allow_message_ttl: true",
    ] {
        cli.expect(&stream(settings), "", 1, "--allow-data-loss")?;
    }
    cli.apply(&stream(""), "")?;
    cli.apply(&stream("max_messages: 2, discard: new"), "")?;
    cli.expect(&stream("max_messages: 2"), "", 1, "discard becomes old")?;
    assert_eq!(api.state("S").await?["messages"], 5);
    cli.apply(&stream("max_messages: 2"), "--allow-data-loss")?;
    cli.apply(&stream("max_messages: 1, sealed: true"), "")?;
    cli.expect(&stream(""), "--allow-data-loss", 1, "unseal")?;
    assert_eq!(api.state("S").await?["messages"], 2);
    Ok(())
}

#[tokio::test]
async fn consumers_and_copies_decide_what_a_stream_retains() -> Result<()> {
    const COPY: &str = "streams: [{name: COPY, subjects: copy, sources: [{name: S}]}]";
    for retention in ["interest", "workqueue"] {
        let server = start("")?;
        let cli = Cli::new(&server)?;
        let mut api = Api::open(&server).await?;
        let stream = stream(&format!("retention: {retention}"));
        cli.apply(&(consumer("filter_subject: s.a") + &stream), "--set one")?;
        api.fill("s.a", 3).await?;
        cli.apply(&consumer("filter_subject: s.*"), "--set one")?;
        let (code, text) = if retention == "interest" {
            (1, "--allow-data-loss")
        } else {
            (0, "")
        };
        cli.expect(&consumer("filter_subject: s.b"), "--set one", code, text)?;
        cli.expect(&consumer("inactive_threshold: 1h"), "--set one", code, text)?;
        cli.expect(&stream, "--set one --prune", code, text)?;
        if retention == "interest" {
            cli.apply(COPY, "")?;
            cli.expect(
                "streams: [{name: COPY, subjects: copy}]",
                "",
                1,
                "only for this copy",
            )?;
        } else {
            cli.expect(COPY, "", 1, "once they are copied")?;
        }
        assert_eq!(api.state("S").await?["messages"], 3);
    }
    Ok(())
}

#[tokio::test]
async fn updates_keep_a_consumers_position_and_pause() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let mut api = Api::open(&server).await?;
    cli.apply(&(stream("") + &consumer("")), "")?;
    api.fill("s.a", 3).await?;
    api.consume("S", "c", 2).await?;
    api.call_ok(
        "CONSUMER.PAUSE.S.c",
        &json!({"pause_until": "2200-01-01T00:00:00Z"}),
    )
    .await?;
    for limit in [100, 200, 50] {
        let limit = format!("max_ack_pending: {limit}");
        cli.apply(
            &(stream(&format!("consumer_limits: {{{limit}}}")) + &consumer(&limit)),
            "",
        )?;
    }
    let info = api.consumer_info("S", "c").await?;
    assert_eq!(info["config"]["max_ack_pending"], 50);
    assert_eq!(info["delivered"]["stream_seq"], 2);
    assert_eq!(info["paused"], true);
    Ok(())
}

#[test]
fn invalid_immutable_and_denied_changes_are_refused() -> Result<()> {
    let server = start(
        "auth: {users: [{name: admin, password: admin, admin_role: administrator},
           {name: limited, password: limited, admin_role: administrator, permissions: {publish: {allow: [app.>]}}}]}",
    )?;
    let cli = Cli::new(&server)?.login("admin");
    cli.apply(&(stream("") + &consumer("")), "")?;
    let export = cli.export()?;
    for (yaml, text) in [
        (stream("max_messages: 0"), "max_messages"),
        (stream("mirror: {name: A}"), "subjects"),
        (stream("sources: [{name: a.b}]"), "not a valid stream name"),
        (stream("metadata: {mainstem.importing: x}"), "only the broker"),
        (consumer("ack_wait: 1s, backoff: [2s]"), "ack_wait"),
        (consumer("start_sequence: 1"), "start sequence"),
        ("buckets: [{name: b, history: 65}]".into(), "history"),
    ] {
        cli.expect(&yaml, "", 78, text)?;
    }
    for yaml in [
        stream("storage: memory"),
        stream("retention: workqueue"),
        consumer("deliver_policy: new"),
        consumer("deliver_subject: to"),
    ] {
        cli.expect(&yaml, "--dry-run", 1, "in place")?;
    }
    cli.expect("streams: [{name: KV_a, subjects: a}]", "", 1, "bucket")?;
    let limited = Cli::new(&server)?.login("limited");
    for yaml in [
        stream("description: x"),
        consumer("description: x"),
        "buckets: [{name: b}]".into(),
    ] {
        limited.expect(&yaml, "", 1, "$JS.API")?;
    }
    assert_eq!(cli.export()?, export);
    Ok(())
}

#[test]
fn any_node_applies_and_exports_without_a_minority() -> Result<()> {
    let servers = kafka::start_cluster()?;
    for server in &servers {
        retry(WAIT_TIMEOUT, || watch::get_text(server, "/readyz"))?;
    }
    for (number, server) in servers.iter().enumerate() {
        let settings = format!("description: n{number}");
        let report = Cli::new(server)?.apply(&(stream(&settings) + &consumer(&settings)), "")?;
        assert_eq!(report["unchanged"], 0);
    }
    let cli = Cli::new(&servers[1])?;
    let export = cli.export()?;
    assert!(
        export.contains("replicas: 3") && export.matches("n2").count() == 2,
        "{export}"
    );
    servers[0].signal(Signal::KILL)?;
    assert_eq!(retry(WAIT_TIMEOUT, || cli.export())?, export);
    Ok(())
}

#[test]
fn a_stream_without_a_leader_stops_no_unrelated_change() -> Result<()> {
    let servers = kafka::start_cluster()?;
    let mut names = Vec::new();
    for server in &servers {
        retry(WAIT_TIMEOUT, || watch::get_text(server, "/readyz"))?;
        let varz: serde_json::Value = serde_json::from_str(&watch::get_text(server, "/varz")?)?;
        names.push(varz["server_name"].clone());
    }
    let cli = Cli::new(&servers[0])?;
    cli.apply(&(stream("replicas: 3") + &consumer("description: old")), "")?;
    cli.apply("streams: [{name: single, subjects: single, replicas: 1}]", "")?;
    let api = crate::management::support::Api::new(&servers[0])?;
    let holder = retry(WAIT_TIMEOUT, || {
        let found = api.get("stream?name=single")?;
        let holder = names.iter().position(|name| *name == found["stats"]["leader"]);
        holder.ok_or_else(|| anyhow::anyhow!("no leader in {found}"))
    })?;
    servers[holder].signal(Signal::KILL)?;
    let cli = Cli::new(&servers[(holder + 1) % servers.len()])?;
    retry(WAIT_TIMEOUT, || cli.report(&consumer("description: new"), ""))?;
    let export = cli.run("export", "")?;
    assert!(
        export.code == Some(1) && export.stderr.contains("single"),
        "{export:?}"
    );
    Ok(())
}

#[test]
fn the_export_of_a_single_node_pins_no_replicas() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    cli.apply(
        "{streams: [{name: A, subjects: a}], buckets: [{name: b}, {name: c, type: object}]}",
        "",
    )?;
    let export = cli.export()?;
    assert!(!export.contains("replicas"), "{export}");
    cli.expect(&export, "--check", 0, "3 unchanged").map(drop)
}
