//! Tests of `nats stream backup` and `restore`, and of `mainstem backup` and `restore`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::clients::{Client, natscli};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::faultfs::WallClock;
use mainstem_tests::jetstream::{self, Api, consumer_config};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::{binaries, kafka, watch};
use serde_json::{Value, json};

use crate::jetstream_features::sources::{await_info, configure_stream};
use crate::jetstream_features::support::{self, Disruption};

const ACCOUNTS: &str = r#"accounts {
    $SYS { users: [{user: sys, password: sys}] }
    A { jetstream: enabled, users: [
        {user: a, password: a}
        {user: blind, password: blind, permissions: {subscribe: {deny: ["s.secret"]}}}
        {user: mute, password: mute, permissions: {publish: {deny: ["s.secret", "pushed"]}}}
    ] }
    B { jetstream: {max_file: 4096}, users: [{user: b, password: b}] }
}
"#;

fn run(command: &mut Command) -> Result<String> {
    let output = command.timed_output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{text}");
    Ok(text)
}

fn run_mainstem(server: &Server, user: &str, verb: &str, file: &Path) -> Result<String> {
    let url = format!("--server=nats://{user}:{user}@{}", server.nats_address()?);
    run(Command::new(binaries::broker()?)
        .args([verb, &url, "--timeout=60s"])
        .arg(file))
}

fn expect_error<T: std::fmt::Debug>(result: Result<T>, text: &str) -> Result<()> {
    ensure!(
        result
            .as_ref()
            .is_err_and(|error| format!("{error:#}").contains(text)),
        "expected {text:?}: {result:?}"
    );
    Ok(())
}

async fn login(server: &Server, user: &str) -> Result<Api> {
    Api::login(server, &format!(r#""user":"{user}","pass":"{user}""#)).await
}

/// Publishes about 600 KiB of incompressible data.
async fn publish_incompressible(api: &mut Api) -> Result<()> {
    for number in 0..30_u32 {
        let payload: Vec<u8> = (0..5000)
            .flat_map(|at| crc32c::crc32c(&(number * 5000 + at).to_le_bytes()).to_le_bytes())
            .collect();
        support::retry("publish", async || {
            let ack = api
                .put("s.a", &[("Nats-Msg-Id", &number.to_string())], &payload)
                .await?;
            ensure!(ack["error"].is_null(), "{ack}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Starts a snapshot of stream `s` with at most one unacknowledged chunk, and returns the ID of the subscription that receives
/// the chunks.
async fn start_snapshot(api: &mut Api, no_consumers: bool) -> Result<String> {
    let sid = api.subscribe("_INBOX.chunks").await?;
    let request = json!({"deliver_subject": "_INBOX.chunks", "chunk_size": 16384, "window_size": 1, "no_consumers": no_consumers});
    api.call_ok("STREAM.SNAPSHOT.s", &request).await?;
    Ok(sid)
}

async fn download(api: &mut Api, sid: &str) -> Result<Vec<u8>> {
    let mut archive = Vec::new();
    loop {
        let chunk = api.next(sid).await?;
        if let Some(status) = chunk.status() {
            ensure!(status == 204, "{}", chunk.description());
            return api.unsubscribe(sid).await.map(|()| archive);
        }
        archive.extend_from_slice(&chunk.payload);
        api.send(&chunk.reply, "").await?;
    }
}

async fn send_chunk(api: &mut Api, subject: &str, chunk: &[u8]) -> Result<()> {
    let response = api.request(subject, &[], chunk).await?;
    ensure!(
        response.status().is_none() && !response.text().contains("\"error\""),
        "{}",
        response.text()
    );
    Ok(())
}

/// Starts a restore and uploads the archive, without the empty chunk that completes it. Returns the upload subject.
async fn upload(api: &mut Api, route: &str, request: &Value, archive: &[u8]) -> Result<String> {
    let accepted = api.call_ok(route, request).await?;
    let subject = accepted["deliver_subject"].as_str().context("no subject")?;
    for chunk in archive.chunks(64 << 10) {
        send_chunk(api, subject, chunk).await?;
    }
    Ok(subject.to_owned())
}

async fn restore(api: &mut Api, config: Value, archive: &[u8]) -> Result<()> {
    let subject = upload(api, "STREAM.RESTORE.s", &json!({"config": config}), archive).await?;
    send_chunk(api, &subject, b"").await
}

async fn stream_fingerprint(api: &mut Api) -> Result<Value> {
    let info = support::request(api, "STREAM.INFO.s", &json!({"deleted_details": true})).await?;
    let message = support::request(api, "STREAM.MSG.GET.s", &json!({"seq": 20})).await?;
    Ok(json!([
        info["created"],
        info["state"],
        crc32c::crc32c(message.to_string().as_bytes())
    ]))
}

#[tokio::test]
async fn the_nats_cli_restores_a_stream_that_survives_disruptions() -> Result<()> {
    Cluster::run(3, async |cluster| {
        let mut api = support::create_replicated_stream(cluster, "s", json!({"subjects": ["s.>"]})).await?;
        publish_incompressible(&mut api).await?;
        let consumer = consumer_config("s", "c", json!({"durable_name": "c", "ack_policy": "explicit"}));
        support::request(&mut api, "CONSUMER.CREATE.s.c", &consumer).await?;
        api.consume("s", "c", 5).await?;
        for seq in [1, 10, 30] {
            api.call_ok("STREAM.MSG.DELETE.s", &json!({"seq": seq})).await?;
        }
        let before = stream_fingerprint(&mut api).await?;
        let directory = tempfile::tempdir()?;
        let url = cluster
            .urls()?
            .swap_remove((support::find_leader(cluster, 0, "s").await? + 1) % 3);
        let path = directory.path().join("s");
        run(natscli(&url)?.args(["stream", "backup", "s"]).arg(&path))?;
        api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
        run(natscli(&url)?.args(["stream", "restore"]).arg(&path))?;
        for disruption in Disruption::ALL {
            api = disruption.apply(cluster, "s").await?;
            assert_eq!(stream_fingerprint(&mut api).await?, before, "{disruption:?}");
        }
        let consumer = support::request(&mut api, "CONSUMER.INFO.s.c", &Value::Null).await?;
        assert_eq!(consumer["ack_floor"]["stream_seq"], 5);
        assert_eq!(consumer["num_pending"], 23);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_snapshot_outlives_its_stream_and_damaged_archives_are_refused() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    let advisories = api.subscribe("$JS.EVENT.ADVISORY.STREAM.*.s").await?;
    for storage in ["file", "memory"] {
        api.stream("s", json!({"storage": storage})).await?;
        publish_incompressible(api).await?;
        let before = stream_fingerprint(api).await?;
        let sid = start_snapshot(api, false).await?;
        api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
        let archive = download(api, &sid).await?;
        let config = json!({"storage": storage});
        let mut damaged = archive.clone();
        damaged[archive.len() - 10] ^= 1;
        expect_error(restore(api, config.clone(), &damaged).await, "checksum")?;
        expect_error(
            restore(api, config.clone(), &archive[..archive.len() - 1]).await,
            "truncated",
        )?;
        expect_error(
            restore(api, config.clone(), b"something else").await,
            "not a Mainstem archive",
        )?;
        api.call_refused(10059, "STREAM.INFO.s", &Value::Null).await?;
        restore(api, config, &archive).await?;
        assert_eq!(stream_fingerprint(api).await?, before);
        api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
        restore(api, json!({"max_msgs_per_subject": 3}), &archive).await?;
        assert_eq!(api.state("s").await?["first_seq"], 28);
        api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
    }
    for kind in [
        "snapshot_create",
        "snapshot_complete",
        "restore_create",
        "restore_complete",
    ] {
        let deadline = Deadline::start();
        while !api.next(&advisories).await?.text().contains(kind) {
            deadline.check()?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn timers_run_in_a_stream_that_is_restored_from_the_future() -> Result<()> {
    const SECOND_NS: u64 = 1_000_000_000;
    let clock = WallClock::new()?;
    clock.set_offset(WallClock::YEAR)?;
    let source = clock
        .attach(Launch::jetstream(&binaries::broker()?, "")?)?
        .start()?;
    let api = &mut Api::open(&source).await?;
    let config = json!({"subjects": ["s.>"], "allow_msg_schedules": true});
    api.stream("s", config.clone()).await?;
    api.publish_stored("s.first", "x").await?;
    let schedule = [
        ("Nats-Schedule", "@every 1s"),
        ("Nats-Schedule-Target", "s.fired"),
    ];
    api.put("s.schedule", &schedule, "x").await?;
    let consumer = json!({"ack_policy": "explicit", "ack_wait": 2 * SECOND_NS, "filter_subject": "s.first"});
    api.consumer("s", "c", consumer).await?;
    let inbox = api.pull("s", "c", json!({"batch": 1})).await?;
    api.next(&inbox).await?;
    api.until_state("s", |state| state["last_seq"] != 2).await?;
    let sid = start_snapshot(api, false).await?;
    let archive = download(api, &sid).await?;

    let target = jetstream::start("")?;
    let api = &mut Api::open(&target).await?;
    restore(api, config, &archive).await?;
    let restored = api.state("s").await?;
    assert_eq!(restored["first_seq"], 1);
    api.until_state("s", |state| state["last_seq"] != restored["last_seq"])
        .await?;
    let inbox = api.pull("s", "c", json!({"batch": 1})).await?;
    assert_eq!(api.next(&inbox).await?.text(), "x");
    api.call_ok("STREAM.UPDATE.s", &json!({"name": "s", "subjects": ["s.>"], "allow_msg_schedules": true, "allow_rollup_hdrs": true, "max_age": SECOND_NS})).await?;
    api.until_state("s", |state| state["first_seq"] != 1)
        .await
        .map(drop)
}

#[tokio::test]
async fn the_consumer_of_a_mirror_does_not_count_in_a_restore() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    let config = json!({"retention": "workqueue", "max_consumers": 1});
    api.stream("s", config.clone()).await?;
    api.consumer("s", "c", json!({"durable_name": "c", "ack_policy": "explicit"}))
        .await?;
    configure_stream(api, "CREATE", "m", json!({"mirror": {"name": "s"}})).await?;
    await_info(api, "s", "/state/consumer_count", 2).await?;
    let sid = start_snapshot(api, false).await?;
    let archive = download(api, &sid).await?;
    api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
    restore(api, config, &archive).await?;
    await_info(api, "s", "/state/consumer_count", 2).await.map(drop)
}

#[tokio::test]
async fn backup_and_restore_enforce_permissions_and_quotas() -> Result<()> {
    let server = jetstream::start(ACCOUNTS)?;
    let api = &mut login(&server, "a").await?;
    let publish_denied = &mut login(&server, "mute").await?;
    api.stream("s", json!({})).await?;
    api.publish_stored("s.a", [0; 8192]).await?;
    api.consumer(
        "s",
        "c",
        json!({"durable_name": "c", "deliver_subject": "pushed"}),
    )
    .await?;
    let mut archives = Vec::new();
    for (no_consumers, next) in [(true, "s.a"), (false, "s.secret"), (true, "s.a")] {
        let sid = start_snapshot(api, no_consumers).await?;
        archives.push(download(api, &sid).await?);
        api.publish_stored(next, "x").await?;
    }
    expect_error(
        start_snapshot(&mut login(&server, "blind").await?, true).await,
        "Permissions Violation",
    )?;
    publish_denied
        .call_refused(10015, "STREAM.SNAPSHOT.s", &json!({"deliver_subject": "pushed"}))
        .await?;
    api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
    let capturing = json!({"subjects": ["s.>"]});
    expect_error(
        restore(&mut login(&server, "blind").await?, capturing, &archives[0]).await,
        "Permissions Violation",
    )?;
    expect_error(
        restore(&mut login(&server, "b").await?, json!({}), &archives[0]).await,
        "10002",
    )?;
    expect_error(
        restore(publish_denied, json!({}), &archives[1]).await,
        "permission denied for consumer",
    )?;
    expect_error(
        restore(publish_denied, json!({}), &archives[2]).await,
        "permission denied for a message",
    )?;
    restore(publish_denied, json!({}), &archives[0]).await?;
    expect_error(
        run_mainstem(&server, "a", "backup", &server.dir().join("backup")),
        "system account",
    )?;
    api.call_refused(10003, "BACKUP.RESTORE", &Value::Null)
        .await
        .map(drop)
}

#[tokio::test]
async fn an_interrupted_restore_of_all_accounts_can_be_repeated() -> Result<()> {
    let source = jetstream::start(ACCOUNTS)?;
    let mut target = jetstream::start(ACCOUNTS)?;
    let a = &mut login(&source, "a").await?;
    let b = &mut login(&source, "b").await?;
    b.stream("s", json!({})).await?;
    b.fill("s.a", 20).await?;
    a.stream("s", json!({})).await?;
    publish_incompressible(a).await?;
    let file = source.dir().join("backup");
    let damaged = source.dir().join("damaged");
    run_mainstem(&source, "sys", "backup", &file)?;
    expect_error(run_mainstem(&source, "sys", "backup", &file), "exists")?;
    expect_error(run_mainstem(&source, "sys", "restore", &file), "not empty")?;
    let archive = std::fs::read(&file)?;
    std::fs::write(&damaged, &archive[..archive.len() - 1])?;
    expect_error(run_mainstem(&target, "sys", "restore", &damaged), "damaged")?;

    upload(
        &mut login(&target, "sys").await?,
        "BACKUP.RESTORE",
        &Value::Null,
        &archive[..500_000],
    )
    .await?;
    target.restart(Signal::KILL)?;
    let stalled = &mut login(&target, "sys").await?;
    let subject = upload(stalled, "BACKUP.RESTORE", &Value::Null, &archive).await?;
    login(&target, "b")
        .await?
        .call_refused(10059, "STREAM.INFO.s", &Value::Null)
        .await?;
    run_mainstem(&target, "sys", "restore", &file)?;
    ensure!(
        send_chunk(stalled, &subject, b"").await.is_err(),
        "a cancelled restore completed"
    );
    target.restart(Signal::KILL)?;
    assert_eq!(
        stream_fingerprint(&mut login(&target, "a").await?).await?,
        stream_fingerprint(a).await?
    );
    assert_eq!(
        stream_fingerprint(&mut login(&target, "b").await?).await?,
        stream_fingerprint(b).await?
    );
    Ok(())
}

async fn compare_all_protocols(source: &[Server], target: &[Server]) -> Result<()> {
    let mut command = Client::Python.program("backup")?;
    command
        .arg(binaries::broker()?)
        .arg(source[0].dir().join("backup"));
    for nodes in [source, target] {
        let mut ports = json!({"nodes": nodes.len()});
        for protocol in ["nats", "mqtt", "amqp", "stomp", "kafka", "registry"] {
            ports[protocol] = nodes[0].address(protocol)?.port().into();
        }
        command.arg(ports.to_string());
        for node in nodes {
            support::retry("the node is ready", async || {
                ensure!(
                    nodes.len() == 1
                        || watch::get_json(node, "/raftz")?["$SYS"]["_meta_"]["size"] == nodes.len()
                );
                watch::get_text(node, "/healthz")
            })
            .await?;
        }
    }
    run(&mut command)
        .map(drop)
        .with_context(|| source[0].log() + &target[0].log())
}

#[tokio::test]
async fn a_cluster_under_load_restores_into_one_node() -> Result<()> {
    compare_all_protocols(&kafka::start_cluster()?, &[kafka::start("")?]).await
}

#[tokio::test]
async fn one_node_under_load_restores_into_a_cluster() -> Result<()> {
    compare_all_protocols(&[kafka::start("")?], &kafka::start_cluster()?).await
}
