//! Tests of the gateway when a node fails.

use anyhow::Result;
use mainstem_tests::protocols::{Nats, retry};
use mainstem_tests::server::{PATIENCE, Signal};
use serde_json::json;

use super::{Events, Site, send, start, text};

#[test]
fn keys_leases_and_replays_survive_the_loss_of_a_node() -> Result<()> {
    let brokers = start(3)?;
    let site = Site::new(&brokers);
    let nodes = [(); 3].map(|()| site.client().with("idempotency-key", "k"));
    let destinations = site.destinations("failover")?;
    let mut native = Nats::connect(&site.native())?;
    native.create_consumer(
        "failover",
        "reader",
        json!({ "ack_wait": 2_000_000_000, "filter_subject": "failover.a" }),
    )?;
    let info = native.call("STREAM.INFO.failover", &json!({}))?;
    let leader: usize = text(&info["cluster"]["leader"])[1..].parse()?;
    let (doomed, survivor) = (&nodes[leader], &nodes[(leader + 1) % 3]);
    site.ok("DELETE mqtt/sessions/failover?discard=false", "")?;
    for (publish, read) in &destinations {
        send(doomed, &format!("POST {publish}"), "1")?.ok()?;
        assert_eq!(
            send(doomed, &format!("GET {read}&lease=10m"), "")?.ok()?["messages"][0]["data"],
            "1"
        );
    }
    let (mut replay, live) = (
        Events::open(doomed, "nats/failover.a?replay=all", "")?,
        Events::open(doomed, "nats/live", "")?,
    );
    replay.expect("1")?;
    // Simulate a crash between storing the messages and recording their idempotency keys.
    native.call("STREAM.PURGE.$MAINSTEM_http_keys", &json!({}))?;
    brokers.server(leader).signal(Signal::KILL)?;

    let insist = |request: &str, body: &str| retry(PATIENCE, || send(survivor, request, body)?.ok());
    for (publish, read) in &destinations {
        for payload in ["1", "2"] {
            insist(&format!("POST {publish}"), payload)?;
        }
        let mut seen = Vec::new();
        for wait in [20, 20, 0] {
            let batch = insist(&format!("GET {read}&max=1&ack=auto&wait={wait}"), "")?;
            seen.extend(batch["messages"][0]["data"].as_str().map(str::to_owned));
        }
        seen.sort();
        assert_eq!(seen, ["1", "2"], "{read}");
    }
    Events::open(survivor, "nats/failover.a?replay=all", &replay.id)?.expect("2")?;
    assert_eq!(Events::open(survivor, "nats/live", &live.id)?.next()?.0, "gap");
    Ok(())
}
