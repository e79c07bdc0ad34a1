//! Tests the spans and trace contexts of messages that a recipient skips, or that are near a limit.

use anyhow::{Context, Result};
use mainstem_tests::mqtt::{Login, id};
use mainstem_tests::otlp::{Receiver, Trace, traceparent};
use mainstem_tests::protocols::{Client, Kafka, Mqtt, Protocol, Stomp, block_on};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::stomp;
use serde_json::{Value, json};

use super::live::{PARENT, exported, sampled, start, trace_id};
use crate::cross::brokers::{ADMIN, user};

#[test]
fn a_skipped_delivery_is_the_parent_of_its_acknowledgement() -> Result<()> {
    let receiver = Receiver::start()?;
    let brokers = start(1, &receiver, &json!([]), &json!({"users": [user(ADMIN)]}))?;
    let node = brokers.endpoint(0, ADMIN);
    let check = |id: &str| -> Result<()> {
        let is_settled = |trace: &Trace| !trace.operations("ack").is_empty() && trace.is_whole(PARENT);
        let trace = block_on(WAIT_TIMEOUT, receiver.await_trace(id, is_settled))?;
        let delivery = trace.parent(trace.operations("ack")[0]).context("no parent")?;
        assert_eq!(delivery.text("mainstem.outcome"), "skipped", "{trace}");
        Ok(())
    };

    let mut reader = stomp::Client::open(node.address(Protocol::Stomp))?;
    let login = [
        ("accept-version", "1.2"),
        ("host", "/"),
        ("login", ADMIN),
        ("passcode", ADMIN),
    ];
    reader.send("CONNECT", &login, "")?;
    reader.frame()?;
    reader.subscribe(
        "1",
        "/exchange/amq.fanout/x",
        "client",
        &[("selector", "kind = 'book'")],
    )?;
    Stomp::connect(&node)?.send("/exchange/amq.fanout/x", &sampled(&trace_id(0)))?;
    check(&trace_id(0))?;

    let login = Login::v5("tiny")
        .user(ADMIN, ADMIN)
        .with(id::MAXIMUM_PACKET_SIZE, 100);
    let _member = block_on(WAIT_TIMEOUT, async {
        let mut member = login.connect(node.address(Protocol::Mqtt)).await?;
        member.subscribe("$share/workers/jobs", 1).await?;
        Ok(member)
    })?;
    let message = sampled(&trace_id(1)).with_header("padding", &"x".repeat(100));
    Mqtt::connect(&node)?.store("jobs", &message)?;
    check(&trace_id(1))
}

#[test]
fn the_rest_proxy_traces_each_record_once_and_its_context_gets_none_refused() -> Result<()> {
    let receiver = Receiver::start()?;
    let auth = json!({
        "accounts": [{"name": "small", "max_payload": "1KiB"}],
        "users": [{"name": ADMIN, "password": ADMIN, "account": "small"}],
    });
    let brokers = start(1, &receiver, &json!([]), &auth)?;
    let node = brokers.endpoint(0, ADMIN);
    let settings = [("cleanup.policy", "compact"), ("mainstem.trace", "true")];
    Kafka::connect(&node)?.create_topic("t", &settings)?;
    let produce = |trace: &str, records: Value| {
        let rest = brokers
            .http("rest", &node)?
            .with_header("content-type", "application/vnd.kafka.json.v2+json")
            .with_header("traceparent", &traceparent(trace, PARENT));
        rest.send(
            "POST",
            "/topics/t",
            json!({"records": records}).to_string().as_bytes(),
        )?
        .json()
    };

    let response = produce(&trace_id(0), json!([{"key": 1, "value": "x".repeat(1000)}]))?;
    assert_eq!(response["offsets"][0]["offset"], 0, "{response}");

    // A compacted topic refuses the record without a key.
    let record = |key: Option<u8>| json!({"key": key, "value": 1, "partition": 0});
    produce(&trace_id(1), json!([Some(1), Some(2), None, Some(3)].map(record)))?;
    let trace = exported(&brokers, &receiver, &trace_id(1))?;
    let commits = trace.operations("commit");
    let failures = commits.iter().filter(|span| span.error.is_some()).count();
    assert_eq!(
        (trace.operations("receive").len(), commits.len(), failures),
        (4, 4, 1),
        "{trace}"
    );
    Ok(())
}
