//! Receive Maximum, Maximum Packet Size and topic aliases, in both directions.

use anyhow::{Context, Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, frame, id};

#[tokio::test]
async fn the_broker_honors_the_clients_receive_maximum() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent().with(id::RECEIVE_MAXIMUM, 2_u32);
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 2).await?;
    // Run once on the new session, and once on the resumed one.
    for _ in 0..2 {
        for number in 0..8_u8 {
            let message = Publish::new("a", number.to_string()).qos(1 + number % 2);
            publisher.publish(&message).await?;
        }
        let mut in_flight = Vec::from([session.message().await?, session.message().await?]);
        for number in 0..8_u8 {
            let early = session.round_trip().await?;
            ensure!(early.is_empty(), "too many: {early:?}");
            let oldest = in_flight.remove(0);
            ensure!(oldest.payload_text() == number.to_string(), "{oldest:?}");
            session.acknowledge(&oldest).await?;
            if number < 6 {
                in_flight.push(session.message().await?);
            }
        }
        session.disconnect().await?;
        session = login.connect(broker.address()?).await?;
    }
    Ok(())
}

#[tokio::test]
async fn exceeding_the_brokers_receive_maximum_disconnects() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    let limit = client.connack_properties.number(id::RECEIVE_MAXIMUM);
    let limit = limit.context("CONNACK has no Receive Maximum")?;
    for number in 0..=limit {
        let message = Publish {
            packet_id: u16::try_from(number + 1)?,
            ..Publish::new("a", "").qos(2)
        };
        client.send(message.encode(Version::V5)).await?;
    }
    assert_eq!(client.await_close().await?, Some(0x93));
    Ok(())
}

#[tokio::test]
async fn the_broker_honors_the_clients_maximum_packet_size() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent().with(id::MAXIMUM_PACKET_SIZE, 100_u32);
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 1).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for qos in 0..2 {
        for size in [max_payload_size(qos) + 1, max_payload_size(qos)] {
            let message = Publish::new("a", vec![b'x'; size]).qos(qos);
            publisher.publish(&message).await?;
        }
        let got = session.receive_and_ack().await?;
        assert_eq!(got.encode(Version::V5).len(), 100);
    }
    session.disconnect().await?;
    for size in [max_payload_size(1) + 1, max_payload_size(1)] {
        let message = Publish::new("a", vec![b'x'; size]).qos(1);
        publisher.publish(&message).await?;
    }
    let mut session = login.connect(broker.address()?).await?;
    assert_eq!(
        session.receive_and_ack().await?.payload.len(),
        max_payload_size(1)
    );
    Ok(())
}

/// Returns the payload size that makes a PUBLISH on topic `a` exactly 100 bytes long.
fn max_payload_size(qos: u8) -> usize {
    100 - Publish::new("a", "").qos(qos).encode(Version::V5).len()
}

#[tokio::test]
async fn a_packet_that_is_too_large_for_the_broker_ends_the_connection() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    let limit = client.connack_properties.number(id::MAXIMUM_PACKET_SIZE);
    let limit = limit.context("CONNACK has no Maximum Packet Size")?;
    // The length in the fixed header is enough for the broker to reject the packet.
    let too_large = frame(0x30, &vec![0; limit as usize]);
    client.send(&too_large[..5]).await?;
    assert_eq!(client.await_close().await?, Some(0x95));
    Ok(())
}

#[tokio::test]
async fn client_topic_aliases_are_resolved_and_validated() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    let max_alias = client.connack_properties.number(id::TOPIC_ALIAS_MAXIMUM);
    let max_alias = max_alias.context("the broker takes no aliases")?;
    client.subscribe("#", 1).await?;
    for (topic, alias, expected) in [
        ("a/b", 1, "a/b"),
        ("", 1, "a/b"),
        ("c", max_alias, "c"),
        ("", 1, "a/b"),
        ("d", 1, "d"),
        ("", 1, "d"),
        ("", max_alias, "c"),
    ] {
        let message = Publish::new(topic, "x").qos(1);
        client.publish(&message.with(id::TOPIC_ALIAS, alias)).await?;
        let got = client.receive_and_ack().await?;
        assert_eq!(got.topic, expected);
        ensure!(got.properties.number(id::TOPIC_ALIAS).is_none(), "nobody asked");
    }
    // Alias 0 is always invalid, and the specification allows three reason codes for it.
    let invalid: [(&str, u32, &[u8]); 3] = [
        ("a", 0, &[0x81, 0x82, 0x94]),
        ("a", max_alias + 1, &[0x94]),
        ("", 5, &[0x82]),
    ];
    for (topic, alias, reasons) in invalid {
        let mut client = Login::v5("other").connect(broker.address()?).await?;
        let message = Publish::new(topic, "x").with(id::TOPIC_ALIAS, alias);
        client.publish(&message).await?;
        let reason = client.await_close().await?;
        ensure!(
            reason.is_some_and(|reason| reasons.contains(&reason)),
            "{topic:?} {alias}: {reason:?}"
        );
    }
    Ok(())
}

/// The first topics get the aliases that the client allows, and keep them. QoS 0 and QoS 1 are encoded separately.
#[tokio::test]
async fn the_broker_replaces_repeated_topics_with_aliases() -> Result<()> {
    let broker = Broker::start()?;
    for qos in 0..2 {
        let login = Login::v5("c").with(id::TOPIC_ALIAS_MAXIMUM, 3_u32);
        let mut client = login.connect(broker.address()?).await?;
        client.subscribe("#", qos).await?;
        for round in 0..10 {
            for number in 1..=6 {
                let topic = format!("topic/{number}");
                client.publish(&Publish::new(&topic, &topic).qos(qos)).await?;
                let got = client.receive_and_ack().await?;
                assert_eq!(got.topic, topic);
                let alias = got.properties.number(id::TOPIC_ALIAS);
                assert_eq!(alias, (number <= 3).then_some(number), "{got:?}");
            }
            assert_eq!(client.omitted_topics, 3 * round, "QoS {qos}");
        }
        client.disconnect().await?;
    }
    Ok(())
}

/// The burst exceeds the 4,096 publishes that a connection can have in flight. MQTT 3.1.1 has no Receive Maximum to announce
/// that limit.
#[tokio::test]
async fn a_burst_is_fully_acknowledged_without_further_input() -> Result<()> {
    const BURST: u16 = 4_200;
    let broker = Broker::start()?;
    let mut session = Login::v5("s").persistent().connect(broker.address()?).await?;
    session.subscribe("a", 1).await?;
    session.disconnect().await?;
    let mut client = Login::new(Version::V3_1_1, "p")
        .connect(broker.address()?)
        .await?;
    let packets = (1..=BURST).flat_map(|packet_id| {
        let message = Publish::new("a", "").qos(1);
        Publish { packet_id, ..message }.encode(Version::V3_1_1)
    });
    client.send(packets.collect::<Vec<u8>>()).await?;
    for packet_id in 1..=BURST {
        client.expect_ack(4, packet_id).await?;
    }
    Ok(())
}
