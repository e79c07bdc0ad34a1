//! Greedy, silent and malformed clients must not affect other clients or leak resources.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::deadline::{Deadline, in_time};
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::Launch;
use mainstem_tests::watch::{
    POLL_INTERVAL, memory, open_files, read_stat, start_monitored_broker, until, until_no_clients,
    until_open_files,
};
use mainstem_tests::wire::{Frame, Wire, encode_publish};
use mainstem_tests::{binaries, faultfs};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Number of subscriptions that the flooding client creates.
const FLOOD_SUBSCRIPTIONS: u64 = 100_000;

/// Runs request-reply rounds between two clients until `stop` is set. Returns the number of rounds.
async fn ping_pong(address: SocketAddr, fields: &'static str, stop: Arc<AtomicBool>) -> Result<u64> {
    let mut requester = Wire::login(address, fields).await?;
    let mut responder = Wire::login(address, fields).await?;
    requester.send("SUB answers 1\r\n").await?;
    requester.round_trip().await?;
    responder.send("SUB questions 1\r\n").await?;
    responder.round_trip().await?;
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) || rounds == 0 {
        let text = rounds.to_string();
        requester.publish("questions", &text).await?;
        let request = responder.message().await?;
        responder.publish("answers", &request.payload).await?;
        ensure!(
            requester.message().await?.payload == text.as_bytes(),
            "another answer"
        );
        rounds += 1;
    }
    Ok(rounds)
}

async fn check_subscription_flood(subject: impl Fn(u64) -> String) -> Result<()> {
    let server = start_monitored_broker("")?;
    let address = server.nats_address()?;
    let before = read_stat(&server, "/subsz", "num_subscriptions")?;
    let mut flooding = Wire::login(address, "").await?;
    let stop = Arc::new(AtomicBool::new(false));
    let background = tokio::spawn(ping_pong(address, "", Arc::clone(&stop)));
    let lines: Vec<u8> = (0..FLOOD_SUBSCRIPTIONS)
        .flat_map(|number| format!("SUB {} {number}\r\n", subject(number)).into_bytes())
        .collect();
    flooding.send(lines).await?;
    flooding.round_trip().await?;
    // The count may also include the two subscriptions of `ping_pong`.
    until(&server, "/subsz", |subsz| {
        subsz["num_subscriptions"]
            .as_u64()
            .is_some_and(|count| count >= before + FLOOD_SUBSCRIPTIONS)
    })
    .await?;
    drop(flooding);
    until(&server, "/subsz", |subsz| {
        subsz["num_subscriptions"]
            .as_u64()
            .is_some_and(|count| count <= before + 2)
    })
    .await?;
    stop.store(true, Ordering::Relaxed);
    ensure!(background.await?? > 0, "nobody could talk");
    until_no_clients(&server, before).await
}

#[tokio::test]
async fn a_flood_of_distinct_subscriptions_leaves_nothing_behind() -> Result<()> {
    check_subscription_flood(|number| format!("flood.{}.{number}", number % 100)).await
}

#[tokio::test]
async fn a_flood_of_subscriptions_to_one_subject_leaves_nothing_behind() -> Result<()> {
    check_subscription_flood(|_| "flood".to_owned()).await
}

#[tokio::test]
async fn a_flood_of_queue_members_leaves_nothing_behind() -> Result<()> {
    check_subscription_flood(|_| "flood group".to_owned()).await
}

#[tokio::test]
async fn subscriptions_of_one_connection_are_bounded() -> Result<()> {
    let server = start_monitored_broker("max_subscriptions: 3")?;
    let mut wire = Wire::login(server.nats_address()?, "").await?;
    wire.send("SUB a 1\r\nSUB b 2\r\nSUB c 3\r\nSUB d 4\r\n").await?;
    assert_eq!(
        wire.frame().await?,
        Frame::Error("maximum subscriptions exceeded".into())
    );
    wire.publish("d", "nobody").await?;
    wire.publish("c", "me").await?;
    assert_eq!(wire.message().await?.subject, "c");
    wire.send("UNSUB 1\r\nSUB d 4\r\n").await?;
    wire.publish("d", "now me").await?;
    assert_eq!(wire.message().await?.subject, "d");
    Ok(())
}

/// A client that is refused while still sending must receive the `-ERR`: closing a socket with unread input resets it, which
/// could discard the error.
#[tokio::test]
async fn a_client_refused_mid_payload_receives_the_error() -> Result<()> {
    let server = start_monitored_broker("max_payload: 1000")?;
    let mut stream = TcpStream::connect(server.nats_address()?).await?;
    stream.write_all(b"CONNECT {}\r\nPUB a 1000000\r\n").await?;
    // Wait until the server has sent the error and started closing the connection.
    until(&server, "/connz", |connz| connz["num_connections"] == 0).await?;
    in_time(stream.write_all(&vec![b'x'; 1_000_000])).await??;
    let mut received = String::new();
    in_time(stream.read_to_string(&mut received)).await??;
    ensure!(
        received.ends_with("-ERR 'Maximum Payload Violation'\r\n"),
        "{received}"
    );
    Ok(())
}

const SHORT_AUTH_TIMEOUT: &str = "authorization { user: u, password: p, timeout: 2 }";
/// Like `SHORT_AUTH_TIMEOUT`, but long enough that a slow login never times out.
const LONG_AUTH_TIMEOUT: &str = "authorization { user: u, password: p, timeout: 60 }";
const LOGIN_FIELDS: &str = r#""user":"u","pass":"p""#;

/// Idle clients open as many connections as they can. Further clients get an error, and the descriptors reserved for storage
/// stay available.
#[tokio::test]
async fn file_descriptors_are_reserved_for_storage() -> Result<()> {
    const FILES: usize = 300;
    // Resolve symbolic links: under the name `nats-server`, the binary would not take the `nats-server` subcommand.
    let broker = std::fs::canonicalize(binaries::broker()?)?;
    let launch = Launch::program(Path::new("/bin/sh"), "Server is ready")?;
    let store = launch.dir().join("store");
    let server = launch
        .arg("-c")
        .arg(format!("ulimit -Sn 100; ulimit -Hn {FILES}; exec \"$0\" \"$@\""))
        .arg(broker)
        .args(["nats-server", "-a", "127.0.0.1", "-p", "-1", "-js", "-sd"])
        .arg(store)
        .start()?;
    ensure!(
        server.log().contains("are reserved for storage"),
        "{}",
        server.log()
    );
    let mut api = Api::open(&server).await?;
    let mut idle = Vec::new();
    let errors = loop {
        ensure!(idle.len() < FILES, "nobody is refused");
        let mut wire = Wire::open(server.nats_address()?).await?;
        wire.info().await?;
        match wire.send_connect("").await {
            Ok(()) => idle.push(wire),
            Err(_) => {
                let mut refused = Wire::open(server.nats_address()?).await?;
                refused.info().await?;
                break refused.await_close().await?;
            }
        }
    };
    assert_eq!(errors, ["maximum connections exceeded"]);
    ensure!(idle.len() > 100, "the soft limit is not raised: {}", idle.len());
    api.stream("s", json!({})).await?;
    api.publish_stored("s.a", "stored").await?;
    drop(idle);
    until_accepted(server.nats_address()?).await
}

/// Retries until a login succeeds, because the broker may still be closing earlier connections.
async fn until_accepted(address: SocketAddr) -> Result<()> {
    let deadline = Deadline::start();
    while Wire::login(address, "").await.is_err() {
        deadline.check()?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[tokio::test]
async fn a_client_without_connect_is_closed_after_the_auth_timeout() -> Result<()> {
    let server = start_monitored_broker(SHORT_AUTH_TIMEOUT)?;
    let address = server.nats_address()?;
    let mut silent = Vec::new();
    for _ in 0..50 {
        silent.push(Wire::open(address).await?);
    }
    let mut good = Wire::login(address, LOGIN_FIELDS).await?;
    for mut wire in silent {
        assert_eq!(wire.await_close().await?, ["Authentication Timeout"]);
    }
    good.round_trip().await?;
    until(&server, "/varz", |varz| varz["connections"] == 1).await?;
    Ok(())
}

#[tokio::test]
async fn trickled_bytes_do_not_extend_the_auth_timeout() -> Result<()> {
    let server = start_monitored_broker(SHORT_AUTH_TIMEOUT)?;
    let mut wire = Wire::open(server.nats_address()?).await?;
    wire.info().await?;
    let mut endless = br#"CONNECT {"name":""#.to_vec();
    endless.resize(4000, b'x');
    let mut pace = tokio::time::interval(std::time::Duration::from_millis(5));
    for byte in endless {
        tokio::select! {
            frame = wire.next() => {
                assert_eq!(frame?, Some(Frame::Error("Authentication Timeout".into())));
                assert_eq!(wire.await_close().await?, [""; 0]);
                return Ok(());
            }
            _ = pace.tick() => {}
        }
        // The write fails once the server has closed. Its error is read above.
        drop(wire.send([byte]).await);
    }
    bail!("a whole line could be sent")
}

#[tokio::test]
async fn a_command_sent_byte_by_byte_is_processed() -> Result<()> {
    let server = start_monitored_broker("")?;
    let mut slow = Wire::login(server.nats_address()?, "").await?;
    let mut other = Wire::login(server.nats_address()?, "").await?;
    slow.send("SUB a 1\r\n").await?;
    for (count, byte) in encode_publish("a", "hello").into_iter().enumerate() {
        slow.send([byte]).await?;
        if count % 4 == 0 {
            other.round_trip().await?;
        }
    }
    assert_eq!(slow.message().await?.payload, b"hello");
    Ok(())
}

#[tokio::test]
async fn a_client_that_ignores_pings_is_closed_as_stale() -> Result<()> {
    let server = start_monitored_broker("ping_interval: \"1s\"\nping_max: 2")?;
    let address = server.nats_address()?;
    // This socket is never read, so it never answers a PING.
    let unresponsive = TcpStream::connect(address).await?;
    let mut good = Wire::login(address, "").await?;
    let staleness = until(&server, "/varz", |varz| {
        varz["stale_connections"] == 1 && varz["connections"] == 1
    });
    let responder = async {
        loop {
            if let Err(error) = good.next().await {
                break error;
            }
        }
    };
    tokio::select! {
        varz = staleness => drop(varz?),
        error = responder => return Err(error),
    }
    drop(unresponsive);
    good.round_trip().await.map(drop)
}

#[tokio::test]
async fn a_half_closed_socket_ends_the_connection() -> Result<()> {
    let server = start_monitored_broker("")?;
    let mut half = Wire::login(server.nats_address()?, "").await?;
    half.send("SUB a 1\r\n").await?;
    half.round_trip().await?;
    half.shutdown().await?;
    assert_eq!(half.await_close().await?, [""; 0]);
    until(&server, "/varz", |varz| varz["connections"] == 0).await?;
    Ok(())
}

/// Connects and disconnects at one of several stages, chosen by `number`.
async fn connect_and_drop(address: SocketAddr, number: u64) -> Result<()> {
    let mut wire = Wire::open(address).await?;
    if number.is_multiple_of(5) {
        // Dropping the socket with INFO unread resets the connection.
        return Ok(());
    }
    wire.connect("").await?;
    wire.send(format!("SUB come.{number} 1\r\nSUB come.> q 2\r\n"))
        .await?;
    if number.is_multiple_of(2) {
        wire.round_trip().await?;
    }
    Ok(())
}

async fn churn_connections(address: SocketAddr, numbers: std::ops::Range<u64>) -> Result<()> {
    let permits = Arc::new(Semaphore::new(64));
    let mut clients = JoinSet::new();
    for number in numbers {
        let permit = Arc::clone(&permits).acquire_owned().await?;
        clients.spawn(async move {
            let outcome = connect_and_drop(address, number).await;
            drop(permit);
            outcome
        });
    }
    while let Some(outcome) = clients.join_next().await {
        outcome??;
    }
    Ok(())
}

#[tokio::test]
async fn connection_churn_leaks_no_resources() -> Result<()> {
    let server = start_monitored_broker("")?;
    let address = server.nats_address()?;
    let subscriptions = read_stat(&server, "/subsz", "num_subscriptions")?;
    let files = open_files(&server)?;
    churn_connections(address, 0..2000).await?;
    until_no_clients(&server, subscriptions).await?;
    let baseline = memory(&server)?.resident;
    churn_connections(address, 2000..5000).await?;
    until_no_clients(&server, subscriptions).await?;
    let grown = memory(&server)?.resident.saturating_sub(baseline);
    // Allow some growth: monitoring keeps the last 10,000 closed connections.
    ensure!(
        grown < 16 << 20,
        "grew by {grown} bytes over the last 3,000 connections"
    );
    assert_eq!(read_stat(&server, "/varz", "total_connections")?, 5000);
    until_open_files(&server, files).await
}

/// Malformed inputs, each with the `-ERR` texts expected before the server closes the connection.
const MALFORMED_INPUTS: [(&[u8], &[&str]); 12] = [
    (b"NONSENSE\r\n", &["Unknown Protocol Operation"]),
    (b"\xff\xfe\xfd\r\n", &["Unknown Protocol Operation"]),
    (b"\r\n\r\n", &["Unknown Protocol Operation"]),
    (b"PUB steady 5\r\nhello!\r\n", &["Unknown Protocol Operation"]),
    (b"PUB steady 99999999\r\n", &["Maximum Payload Violation"]),
    (b"PUB steady -1\r\nx\r\n", &[]),
    (b"PUB steady\r\n", &[]),
    (b"HPUB steady 9 3\r\nabc\r\n", &[]),
    (b"SUB steady\r\n", &[]),
    (b"UNSUB\r\n", &["Unknown Protocol Operation"]),
    (b"CONNECT {\"verbose\":\r\n", &[]),
    (b"-ERR 'you'\r\n", &[]),
];

/// Publishes consecutive numbers on "steady" until `stop` is set, then "end". Returns how many numbers it sent.
async fn publish_numbers(address: SocketAddr, stop: Arc<AtomicBool>) -> Result<u64> {
    let mut wire = Wire::login(address, LOGIN_FIELDS).await?;
    let mut next = 0;
    while !stop.load(Ordering::Relaxed) {
        let batch: Vec<u8> = (next..next + 100)
            .flat_map(|number| encode_publish("steady", number.to_string()))
            .collect();
        wire.send(batch).await?;
        wire.round_trip().await?;
        next += 100;
    }
    wire.publish("steady", "end").await?;
    wire.round_trip().await?;
    Ok(next)
}

/// Reads numbers from "steady" up to "end", checking their order. Returns their count.
async fn read_numbers(mut wire: Wire<TcpStream>) -> Result<u64> {
    for next in 0.. {
        let payload = String::from_utf8(wire.message().await?.payload)?;
        if payload == "end" {
            return Ok(next);
        }
        ensure!(payload == next.to_string(), "{payload} instead of {next}");
    }
    unreachable!("an endless range")
}

#[tokio::test]
async fn malformed_input_does_not_affect_other_clients() -> Result<()> {
    let server = start_monitored_broker(LONG_AUTH_TIMEOUT)?;
    let address = server.nats_address()?;
    let mut reader = Wire::login(address, LOGIN_FIELDS).await?;
    reader.send("SUB steady 1\r\n").await?;
    reader.round_trip().await?;
    let reading = tokio::spawn(read_numbers(reader));
    let stop = Arc::new(AtomicBool::new(false));
    let publishing = tokio::spawn(publish_numbers(address, Arc::clone(&stop)));

    let mut line_too_long = b"SUB steady.".to_vec();
    line_too_long.resize(100_000, b'x');
    let long: (&[u8], &[&str]) = (&line_too_long, &["maximum control line exceeded"]);
    for _ in 0..10 {
        for (bytes, errors) in MALFORMED_INPUTS.into_iter().chain([long]) {
            let mut wire = Wire::login(address, LOGIN_FIELDS).await?;
            wire.send("SUB mine 1\r\n").await?;
            wire.round_trip().await?;
            // The write may fail, because the server closes partway through an overlong line.
            drop(wire.send(bytes).await);
            let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(40)]).into_owned();
            let received = wire.await_close().await.with_context(|| shown.clone())?;
            // A reset caused by unread input can discard the error before it is read.
            let lost_to_reset = bytes.len() > 4096 && received.is_empty();
            ensure!(lost_to_reset || received == *errors, "{shown}: {received:?}");
        }
    }
    stop.store(true, Ordering::Relaxed);
    let sent = publishing.await??;
    let read = reading.await??;
    assert!(sent > 0);
    assert_eq!(read, sent);
    until_no_clients(&server, read_stat(&server, "/subsz", "num_subscriptions")?).await
}

/// Messages published before an UNSUB must arrive before the following PONG, even if a worker stalls. Client libraries rely on
/// this in `drain`.
#[tokio::test]
async fn messages_flushed_before_unsub_are_delivered_by_a_stalled_worker() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "limits: { workers: 2 }")?;
    let server = launch
        .env("LD_PRELOAD", faultfs::preload_library("preempted")?)
        .start()?;
    let mut subscriber = Wire::login(server.nats_address()?, "").await?;
    let mut publisher = Wire::login(server.nats_address()?, "").await?;
    subscriber.send("SUB a 1\r\n").await?;
    subscriber.round_trip().await?;
    subscriber.send("PONG\r\n").await?;
    server.await_log("preempted")?;
    publisher.publish("a", "x").await?;
    publisher.round_trip().await?;
    subscriber.send("UNSUB 1\r\n").await?;
    assert_eq!(subscriber.round_trip().await?.len(), 1);
    Ok(())
}
