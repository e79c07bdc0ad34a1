//! Bridges lose no acknowledged message, and an undeliverable message does not block later ones.

use std::time::Duration;

use anyhow::Result;
use mainstem_tests::jetstream::{Api, numbered_payloads};
use mainstem_tests::mqtt::{Broker, Login, Publish, id};
use mainstem_tests::watch;
use serde_json::json;

use crate::bridges::peer::{
    BridgedPair, Mosquitto, assert_forwarded, bridge_yaml, send, start_connected, subscriber, until_status,
};

const GET_UNDELIVERABLE_API: &str = "STREAM.MSG.GET.$MAINSTEM_undeliverable";

fn numbered_messages_with_end(count: u64, qos: u8) -> impl Iterator<Item = Publish> {
    numbered_payloads(0..count)
        .into_iter()
        .chain(["end".to_owned()])
        .map(move |payload| Publish::new("a", payload).qos(qos))
}

/// Returns the headers and payload of message `seq` in the stream of undeliverable messages.
async fn read_undeliverable(broker: &Broker, seq: u64) -> Result<String> {
    let got = Api::open(&broker.server)
        .await?
        .call_ok(GET_UNDELIVERABLE_API, &json!({"seq": seq}))
        .await?;
    let part = |name: &str| {
        data_encoding::BASE64.decode(got["message"][name].as_str().unwrap_or_default().as_bytes())
    };
    Ok(String::from_utf8([part("hdrs")?, part("data")?].concat())?)
}

#[tokio::test]
async fn a_qos_2_backlog_fits_the_window_of_an_mqtt_3_peer() -> Result<()> {
    let pair = BridgedPair::start("version: 3.1.1,", "{filter: a, direction: out, qos: 2}").await?;
    let [here, there] = pair.local_and_remote_addresses()?;
    let mut reader = subscriber(there, "a").await?;
    pair.proxy.take_down().await;
    send(here, numbered_messages_with_end(120, 2)).await?;
    pair.proxy.restore();
    assert_eq!(reader.receive_until("end").await?, numbered_payloads(0..120));
    Ok(())
}

#[tokio::test]
async fn a_full_destination_holds_messages_at_the_peer() -> Result<()> {
    for keys in ["version: 5,", "version: 3.1.1,"] {
        let pair = BridgedPair::start(keys, "{filter: a, direction: in, qos: 2}, {filter: b}").await?;
        let [here, there] = pair.local_and_remote_addresses()?;
        let mut api = Api::open(&pair.broker.server).await?;
        api.call_ok(
            "STREAM.CREATE.s",
            &json!({"name": "s", "subjects": ["a"], "max_msgs": 1, "discard": "new"}),
        )
        .await?;
        let mut reader = subscriber(here, "a").await?;
        send(there, numbered_messages_with_end(30, 2)).await?;
        until_status(&pair.broker, "/in/stalled", true).await?;
        assert_forwarded(here, "b", there).await?;
        api.call_ok("STREAM.UPDATE.s", &json!({"name": "s", "subjects": ["a"]}))
            .await?;
        api.until_state("s", |state| state["messages"] == 31).await?;
        assert_eq!(reader.receive_until("end").await?, numbered_payloads(0..30));
        send(there, numbered_messages_with_end(0, 2)).await?;
        assert_eq!(reader.receive_until("end").await?, numbered_payloads(0..0));
    }
    Ok(())
}

#[tokio::test]
async fn retries_for_a_full_destination_do_not_repeat_qos_1_elsewhere() -> Result<()> {
    let pair = BridgedPair::start("", "{filter: a, direction: in, qos: 1}").await?;
    let [here, there] = pair.local_and_remote_addresses()?;
    let mut api = Api::open(&pair.broker.server).await?;
    api.stream("s", json!({"subjects": ["a"], "max_msgs": 1, "discard": "new"}))
        .await?;
    let mut reader = subscriber(here, "a").await?;
    send(
        there,
        numbered_messages_with_end(5, 1).map(|message| message.with(id::MESSAGE_EXPIRY, 600_u32)),
    )
    .await?;
    until_status(&pair.broker, "/in/stalled", true).await?;
    api.call_ok("STREAM.UPDATE.s", &json!({"name": "s", "subjects": ["a"]}))
        .await?;
    api.until_state("s", |state| state["messages"] == 6).await?;
    send(there, [Publish::new("a", "last").qos(1)]).await?;
    assert_eq!(
        reader.receive_until("last").await?,
        ["0", "1", "2", "3", "4", "end"]
    );
    Ok(())
}

#[tokio::test]
async fn a_reply_may_copy_the_properties_and_payload_of_its_request() -> Result<()> {
    let pair = BridgedPair::start("", "{filter: \"#\"}").await?;
    let [here, there] = pair.local_and_remote_addresses()?;
    for (caller, service) in [(here, there), (there, here)] {
        let mut requests = subscriber(service, "request").await?;
        let mut replies = subscriber(caller, "reply").await?;
        send(
            caller,
            [Publish::new("request", "ping")
                .qos(1)
                .with(id::USER_PROPERTY, ("trace", "1"))],
        )
        .await?;
        send(
            service,
            [Publish {
                topic: "reply".into(),
                ..requests.receive_and_ack().await?
            }],
        )
        .await?;
        assert_eq!(replies.receive_and_ack().await?.payload_text(), "ping");
    }
    Ok(())
}

#[tokio::test]
async fn a_message_expires_during_an_outage() -> Result<()> {
    let pair = BridgedPair::start("", "{filter: a, qos: 2}").await?;
    let [here, there] = pair.local_and_remote_addresses()?;
    let mut reader = subscriber(there, "a").await?;
    pair.proxy.take_down().await;
    let expiring = [1, 2].map(|qos| Publish::new("a", "late").qos(qos).with(id::MESSAGE_EXPIRY, 2_u32));
    send(here, expiring.into_iter().chain(numbered_messages_with_end(1, 2))).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    pair.proxy.restore();
    assert_eq!(reader.receive_until("end").await?, ["0"]);
    Ok(())
}

async fn assert_large_messages_are_quarantined(limit: &str, keys: &str, reason: &str) -> Result<()> {
    let mut pair = BridgedPair::with_peer(
        limit,
        keys,
        "{filter: \"#\", direction: out, qos: 2, remote_prefix: site/}",
    )
    .await?;
    let [here, there] = pair.local_and_remote_addresses()?;
    let mut reader = subscriber(there, "site/a").await?;
    let payload = "x".repeat(3_000);
    let large = [1, 2].map(|qos| Publish::new("large", &payload).qos(qos));
    send(here, large.into_iter().chain(numbered_messages_with_end(5, 2))).await?;
    until_status(&pair.broker, "/out/undeliverable", 2).await?;
    assert_eq!(reader.receive_until("end").await?, numbered_payloads(0..5));
    watch::until_metric(
        &pair.broker.server,
        "mainstem_undeliverable_messages_total{source=\"bridge\",outcome=\"stored\"} 2",
    )
    .await?;
    assert_eq!(
        pair.broker
            .server
            .await_log("set aside in")?
            .matches("set aside in")
            .count(),
        1
    );
    pair.broker.kill_and_restart()?;
    let stored = read_undeliverable(&pair.broker, 2).await?;
    assert!(
        stored.contains("Undeliverable-Topic: large\r\n")
            && stored.contains(reason)
            && stored.ends_with(&payload),
        "{stored}"
    );
    Ok(())
}

#[tokio::test]
async fn a_message_over_the_peers_limit_is_quarantined() -> Result<()> {
    assert_large_messages_are_quarantined("message_size_limit 1000", "", "refused by the peer").await?;
    assert_large_messages_are_quarantined("max_packet_size 1000", "", "too large").await?;
    assert_large_messages_are_quarantined(
        "message_size_limit 1000",
        "version: 3.1.1, max_packet: 1000B,",
        "too large",
    )
    .await
}

#[tokio::test]
async fn a_message_that_closes_the_connection_is_quarantined() -> Result<()> {
    assert_large_messages_are_quarantined(
        "max_packet_size 1000",
        "version: 3.1.1, max_attempts: 1,",
        "closes the connection",
    )
    .await
}

#[tokio::test]
async fn quarantined_incoming_messages_need_permission_to_read() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let settings = "mqtt: {max_packet: 1KiB}\nstreams: {max_store: 2MiB}\nauth: {no_auth_user: all, users: [{name: all, password: p}, \
                    {name: plain, password: p, permissions: {subscribe: {deny: [large]}}}, \
                    {name: dollar, password: p, permissions: {subscribe: {deny: [\"$KV.>\"]}}}]}\n";
    let yaml = bridge_yaml(
        mosquitto.address(),
        "",
        "{filter: \"#\", direction: in, remote_prefix: site/}",
    );
    let broker = start_connected(&(yaml + settings)).await?;
    let mut reader = Login::v5("s").user("all", "p").connect(broker.address()?).await?;
    reader.subscribe("a", 1).await?;
    for (seq, (topic, bytes)) in (1_u64..).zip([("site/", 1), ("site/$KV/b/k", 1), ("site/large", 2_000)]) {
        send(
            mosquitto.address(),
            [
                Publish::new(topic, "x".repeat(bytes)).qos(1),
                Publish::new("site/a", "next").qos(1),
            ],
        )
        .await?;
        assert_eq!(reader.receive_and_ack().await?.payload_text(), "next");
        assert!(
            read_undeliverable(&broker, seq)
                .await?
                .contains(&format!("Topic: {topic}\r\n"))
        );
    }
    for user in ["plain", "dollar"] {
        let mut api = Api::login(&broker.server, &format!("\"user\":\"{user}\",\"pass\":\"p\"")).await?;
        let outcome = format!(
            "{:?}",
            api.call_ok(GET_UNDELIVERABLE_API, &json!({"seq": 2})).await
        );
        assert!(outcome.contains("Permissions Violation"), "{user}: {outcome}");
    }
    Ok(())
}
