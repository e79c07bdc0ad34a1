//! Scenarios for gateway features common to all protocols: leases, event streams, idempotency keys and binary payloads.

use anyhow::Result;
use mainstem_tests::protocols::{Client, Nats};
use serde_json::json;

use super::{Scenario, Site, send, text};

pub const SCENARIOS: &[Scenario] = &[
    ("leases", leases),
    ("resuming", resuming),
    ("leased events", leased_events),
    ("keys", keys),
    ("binary", binary),
];

fn leases(site: &Site) -> Result<()> {
    for (publish, read) in site.destinations("leases")? {
        site.ok(&format!("POST {publish}"), "1")?;
        let expired = site.expect(&format!("{read}&lease=100ms"), &["1"])?.remove(0);
        let second = site.expect(&read, &["1"])?.remove(0);
        assert_eq!(second["redelivered"], true);
        site.fails(404, &format!("POST acks/{}", text(&expired["handle"])), "")?;
        site.ok(
            "POST acks",
            json!({ "extend": [second["handle"]], "lease": "10ms" }).to_string(),
        )?;
        site.ok(
            "POST acks",
            json!({ "nack": [site.expect(&read, &["1"])?[0]["handle"]] }).to_string(),
        )?;
        let ack = format!("POST acks/{}", text(&site.expect(&read, &["1"])?[0]["handle"]));
        for user in ["colleague", "stranger"] {
            for _ in 0..3 {
                assert_eq!(send(&site.client().login(user, user), &ack, "")?.status, 404);
            }
        }
        // A completed read must not take further messages, even while it still holds a lease.
        for payload in ["2", "3"] {
            site.ok(&format!("POST {publish}"), payload)?;
        }
        site.ok(&ack, "")?;
        for payload in ["2", "3"] {
            assert_eq!(
                site.expect(&format!("{read}&max=1&ack=auto"), &[payload])?[0]["redelivered"],
                false,
                "{read}"
            );
        }
        site.expect(&read, &[])?;
    }
    Ok(())
}

fn resuming(site: &Site) -> Result<()> {
    Nats::connect(&site.native())?.prepare("feed")?;
    site.ok(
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
        let (read, publish) = (format!("{path}?{query}"), format!("POST {path}"));
        let mut events = site.events(&read, "")?;
        site.ok(&publish, "1\r\nid: forged\n\n")?;
        events.expect("1\r\nid: forged\n\n")?;
        let id = events.id.clone();
        site.ok(&publish, "in flight")?;
        events.expect("in flight")?;
        drop(events);
        site.ok(&publish, "meanwhile")?;
        let mut events = site.events(&read, &id)?;
        events.expect("in flight")?;
        events.expect("meanwhile")?;
        if id.contains('-') {
            assert_eq!(
                send(
                    &site.client().login("colleague", "colleague"),
                    &format!("GET {read}&wait=0&after={id}"),
                    ""
                )?
                .ok()?["messages"],
                json!([])
            );
            site.ok(&format!("DELETE {path}?cursor={id}"), "")?;
            assert_eq!(site.events(&read, &id)?.next()?.0, "gap");
        }
    }
    Ok(())
}

fn leased_events(site: &Site) -> Result<()> {
    for (publish, read) in site.destinations("events")? {
        let read = format!("{read}&max=1");
        let mut events = site.events(&read, "")?;
        let start = events.id.clone();
        for payload in ["1", "2"] {
            site.ok(&format!("POST {publish}"), payload)?;
        }
        let first = events.expect("1")?;
        let mut events = site.events(&read, &start)?;
        assert_eq!(events.expect("1")?, first);
        site.ok(&format!("POST acks/{}", text(&first["handle"])), "")?;
        events.expect("2")?;
    }
    Ok(())
}

fn keys(site: &Site) -> Result<()> {
    let live = ("nats/once".to_owned(), String::new());
    let mut events = site.events(&live.0, "")?;
    for (publish, read) in site.destinations("keys")?.into_iter().chain([live]) {
        for (user, payload, duplicate) in [
            ("admin", "1", false),
            ("admin", "1", true),
            ("colleague", "1", false),
            ("admin", "2", false),
        ] {
            let client = site.client().login(user, user).with("idempotency-key", "k");
            assert_eq!(
                send(&client, &format!("POST {publish}"), payload)?.ok()?["duplicate"],
                duplicate,
                "{publish}"
            );
        }
        if !read.is_empty() {
            site.expect(&read, &["1", "1", "2"])?;
        }
    }
    ["1", "1", "2"]
        .iter()
        .try_for_each(|payload| events.expect(payload).map(drop))
}

fn binary(site: &Site) -> Result<()> {
    let payload: Vec<u8> = (0..=255).cycle().take(600_000).collect();
    for (publish, read) in site.destinations("binary")? {
        site.ok(&format!("POST {publish}"), &payload)?;
        assert!(
            site.expect(&read, &[""])?[0]["data_base64"] == data_encoding::BASE64.encode(&payload),
            "{read}"
        );
    }
    Ok(())
}
