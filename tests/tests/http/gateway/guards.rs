//! Tests of invalid input and misbehaving clients.

use anyhow::{Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::retry;
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use super::{EventStream, Scenario, TestGateway, send, text};
use crate::cross::brokers::{ADMIN, Brokers, user};

pub const SCENARIOS: &[Scenario] = &[
    ("bad input", check_bad_input),
    ("OpenAPI", check_openapi_document),
];

fn check_bad_input(gateway: &TestGateway) -> Result<()> {
    let deep = "[".repeat(10_000);
    let large = "x".repeat(5 << 20);
    let long = format!("PUT amqp/queues/{}", "q".repeat(256));
    for (status, request, body) in [
        (400, "POST acks", "{"),
        (400, "POST acks", &deep),
        (413, "POST acks", &large),
        (422, "POST acks", r#"{"acks":[]}"#),
        (400, "POST acks/x", ""),
        (404, "POST acks/99-1-1", ""),
        (404, "PUT stomp/commit?transaction=99-1-0", ""),
        (400, "GET nats/a?durabel=d", ""),
        (400, "GET nats/a?max=0", ""),
        (400, "GET nats/a?wait=1y", ""),
        (400, "GET nats/a?after=x", ""),
        (400, "POST nats/a.*", ""),
        (400, "POST nats/a%0D%0Ab", ""),
        (400, "POST nats/a?header=n:1%0D%0Am:2", ""),
        (403, "POST nats/$MQTT.sess.a", ""),
        (413, "POST nats/a", &large),
        (413, "POST mqtt/topics/a", &large),
        (413, "POST stomp/topic/a", &large),
        (400, "POST mqtt/topics/a/+", ""),
        (400, "POST mqtt/topics/a?qos=3", ""),
        (400, "GET mqtt/topics/%23/a", ""),
        (400, &long, ""),
        (400, "PUT amqp/exchanges/e", r#"{"type":"odd"}"#),
        (
            400,
            "PUT amqp/queues/q",
            r#"{"arguments":{"x-message-ttl":"soon"}}"#,
        ),
        (404, "POST amqp/queues/missing", ""),
        (404, "GET stomp/amq/queue/missing", ""),
        (400, "POST stomp/nowhere/a", ""),
        (400, "POST stomp/topic/a%00", ""),
        (400, "GET stomp/topic/a?selector=(", ""),
        (404, "GET nothing", ""),
        (405, "PATCH nats/a", ""),
    ] {
        gateway.expect_failure(status, request, body)?;
    }
    assert_eq!(
        send(
            &gateway.client().with_header("content-type", "text/xml"),
            "POST acks",
            "{}"
        )?
        .status,
        415
    );
    assert_eq!(
        send(
            &gateway.client().with_header("accept", "text/xml"),
            "GET nats/a",
            ""
        )?
        .status,
        406
    );
    assert_eq!(
        send(&gateway.client().login(ADMIN, "wrong"), "GET nats/a", "")?.status,
        401
    );
    assert_eq!(
        gateway
            .client()
            .open("HEAD", "/v1/nats/a", b"")?
            .read_head()?
            .status,
        405
    );
    Ok(())
}

fn check_openapi_document(gateway: &TestGateway) -> Result<()> {
    let response = Client::new(gateway.client().address).get("/openapi.json")?;
    let document = response.ok()?;
    assert_eq!(
        document["paths"]["/v1/nats/{subject}"]["put"]["operationId"],
        "nats_request"
    );
    for reference in response
        .text()
        .split(r##""$ref":"#"##)
        .skip(1)
        .filter_map(|rest| rest.split('"').next())
    {
        ensure!(document.pointer(reference).is_some(), "{reference} is missing");
    }
    Ok(())
}

#[test]
fn cross_origin_request_can_neither_publish_nor_consume() -> Result<()> {
    let brokers = Brokers::start(1, &json!({}))?;
    let gateway = TestGateway::new(&brokers);
    let anonymous = Client::new(brokers.gateway_address(0));
    send(&anonymous, "POST stomp/queue/q", "1")?.ok()?;
    for (name, value) in [
        ("origin", "https://other.example"),
        ("sec-fetch-site", "cross-site"),
        ("host", "other.example"),
    ] {
        for request in ["POST stomp/queue/q", "GET stomp/queue/q?ack=auto"] {
            assert_eq!(
                send(&anonymous.with_header(name, value), request, "")?.json()?["status"],
                403,
                "{name}"
            );
        }
    }
    gateway.expect_payloads("stomp/queue/q?", &["1"]).map(drop)
}

#[test]
fn an_unread_subscription_is_bounded_and_then_expires() -> Result<()> {
    let brokers = Brokers::start(1, &json!({ "http": { "write_deadline": "200ms" } }))?;
    let gateway = TestGateway::new(&brokers);
    let kept = gateway.request_ok("GET nats/flood?wait=0&keep=1m", "")?;
    let _never_read = gateway.open_event_stream("nats/stalled?also=flood&keep=100ms", "")?;
    for _ in 0..30 {
        gateway.request_ok("POST nats/flood", "x".repeat(1_000_000))?;
    }
    assert_eq!(
        gateway.request_ok(
            &format!("GET nats/flood?max=1&after={}", text(&kept["cursor"])),
            ""
        )?["gap"],
        true
    );
    retry(WAIT_TIMEOUT, || {
        gateway.expect_failure(404, "PUT nats/stalled?timeout=100ms", "")
    })
}

#[test]
fn a_reload_applies_to_buffered_messages_and_open_streams() -> Result<()> {
    let config = |deny: &str| {
        let reader = json!({ "name": "reader", "password": "reader", "permissions": { "subscribe": { "deny": [deny] } } });
        json!({ "auth": { "users": [user(ADMIN), reader] } })
    };
    let brokers = Brokers::start(1, &config("unrelated"))?;
    let gateway = TestGateway::new(&brokers);
    let reader = gateway.client().login("reader", "reader");
    let kept = send(&reader, "GET nats/a.*?wait=0&keep=1m", "")?.ok()?;
    let mut literal = EventStream::open(&reader, "nats/a.secret", "")?;
    let mut wildcard = EventStream::open(&reader, "nats/a.*", "")?;
    let start = wildcard.last_event_id.clone();
    gateway.request_ok("POST nats/a.secret", "secret")?;
    literal.expect("secret")?;
    wildcard.expect("secret")?;
    brokers.reload(&config("a.secret"))?;
    assert_eq!(literal.next()?.1["status"], 403);
    gateway.request_ok("POST nats/a.open", "open")?;
    for cursor in [text(&kept["cursor"]), &start] {
        EventStream::open(&reader, "nats/a.*", cursor)?.expect("open")?;
    }
    Ok(())
}
