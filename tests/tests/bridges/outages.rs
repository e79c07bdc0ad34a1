//! Acknowledged messages arrive in order after an outage of either the remote or the local broker.

use std::collections::HashSet;

use anyhow::Result;
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};

use crate::bridges::peer::{Mosquitto, bridge_yaml, send, start_connected, subscriber, until_connected};
use crate::bridges::proxy::Proxy;

const MESSAGE_COUNT: usize = 300;

/// Publishes the numbers, alternating between QoS 1 (even) and QoS 2 (odd).
async fn publish(wire: &mut Wire, numbers: std::ops::Range<usize>) -> Result<()> {
    for number in numbers {
        let qos = 1 + (number % 2) as u8;
        let message = Publish::new("a", number.to_string()).qos(qos);
        wire.publish(&message).await?;
    }
    Ok(())
}

/// Asserts that no message is missing, QoS 2 messages arrive once, and first deliveries are in order per QoS. QoS 1 messages may
/// repeat after a disconnect.
fn assert_complete(got: &[String], count: usize) -> Result<()> {
    let numbers = got.iter().map(|number| number.parse::<usize>());
    let mut got = numbers.collect::<Result<Vec<_>, _>>()?;
    let mut seen = HashSet::new();
    got.retain(|number| number % 2 == 1 || seen.insert(*number));
    let of_qos = |parity| move |number: &usize| number % 2 == parity;
    for parity in [0, 1] {
        let got: Vec<usize> = got.iter().copied().filter(of_qos(parity)).collect();
        let expected: Vec<usize> = (0..count).filter(of_qos(parity)).collect();
        assert_eq!(got, expected);
    }
    Ok(())
}

#[tokio::test]
async fn outgoing_messages_are_queued_while_the_peer_is_down() -> Result<()> {
    let mut mosquitto = Mosquitto::start()?;
    let login = Login::v5("s").persistent();
    let mut there = login.connect(mosquitto.address()).await?;
    there.subscribe("a", 2).await?;
    there.disconnect().await?;
    let yaml = bridge_yaml(mosquitto.address(), "", "{filter: \"#\", direction: out, qos: 2}");
    let mut broker = start_connected(&yaml).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish(&mut publisher, 0..10).await?;
    mosquitto.stop()?;
    publish(&mut publisher, 10..MESSAGE_COUNT).await?;
    // The backlog must also survive a crash of the local broker.
    broker.kill_and_restart()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publisher.publish(&Publish::new("a", "end").qos(2)).await?;
    mosquitto.start_again()?;
    let mut there = login.connect(mosquitto.address()).await?;
    assert_complete(&there.receive_until("end").await?, MESSAGE_COUNT)
}

#[tokio::test]
async fn incoming_messages_are_queued_at_the_peer_while_this_broker_is_down() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let yaml = bridge_yaml(mosquitto.address(), "", "{filter: \"#\", direction: in, qos: 2}");
    let mut broker = start_connected(&yaml).await?;
    let login = Login::v5("s").persistent();
    let mut here = login.connect(broker.address()?).await?;
    here.subscribe("a", 2).await?;
    here.disconnect().await?;
    let mut publisher = Login::v5("p").connect(mosquitto.address()).await?;
    broker.server.signal(Signal::KILL)?;
    broker.server.await_exit()?;
    publish(&mut publisher, 0..MESSAGE_COUNT).await?;
    broker.server.start_again()?;
    broker.server.await_ready()?;
    publisher.publish(&Publish::new("a", "end").qos(2)).await?;
    let mut here = login.connect(broker.address()?).await?;
    assert_complete(&here.receive_until("end").await?, MESSAGE_COUNT)
}

#[tokio::test]
async fn messages_are_queued_before_the_first_connection() -> Result<()> {
    let mut mosquitto = Mosquitto::start()?;
    let login = Login::v5("s").persistent();
    let mut there = login.connect(mosquitto.address()).await?;
    there.subscribe("a", 2).await?;
    there.disconnect().await?;
    mosquitto.stop()?;
    let broker = Broker::start_with(&bridge_yaml(mosquitto.address(), "", "{filter: a, qos: 2}"))?;
    broker.server.await_log("bridge b has no connection")?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish(&mut publisher, 0..5).await?;
    publisher.publish(&Publish::new("a", "end").qos(2)).await?;
    mosquitto.start_again()?;
    until_connected(&broker).await?;
    let mut there = login.connect(mosquitto.address()).await?;
    assert_complete(&there.receive_until("end").await?, 5)
}

#[tokio::test]
async fn a_reused_packet_id_is_not_mistaken_for_a_retransmission() -> Result<()> {
    const PUBREC: u8 = 5;
    for (keys, crashes) in [
        ("", true),
        ("", false),
        ("version: 3.1.1,", true),
        ("version: 3.1.1,", false),
    ] {
        let mut mosquitto = Mosquitto::start()?;
        let there = mosquitto.address();
        let (dropped, mut has_dropped) = tokio::sync::watch::channel(false);
        let proxy = Proxy::with_hook(there, move |kind, _| kind != PUBREC || dropped.send_replace(true))?;
        let broker = start_connected(&bridge_yaml(
            proxy.address,
            keys,
            "{filter: a, direction: in, qos: 2}",
        ))
        .await?;
        let mut reader = subscriber(broker.address()?, "a").await?;
        let message = |payload| Publish::new("a", payload).qos(2);
        // A clean stop makes mosquitto persist the session and its next packet ID.
        mosquitto.stop()?;
        mosquitto.start_again()?;
        send(there, [message("unreleased")]).await?;
        tokio::time::timeout(WAIT_TIMEOUT, has_dropped.changed()).await??;
        proxy.take_down().await;
        if crashes {
            mosquitto.kill_and_restart()?;
        } else {
            mosquitto.stop()?;
            mosquitto.start_again()?;
        }
        send(there, ["new", "end"].map(message)).await?;
        proxy.restore();
        assert_eq!(
            reader.receive_until("end").await?,
            ["unreleased", "new"],
            "{keys} {crashes}"
        );
    }
    Ok(())
}
