//! Tests subject mappings on messages that NATS clients publish.
#![allow(
    clippy::disallowed_methods,
    reason = "the harness blocks, and these runtimes are multi-threaded"
)]

use std::collections::HashSet;

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::{Api, encode_publish};
use mainstem_tests::protocols::Protocol;
use mainstem_tests::watch;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::cross::brokers::{ADMIN, Brokers, user};

pub(super) async fn login(brokers: &Brokers, node: usize, user: &str) -> Result<Api> {
    let fields = format!(r#""user":"{user}","pass":"{user}""#);
    Api::login_at(brokers.endpoint(node, user).address(Protocol::Nats), &fields).await
}

fn config(version: &str) -> Value {
    let half = |subject| json!({"subject": subject, "weight": 50});
    let mappings = json!([
        {"source": "old.*", "destination": format!("{version}.$1")},
        {"source": "v1.*", "destination": "twice.$1"},
        {"source": "split", "destinations": [half("left.x"), half("right.x")]},
        {"source": "lost", "destinations": [{"subject": "lost", "weight": 0}]},
    ]);
    let mut clerk = user("clerk");
    clerk["permissions"] = json!({"publish": {"allow": ["v1.open", "old.closed"]}});
    json!({"auth": {"mappings": mappings, "users": [user(ADMIN), clerk]}})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_mapped_once_on_any_node_and_by_the_current_configuration() -> Result<()> {
    let brokers = block_in_place(|| Brokers::start(3, &config("v1")))?;
    let mut reader = login(&brokers, 1, ADMIN).await?;
    let mut writer = login(&brokers, 2, ADMIN).await?;
    let sid = reader.subscribe("*.open").await?;
    block_in_place(|| brokers.propagate_interest())?;

    let mut clerk = login(&brokers, 0, "clerk").await?;
    clerk.send("old.open", "allowed by its new subject").await?;
    ensure!(reader.next(&sid).await?.subject == "v1.open");
    clerk.send("old.closed", "").await?;
    let refusal = format!("{:?}", clerk.round_trip().await);
    ensure!(
        refusal.contains("Permissions Violation") && refusal.contains("v1.closed"),
        "{refusal}"
    );

    let trace = writer.subscribe("trace").await?;
    let traced = encode_publish("old.open", "", &[("Nats-Trace-Dest", "trace")], b"");
    writer.send_raw(&traced).await?;
    ensure!(reader.next(&sid).await?.subject == "v1.open");
    let mut events = Vec::new();
    for _ in 0..2 {
        events.push(writer.next(&trace).await?.json()?["events"][1].clone());
    }
    ensure!(
        events
            .iter()
            .any(|event| event["type"] == "sm" && event["to"] == "v1.open"),
        "{events:?}"
    );

    for name in ["left", "right"] {
        let config = json!({"subjects": [format!("{name}.x")], "allow_atomic": true});
        writer.stream(name, config).await?;
        reader.state(name).await?;
    }
    let mut streams = HashSet::new();
    for id in 0..16 {
        let id = id.to_string();
        let first = writer.put("split", &[("Nats-Msg-Id", &id)], "").await?;
        let again = reader.put("split", &[("Nats-Msg-Id", &id)], "").await?;
        ensure!(
            again["duplicate"] == true && again["stream"] == first["stream"],
            "{first} {again}"
        );
        streams.insert(first["stream"].to_string());
    }
    ensure!(streams.len() == 2, "{streams:?}");
    for sequence in 1..16 {
        let headers = [
            ("Nats-Batch-Id", "b"),
            ("Nats-Batch-Sequence", &sequence.to_string()),
        ];
        writer
            .send_raw(&encode_publish("split", "", &headers, b""))
            .await?;
    }
    let last = [
        ("Nats-Batch-Id", "b"),
        ("Nats-Batch-Sequence", "16"),
        ("Nats-Batch-Commit", "1"),
    ];
    let ack = writer.put("split", &last, "").await?;
    ensure!(ack["count"] == 16, "{ack}");

    writer.send("lost", "").await?;
    let lost = r#"mainstem_account_dropped_messages_total{account="$G",reason="mapping_loss"} 1"#;
    watch::until_metric(brokers.server(2), lost).await?;

    brokers.reload(&config("v2"))?;
    writer.send("old.open", "").await?;
    ensure!(reader.next(&sid).await?.subject == "v2.open");
    Ok(())
}
