//! A subscriber that does not read is disconnected without affecting other clients.

use anyhow::{Context, Result, ensure};
use mainstem_tests::server::Server;
use mainstem_tests::watch::{
    get_json, get_text, memory, read_stat, start_monitored_broker, start_with_yaml, until,
};
use mainstem_tests::wire::{WAIT_TIMEOUT, Wire, encode_publish};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

const ACCOUNTS: &str = "accounts { \
    A { users [ {user: a, password: p} ] }, \
    B { users [ {user: b, password: p} ] } }";
const USER_A: &str = r#""user":"a","pass":"p""#;
const USER_B: &str = r#""user":"b","pass":"p""#;

const PAYLOAD_BYTES: usize = 32 << 10;
/// Number of messages in flight to a reading subscriber. Their total size is below `max_pending`.
const MESSAGES_IN_FLIGHT: usize = 32;

/// Connects a subscriber that never reads. Its receive buffer is small, so the kernel absorbs little data.
async fn stalled_subscriber(server: &Server, fields: &str, subject: &str) -> Result<Wire<TcpStream>> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(8 << 10)?;
    let mut wire = Wire::new(socket.connect(server.nats_address()?).await?);
    wire.connect(fields).await?;
    wire.send(format!("SUB {subject} 1\r\n")).await?;
    wire.round_trip().await?;
    Ok(wire)
}

/// Publishes `count` numbered messages on "feed" and reads them from `reader`, one window at a time.
async fn publish_and_read(
    publisher: &mut Wire<TcpStream>,
    reader: &mut Wire<TcpStream>,
    count: usize,
) -> Result<()> {
    for first in (0..count).step_by(MESSAGES_IN_FLIGHT) {
        let sent: Vec<Vec<u8>> = (first..first + MESSAGES_IN_FLIGHT)
            .map(numbered_payload)
            .collect();
        let batch = Vec::from_iter(sent.iter().map(|payload| encode_publish("feed", payload))).concat();
        let read = async {
            for payload in &sent {
                ensure!(reader.message().await?.payload == *payload, "another message");
            }
            Ok(())
        };
        tokio::try_join!(publisher.send(&batch), read)?;
    }
    Ok(())
}

fn numbered_payload(number: usize) -> Vec<u8> {
    let digits = number.to_string();
    let mut payload = vec![b'.'; PAYLOAD_BYTES];
    payload[..digits.len()].copy_from_slice(digits.as_bytes());
    payload
}

#[tokio::test]
async fn only_slow_consumers_are_disconnected() -> Result<()> {
    let server = start_monitored_broker(&format!("max_pending: 4MB\n{ACCOUNTS}"))?;
    let address = server.nats_address()?;
    let mut stalled = Vec::new();
    // More subscribers than workers, so some share the publisher's worker and some do not.
    for _ in 0..4 {
        stalled.push(stalled_subscriber(&server, USER_A, "feed").await?);
    }
    let mut publisher = Wire::login(address, USER_A).await?;
    let mut reader = Wire::login(address, USER_A).await?;
    reader.send("SUB feed 1\r\n").await?;
    reader.round_trip().await?;
    let mut other_account = Wire::login(address, USER_B).await?;
    other_account.send("SUB feed 1\r\n").await?;
    other_account.round_trip().await?;

    let before = memory(&server)?.resident;
    publish_and_read(&mut publisher, &mut reader, 4096).await?;
    let grown = memory(&server)?.peak - before;
    // Of the 128 MiB published, four clients may buffer 4 MiB each; the rest of the allowance is for read buffers.
    ensure!(grown < 48 << 20, "grew by {grown} bytes");

    until(&server, "/varz", |varz| {
        varz["slow_consumers"] == 4 && varz["connections"] == 3
    })
    .await?;
    let closed = get_json(&server, "/connz?state=closed")?;
    for connection in closed["connections"].as_array().context("connections")? {
        assert_eq!(
            connection["reason"], "Slow Consumer (Pending Bytes)",
            "{connection}"
        );
    }
    for mut closed_client in stalled {
        // Data in the kernel's buffers can still be read. EOF follows, possibly in the middle of a message.
        let rest = async { while let Ok(Some(_)) = closed_client.next().await {} };
        timeout(WAIT_TIMEOUT, rest).await.context("it was not closed")?;
    }
    ensure!(
        other_account.round_trip().await?.is_empty(),
        "a message of another account"
    );
    publisher.publish("feed", "after").await?;
    assert_eq!(reader.message().await?.payload, b"after");
    Ok(())
}

#[tokio::test]
async fn a_full_socket_is_closed_at_the_write_deadline() -> Result<()> {
    let server = start_monitored_broker("write_deadline: \"2s\"")?;
    let stalled = stalled_subscriber(&server, "", "feed").await?;
    let address = server.nats_address()?;
    let mut publisher = Wire::login(address, "").await?;
    let mut reader = Wire::login(address, "").await?;
    reader.send("SUB feed 1\r\n").await?;
    reader.round_trip().await?;
    // More than the kernel buffers, but less than the broker's 64 MiB `max_pending`.
    publish_and_read(&mut publisher, &mut reader, 640).await?;
    let closed = until(&server, "/connz?state=closed", |connz| {
        connz["num_connections"] == 1
    })
    .await?;
    assert_eq!(
        closed["connections"][0]["reason"],
        "Slow Consumer (Write Deadline)"
    );
    assert_eq!(read_stat(&server, "/varz", "slow_consumers")?, 1);
    drop(stalled);
    publish_and_read(&mut publisher, &mut reader, MESSAGES_IN_FLIGHT).await
}

#[tokio::test]
async fn a_client_that_never_reads_its_own_messages_is_disconnected() -> Result<()> {
    let server = start_monitored_broker("max_pending: 1MB\nwrite_deadline: \"500ms\"")?;
    let mut stalled = stalled_subscriber(&server, "", "echo").await?;
    let mut other = Wire::login(server.nats_address()?, "").await?;
    let echo = encode_publish("echo", numbered_payload(0));
    // The client publishes to itself until the broker disconnects it.
    let flood = async { while stalled.send(&echo).await.is_ok() {} };
    timeout(WAIT_TIMEOUT, flood).await.context("it is still served")?;
    until(&server, "/varz", |varz| varz["slow_consumers"] == 1).await?;
    other.round_trip().await?;
    Ok(())
}

/// Repeats `commands` without reading the responses, and expects the broker to disconnect the client with bounded memory use.
async fn flood_without_reading(config: &str, setup: &str, commands: &str) -> Result<()> {
    let server = start_monitored_broker(&format!("max_pending: 1MB\nwrite_deadline: \"500ms\"\n{config}"))?;
    let address = server.nats_address()?;
    let mut other = Wire::login(address, USER_A).await?;
    let mut stalled = stalled_subscriber(&server, USER_A, "unused").await?;
    stalled.send(setup).await?;
    let grown_from = memory(&server)?.resident;
    let many = commands.repeat((256 << 10) / commands.len());
    let flood = async { while stalled.send(&many).await.is_ok() {} };
    timeout(WAIT_TIMEOUT, flood).await.context("it is still served")?;
    until(&server, "/varz", |varz| varz["slow_consumers"] == 1).await?;
    let grown = memory(&server)?.peak.saturating_sub(grown_from);
    ensure!(grown < 32 << 20, "grew by {grown} bytes");
    other.round_trip().await.map(drop)
}

#[tokio::test]
async fn unread_pongs_are_bounded() -> Result<()> {
    flood_without_reading("", "", "PING\r\n").await
}

#[tokio::test]
async fn unread_acknowledgements_are_bounded() -> Result<()> {
    let verbose = format!("CONNECT {{\"verbose\":true,{USER_A}}}\r\n");
    flood_without_reading("", &verbose, "PUB a 0\r\n\r\n").await
}

#[tokio::test]
async fn unread_errors_are_bounded() -> Result<()> {
    let config = "authorization { users [ {user: a, password: p, permissions: { subscribe: unused } } ] }";
    flood_without_reading(config, "", "SUB a 2\r\n").await
}

#[tokio::test]
async fn unread_no_responders_replies_are_bounded() -> Result<()> {
    flood_without_reading("", "SUB r 2\r\n", "PUB nobody r 0\r\n\r\n").await
}

#[tokio::test]
async fn the_output_budget_bounds_the_sum_of_backlogs_and_spares_readers_that_keep_up() -> Result<()> {
    const STALLED: usize = 16;
    // Neither the limit of one connection nor the write deadline closes a subscriber here.
    let server =
        start_with_yaml("limits: {output_budget: 8MiB, max_pending: 64MiB}\nnats: {write_deadline: 1h}")?;
    let address = server.nats_address()?;
    let mut stalled = Vec::new();
    for number in 0..STALLED {
        stalled.push(stalled_subscriber(&server, "", &format!("own.{number}")).await?);
    }
    let mut publisher = Wire::login(address, "").await?;
    let mut reader = Wire::login(address, "").await?;
    reader.send("SUB feed 1\r\n").await?;
    reader.round_trip().await?;

    let before = memory(&server)?.resident;
    for _ in 0..12 {
        for number in 0..STALLED {
            let message = encode_publish(&format!("own.{number}"), vec![b'x'; 1_000_000]);
            publisher.send(message).await?;
        }
        publish_and_read(&mut publisher, &mut reader, MESSAGES_IN_FLIGHT).await?;
    }
    let grown = memory(&server)?.peak - before;
    // Each stalled subscriber was sent 12 MB, of which the kernel holds at most 4.
    ensure!(grown < 48 << 20, "grew by {grown} bytes");
    server.await_log("limit limits.output_budget reached: closed connection")?;
    let metrics = get_text(&server, "/metrics")?;
    ensure!(!metrics.contains("mainstem_limit_refusals_total{limit=\"limits.output_budget\"} 0"));
    ensure!(read_stat(&server, "/varz", "slow_consumers")? >= STALLED as u64 - 2);
    publish_and_read(&mut publisher, &mut reader, MESSAGES_IN_FLIGHT).await
}

#[tokio::test]
async fn a_broadcast_counts_once_against_the_output_budget() -> Result<()> {
    let server = start_with_yaml(
        "limits: {output_budget: 32MiB, max_pending: 16MiB, workers: 1}\nnats: {write_deadline: 1h}",
    )?;
    let mut readers = Vec::new();
    for _ in 0..20 {
        readers.push(stalled_subscriber(&server, "", "feed").await?);
    }
    let mut publisher = Wire::login(server.nats_address()?, "").await?;
    for _ in 0..8 {
        publisher.publish("feed", vec![b'x'; 1_000_000]).await?;
    }
    publisher.round_trip().await?;
    for reader in &mut readers {
        for _ in 0..8 {
            assert_eq!(reader.message().await?.payload.len(), 1_000_000);
        }
    }
    Ok(())
}
