//! Tests that the broker logs why it closed a connection, and rate-limits those log lines.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context, Result};
use mainstem_tests::kafka;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};

/// Sends `bytes` to a listener, and waits until the broker closes the connection.
fn send_until_closed(server: &Server, listener: &str, bytes: &[u8]) -> Result<()> {
    let mut socket = TcpStream::connect(server.address(listener)?)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    socket.write_all(bytes)?;
    socket.read_to_end(&mut Vec::new())?;
    Ok(())
}

#[test]
fn every_protocol_logs_why_it_disconnects_a_client() -> Result<()> {
    let server = kafka::start("kafka: {idle_timeout: 1s}")?;
    let mqtt_connect = b"\x10\x0d\0\x04MQTT\x04\x02\0\x01\0\x01c";
    let cases: [(&str, &[u8], &str); 6] = [
        (
            "nats",
            b"CONNECT {\"protocol\":9}\r\n",
            "disconnected: Bad Client Protocol Version",
        ),
        ("mqtt", mqtt_connect, "\"c\" - disconnected: Keep Alive timeout"),
        (
            "amqp",
            b"AMQP\x01\x01\0\x0a",
            "disconnected: unsupported protocol header",
        ),
        (
            "stomp",
            b"CONNECT\naccept-version:9\n\n\0",
            "disconnected: unsupported protocol version",
        ),
        ("kafka", b"", "kafka: idle connection timed out"),
        (
            "http",
            b"GET / HTTP/9\r\n\r\n",
            "http - disconnected: invalid HTTP version",
        ),
    ];
    for (listener, bytes, line) in cases {
        send_until_closed(&server, listener, bytes).context(listener)?;
        server.await_log(line).context(line)?;
    }
    Ok(())
}

#[test]
fn disconnects_beyond_the_rate_limit_are_counted() -> Result<()> {
    const CLIENTS: usize = 100;
    let mut server = kafka::start("")?;
    for _ in 0..CLIENTS {
        send_until_closed(&server, "amqp", b"AMQP\x01\x01\0\x0a")?;
    }
    server.signal(Signal::TERM)?;
    server.await_exit()?;
    let log = server.await_log("more clients were disconnected")?;
    let clients_in = |line: &str| -> Result<usize> {
        let Some((start, _)) = line.split_once(" more clients") else {
            return Ok(1);
        };
        Ok(start.rsplit(' ').next().context("no count")?.parse()?)
    };
    let lines: Vec<_> = log
        .lines()
        .filter(|line| line.contains("unsupported protocol header"))
        .collect();
    assert!(lines.len() < CLIENTS, "{log}");
    assert_eq!(
        lines.into_iter().map(clients_in).sum::<Result<usize>>()?,
        CLIENTS,
        "{log}"
    );
    Ok(())
}
