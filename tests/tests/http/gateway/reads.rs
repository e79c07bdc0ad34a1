//! Scenarios for gateway features common to all protocols: leases, event streams, idempotency keys and binary payloads.

use anyhow::Result;
use mainstem_tests::protocols::{Client, Nats};
use serde_json::json;

use super::{Scenario, TestGateway, send, text};

pub const SCENARIOS: &[Scenario] = &[
    ("leases", check_leases),
    ("resuming", check_event_stream_resumption),
    ("leased events", check_leased_events),
    ("keys", check_idempotency_keys),
    ("binary", check_binary_payloads),
];

fn check_leases(gateway: &TestGateway) -> Result<()> {
    for (publish, read) in gateway.create_destinations("leases")? {
        gateway.request_ok(&format!("POST {publish}"), "1")?;
        let expired = gateway
            .expect_payloads(&format!("{read}&lease=100ms"), &["1"])?
            .remove(0);
        let second = gateway.expect_payloads(&read, &["1"])?.remove(0);
        assert_eq!(second["redelivered"], true);
        gateway.expect_failure(404, &format!("POST acks/{}", text(&expired["handle"])), "")?;
        gateway.request_ok(
            "POST acks",
            json!({ "extend": [second["handle"]], "lease": "10ms" }).to_string(),
        )?;
        gateway.request_ok(
            "POST acks",
            json!({ "nack": [gateway.expect_payloads(&read, &["1"])?[0]["handle"]] }).to_string(),
        )?;
        let ack = format!(
            "POST acks/{}",
            text(&gateway.expect_payloads(&read, &["1"])?[0]["handle"])
        );
        for user in ["colleague", "stranger"] {
            for _ in 0..3 {
                assert_eq!(send(&gateway.client().login(user, user), &ack, "")?.status, 404);
            }
        }
        // A completed read must not take further messages, even while it still holds a lease.
        for payload in ["2", "3"] {
            gateway.request_ok(&format!("POST {publish}"), payload)?;
        }
        gateway.request_ok(&ack, "")?;
        for payload in ["2", "3"] {
            assert_eq!(
                gateway.expect_payloads(&format!("{read}&max=1&ack=auto"), &[payload])?[0]["redelivered"],
                false,
                "{read}"
            );
        }
        gateway.expect_payloads(&read, &[])?;
    }
    Ok(())
}

fn check_event_stream_resumption(gateway: &TestGateway) -> Result<()> {
    Nats::connect(&gateway.native_endpoint())?.prepare("feed")?;
    gateway.request_ok(
        "PUT amqp/queues/feed",
        r#"{"arguments":{"x-queue-type":"stream"}}"#,
    )?;
    for (path, query) in [
        ("nats/ticks", "also=other"),
        ("mqtt/topics/tocks", ""),
        ("stomp/topic/tacks", ""),
        ("nats/feed.a", "replay=new"),
        ("amqp/queues/feed", "offset=first"),
    ] {
        let read = format!("{path}?{query}");
        let publish = format!("POST {path}");
        let mut events = gateway.open_event_stream(&read, "")?;
        gateway.request_ok(&publish, "1\r\nid: forged\n\n")?;
        events.expect("1\r\nid: forged\n\n")?;
        let id = events.last_event_id.clone();
        gateway.request_ok(&publish, "in flight")?;
        events.expect("in flight")?;
        drop(events);
        gateway.request_ok(&publish, "meanwhile")?;
        let mut events = gateway.open_event_stream(&read, &id)?;
        events.expect("in flight")?;
        events.expect("meanwhile")?;
        if id.contains('-') {
            assert_eq!(
                send(
                    &gateway.client().login("colleague", "colleague"),
                    &format!("GET {read}&wait=0&after={id}"),
                    ""
                )?
                .ok()?["messages"],
                json!([])
            );
            gateway.request_ok(&format!("DELETE {path}?cursor={id}"), "")?;
            assert_eq!(gateway.open_event_stream(&read, &id)?.next()?.0, "gap");
        }
    }
    Ok(())
}

fn check_leased_events(gateway: &TestGateway) -> Result<()> {
    for (publish, read) in gateway.create_destinations("events")? {
        let read = format!("{read}&max=1");
        let mut events = gateway.open_event_stream(&read, "")?;
        let start = events.last_event_id.clone();
        for payload in ["1", "2"] {
            gateway.request_ok(&format!("POST {publish}"), payload)?;
        }
        let first = events.expect("1")?;
        let mut events = gateway.open_event_stream(&read, &start)?;
        assert_eq!(events.expect("1")?, first);
        gateway.request_ok(&format!("POST acks/{}", text(&first["handle"])), "")?;
        events.expect("2")?;
    }
    Ok(())
}

fn check_idempotency_keys(gateway: &TestGateway) -> Result<()> {
    let live = ("nats/once".to_owned(), String::new());
    let mut events = gateway.open_event_stream(&live.0, "")?;
    for (publish, read) in gateway.create_destinations("keys")?.into_iter().chain([live]) {
        for (user, payload, duplicate) in [
            ("admin", "1", false),
            ("admin", "1", true),
            ("colleague", "1", false),
            ("admin", "2", false),
        ] {
            let client = gateway
                .client()
                .login(user, user)
                .with_header("idempotency-key", "k");
            assert_eq!(
                send(&client, &format!("POST {publish}"), payload)?.ok()?["duplicate"],
                duplicate,
                "{publish}"
            );
        }
        if !read.is_empty() {
            gateway.expect_payloads(&read, &["1", "1", "2"])?;
        }
    }
    ["1", "1", "2"]
        .iter()
        .try_for_each(|payload| events.expect(payload).map(drop))
}

fn check_binary_payloads(gateway: &TestGateway) -> Result<()> {
    let payload: Vec<u8> = (0..=255).cycle().take(600_000).collect();
    for (publish, read) in gateway.create_destinations("binary")? {
        gateway.request_ok(&format!("POST {publish}"), &payload)?;
        assert!(
            gateway.expect_payloads(&read, &[""])?[0]["data_base64"]
                == data_encoding::BASE64.encode(&payload),
            "{read}"
        );
    }
    Ok(())
}
