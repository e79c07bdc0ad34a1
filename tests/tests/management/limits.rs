//! Reaching a limit shows in the log, the metrics and the alarms.

use std::io::Write as _;
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use mainstem_tests::kafka::{self, batch};
use mainstem_tests::protocols::{Kafka, Protocol, retry};
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::{amqp, jetstream, watch};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::management::support::{Api, endpoint, json_contains};

const POLICY_VIOLATION: i16 = 44;
const NO_PRODUCER: (i64, i32) = (-1, -1);

fn sample(server: &Server, series: &str) -> Result<u64> {
    let metrics = watch::get_text(server, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(series));
    Ok(value.with_context(|| format!("no {series}"))?.trim().parse()?)
}

fn refusals(server: &Server, limit: &str) -> Result<u64> {
    sample(
        server,
        &format!(r#"mainstem_limit_refusals_total{{limit="{limit}"}}"#),
    )
}

/// Waits for an alarm that names `limit` and has these fields.
fn await_alarm(server: &Server, limit: &str, fields: &Value) -> Result<()> {
    let api = Api::new(server)?;
    retry(WAIT_TIMEOUT, || {
        let overview = api.get("overview")?;
        let mut alarms = overview["alarms"].as_array().into_iter().flatten();
        let names_limit = |alarm: &Value| alarm["message"].as_str().is_some_and(|text| text.contains(limit));
        ensure!(
            alarms.any(|alarm| names_limit(alarm) && json_contains(alarm, fields)),
            "{limit}: {overview}"
        );
        Ok(())
    })
}

fn await_reported(server: &Server, limit: &str) -> Result<()> {
    server.await_log(&format!("limit {limit} reached"))?;
    ensure!(refusals(server, limit)? > 0, "{limit} is not counted");
    await_alarm(server, limit, &json!({"kind": "limit_reached"}))
}

#[test]
fn the_store_limit_warns_and_then_fails_kafka_producers_for_good() -> Result<()> {
    const LIMIT: &str = "streams.max_store";
    let server = kafka::start("streams: {max_store: 1MiB}")?;
    Kafka::connect(&endpoint(&server, "app")?)?.create_topic("t", &[])?;
    let mut client = kafka::Client::open(&server)?;
    let value = "x".repeat(50);
    let values = [value.as_str(); 50];
    let used = || sample(&server, r#"mainstem_limit_used{limit="streams.max_store"}"#);
    assert_eq!(
        sample(&server, r#"mainstem_limit_max{limit="streams.max_store"}"#)?,
        1 << 20
    );
    while used()? < 950_000 {
        for _ in 0..20 {
            assert_eq!(client.produce("t", &batch(NO_PRODUCER, &values))?.0, 0);
        }
    }
    await_alarm(
        &server,
        LIMIT,
        &json!({"kind": "limit_near", "severity": "warning"}),
    )?;
    assert_eq!(refusals(&server, LIMIT)?, 0);

    let mut code = 0;
    while code == 0 {
        code = client.produce("t", &batch(NO_PRODUCER, &values))?.0;
    }
    assert_eq!(code, POLICY_VIOLATION);
    assert_eq!(client.produce("t", &batch((7, 0), &values))?.0, POLICY_VIOLATION);
    assert_eq!(refusals(&server, LIMIT)?, 2);
    await_reported(&server, LIMIT)?;
    await_alarm(&server, LIMIT, &json!({"severity": "critical"}))
}

#[test]
fn the_stream_limits_of_an_account_are_reported() -> Result<()> {
    let server = kafka::start(
        "streams: {accounts: [{name: $G, max_streams: 1, max_consumers: 1, max_store: 1KiB, max_ack_pending: 5}]}",
    )?;
    Runtime::new()?.block_on(async {
        let mut api = jetstream::Api::open(&server).await?;
        let consumer = |name: &str, pending: u64| {
            json!({"stream_name": "s", "config": {"durable_name": name, "ack_policy": "explicit", "max_ack_pending": pending}})
        };
        api.stream("s", json!({})).await?;
        api.call_refused(10027, "STREAM.CREATE.other", &json!({"name": "other"})).await?;
        api.call_refused(10121, "CONSUMER.CREATE.s.a", &consumer("a", 6)).await?;
        api.call_ok("CONSUMER.CREATE.s.a", &consumer("a", 5)).await?;
        api.call_refused(10026, "CONSUMER.CREATE.s.b", &consumer("b", 5)).await?;
        let refused = api.request("s.a", &[], &[0; 2000]).await?.json()?;
        ensure!(refused["error"]["err_code"] == 10002, "{refused}");
        Ok(())
    })?;
    for key in ["max_streams", "max_consumers", "max_store", "max_ack_pending"] {
        await_reported(&server, &format!("streams.accounts[].{key}"))?;
    }
    for key in ["max_streams", "max_consumers"] {
        let series = format!(r#"mainstem_limit_used{{limit="streams.accounts[].{key}",account="$G"}}"#);
        assert_eq!(sample(&server, &series)?, 1);
    }
    Ok(())
}

/// Sends raw input to a protocol's port. The connection stays open until the result is dropped.
fn send(server: &Server, protocol: &str, input: &[u8]) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(server.address(protocol)?)?;
    stream.write_all(input)?;
    Ok(stream)
}

/// An MQTT 3.1.1 CONNECT without a client ID, followed by a QoS 0 PUBLISH of less than 128 bytes.
fn mqtt_publish(topic: &str, payload: &str) -> Vec<u8> {
    let header = [
        0x30,
        (2 + topic.len() + payload.len()) as u8,
        0,
        topic.len() as u8,
    ];
    let connect = b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0";
    [&connect[..], &header, topic.as_bytes(), payload.as_bytes()].concat()
}

#[test]
fn the_size_limits_that_parsers_enforce_are_reported() -> Result<()> {
    let server = kafka::start(
        "nats: {max_control_line: 512B, max_subject_tokens: 2}\nmqtt: {max_topic: 16B, max_topic_levels: 2}\n\
         stomp: {max_header: 256B, max_headers: 8}\nkafka: {max_request: 1MiB}",
    )?;
    let long = "x".repeat(600);
    let inputs: [(&str, Vec<u8>); 7] = [
        (
            "nats.max_control_line",
            format!("CONNECT {{}}\r\nSUB {long} 1\r\n").into(),
        ),
        ("nats.max_subject_tokens", "CONNECT {}\r\nSUB a.b.c 1\r\n".into()),
        ("mqtt.max_topic", mqtt_publish(&long[..17], "")),
        ("mqtt.max_topic_levels", mqtt_publish("a/b/c", "")),
        ("stomp.max_header", format!("CONNECT\nhost:{long}\n\n\0").into()),
        (
            "stomp.max_headers",
            format!("CONNECT\n{}\n\0", "a:b\n".repeat(9)).into(),
        ),
        ("kafka.max_request", vec![0, 0x20, 0, 0, 0, 0]),
    ];
    for (limit, input) in inputs {
        let (protocol, _) = limit.split_once('.').context("a key")?;
        let _client = send(&server, protocol, &input)?;
        await_reported(&server, limit)?;
        assert_eq!(refusals(&server, limit)?, 1, "{limit}");
    }
    Runtime::new()?.block_on(async {
        let mut client = amqp::Client::connect(amqp::address(&server)?).await?;
        let padding = "x".repeat(129 << 10);
        let declared = client.declare_with("q", &[("padding", &padding)]).await;
        ensure!(declared.is_err(), "the frame was accepted");
        Ok(())
    })?;
    await_reported(&server, "amqp.max_frame")
}

#[test]
fn an_amqp_client_that_asks_for_larger_frames_is_reported() -> Result<()> {
    let server = kafka::start("amqp: {max_frame: 4KiB}")?;
    let connected = Runtime::new()?.block_on(amqp::Client::connect(amqp::address(&server)?));
    ensure!(connected.is_err(), "frames of 128 KiB were accepted");
    await_reported(&server, "amqp.max_frame")
}

#[test]
fn a_fixed_bound_is_logged_but_is_no_limit() -> Result<()> {
    let server = kafka::start("")?;
    // Send the start of a Kafka Metadata request that claims a size of 16 MiB.
    let _client = send(&server, "kafka", &[1, 0, 0, 0, 0, 3])?;
    server.await_log("request of 16777216 bytes exceeds")?;
    assert_eq!(refusals(&server, "kafka.max_request")?, 0);
    Ok(())
}

#[test]
fn an_mqtt_message_over_the_payload_limit_is_reported_with_its_account() -> Result<()> {
    const LIMIT: &str = "auth.accounts[].max_payload";
    let server = kafka::start(
        "auth: {accounts: [{name: tenant, max_payload: 10B}], users: [{name: u, password: p, account: tenant}], no_auth_user: u}",
    )?;
    let _client = send(&server, "mqtt", &mqtt_publish("a", "eleven bytes"))?;
    let reached = format!("limit {LIMIT} reached");
    server.await_log(&reached)?;
    let log = server.log();
    let mut lines = log.lines();
    ensure!(
        lines.any(|line| line.contains(&reached) && line.contains("tenant")),
        "{log}"
    );
    Ok(())
}

#[test]
fn the_connection_limit_of_every_protocol_is_reported() -> Result<()> {
    let config = Protocol::ALL.map(|protocol| format!("{}: {{max_connections: 1}}\n", protocol.name()));
    let server = kafka::start(&config.concat())?;
    let endpoint = endpoint(&server, "app")?;
    for protocol in Protocol::ALL {
        let limit = format!("{}.max_connections", protocol.name());
        let _first = TcpStream::connect(endpoint.address(protocol))?;
        await_alarm(&server, &limit, &json!({"kind": "limit_near"}))?;
        let _second = TcpStream::connect(endpoint.address(protocol))?;
        await_reported(&server, &limit)?;
    }
    Ok(())
}
