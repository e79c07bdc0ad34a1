//! Tests of the gateway when a node fails.

use anyhow::Result;
use mainstem_tests::protocols::{Nats, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use serde_json::json;

use super::{EventStream, TestGateway, send, start, text};

#[test]
fn idempotency_keys_leases_and_replays_survive_the_loss_of_a_node() -> Result<()> {
    let brokers = start(3)?;
    let gateway = TestGateway::new(&brokers);
    let nodes = [(); 3].map(|()| gateway.client().with_header("idempotency-key", "k"));
    let destinations = gateway.create_destinations("failover")?;
    let mut native = Nats::connect(&gateway.native_endpoint())?;
    native.create_consumer(
        "failover",
        "reader",
        json!({ "ack_wait": 2_000_000_000, "filter_subject": "failover.a" }),
    )?;
    let info = native.call("STREAM.INFO.failover", &json!({}))?;
    let leader: usize = text(&info["cluster"]["leader"])[1..].parse()?;
    let victim = &nodes[leader];
    let survivor = &nodes[(leader + 1) % 3];
    gateway.request_ok("DELETE mqtt/sessions/failover?discard=false", "")?;
    for (publish, read) in &destinations {
        send(victim, &format!("POST {publish}"), "1")?.ok()?;
        assert_eq!(
            send(victim, &format!("GET {read}&lease=10m"), "")?.ok()?["messages"][0]["data"],
            "1"
        );
    }
    let mut replay = EventStream::open(victim, "nats/failover.a?replay=all", "")?;
    let live = EventStream::open(victim, "nats/live", "")?;
    replay.expect("1")?;
    // Simulate a crash between storing the messages and recording their idempotency keys.
    native.call("STREAM.PURGE.$MAINSTEM_http_keys", &json!({}))?;
    brokers.server(leader).signal(Signal::KILL)?;

    let send_with_retry =
        |request: &str, body: &str| retry(WAIT_TIMEOUT, || send(survivor, request, body)?.ok());
    for (publish, read) in &destinations {
        for payload in ["1", "2"] {
            send_with_retry(&format!("POST {publish}"), payload)?;
        }
        let mut seen = Vec::new();
        for wait in [20, 20, 0] {
            let batch = send_with_retry(&format!("GET {read}&max=1&ack=auto&wait={wait}"), "")?;
            seen.extend(batch["messages"][0]["data"].as_str().map(str::to_owned));
        }
        seen.sort();
        assert_eq!(seen, ["1", "2"], "{read}");
    }
    EventStream::open(survivor, "nats/failover.a?replay=all", &replay.last_event_id)?.expect("2")?;
    assert_eq!(
        EventStream::open(survivor, "nats/live", &live.last_event_id)?
            .next()?
            .0,
        "gap"
    );
    Ok(())
}
