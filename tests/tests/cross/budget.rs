//! The node's memory budgets: who waits, who is closed, and with which error.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Amqp, Client, Message, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::{kafka, watch};
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, in_parallel};

// Each byte string logs in and starts a large message without finishing it.
const NATS_PARTIAL_PUBLISH: &[u8] = b"CONNECT {}\r\nPUB a 1000000\r\n";
const MQTT_PARTIAL_PUBLISH: &[u8] = b"\x10\x0e\0\x04MQTT\x05\x02\0\0\0\0\x01c\x30\x80\x80\x08\0\x01a\0";
const STOMP_PARTIAL_SEND: &[u8] = b"CONNECT\naccept-version:1.2\nhost:/\n\n\0SEND\ndestination:/topic/a\n\n";
const AMQP_PARTIAL_PUBLISH: &[u8] = b"AMQP\0\0\x09\x01\
    \x01\0\0\0\0\0\x17\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x04\0u\0p\0\xce\
    \x01\0\0\0\0\0\x0c\0\x0a\0\x1f\0\x01\0\x02\0\0\0\0\xce\
    \x01\0\0\0\0\0\x08\0\x0a\0\x28\x01/\0\0\xce\
    \x03\0\x01\0\x01\xf0\0";

#[test]
fn an_incomplete_request_ends_with_an_error() -> Result<()> {
    let brokers = Brokers::start(1, &json!({"limits": {"request_budget": "1MiB"}}))?;
    let begin = |protocol: Protocol, start: &[u8], kib: usize| -> Result<TcpStream> {
        let mut socket = TcpStream::connect(brokers.endpoint(0, ADMIN).addresses[protocol as usize])?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.write_all(&[start, &vec![b'x'; kib << 10]].concat())?;
        Ok(socket)
    };
    for (mut socket, error) in [
        (
            begin(Protocol::Nats, NATS_PARTIAL_PUBLISH, 80)?,
            &b"-ERR 'Stale Connection'"[..],
        ),
        (begin(Protocol::Mqtt, MQTT_PARTIAL_PUBLISH, 80)?, b"\x97"),
        (
            begin(Protocol::Stomp, STOMP_PARTIAL_SEND, 80)?,
            b"limits.request_budget",
        ),
        (
            begin(Protocol::Amqp, AMQP_PARTIAL_PUBLISH, 80)?,
            b"RESOURCE_ERROR",
        ),
    ] {
        let mut received = Vec::new();
        retry(Duration::from_secs(40), || {
            // Each retry opens a new budget-exhausting connection before the previous one times out.
            let _exhausts_budget = begin(Protocol::Nats, NATS_PARTIAL_PUBLISH, 900)?;
            Ok(socket.read_to_end(&mut received)?)
        })?;
        ensure!(
            received.windows(error.len()).any(|bytes| bytes == error),
            "{}",
            received.escape_ascii()
        );
    }
    Ok(())
}

fn refusals(brokers: &Brokers, limit: &str) -> Result<u64> {
    let series = format!("mainstem_limit_refusals_total{{limit=\"{limit}\"}} ");
    let mut total = 0;
    for node in 0..brokers.node_count() {
        let metrics = watch::get_text(brokers.server(node), "/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
        total += value.map_or(Ok(0), str::parse)?;
    }
    Ok(total)
}

#[test]
fn senders_take_turns_with_messages_that_exceed_the_budget() -> Result<()> {
    let brokers = Brokers::start(1, &json!({"limits": {"request_budget": "1MiB"}}))?;
    let direct = brokers.endpoint(0, ADMIN);
    let mut gateway = direct.clone();
    gateway.gateway = Some(brokers.gateway_address(0));
    direct.connect(Protocol::Kafka)?.prepare("large")?;
    let senders = [
        (&direct, Protocol::Nats, 1000),
        (&direct, Protocol::Kafka, 1000),
        (&direct, Protocol::Mqtt, 2000),
        (&direct, Protocol::Stomp, 4000),
        (&direct, Protocol::Amqp, 16_000),
        (&direct, Protocol::Amqp10, 16_000),
        (&gateway, Protocol::Amqp, 8000),
    ];
    let outcomes = in_parallel(&senders.repeat(3), |(endpoint, protocol, kib)| {
        let message = Message::new("x".repeat(kib << 10));
        let mut client = endpoint.connect(*protocol)?;
        (0..2).try_for_each(|_| client.publish("large.a", &message))
    });
    outcomes.into_iter().collect::<Result<()>>()?;
    ensure!(refusals(&brokers, "limits.request_budget")? == 0);
    Ok(())
}

#[test]
fn stalled_kafka_and_http_readers_make_room_for_others() -> Result<()> {
    const BACKLOG_MESSAGES: usize = 24;
    let brokers = Brokers::start(1, &json!({"limits": {"output_budget": "8MiB"}}))?;
    let endpoint = brokers.endpoint(0, ADMIN);
    for protocol in [Protocol::Nats, Protocol::Kafka] {
        endpoint.connect(protocol)?.create_durable("copy", "backlog.>")?;
    }
    let mut publisher = endpoint.connect(Protocol::Amqp)?;
    let message = Message::new("x".repeat(500_000));
    (0..BACKLOG_MESSAGES).try_for_each(|_| publisher.publish("backlog.a", &message))?;

    let http = brokers.http("http", &endpoint)?;
    let events = http.with_header("accept", "text/event-stream");
    let _stalled_streams = (0..20)
        .map(|_| events.open("GET", "/v1/nats/backlog.a?replay=all", b""))
        .collect::<Result<Vec<_>>>()?;
    let stall_fetcher = |_| {
        let mut client = kafka::Client::connect(endpoint.address(Protocol::Kafka), WAIT_TIMEOUT)?;
        // Together, the responses exceed the socket's buffers.
        (0..BACKLOG_MESSAGES).try_for_each(|_| client.send_fetch("copy", 0, 50 << 20))?;
        Ok(client)
    };
    let _stalled_fetchers = (0..20).map(stall_fetcher).collect::<Result<Vec<_>>>()?;
    retry(WAIT_TIMEOUT, || {
        ensure!(
            refusals(&brokers, "limits.output_budget")? > 0,
            "no reader was closed"
        );
        Ok(())
    })?;

    let mut reader = endpoint.resume(Protocol::Kafka, "copy", "backlog.>")?;
    (0..BACKLOG_MESSAGES).try_for_each(|_| reader.receive().map(drop))?;
    // Together, these polls ask for several times the budget.
    let polls = in_parallel(&[0, 25, 25].repeat(10), |wait_s| {
        let response = http.get(&format!("/v1/nats/backlog.a?replay=all&max=4&wait={wait_s}s"))?;
        // A poll that may not wait can be refused, but an empty page would mark the end of the replay.
        if *wait_s == 0 && response.status == 503 {
            return Ok(());
        }
        let page = response.ok()?;
        ensure!(page["messages"][0]["data"] == *message.body);
        Ok(())
    });
    polls.into_iter().collect()
}

/// Stalls temporary subscribers of one topic, and publishes twice the memory for streams to it.
fn stalled_subscribers_are_closed(nodes: usize) -> Result<()> {
    const MESSAGES: usize = 40;
    let brokers = Brokers::start(nodes, &json!({"streams": {"max_memory": "4MiB"}}))?;
    let subscribe = |node, filter| {
        let mut client = brokers.endpoint(node, ADMIN).connect(Protocol::Amqp10)?;
        client.subscribe(filter)?;
        anyhow::Ok(client)
    };
    let mut stalled = [subscribe(0, "prices.>")?, subscribe(1, "prices.>")?];
    let mut stomp = mainstem_tests::stomp::Client::open(brokers.endpoint(1, ADMIN).address(Protocol::Stomp))?;
    stomp.send("CONNECT", &[("accept-version", "1.2"), ("host", "/")], "")?;
    stomp.frame()?;
    stomp.subscribe(
        "exchange",
        "/exchange/amq.topic/prices.a",
        "client-individual",
        &[],
    )?;
    let mut healthy = subscribe(2, "prices.>")?;
    let mut unrelated = subscribe(0, "orders.>")?;
    let mut publisher = Amqp::connect(&brokers.endpoint(2, ADMIN))?;
    let message = Message::new("x".repeat(200_000));
    for _ in 0..MESSAGES {
        publisher.publish("prices.a", &message)?;
        healthy.receive()?;
    }
    publisher.publish("orders.a", &message)?;
    unrelated.receive()?;
    ensure!(refusals(&brokers, "temporary_subscription_memory")? == 3);
    ensure!(refusals(&brokers, "streams.max_memory")? == 0);
    for client in &mut stalled {
        let error = (0..MESSAGES).find_map(|_| client.receive().err());
        ensure!(
            format!("{error:?}").contains("amqp:resource-deleted"),
            "{error:?}"
        );
    }
    while stomp.frame()?.command != "ERROR" {}
    Ok(())
}

#[test]
fn stalled_temporary_subscribers_are_closed_on_one_node() -> Result<()> {
    stalled_subscribers_are_closed(1)
}

#[test]
fn stalled_temporary_subscribers_are_closed_on_three_nodes() -> Result<()> {
    stalled_subscribers_are_closed(3)
}
