//! Interoperability with rumqttc over MQTT 3.1.1.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::Broker;
use rumqttc::{AsyncClient, Event, EventLoop, MqttOptions, Packet, Publish, QoS};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);

fn client(broker: &Broker, id: &str) -> Result<(AsyncClient, EventLoop)> {
    let address = broker.address()?;
    let mut options = MqttOptions::new(id, address.ip().to_string(), address.port());
    options.set_clean_session(false);
    Ok(AsyncClient::new(options, 200))
}

/// Polls the event loop until `pick` returns `Some` for an incoming packet.
async fn poll_until<T>(connection: &mut EventLoop, pick: impl Fn(Packet) -> Option<T>) -> Result<T> {
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        if let Event::Incoming(packet) = timeout(TIMEOUT, connection.poll()).await??
            && let Some(found) = pick(packet)
        {
            return Ok(found);
        }
    }
}

fn as_publish(packet: Packet) -> Option<Publish> {
    match packet {
        Packet::Publish(publish) => Some(publish),
        _ => None,
    }
}

#[tokio::test]
async fn messages_are_delivered_at_each_qos() -> Result<()> {
    let broker = Broker::start()?;
    let (sender, mut connection) = client(&broker, "c")?;
    sender.subscribe("a/#", QoS::ExactlyOnce).await?;
    poll_until(&mut connection, |packet| {
        matches!(packet, Packet::SubAck(_)).then_some(())
    })
    .await?;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        for number in 0..50_u8 {
            sender.publish("a/b", qos, false, [number]).await?;
        }
        for number in 0..50_u8 {
            let got = poll_until(&mut connection, as_publish).await?;
            ensure!((got.qos, &got.payload[..]) == (qos, &[number][..]), "{got:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_persistent_session_queues_messages_while_offline() -> Result<()> {
    let broker = Broker::start()?;
    let (sender, mut connection) = client(&broker, "c")?;
    sender.subscribe("a/#", QoS::ExactlyOnce).await?;
    poll_until(&mut connection, |packet| {
        matches!(packet, Packet::SubAck(_)).then_some(())
    })
    .await?;
    sender.disconnect().await?;
    let deadline = Deadline::start();
    while timeout(TIMEOUT, connection.poll()).await?.is_ok() {
        deadline.check()?;
    }

    let (other, mut other_connection) = client(&broker, "other")?;
    other.publish("a/c", QoS::AtLeastOnce, true, "waits").await?;
    poll_until(&mut other_connection, |packet| {
        matches!(packet, Packet::PubAck(_)).then_some(())
    })
    .await?;
    let (_sender, mut connection) = client(&broker, "c")?;
    let session_present = poll_until(&mut connection, |packet| match packet {
        Packet::ConnAck(connack) => Some(connack.session_present),
        _ => None,
    });
    ensure!(session_present.await?, "no session");
    assert_eq!(poll_until(&mut connection, as_publish).await?.payload, "waits");
    Ok(())
}
