//! Stored messages wait on disk until their reader's connection has room for them.

use std::ops::Range;

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::{Api, encode_publish, start};
use mainstem_tests::server::Server;
use mainstem_tests::watch::{get_json, until};
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};
use tokio::net::TcpStream;

const CONFIG: &str = "write_deadline: \"10m\"\n";
const PAYLOAD_BYTES: usize = 50 << 10;
const MESSAGES: usize = 100;
/// The window, the node's advances and one slice.
const MAX_PENDING_BYTES: u64 = 3 << 20;

fn start_monitored() -> Result<Server> {
    start(&format!("http: \"127.0.0.1:-1\"\n{CONFIG}"))
}

async fn fill(api: &mut Api, count: usize) -> Result<()> {
    for number in 0..count {
        let mut payload = vec![b'.'; PAYLOAD_BYTES];
        payload[..8].copy_from_slice(format!("{number:08}").as_bytes());
        // Waiting for every twentieth message lets the others share its commit.
        if (count - 1 - number).is_multiple_of(20) {
            api.publish_stored("s.a", payload).await?;
        } else {
            api.send("s.a", payload).await?;
        }
    }
    Ok(())
}

fn number_of(payload: &[u8]) -> Result<usize> {
    Ok(std::str::from_utf8(&payload[..8])?.parse()?)
}

async fn connect(server: &Server) -> Result<Wire<TcpStream>> {
    Wire::login(server.nats_address()?, r#""headers":true"#).await
}

/// Asks for the whole stream once for each ID, in turn with a pull consumer, a push consumer and a direct get.
async fn request_stream(api: &mut Api, wire: &mut Wire<TcpStream>, ids: Range<usize>) -> Result<()> {
    let mut commands = Vec::new();
    for id in ids {
        let name = format!("c{id}");
        let inbox = format!("inbox.{id}");
        commands.extend(format!("SUB {inbox} {id}\r\n").bytes());
        let mut config = json!({"ack_policy": "none"});
        let body = json!({"seq": 1, "batch": MESSAGES}).to_string();
        let subject = match id % 3 {
            0 => Some(format!("$JS.API.CONSUMER.MSG.NEXT.s.{name}")),
            1 => Some("$JS.API.DIRECT.GET.s".to_owned()),
            _ => None,
        };
        match subject {
            Some(subject) => commands.extend(encode_publish(&subject, &inbox, &[], body.as_bytes())),
            None => config["deliver_subject"] = json!(inbox),
        }
        api.consumer("s", &name, config).await?;
    }
    wire.send(commands).await
}

/// Reads the whole stream, in order, on each of these subscriptions.
async fn read_stream(wire: &mut Wire<TcpStream>, ids: Range<usize>) -> Result<()> {
    let mut next = vec![0; ids.end];
    while next[ids.clone()].iter().any(|count| *count < MESSAGES) {
        let message = wire.message().await?;
        if !message.payload.is_empty() {
            let expected = &mut next[message.sid.parse::<usize>()?];
            ensure!(
                number_of(&message.payload)? == *expected,
                "a gap before {expected}"
            );
            *expected += 1;
        }
    }
    Ok(())
}

fn largest_backlog(connz: &Value) -> u64 {
    let connections = connz["connections"].as_array().into_iter().flatten();
    let backlogs = connections.filter_map(|connection| connection["pending_bytes"].as_u64());
    backlogs.max().unwrap_or(0)
}

/// One connection asks for twelve copies of the stream and reads nothing, while another reads as many.
async fn check_stalled_reader(server: &Server) -> Result<()> {
    let mut api = Api::open(server).await?;
    fill(&mut api, MESSAGES).await?;
    let mut stalled = connect(server).await?;
    request_stream(&mut api, &mut stalled, 0..12).await?;
    until(server, "/connz", |connz| largest_backlog(connz) > 0).await?;

    let mut healthy = connect(server).await?;
    request_stream(&mut api, &mut healthy, 12..24).await?;
    read_stream(&mut healthy, 12..24).await?;
    let backlog = largest_backlog(&get_json(server, "/connz")?);
    ensure!(backlog <= MAX_PENDING_BYTES, "a connection holds {backlog} bytes");
    read_stream(&mut stalled, 0..12).await
}

#[tokio::test]
async fn a_connection_holds_one_window_for_all_of_its_consumers() -> Result<()> {
    let server = start_monitored()?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"allow_direct": true})).await?;
    check_stalled_reader(&server).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_on_another_node_than_the_leader_holds_one_window() -> Result<()> {
    let cluster = Cluster::start_with(3, CONFIG).await?;
    let config = json!({"num_replicas": 3, "allow_direct": true});
    cluster.create_stream(0, "s", config).await?;
    let [_, follower, _] = cluster.await_preferred_leader("s").await?;
    let checked = check_stalled_reader(cluster.node(follower)).await;
    checked.map_err(|error| cluster.attach_logs(error))
}

#[tokio::test]
async fn a_stalled_worker_leaves_the_backlog_to_the_others() -> Result<()> {
    const BACKLOG: usize = 600;
    let server = start_monitored()?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({})).await?;
    fill(&mut api, BACKLOG).await?;
    let config = json!({"ack_policy": "explicit", "ack_wait": 3_600_000_000_000_u64});
    api.consumer("s", "c", config).await?;
    let mut stalled = connect(&server).await?;
    stalled.send("SUB inbox 1\r\n").await?;
    let pull = encode_publish("$JS.API.CONSUMER.MSG.NEXT.s.c", "inbox", &[], b"1000");
    stalled.send(pull).await?;
    until(&server, "/connz", |connz| largest_backlog(connz) > 0).await?;

    let pull = api.pull("s", "c", json!({"batch": 1000})).await?;
    let mut taken = 0;
    loop {
        let message = api.next(&pull).await?;
        assert_eq!(message.delivery_count()?, 1);
        taken += 1;
        if number_of(&message.payload)? == BACKLOG - 1 {
            break;
        }
    }
    // The socket's buffers hold a few megabytes too.
    ensure!(taken > BACKLOG / 2, "the healthy worker got {taken} messages");
    for _ in taken..BACKLOG {
        assert_eq!(stalled.message().await?.delivery_count()?, 1);
    }
    Ok(())
}

#[tokio::test]
async fn a_pull_that_waits_for_room_expires_without_its_messages() -> Result<()> {
    let server = start_monitored()?;
    let mut api = Api::open(&server).await?;
    api.stream("s", json!({"allow_direct": true})).await?;
    fill(&mut api, MESSAGES).await?;
    api.consumer("s", "late", json!({"ack_policy": "explicit"}))
        .await?;
    let mut stalled = connect(&server).await?;
    request_stream(&mut api, &mut stalled, 0..6).await?;
    until(&server, "/connz", |connz| largest_backlog(connz) > 0).await?;

    let body = json!({"batch": MESSAGES, "expires": 300_000_000, "idle_heartbeat": 100_000_000});
    let subject = "$JS.API.CONSUMER.MSG.NEXT.s.late";
    stalled.send("SUB late 99\r\n").await?;
    stalled
        .send(encode_publish(subject, "late", &[], body.to_string().as_bytes()))
        .await?;
    // A pull of the same length that starts later, and so expires later.
    api.consumer("s", "clock", json!({"deliver_policy": "new"}))
        .await?;
    api.fetch("s", "clock", body).await?;

    let mut delivered = 0;
    let end = loop {
        let message = stalled.message().await?;
        match message.status() {
            _ if message.sid != "99" => {}
            None => delivered += 1,
            Some(100) => {}
            Some(_) => break message,
        }
    };
    assert_eq!(end.status(), Some(408));
    let info = api.consumer_info("s", "late").await?;
    assert_eq!(info["num_ack_pending"], delivered);
    assert_eq!(info["num_pending"], MESSAGES - delivered);
    Ok(())
}

/// Stalls one member of a deliver group while the other reads, then stalls both. No message is lost or repeated.
async fn check_deliver_group(slow_node: &Server, fast_node: &Server) -> Result<()> {
    const BACKLOG: usize = 1200;
    let mut api = Api::open(slow_node).await?;
    fill(&mut api, BACKLOG).await?;
    let mut members = [connect(slow_node).await?, connect(fast_node).await?];
    for member in &mut members {
        member.send("SUB inbox workers 1\r\n").await?;
        member.round_trip().await?;
    }
    let config = json!({"ack_policy": "none", "deliver_subject": "inbox", "deliver_group": "workers"});
    api.consumer("s", "c", config).await?;
    let mut numbers = Vec::new();
    for _ in 0..BACKLOG / 2 {
        numbers.push(number_of(&members[1].message().await?.payload)?);
    }
    for node in [slow_node, fast_node] {
        let connz = until(node, "/connz", |connz| largest_backlog(connz) > 0).await?;
        ensure!(largest_backlog(&connz) <= MAX_PENDING_BYTES, "{connz}");
    }
    let deadline = Deadline::start();
    while numbers.len() < BACKLOG {
        deadline.check()?;
        for member in &mut members {
            for message in member.round_trip().await? {
                numbers.push(number_of(&message.payload)?);
            }
        }
    }
    numbers.sort_unstable();
    ensure!(numbers.into_iter().eq(0..BACKLOG), "a message was repeated");
    Ok(())
}

#[tokio::test]
async fn a_deliver_group_passes_its_stalled_member() -> Result<()> {
    let server = start_monitored()?;
    Api::open(&server).await?.stream("s", json!({})).await?;
    check_deliver_group(&server, &server).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deliver_group_passes_its_stalled_member_on_another_node() -> Result<()> {
    let cluster = Cluster::start_with(3, CONFIG).await?;
    cluster.create_stream(0, "s", json!({"num_replicas": 3})).await?;
    let [_, slow, fast] = cluster.await_preferred_leader("s").await?;
    let checked = check_deliver_group(cluster.node(slow), cluster.node(fast)).await;
    checked.map_err(|error| cluster.attach_logs(error))
}
