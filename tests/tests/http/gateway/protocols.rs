//! Scenarios for the protocol-specific features of the gateway.

use anyhow::{Context, Result};
use mainstem_tests::protocols::{Client, Message, Mqtt, Nats, Property};
use serde_json::json;

use super::{Scenario, TestGateway, text};

pub const SCENARIOS: &[Scenario] = &[
    ("requests", check_nats_requests),
    ("streams", check_jetstream),
    ("groups", check_shared_subscriptions),
    ("retained", check_retained_messages),
    ("sessions", check_mqtt_sessions),
    ("wills", check_mqtt_wills),
    ("topology", check_amqp_topology),
    ("transactions", check_stomp_transactions),
    ("STOMP subscriptions", check_stomp_subscriptions),
];

fn check_nats_requests(gateway: &TestGateway) -> Result<()> {
    gateway.expect_failure(404, "PUT nats/service", "")?;
    let mut responder = Nats::connect(&gateway.native_endpoint())?;
    responder.subscribe("service")?;
    gateway.brokers.propagate_interest()?;
    let mut pending =
        gateway
            .client()
            .with_header("x-header-trace", "7")
            .open("PUT", "/v1/nats/service", b"ping")?;
    let request = responder.receive()?;
    assert_eq!(
        (&*request.body, &request.headers[..]),
        ("ping", &[("trace".to_owned(), b"7".to_vec())][..])
    );
    responder.send(
        &request.get(Property::ReplyTo).context("no reply subject")?,
        &Message::new("pong").with_header("Took", "1"),
    )?;
    let response = pending.read_response()?;
    assert_eq!(
        (&*response.text(), response.header("x-header-took")),
        ("pong", Some("1"))
    );
    gateway.expect_failure(504, "PUT nats/service?timeout=50ms", "")
}

fn check_jetstream(gateway: &TestGateway) -> Result<()> {
    gateway.expect_failure(404, "GET nats/log.a?durable=d", "")?;
    let mut native = Nats::connect(&gateway.native_endpoint())?;
    native.prepare("log")?;
    for sequence in 1..=3 {
        assert_eq!(
            gateway.request_ok("POST nats/log.a", sequence.to_string())?,
            json!({ "stream": "log", "sequence": sequence, "duplicate": false })
        );
    }
    gateway.expect_failure(409, "POST nats/log.a?header=Nats-Expected-Last-Sequence:1", "")?;
    gateway.expect_payloads("nats/log.*?replay=2", &["2", "3"])?;
    gateway.expect_payloads("nats/log.%3E?replay=2020-01-01T00:00:00Z&max=1", &["1"])?;
    assert_eq!(
        gateway.request_ok("GET nats/log.a?replay=new&wait=0", "")?["cursor"],
        "3"
    );
    gateway.expect_payloads("nats/log.a?durable=d&replay=last&ack=auto", &["3"])?;
    gateway.expect_failure(409, "GET nats/log.b?durable=d", "")?;
    gateway.request_ok("DELETE nats/log.a?durable=d", "")?;
    gateway.expect_failure(404, "DELETE nats/log.a?durable=d", "")?;
    // A lease holds its message beyond the consumer's `ack_wait`.
    native.create_consumer(
        "log",
        "short",
        json!({ "ack_wait": 2_000_000_000, "deliver_policy": "last" }),
    )?;
    gateway.expect_payloads("nats/log.%3E?durable=short", &["3"])?;
    assert_eq!(
        gateway.request_ok("GET nats/log.%3E?durable=short&wait=3s", "")?["messages"],
        json!([])
    );
    native.call("STREAM.PURGE.log", &json!({ "keep": 1 }))?;
    for (after, gap) in [(1, true), (2, false)] {
        let batch = gateway.request_ok(&format!("GET nats/log.a?replay=all&wait=0&after={after}"), "")?;
        assert_eq!((text(&batch["cursor"]), &batch["gap"]), ("3", &json!(gap)));
    }
    Ok(())
}

fn check_shared_subscriptions(gateway: &TestGateway) -> Result<()> {
    for (publish, read) in [
        ("nats/work", "nats/work?queue=g"),
        ("mqtt/topics/jobs/1", "mqtt/topics/$share/g/jobs/+?ack=auto"),
    ] {
        let poll =
            |cursor: &str| gateway.request_ok(&format!("GET {read}&keep=1m&wait=200ms&after={cursor}"), "");
        let mut members = [poll("")?, poll("")?];
        let mut seen = Vec::new();
        gateway.brokers.propagate_interest()?;
        for payload in ["1", "2", "3", "4"] {
            gateway.request_ok(&format!("POST {publish}"), payload)?;
        }
        for _ in 0..20 {
            for batch in &mut members {
                *batch = poll(text(&batch["cursor"]))?;
                seen.extend(
                    batch["messages"]
                        .as_array()
                        .into_iter()
                        .flatten()
                        .map(|message| text(&message["data"]).to_owned()),
                );
            }
            if seen.len() >= 4 {
                break;
            }
        }
        seen.sort();
        assert_eq!(seen, ["1", "2", "3", "4"], "{read}");
    }
    Ok(())
}

fn check_retained_messages(gateway: &TestGateway) -> Result<()> {
    gateway.request_ok(
        "POST mqtt/topics/room/1?retain=true&qos=2&expiry=1h&header=unit:C&header=unit:K",
        "21",
    )?;
    let message = &gateway.expect_payloads("mqtt/topics/room/%23?", &["21"])?[0];
    assert_eq!(
        (&message["headers"]["unit"], &message["properties"]["retain"]),
        (&json!(["C", "K"]), &json!(true))
    );
    assert!(message["properties"]["expiry"].as_u64() > Some(3000));
    gateway.expect_payloads("mqtt/topics/room/+?retained=false", &[])?;
    let mut native = Mqtt::connect(&gateway.native_endpoint())?;
    native.subscribe("room.1")?;
    assert_eq!(native.receive()?.body, "21");
    gateway.request_ok("POST mqtt/topics/room/1?retain=true", "")?;
    gateway.expect_payloads("mqtt/topics/room/+?", &[]).map(drop)
}

fn check_mqtt_sessions(gateway: &TestGateway) -> Result<()> {
    gateway.expect_failure(404, "GET mqtt/sessions/device", "")?;
    let mut native = Mqtt::session(&gateway.native_endpoint(), "device")?.qos(2);
    native.subscribe("to.a")?;
    native.disconnect()?;
    gateway.request_ok("POST mqtt/topics/to/a?qos=2", "1")?;
    gateway.expect_payloads("mqtt/topics/to/b?client_id=device&ack=auto", &["1"])?;
    gateway.request_ok("DELETE mqtt/topics/to/a?client_id=device", "")?;
    gateway.request_ok("POST mqtt/topics/to/a", "unsubscribed")?;
    gateway.request_ok("POST mqtt/topics/to/b?client_id=device", "2")?;
    gateway.request_ok("DELETE mqtt/sessions/device?discard=false", "")?;
    assert_eq!(
        gateway.request_ok("PUT mqtt/sessions/device", "")?["session_present"],
        true
    );
    gateway.expect_payloads("mqtt/sessions/device?", &["2"])?;
    assert_eq!(
        gateway.request_ok("PUT mqtt/sessions/device", r#"{"clean":true}"#)?["session_present"],
        false
    );
    gateway.request_ok("PUT mqtt/sessions/device", r#"{"subscriptions":{"to/c":1}}"#)?;
    gateway.request_ok("POST mqtt/topics/to/c", "3")?;
    assert_eq!(
        Mqtt::session(&gateway.native_endpoint(), "device")?
            .receive()?
            .body,
        "3"
    );
    gateway.request_ok("DELETE mqtt/sessions/device", "")?;
    gateway.expect_failure(404, "GET mqtt/sessions/device", "")
}

fn check_mqtt_wills(gateway: &TestGateway) -> Result<()> {
    let mut native = Mqtt::connect(&gateway.native_endpoint())?;
    native.subscribe("gone")?;
    gateway.request_ok(
        "PUT mqtt/sessions/polite",
        r#"{"will":{"topic":"gone","data":"polite"}}"#,
    )?;
    gateway.request_ok("DELETE mqtt/sessions/polite", "")?;
    gateway.request_ok(
        "PUT mqtt/sessions/silent",
        r#"{"keep_alive":"200ms","will":{"topic":"gone","data":"silent"}}"#,
    )?;
    assert_eq!(native.receive()?.body, "silent");
    Ok(())
}

fn check_amqp_topology(gateway: &TestGateway) -> Result<()> {
    gateway.request_ok("PUT amqp/exchanges/shop", r#"{"type":"topic"}"#)?;
    gateway.expect_failure(409, "PUT amqp/exchanges/shop", r#"{"type":"fanout"}"#)?;
    gateway.request_ok("PUT amqp/queues/dead", "")?;
    gateway.request_ok(
        "PUT amqp/queues/orders",
        r#"{"arguments":{"x-dead-letter-exchange":"","x-dead-letter-routing-key":"dead"}}"#,
    )?;
    gateway.request_ok("PUT amqp/bindings/shop/orders?key=order.*", "")?;
    gateway.request_ok(
        "POST amqp/exchanges/shop?key=order.new&type=t&priority=3&headers=%7B%22n%22:[1]%7D",
        "1",
    )?;
    gateway.expect_failure(409, "DELETE amqp/queues/orders?if_empty=true", "")?;
    let message = &gateway.request_ok("GET amqp/queues/orders?wait=0", "")?["messages"][0];
    assert_eq!(
        message["properties"],
        json!({ "exchange": "shop", "type": "t", "priority": 3, "persistent": true })
    );
    assert_eq!(
        (text(&message["address"]), text(&message["headers"]["n"])),
        ("order.new", "[1]")
    );
    gateway.request_ok("POST acks", json!({ "reject": [message["handle"]] }).to_string())?;
    gateway.expect_payloads("amqp/queues/dead?", &["1"])?;
    gateway.request_ok("DELETE amqp/bindings/shop/orders?key=order.*", "")?;
    gateway.expect_failure(404, "POST amqp/exchanges/shop?key=order.new", "")?;
    gateway.request_ok("DELETE amqp/exchanges/shop", "")?;
    gateway.expect_failure(404, "POST amqp/exchanges/shop?mandatory=false", "")?;
    gateway.request_ok("DELETE amqp/queues/orders", "")?;
    gateway.expect_failure(404, "GET amqp/queues/orders", "")
}

fn check_stomp_transactions(gateway: &TestGateway) -> Result<()> {
    assert_eq!(
        gateway.request_ok("POST stomp/queue/in?receipt=r1", "job")?["receipt"],
        "r1"
    );
    for ending in ["abort", "lose the lease", "commit"] {
        let handle = format!(
            "handle={}",
            text(&gateway.expect_payloads("stomp/queue/in?ack=client-individual", &["job"])?[0]["handle"])
        );
        let transaction = format!(
            "transaction={}",
            text(&gateway.request_ok("PUT stomp/begin", "")?["transaction"])
        );
        let commit = format!("PUT stomp/commit?{transaction}");
        for _ in 0..2 {
            super::send(
                &gateway.client().with_header("idempotency-key", "k"),
                &format!("POST stomp/queue/out?{transaction}"),
                ending,
            )?
            .ok()?;
        }
        gateway.request_ok(&format!("PUT stomp/ack?{handle}&{transaction}"), "")?;
        if ending == "commit" {
            gateway.expect_payloads("stomp/queue/out?", &[])?;
            gateway.request_ok(&commit, "")?;
            gateway.request_ok(&commit, "")?;
            gateway.expect_failure(404, &format!("PUT stomp/nack?{handle}"), "")?;
            continue;
        }
        if ending == "abort" {
            gateway.request_ok(&format!("PUT stomp/abort?{transaction}"), "")?;
        }
        gateway.request_ok(&format!("PUT stomp/nack?{handle}"), "")?;
        gateway.expect_failure(409, &commit, "")?;
    }
    gateway.expect_payloads("stomp/queue/out?", &["commit"])?;
    gateway.expect_payloads("stomp/queue/in?", &[]).map(drop)
}

fn check_stomp_subscriptions(gateway: &TestGateway) -> Result<()> {
    let path = "stomp/topic/news?durable=d";
    let mut events = gateway.open_event_stream(&format!("{path}&ack=client&selector=n%3C%3E'2'"), "")?;
    for n in ["1", "2", "3", "4"] {
        gateway.request_ok(&format!("POST stomp/topic/news?header=n:{n}"), n)?;
    }
    events.expect("1")?;
    gateway.request_ok(
        &format!("PUT stomp/ack?handle={}", text(&events.expect("3")?["handle"])),
        "",
    )?;
    events.expect("4")?;
    gateway.request_ok(
        &format!("DELETE stomp/topic/news?cursor={}", events.last_event_id),
        "",
    )?;
    assert_eq!(events.next()?.0, "error");
    gateway.expect_payloads(path, &["4"])?;
    gateway.request_ok(&format!("DELETE {path}"), "")?;
    gateway.request_ok("POST stomp/topic/news", "5")?;
    gateway.expect_payloads(path, &[]).map(drop)
}
