//! Tests the repair of bit rot in stored messages, and the secure erasure of deleted messages.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::{amqp, binaries, bulk, kafka, watch};
use serde_json::{Value, json};

use crate::bridges::peer::{bridge_yaml, retained_messages};
use crate::management::commands::{run_failing, run_json, run_ok};

/// Settings that give each message its own SST block, and let later messages evict the first from memory. Blob files are off,
/// because a message that went to the WAL would share its block with other messages' blob pointers.
const CONFIG: &str = "
streams: {tail: 1MiB, log_cache: 64KiB, blob_threshold: 1GiB}
auth: {no_auth_user: app, users: [{name: app, password: app}, {name: sys, password: sys, account: $SYS}]}
";
const LOGIN: &str = "--user sys --password sys --timeout 30s";
const COUNT: u64 = 24;

fn marker(sequence: u64) -> String {
    format!("<payload {sequence}>")
}

fn payload(sequence: u64) -> String {
    marker(sequence) + &"z".repeat(100_000)
}

/// The files below `path` that hold `text`, each with its offset.
fn find(path: &Path, text: &str) -> Vec<(PathBuf, u64)> {
    if let Ok(entries) = fs::read_dir(path) {
        let entries = entries.flatten().filter(|entry| entry.file_name() != "ballast");
        return entries.flat_map(|entry| find(&entry.path(), text)).collect();
    }
    let bytes = fs::read(path).unwrap_or_default();
    let at = (0..bytes.len())
        .find(|at| bytes[*at] == text.as_bytes()[0] && bytes[*at..].starts_with(text.as_bytes()));
    Vec::from_iter(at.map(|at| (path.into(), at as u64)))
}

fn damage(node: &Server, sequence: u64) -> Result<()> {
    let mut places = find(node.dir(), &marker(sequence));
    places.retain(|(file, _)| file.extension().is_some_and(|extension| extension != "log"));
    ensure!(!places.is_empty(), "message {sequence} is in no blob or table");
    for (file, at) in places {
        File::options()
            .write(true)
            .open(file)?
            .write_all_at(b"y", at + 100)?;
    }
    Ok(())
}

fn is_flushed(node: &Server) -> bool {
    let places = find(node.dir(), &marker(COUNT));
    places
        .iter()
        .any(|(file, _)| file.extension().is_some_and(|extension| extension == "sst"))
}

fn start_cluster() -> Result<Vec<Server>> {
    kafka::start_cluster_with(&binaries::broker()?, CONFIG)
}

pub fn logs(nodes: &[Server]) -> String {
    nodes.iter().map(Server::log).collect()
}

/// Fills the stream `S` with one message per subject, then runs a scrub to flush the messages from the WAL to an SST file.
async fn fill(nodes: &[Server]) -> Result<Api> {
    let mut api = Api::open(&nodes[0]).await?;
    let config = bulk::config(nodes.len(), COUNT as i64);
    until("the stream exists", async || {
        api.stream("S", config.clone()).await.map(Some)
    })
    .await?;
    for sequence in 1..=COUNT {
        api.publish_stored(&format!("S.{sequence}"), payload(sequence))
            .await?;
    }
    for node in nodes {
        await_message(node, COUNT).await?;
    }
    run_ok(&nodes[0], &format!("cluster scrub {LOGIN}"))?;
    until("the messages are in a table", async || {
        Ok(nodes.iter().all(is_flushed).then_some(()))
    })
    .await?;
    Ok(api)
}

async fn await_message(node: &Server, sequence: u64) -> Result<()> {
    let payload = payload(sequence).into_bytes();
    bulk::StoredMessage {
        stream: "S",
        sequence,
        payload,
    }
    .await_at(node.nats_address()?)
    .await
}

/// Returns the sequences of the messages that one `STREAM.MSG.GET` attempt fails to read.
async fn unreadable(api: &mut Api) -> Result<Vec<u64>> {
    let mut missing = Vec::new();
    for sequence in 1..=COUNT {
        let response = api.call("STREAM.MSG.GET.S", &json!({"seq": sequence})).await?;
        match response["message"]["data"].as_str() {
            Some(data) => ensure!(BASE64.decode(data.as_bytes())? == payload(sequence).as_bytes()),
            None => {
                println!("{sequence}: {response}");
                missing.push(sequence);
            }
        }
    }
    Ok(missing)
}

#[tokio::test]
async fn replicas_repair_each_other_while_running_and_at_startup() -> Result<()> {
    let mut nodes = start_cluster()?;
    let test = async {
        let mut api = fill(&nodes).await?;
        // Each message keeps one good copy, and each node's damage overlaps that of the others.
        let rot = |nodes: &[Server], first: u64| {
            (0..)
                .zip(nodes)
                .try_for_each(|(at, node)| damage(node, first + at).and(damage(node, first + (at + 1) % 3)))
        };
        rot(&nodes, 1)?;
        let missing = unreadable(&mut api).await?;
        ensure!(missing.is_empty(), "{missing:?}");
        // Scrub all nodes, because reading the messages has detected only the corruption on the leader.
        run_ok(&nodes[0], &format!("cluster scrub {LOGIN}"))?;
        for node in &mut nodes {
            node.signal(Signal::KILL)?;
            node.await_exit()?;
        }
        rot(&nodes, 6)?;
        for node in &mut nodes {
            node.start_again()?;
        }
        nodes.iter_mut().try_for_each(Server::await_ready)?;
        for node in &nodes {
            for sequence in 1..=COUNT {
                await_message(node, sequence).await?;
            }
        }
        bulk::store(&mut Api::open(&nodes[0]).await?, "S", 1, 10).await?;
        ensure!(!logs(&nodes).contains("read-only"));
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}

async fn connect_amqp(node: &Server) -> Result<amqp::Client> {
    let stream = tokio::net::TcpStream::connect(amqp::address(node)?).await?;
    amqp::Client::login(stream, amqp::Login::Plain("app", "app")).await
}

#[tokio::test]
async fn a_queue_whose_group_cannot_open_is_not_taken_for_missing() -> Result<()> {
    let mut nodes = start_cluster()?;
    let test = async {
        let mut client = connect_amqp(&nodes[0]).await?;
        client.declare("q").await?;
        client.enable_confirms().await?;
        for sequence in 1..=COUNT {
            client.publish_to_exchange("", "q", &payload(sequence)).await?;
            client.next().await?;
        }
        until("the messages are in a table", async || {
            run_ok(&nodes[0], &format!("cluster scrub {LOGIN}"))?;
            Ok(nodes.iter().all(is_flushed).then_some(()))
        })
        .await?;
        for node in &nodes {
            node.signal(Signal::KILL)?;
        }
        for node in &mut nodes {
            node.await_exit()?;
        }
        // The only good copy is on the node that stays down.
        for node in &mut nodes[..2] {
            damage(node, COUNT / 2)?;
            node.start_again()?;
        }
        for node in &mut nodes[..2] {
            node.await_log("cannot open group")?;
            node.await_ready()?;
        }
        let mut client = connect_amqp(&nodes[0]).await?;
        client.enable_confirms().await?;
        client.publish_to_exchange("", "q", "m").await?;
        let answer = client.next().await;
        ensure!(
            !matches!(answer, Ok(amqp::Event::Confirm { is_stored: true, .. })),
            "confirmed, but not stored"
        );

        nodes[2].start_again()?;
        nodes.iter_mut().try_for_each(Server::await_ready)?;
        let ready = connect_amqp(&nodes[0]).await?.declare("q").await?;
        ensure!(u64::from(ready) >= COUNT, "{ready} messages");
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}

#[tokio::test]
async fn a_damaged_standalone_broker_is_backed_up_and_outlives_the_damage() -> Result<()> {
    let mut server = kafka::start(CONFIG)?;
    fill(std::slice::from_ref(&server)).await?;
    // Restart the broker to flush the log entries from the WAL to an SST file.
    server.restart(Signal::TERM)?;
    damage(&server, 1)?;
    damage(&server, 3)?;
    server.restart(Signal::TERM)?;
    let mut api = Api::open(&server).await?;
    assert_eq!(unreadable(&mut api).await?, [1, 3]);

    // Corrupt messages do not block a consumer whose filter does not match them.
    api.consumer("S", "c", json!({"filter_subject": "*.4"})).await?;
    ensure!(api.consume("S", "c", 1).await? == [payload(4)]);
    // A batched direct get returns the messages that precede a corrupt message.
    let batch = api
        .request("$JS.API.DIRECT.GET.S", &[], br#"{"seq":2,"batch":5}"#)
        .await?;
    ensure!(batch.text() == payload(2), "{}", batch.description());

    let archive = server.dir().join("archive");
    let backup = format!("backup {} {LOGIN}", archive.display());
    let error = run_failing(&server, &backup)?;
    ensure!(error.contains("--skip-unavailable"), "{error}");
    let taken = run_json(&server, &format!("{backup} --skip-unavailable"))?;
    let target = kafka::start(CONFIG)?;
    let restored = run_json(&target, &format!("restore {} {LOGIN}", archive.display()))?;
    let lacks = |sequence| format!(r#"stream "S" of account "$G" lacks sequences {sequence} to {sequence}"#);
    for summary in [taken, restored] {
        assert_eq!(
            summary["warnings"],
            json!(["damaged messages that the archive lacks: 2", lacks(1), lacks(3)])
        );
        assert_eq!(summary["messages"], COUNT - 2);
    }
    assert_eq!(unreadable(&mut Api::open(&target).await?).await?, [1, 3]);

    // The stream's limit removes the damaged messages, although their subjects cannot be read.
    watch::until_metric(&server, "mainstem_storage_unreadable_messages 2").await?;
    api.fill("S.new", 3).await?;
    assert_eq!(api.state("S").await?["num_subjects"], COUNT - 2);
    watch::until_metric(&server, "mainstem_storage_damage_outstanding 0").await?;
    watch::until_metric(&server, "mainstem_storage_unreadable_messages 0").await
}

/// Waits until the broker's bridge has given its peer `count` retained values, and recorded them.
async fn until_synchronized(broker: &Broker, peer: &Broker, count: usize) -> Result<()> {
    let mut api = Api::open(&broker.server).await?;
    // One more record holds the bridge's filters.
    until("the bridge has saved its records", async || {
        let is_recorded = api.state("$MQTT_bridges").await?["messages"] == count + 1;
        let at_peer = retained_messages(peer.address()?, "house/#").await?;
        Ok((is_recorded && at_peer.len() == count).then_some(()))
    })
    .await
}

#[tokio::test]
async fn readers_of_retained_messages_skip_a_damaged_one() -> Result<()> {
    let peer = Broker::start()?;
    let bridge = bridge_yaml(
        peer.address()?,
        "",
        "{filter: 'house/#', direction: out, qos: 1}, {filter: 'in/#', direction: in}",
    );
    let mut broker = Broker::start_with(CONFIG)?;
    let mut meter = Login::v5("meter").connect(broker.address()?).await?;
    for sequence in 1..=COUNT {
        let topic = format!("{}/{sequence}", if sequence <= 3 { "house" } else { "other" });
        // At QoS 0, a value has no second copy for sessions. The last one's acknowledgement covers all of them.
        let qos = u8::from(sequence == COUNT);
        meter
            .publish(&Publish::new(&topic, payload(sequence)).qos(qos).retained())
            .await?;
    }
    // Add the bridge only now, so that its records do not share a block with the damaged value.
    fs::write(
        broker.server.dir().join("mainstem.yaml"),
        format!("{CONFIG}{bridge}"),
    )?;
    broker.server.restart(Signal::TERM)?;
    until_synchronized(&broker, &peer, 3).await?;
    broker.server.restart(Signal::TERM)?;
    damage(&broker.server, 2)?;
    broker.server.restart(Signal::TERM)?;

    let found = retained_messages(broker.address()?, "house/#").await?;
    assert_eq!(Vec::from_iter(found.keys()), ["house/1", "house/3"]);
    watch::until_metric(
        &broker.server,
        r#"mainstem_mqtt_dropped_messages_total{reason="unreadable"} 1"#,
    )
    .await?;
    broker.server.await_log("messages are unreadable")?;
    let listed = run_ok(
        &broker.server,
        "mqtt retained ls house/# --user app --password app",
    )?;
    ensure!(listed.contains("house/3"), "{listed}");

    // The bridge keeps working, and does not take the damaged value for a deletion.
    let mut meter = Login::v5("meter").connect(broker.address()?).await?;
    meter
        .publish(&Publish::new("house/4", "new").retained().qos(1))
        .await?;
    until_synchronized(&broker, &peer, 4).await
}

#[tokio::test]
async fn a_filtered_consumer_reads_more_than_the_cache_holds() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    let mut api = fill(std::slice::from_ref(&server)).await?;
    api.consumer("S", "c", json!({"filter_subject": "S.*"})).await?;
    let pull = api.pull("S", "c", json!({"batch": COUNT})).await?;
    for sequence in 1..=COUNT {
        ensure!(api.next(&pull).await?.text() == payload(sequence));
    }
    Ok(())
}

/// Waits until no file of the node holds any of `texts`.
pub async fn until_erased(node: &Server, texts: &[&str]) -> Result<()> {
    until("no file holds the messages", async || {
        let found: Vec<_> = texts.iter().flat_map(|text| find(node.dir(), text)).collect();
        ensure!(found.is_empty(), "{found:?}");
        Ok(Some(()))
    })
    .await?;
    watch::until_metric(node, "mainstem_storage_pending_erasures 0").await
}

#[tokio::test]
async fn secure_delete_erases_on_every_replica_despite_restarts() -> Result<()> {
    let mut nodes = start_cluster()?;
    let test = async {
        let mut api = fill(&nodes).await?;
        nodes[2].signal(Signal::TERM)?;
        nodes[2].await_exit()?;
        // The stopped node already stores the first secret message, and would receive the second when it catches up on the log.
        let secrets = [&*marker(5), "a small secret"];
        let small = api.publish_stored("S.a", secrets[1]).await?;
        ensure!(
            secrets
                .iter()
                .all(|secret| !find(nodes[0].dir(), secret).is_empty())
        );
        for sequence in [5, small] {
            let response = api.call("STREAM.MSG.DELETE.S", &json!({"seq": sequence})).await?;
            ensure!(response["success"] == Value::Bool(true), "{response}");
        }
        nodes[1].restart(Signal::KILL)?;
        until_erased(&nodes[0], &secrets).await?;
        until_erased(&nodes[1], &secrets).await?;
        nodes[2].start_again()?;
        nodes[2].await_ready()?;
        until_erased(&nodes[2], &secrets).await?;
        for node in &nodes {
            for sequence in [4, 6, COUNT] {
                await_message(node, sequence).await?;
            }
        }
        Ok(())
    };
    test.await.with_context(|| logs(&nodes))
}
