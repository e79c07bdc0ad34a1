//! Tests the trace contexts that sampling rules and the HTTP APIs add to messages.

use anyhow::{Context, Result, ensure};
use mainstem_tests::mqtt::{Login, Publish, Version, id};
use mainstem_tests::otlp::{Receiver, traceparent};
use mainstem_tests::protocols::{Client, Kafka, Message, Nats, Protocol, block_on};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::wire::Wire;
use serde_json::json;

use super::live::{PARENT, exported, protocol, start, trace_id};
use crate::cross::brokers::{ADMIN, Brokers, user};

/// The values of a message's headers of this name.
pub fn values(message: &Message, wanted: &str) -> Vec<String> {
    let headers = message.headers.iter().filter(|(name, _)| name == wanted);
    headers
        .map(|(_, value)| String::from_utf8_lossy(value).into())
        .collect()
}

/// Checks that a message has one `traceparent`, which names its receive span, the trace's root. Returns the span's protocol.
fn root_protocol(brokers: &Brokers, receiver: &Receiver, message: &Message) -> Result<String> {
    let [context] = &values(message, "traceparent")[..] else {
        panic!("{message:?}");
    };
    let trace = exported(brokers, receiver, &context[3..35])?;
    let [receive] = trace.operations("receive")[..] else {
        panic!("{trace}")
    };
    assert_eq!(*context, traceparent(&receive.trace_id, &receive.span_id));
    assert_eq!(receive.parent_id, "");
    Ok(protocol(receive).to_owned())
}

/// Returns the HTTP gateway's URL paths that publish to `subject`.
fn gateway_paths(subject: &str) -> [String; 5] {
    let topic = subject.replace('.', "/");
    [
        format!("/v1/nats/{subject}"),
        format!("/v1/mqtt/topics/{topic}?qos=0"),
        format!("/v1/mqtt/topics/{topic}?qos=1"),
        format!("/v1/amqp/exchanges/amq.topic?key={subject}"),
        format!("/v1/stomp/topic/{subject}"),
    ]
}

#[test]
fn a_rule_gives_all_copies_one_context_and_breaks_nothing() -> Result<()> {
    let receiver = Receiver::start()?;
    let rules = json!([{"subject": "quiet.>", "ratio": 0}, {"subject": "marker", "ratio": 0}, {"subject": ">", "ratio": 1}]);
    let brokers = start(1, &receiver, &rules, &json!({"users": [user(ADMIN)]}))?;
    let node = brokers.endpoint(0, ADMIN);
    let mut readers = Vec::new();
    for reader in Protocol::ALL_VERSIONS {
        node.connect(reader)?
            .create_durable(&reader.to_string(), "devices.>")?;
        readers.push(node.resume(reader, &reader.to_string(), "devices.>")?);
    }
    let mut live = Nats::connect(&node)?;
    live.subscribe("devices.>")?;
    let mut check = |expected: &str| -> Result<()> {
        let message = live.receive()?;
        assert_eq!(root_protocol(&brokers, &receiver, &message)?, expected);
        for reader in &mut readers {
            assert_eq!(
                values(&reader.receive()?, "traceparent"),
                values(&message, "traceparent")
            );
        }
        Ok(())
    };
    for writer in Protocol::SUBJECT_BASED_VERSIONS {
        node.connect(writer)?.store("devices.7", &Message::new("21.5"))?;
        check(writer.name())?;
    }
    let address = node.address(Protocol::Mqtt);
    for qos in 0..=2 {
        block_on(WAIT_TIMEOUT, async {
            let mut device = Login::new(Version::V3_1_1, "d")
                .user(ADMIN, ADMIN)
                .connect(address)
                .await?;
            device
                .publish(&Publish::new("devices/7", "21.5").qos(qos))
                .await?;
            device.round_trip().await
        })?;
        check("mqtt")?;
    }
    let gateway = brokers.http("http", &node)?;
    gateway.send("POST", "/v1/nats/devices.7", b"21.5")?.ok()?;
    check("http")?;

    for subject in ["quiet.x", "_INBOX.x", "$KV.b.k"] {
        live.subscribe(subject)?;
        live.publish(subject, &Message::new("x"))?;
        assert_eq!(live.receive()?.headers, [], "{subject}");
    }
    live.publish(
        "devices.7",
        &Message::new("x").with_header("traceparent", "invalid"),
    )?;
    assert_eq!(values(&live.receive()?, "traceparent"), ["invalid"]);

    // The following messages get no trace context, because it would exceed a limit or they cannot carry headers.
    let mut nats = Nats::connect(&node)?;
    nats.create_stream("small", json!({"subjects": ["small.>"], "max_msg_size": 64}))?;
    for writer in Protocol::SUBJECT_BASED {
        node.connect(writer)?.store("small.x", &Message::new("fits"))?;
    }
    assert_eq!(
        nats.call("STREAM.INFO.small", &json!({}))?["state"]["messages"],
        4
    );
    block_on(WAIT_TIMEOUT, async {
        let login = r#""user":"admin","pass":"admin","headers":false,"no_responders":false"#;
        let mut plain = Wire::login(node.address(Protocol::Nats), login).await?;
        plain.send("SUB tiny 1\r\n").await?;
        plain.round_trip().await?;
        let login = Login::v5("tiny")
            .user(ADMIN, ADMIN)
            .with(id::MAXIMUM_PACKET_SIZE, 100);
        let mut device = login.connect(address).await?;
        device.subscribe("tiny", 1).await?;
        let mut publisher = Login::v5("p").user(ADMIN, ADMIN).connect(address).await?;
        for qos in 0..=1 {
            publisher
                .publish(&Publish::new("tiny", [b'x'; 50]).qos(qos))
                .await?;
            assert_eq!(device.receive_and_ack().await?.payload.len(), 50);
            assert_eq!(plain.message().await?.headers, b"");
        }
        Ok(())
    })
}

#[test]
fn http_starts_a_trace_once_per_idempotency_key() -> Result<()> {
    let receiver = Receiver::start()?;
    let brokers = start(1, &receiver, &json!([]), &json!({"users": [user(ADMIN)]}))?;
    let node = brokers.endpoint(0, ADMIN);
    let mut live = Nats::connect(&node)?;
    live.subscribe("orders.>")?;
    let gateway = brokers.http("http", &node)?.with_header("idempotency-key", "k");
    for path in gateway_paths("orders.new") {
        gateway.send("POST", &path, b"order")?.ok()?;
        let retry = gateway.with_header("traceparent", &traceparent(&trace_id(0), PARENT));
        assert_eq!(retry.send("POST", &path, b"order")?.ok()?["duplicate"], true);
        assert_eq!(
            root_protocol(&brokers, &receiver, &live.receive()?)?,
            "http",
            "{path}"
        );
    }

    let settings = [("mainstem.to", "orders.rest"), ("mainstem.trace", "true")];
    Kafka::connect(&node)?.create_topic("t", &settings)?;
    produce(&brokers.http("rest", &node)?)?;
    assert_eq!(root_protocol(&brokers, &receiver, &live.receive()?)?, "http");
    Ok(())
}

fn produce(rest: &mainstem_tests::http::Client) -> Result<()> {
    let rest = rest.with_header("content-type", "application/vnd.kafka.json.v2+json");
    let response = rest
        .send("POST", "/topics/t", br#"{"records": [{"value": 1}]}"#)?
        .ok()?;
    ensure!(response["offsets"][0]["error"].is_null(), "{response}");
    Ok(())
}

#[test]
fn without_tracing_http_adds_only_the_requests_own_context() -> Result<()> {
    let brokers = Brokers::start(1, &json!({"auth": {"users": [user(ADMIN)]}, "rest": {"port": 0}}))?;
    let node = brokers.endpoint(0, ADMIN);
    let mut readers = Vec::new();
    for reader in Protocol::SUBJECT_BASED_VERSIONS {
        readers.push(node.connect(reader)?);
        readers.last_mut().context("no reader")?.subscribe("orders.>")?;
    }
    let mut check = |parents: &[&str], states: &[&str]| -> Result<()> {
        for reader in &mut readers {
            let message = reader.receive()?;
            assert_eq!(values(&message, "traceparent"), parents);
            assert_eq!(values(&message, "tracestate"), states);
        }
        Ok(())
    };
    let parent = traceparent(&trace_id(0), PARENT);
    let state = "a=50%41, b=c d";
    let traced = |api| -> Result<_> {
        let client = brokers.http(api, &node)?;
        Ok(client
            .with_header("traceparent", &parent)
            .with_header("tracestate", state))
    };
    for path in gateway_paths("orders.new") {
        traced("http")?.send("POST", &path, b"order")?.ok()?;
        check(&[&parent], &[state])?;
        traced("http")?
            .with_header("x-header-traceparent", "own")
            .send("POST", &path, b"order")?
            .ok()?;
        check(&["own"], &[])?;
        traced("http")?
            .with_header("traceparent", "invalid")
            .send("POST", &path, b"order")?
            .ok()?;
        check(&[], &[])?;
    }
    Kafka::connect(&node)?.create_topic("t", &[("mainstem.to", "orders.rest")])?;
    produce(&traced("rest")?)?;
    check(&[&parent], &[state])?;
    produce(&brokers.http("rest", &node)?)?;
    check(&[], &[])
}
