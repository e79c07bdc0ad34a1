//! Subscribing again after a restart or an outage neither repeats nor hides messages.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc;

use anyhow::Result;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::{Broker, Publish};
use mainstem_tests::server::WAIT_TIMEOUT;
use parking_lot::Mutex;

use crate::bridges::peer::{
    BridgedPair, Mosquitto, assert_forwarded, bridge_yaml, send, start_connected, subscriber,
    until_connected, until_status,
};
use crate::bridges::proxy::Proxy;

const CONNECT: u8 = 1;
const CONNACK: u8 = 2;
const PUBCOMP: u8 = 7;
const SUBSCRIBE: u8 = 8;
const UNSUBSCRIBE: u8 = 10;
const PINGREQ: u8 = 12;
/// Pseudo packet type for the SUBSCRIBE on the bridge's second connection, which fetches the peer's retained messages (the
/// snapshot). That SUBSCRIBE is recognized by its QoS 0.
const SNAPSHOT_SUBSCRIBE: u8 = 0;
const MQTT_3_SETTING: &str = "version: 3.1.1,";
const TOPICS: &str = "{filter: \"in/#\", direction: in, qos: 2}";

fn retained_value(payload: &str) -> Publish {
    Publish::new("in/a", payload).qos(2).retained()
}

#[tokio::test]
async fn a_queued_retained_message_arrives_once_after_a_restart() -> Result<()> {
    let mut pair = BridgedPair::start(MQTT_3_SETTING, TOPICS).await?;
    pair.proxy.take_down().await;
    pair.broker.kill_and_restart()?;
    let [here, there] = pair.local_and_remote_addresses()?;
    send(there, [retained_value("queued")]).await?;
    let mut reader = subscriber(here, "in/a").await?;
    pair.proxy.restore();
    until_connected(&pair.broker).await?;
    send(there, [Publish::new("in/a", "end").qos(2)]).await?;
    assert_eq!(reader.receive_until("end").await?, ["queued"]);
    Ok(())
}

#[tokio::test]
async fn filters_changed_during_a_stop_apply_before_the_backlog() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let (sender, packets) = mpsc::sync_channel(4096);
    let proxy = Proxy::with_hook(mosquitto.address(), move |kind, _| sender.send(kind).is_ok())?;
    send(mosquitto.address(), [retained_value("known")]).await?;
    let mut broker = start_connected(&bridge_yaml(
        proxy.address,
        MQTT_3_SETTING,
        "{filter: in/a, direction: in}",
    ))
    .await?;
    subscriber(broker.address()?, "in/a")
        .await?
        .receive_and_ack()
        .await?;
    std::fs::write(
        broker.server.dir().join("mainstem.yaml"),
        bridge_yaml(proxy.address, MQTT_3_SETTING, TOPICS),
    )?;
    broker.kill_and_restart()?;
    until_connected(&broker).await?;
    // The bridge sends PINGREQ when it starts waiting for the backlog, so the filter changes must come before that.
    let requests: Vec<_> = packets
        .try_iter()
        .skip(1)
        .skip_while(|kind| *kind != CONNECT)
        .take_while(|kind| *kind != PINGREQ)
        .filter(|kind| [SUBSCRIBE, UNSUBSCRIBE].contains(kind))
        .collect();
    assert_eq!(requests, [SUBSCRIBE, UNSUBSCRIBE]);
    Ok(())
}

/// Checks that a republished retained value is delivered when it races with the bridge's resubscription.
///
/// After the reconnect, the proxy waits for the sequence `packets`. Just before forwarding the last one, it publishes `burst`
/// other messages, the same value again, and then a new value. `window` is the peer's in-flight limit. With `is_deleted`, the
/// retained value is cleared during the outage.
async fn assert_repeated_value_is_delivered(
    keys: &str,
    packets: &[u8],
    is_deleted: bool,
    burst: usize,
    window: usize,
) -> Result<()> {
    let mosquitto = Mosquitto::start_with(&format!(
        "allow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages {window}"
    ))?;
    let there = mosquitto.address();
    let awaited = Mutex::new([&[CONNECT, CONNECT], packets].concat().into_iter().peekable());
    let publish = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let others = (0..burst).map(|_| Publish::new("in/burst", "m").qos(2));
        runtime.block_on(send(there, others.chain(["same", "other"].map(retained_value))))
    };
    let (counter, mut completed) = tokio::sync::watch::channel(0);
    let proxy = Proxy::with_hook(there, move |kind, body| {
        counter.send_modify(|count| *count += usize::from(kind == PUBCOMP));
        let kind = if kind == SUBSCRIBE && body.ends_with(&[0]) {
            SNAPSHOT_SUBSCRIBE
        } else {
            kind
        };
        let is_due = {
            let mut awaited = awaited.lock();
            awaited.next_if_eq(&kind).is_some() && awaited.peek().is_none()
        };
        !is_due || matches!(std::thread::spawn(publish).join(), Ok(Ok(())))
    })?;
    send(there, [retained_value("same")]).await?;
    let broker = start_connected(&bridge_yaml(proxy.address, keys, TOPICS)).await?;
    // Wait until nothing is in flight. A redelivery would show the bridge that its subscription still exists, so it would skip
    // the SUBSCRIBE that the hook waits for.
    send(there, [Publish::new("in/probe", "m").qos(2)]).await?;
    tokio::time::timeout(WAIT_TIMEOUT, completed.wait_for(|count| *count == 2)).await??;
    let mut reader = subscriber(broker.address()?, "in/a").await?;
    reader.receive_and_ack().await?;
    proxy.take_down().await;
    send(there, is_deleted.then(|| retained_value("").qos(0))).await?;
    proxy.restore();
    assert_eq!(reader.receive_until("other").await?, ["same"]);
    // If the SUBSCRIBE arrives while the peer's window is full, the retained value may be delivered again, so skip the duplicate
    // check.
    if burst + 2 < window || packets.contains(&SNAPSHOT_SUBSCRIBE) {
        send(there, [Publish::new("in/a", "end").qos(2)]).await?;
        assert_eq!(reader.receive_and_ack().await?.payload_text(), "end");
    }
    Ok(())
}

#[tokio::test]
async fn a_repeated_value_ahead_of_the_snapshot_is_delivered() -> Result<()> {
    for keys in ["snapshot_connection: false,", MQTT_3_SETTING] {
        assert_repeated_value_is_delivered(keys, &[PINGREQ, SUBSCRIBE], false, 0, 20).await?;
    }
    Ok(())
}

#[tokio::test]
async fn values_around_the_snapshot_connection_arrive_once() -> Result<()> {
    for keys in ["", MQTT_3_SETTING] {
        assert_repeated_value_is_delivered(keys, &[SNAPSHOT_SUBSCRIBE], false, 100, 1).await?;
        assert_repeated_value_is_delivered(keys, &[SNAPSHOT_SUBSCRIBE, PINGREQ], false, 0, 20).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_repeated_value_that_the_snapshot_lacks_is_delivered() -> Result<()> {
    for keys in ["", MQTT_3_SETTING] {
        assert_repeated_value_is_delivered(keys, &[PINGREQ, SUBSCRIBE, PINGREQ], true, 0, 20).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_repeated_value_with_the_snapshots_identifier_is_delivered() -> Result<()> {
    assert_repeated_value_is_delivered("", &[PINGREQ, SUBSCRIBE, SUBSCRIBE], true, 0, 20).await
}

#[tokio::test]
async fn a_repeated_value_queued_behind_the_suback_is_delivered() -> Result<()> {
    for (burst, window) in [(1, 1), (100, 1), (5, 5), (100, 20)] {
        assert_repeated_value_is_delivered(MQTT_3_SETTING, &[PINGREQ, SUBSCRIBE], false, burst, window)
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_session_whose_first_connack_was_lost_gets_its_filters() -> Result<()> {
    for keys in ["", MQTT_3_SETTING] {
        let mut mosquitto = Mosquitto::start_with("allow_anonymous true\npersistence false")?;
        let connacks = AtomicUsize::new(0);
        let proxy = Proxy::with_hook(mosquitto.address(), move |kind, _| {
            kind != CONNACK || connacks.fetch_add(1, Relaxed) != 1
        })?;
        let topics = "{filter: a}, {filter: b, retain: false}, {filter: $share/g/c, direction: in}";
        let broker = start_connected(&bridge_yaml(proxy.address, keys, topics)).await?;
        mosquitto.stop()?;
        mosquitto.start_again()?;
        until_status(&broker, "/connections", 2).await?;
        for topic in ["a", "b", "c"] {
            assert_forwarded(mosquitto.address(), topic, broker.address()?).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_mainstem_peer_sends_a_snapshot_larger_than_its_window() -> Result<()> {
    const COUNT: usize = 300;
    let peer = Broker::start()?;
    let values = (0..COUNT).map(|number| Publish::new(&format!("in/{number}"), "m").qos(1).retained());
    send(peer.address()?, values).await?;
    let broker = start_connected(&bridge_yaml(peer.address()?, "", TOPICS)).await?;
    let mut reader = subscriber(broker.address()?, "in/#").await?;
    let mut topics = std::collections::HashSet::new();
    let deadline = Deadline::start();
    while topics.len() < COUNT {
        deadline.check()?;
        topics.insert(reader.receive_and_ack().await?.topic);
    }
    Ok(())
}
