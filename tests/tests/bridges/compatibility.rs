//! Bridges to peers that restrict MQTT features, and the connection lifecycle.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::Result;
use mainstem_tests::mqtt::{Broker, Publish, Wire};
use serde_json::Value;

use crate::bridges::peer::{
    BridgedPair, Mosquitto, assert_forwarded, bridge_yaml, retained_messages, send, start_connected,
    subscriber, until_connected, until_status,
};
use crate::bridges::proxy::Proxy;

const VERSION_SETTINGS: [&str; 2] = ["version: 5,", "version: 3.1.1,"];
const CONNECT: u8 = 1;
const SUBSCRIBE: u8 = 8;
const SUBACK: u8 = 9;

fn count_occurrences(body: &[u8], word: &str) -> usize {
    String::from_utf8_lossy(body).matches(word).count()
}

#[tokio::test]
async fn a_shared_subscription_filter_receives_messages() -> Result<()> {
    for keys in VERSION_SETTINGS {
        let pair = BridgedPair::start(keys, "{filter: \"$share/g/jobs/#\", direction: in}").await?;
        assert_forwarded(pair.mosquitto.address(), "jobs/1", pair.broker.address()?).await?;
    }
    Ok(())
}

#[tokio::test]
async fn refused_filters_and_a_per_packet_limit_do_not_block_other_filters() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let is_denied = AtomicBool::new(false);
    let proxy = Proxy::with_hook(mosquitto.address(), move |kind, body| {
        match (kind, &mut *body) {
            (SUBSCRIBE, body) => is_denied.store(count_occurrences(body, "denied") > 0, Relaxed),
            (SUBACK, [.., code]) if is_denied.load(Relaxed) => *code = 0x87,
            _ => {}
        }
        kind != SUBSCRIBE || (count_occurrences(body, "thing") <= 8 && count_occurrences(body, "fatal") == 0)
    })?;
    let things: Vec<_> = (0..9)
        .map(|number| format!("{{filter: thing{number}}}"))
        .collect();
    let broker = start_connected(&bridge_yaml(
        proxy.address,
        "",
        &format!("{{filter: denied}}, {{filter: fatal}}, {}", things.join(",")),
    ))
    .await?;
    assert_forwarded(mosquitto.address(), "thing8", broker.address()?).await?;
    assert_forwarded(broker.address()?, "thing0", mosquitto.address()).await?;
    until_status(&broker, "/refused_filters/0/reason", "not authorized").await?;
    until_status(&broker, "/refused_filters/1/filter", "fatal").await?;
    assert_eq!(broker.server.log().matches("refused the subscription").count(), 2);
    Ok(())
}

#[tokio::test]
async fn a_peer_without_retained_messages_gets_plain_ones() -> Result<()> {
    for keys in [
        "state_topic: s,",
        "version: 3.1.1, state_topic: s,",
        "version: 3.1.1,",
    ] {
        let pair = BridgedPair::with_peer("retain_available false", keys, "{filter: a}").await?;
        let mut reader = subscriber(pair.mosquitto.address(), "a").await?;
        send(
            pair.broker.address()?,
            ["1", "end"].map(|payload| Publish::new("a", payload).qos(1).retained()),
        )
        .await?;
        assert_eq!(reader.receive_until("end").await?, ["1"], "{keys}");
    }
    Ok(())
}

#[tokio::test]
async fn a_failed_attempt_causes_no_echo() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let proxy = Proxy::start(mosquitto.address())?;
    proxy.take_down().await;
    let broker = Broker::start_with(&bridge_yaml(
        proxy.address,
        VERSION_SETTINGS[1],
        "{filter: a, qos: 2}",
    ))?;
    for refusals in 1..=2 {
        proxy.await_refusals(refusals).await?;
        proxy.restore();
        until_connected(&broker).await?;
        let mut reader = subscriber(broker.address()?, "a").await?;
        assert_forwarded(broker.address()?, "a", mosquitto.address()).await?;
        send(mosquitto.address(), [Publish::new("a", "end").qos(2)]).await?;
        assert_eq!(reader.receive_until("end").await?, ["probe"]);
        proxy.take_down().await;
    }
    Ok(())
}

#[tokio::test]
async fn a_peer_that_closes_on_the_bridge_flag_connects() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let proxy = Proxy::with_hook(mosquitto.address(), |kind, body| {
        kind != CONNECT || body[6] < 0x80
    })?;
    let broker = start_connected(&bridge_yaml(
        proxy.address,
        VERSION_SETTINGS[1],
        "{filter: a, direction: out}",
    ))
    .await?;
    assert_forwarded(broker.address()?, "a", mosquitto.address()).await
}

#[tokio::test]
async fn the_peer_publishes_the_configured_will() -> Result<()> {
    for version in VERSION_SETTINGS {
        let pair = BridgedPair::start(
            &format!("{version} will: {{topic: w, payload: gone, qos: 2, retain: true}},"),
            "{filter: a}",
        )
        .await?;
        let mut reader = subscriber(pair.mosquitto.address(), "w").await?;
        pair.proxy.take_down().await;
        assert_eq!(reader.receive_and_ack().await?.qos, 2);
        assert_eq!(
            retained_messages(pair.mosquitto.address(), "w").await?["w"],
            "gone"
        );
    }
    Ok(())
}

async fn next_bridge_event(reader: &mut Wire) -> Result<Value> {
    Ok(serde_json::from_slice::<Value>(&reader.receive_and_ack().await?.payload)?["event"].take())
}

#[tokio::test]
async fn local_clients_see_events_and_a_lost_connection_does_not_count_as_an_attempt() -> Result<()> {
    let pair = BridgedPair::start("max_attempts: 1,", "{filter: a}").await?;
    let [here, there] = pair.local_and_remote_addresses()?;
    let state = "$SYS/broker/connection/b/state";
    assert_forwarded(here, "a", there).await?;
    let mut reader = subscriber(here, "$SYS/broker/connection/b/event").await?;
    pair.proxy.take_down().await;
    pair.proxy.restore();
    assert_eq!(
        [
            next_bridge_event(&mut reader).await?,
            next_bridge_event(&mut reader).await?
        ],
        ["connection_lost", "reconnected"]
    );
    assert_eq!(retained_messages(here, state).await?[state], "1");
    pair.proxy.take_down().await;
    assert_eq!(
        [
            next_bridge_event(&mut reader).await?,
            next_bridge_event(&mut reader).await?
        ],
        ["connection_lost", "gave_up"]
    );
    assert_eq!(retained_messages(here, state).await?[state], "0");
    Ok(())
}
