//! Interoperability with rumqttc over MQTT 5.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::Broker;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, Publish, PublishProperties};
use rumqttc::v5::{AsyncClient, Event, EventLoop, MqttOptions};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);

fn client(broker: &Broker, id: &str) -> Result<(AsyncClient, EventLoop)> {
    let address = broker.address()?;
    let mut options = MqttOptions::new(id, address.ip().to_string(), address.port());
    options.set_clean_start(false);
    options.set_session_expiry_interval(Some(3600));
    options.set_topic_alias_max(Some(10));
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
            sender.publish("a/b", qos, false, vec![number]).await?;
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
    let properties = PublishProperties {
        content_type: Some("text/plain".into()),
        user_properties: vec![("b".into(), "1".into()), ("a".into(), "2".into())],
        ..PublishProperties::default()
    };
    let sent = other.publish_with_properties("a/c", QoS::AtLeastOnce, true, "waits", properties.clone());
    sent.await?;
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
    let got = poll_until(&mut connection, as_publish).await?;
    assert_eq!(got.payload, "waits");
    let got = got.properties.context("properties")?;
    assert_eq!(
        (got.content_type, got.user_properties),
        (properties.content_type, properties.user_properties)
    );
    Ok(())
}
