//! Publishing at each QoS.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Version};

#[tokio::test]
async fn a_message_is_delivered_unchanged_at_the_lower_qos() -> Result<()> {
    let broker = Broker::start()?;
    let payload: Vec<u8> = (0..=255).collect();
    for version in Version::ALL {
        let mut publisher = Login::new(version, "p").connect(broker.address()?).await?;
        let mut subscriber = Login::new(version, "s").connect(broker.address()?).await?;
        for (subscribed, published) in (0..3).flat_map(|one| (0..3).map(move |other| (one, other))) {
            assert_eq!(subscriber.subscribe("a", subscribed).await?, subscribed);
            let message = Publish::new("a", &payload).qos(published);
            publisher.publish(&message).await?;
            let got = subscriber.receive_and_ack().await?;
            let wanted = Publish {
                qos: subscribed.min(published),
                packet_id: got.packet_id,
                ..message
            };
            assert_eq!(got, wanted, "{version:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn pipelined_publishes_are_acknowledged_and_delivered_in_order() -> Result<()> {
    const COUNT: u16 = 500;
    let broker = Broker::start()?;
    let address = broker.address()?;
    for qos in 0..3 {
        let mut publisher = Login::new(Version::V3_1_1, "p").connect(address).await?;
        let mut subscriber = Login::v5("s").connect(address).await?;
        subscriber.subscribe("a", qos).await?;
        let publish = async {
            for number in 1..=COUNT {
                let message = Publish {
                    packet_id: number,
                    ..Publish::new("a", number.to_string()).qos(qos)
                };
                publisher.send(message.encode(Version::V3_1_1)).await?;
            }
            for number in (1..=COUNT).filter(|_| qos > 0) {
                publisher.expect_ack(3 + qos, number).await?;
            }
            for number in (1..=COUNT).filter(|_| qos == 2) {
                publisher.ack(6, number).await?;
                publisher.expect_ack(7, number).await?;
            }
            anyhow::Ok(())
        };
        let read = async {
            for number in 1..=COUNT {
                let got = subscriber.receive_and_ack().await?;
                ensure!(
                    got.payload_text() == number.to_string(),
                    "{} for {number}",
                    got.payload_text()
                );
            }
            Ok(())
        };
        tokio::try_join!(publish, read)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_resent_qos_2_publish_is_delivered_once() -> Result<()> {
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    let mut subscriber = Login::v5("s").connect(broker.address()?).await?;
    subscriber.subscribe("a", 2).await?;
    let message = |payload, dup| {
        let message = Publish {
            packet_id: 7,
            dup,
            ..Publish::new("a", payload).qos(2)
        };
        message.encode(Version::V5)
    };
    for payload in ["first", "second"] {
        for dup in [false, true] {
            publisher.send(message(payload, dup)).await?;
            publisher.expect_ack(5, 7).await?;
        }
        publisher.ack(6, 7).await?;
        assert_eq!(publisher.expect_ack(7, 7).await?, 0);
    }
    publisher.publish(&Publish::new("a", "end").qos(2)).await?;
    assert_eq!(subscriber.receive_until("end").await?, ["first", "second"]);
    Ok(())
}

#[tokio::test]
async fn a_large_message_is_delivered_intact() -> Result<()> {
    let broker = Broker::start()?;
    let payload: Vec<u8> = (0..200_000_u32).flat_map(u32::to_le_bytes).collect();
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("a", 1).await?;
    client.publish(&Publish::new("a", &payload).qos(1)).await?;
    ensure!(
        client.receive_and_ack().await?.payload == payload,
        "it changed on its way"
    );
    Ok(())
}
