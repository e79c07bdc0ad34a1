//! Packet bursts that stock clients send at startup or after an outage.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Packet, Publish, Version, frame, text};

/// Encodes one PUBLISH on `topic` per packet ID, with the ID as its payload.
pub fn encode_publish_burst(topic: &str, qos: u8, dup: bool, ids: impl Iterator<Item = u16>) -> Vec<u8> {
    ids.flat_map(|packet_id| {
        Publish {
            packet_id,
            dup,
            ..Publish::new(topic, packet_id.to_string()).qos(qos)
        }
        .encode(Version::V5)
    })
    .collect()
}

#[tokio::test]
async fn a_backlog_may_exceed_receive_maximum() -> Result<()> {
    let broker = Broker::start()?;
    for (login, qos, dup) in [
        (Login::v5("a"), 1, false),
        (Login::v5("b"), 2, true),
        (Login::v5("c").persistent(), 2, false),
    ] {
        let mut client = login.connect(broker.address()?).await?;
        client.send(encode_publish_burst("a", qos, dup, 1..=500)).await?;
        for id in 1..=500 {
            ensure!(client.expect_ack(3 + qos, id).await? < 0x80);
        }
    }
    Ok(())
}

#[tokio::test]
async fn subscribes_do_not_each_rewrite_the_session() -> Result<()> {
    let broker = Broker::start()?;
    let mut temporary = Login::v5("t")
        .will(Publish::new("will", ""))
        .connect(broker.address()?)
        .await?;
    let mut persistent = Login::new(Version::V3_1_1, "p")
        .persistent()
        .connect(broker.address()?)
        .await?;
    let subscribe = |id: u16| {
        frame(
            0x82,
            &[&id.to_be_bytes()[..], &text(format!("a/{id}")), &[1]].concat(),
        )
    };
    persistent
        .send((1..=200).flat_map(subscribe).collect::<Vec<_>>())
        .await?;
    for id in 1..=200 {
        ensure!(
            matches!(persistent.packet().await?, Packet::SubscriptionAck { packet_id, .. } if packet_id == id)
        );
    }
    for id in 1..=200 {
        temporary.subscribe(&format!("a/{id}"), 1).await?;
        persistent.subscribe(&format!("a/{id}"), 1).await?;
    }
    let state = Api::open(&broker.server).await?.state("$MQTT_sess").await?;
    ensure!(
        state["last_seq"].as_u64().is_some_and(|writes| writes < 100),
        "{state}"
    );
    Ok(())
}

#[tokio::test]
async fn a_1_mib_payload_is_accepted_and_an_oversized_packet_is_logged() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::new(Version::V3_1_1, "c")
        .connect(broker.address()?)
        .await?;
    client.subscribe("a", 1).await?;
    client
        .publish(&Publish::new("a", vec![0; 1 << 20]).qos(1).retained())
        .await?;
    assert_eq!(client.receive_and_ack().await?.payload.len(), 1 << 20);
    client.send(&frame(0x30, &vec![0; 3 << 20])[..5]).await?;
    broker
        .server
        .await_log("packet exceeds mqtt.max_packet (2097152 bytes)")?;
    Ok(())
}

#[tokio::test]
async fn connack_precedes_live_and_shared_messages() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("live", 0).await?;
    session.subscribe("$share/g/job", 1).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publisher.publish(&Publish::new("job", "").qos(1)).await?;
    let traffic = async {
        loop {
            publisher.publish(&Publish::new("live", "")).await?;
            publisher.round_trip().await?;
        }
    };
    // `connect` fails if the first packet is not a CONNACK.
    let reconnects = async {
        for _ in 0..20 {
            login.connect(broker.address()?).await?;
        }
        Ok(())
    };
    tokio::select! {
        failed = traffic => failed,
        done = reconnects => done,
    }
}
