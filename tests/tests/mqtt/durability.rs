//! MQTT and JetStream: acknowledged NATS publishes to a stream reach MQTT sessions at QoS 1, and a PUBACK means that any
//! capturing stream has stored the message.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version};
use serde_json::json;

#[tokio::test]
async fn a_stored_nats_publish_reaches_offline_sessions() -> Result<()> {
    let mut broker = Broker::start()?;
    let mut nats = Api::open(&broker.server).await?;
    nats.stream("CMD", json!({"subjects": ["cmd.>"]})).await?;
    let login = Login::v5("device").persistent();
    let mut device = login.connect(broker.address()?).await?;
    device.subscribe("cmd/device/#", 1).await?;
    let stored = nats.put("cmd.device.led", &[("Trace", "t1")], "on").await?;
    ensure!(stored["seq"] == 1, "{stored}");
    let got = device.receive_and_ack().await?;
    assert_eq!(
        (got.topic.as_str(), got.payload_text(), got.qos),
        ("cmd/device/led", "on", 1)
    );
    device.disconnect().await?;
    // Wait until the session is stored: a crash before its PUBACK is persisted would redeliver the message.
    broker.until_away("device").await?;
    for state in ["off", "on"] {
        nats.put("cmd.device.led", &[], state).await?;
    }
    // A publish without a reply subject is QoS 0, and reaches only connected clients.
    nats.send("cmd.device.led", "lost").await?;
    nats.round_trip().await?;
    broker.kill_and_restart()?;
    let mut device = login.connect(broker.address()?).await?;
    for state in ["off", "on"] {
        assert_eq!(device.receive_and_ack().await?.payload_text(), state);
    }
    let mut nats = Api::open(&broker.server).await?;
    nats.send("cmd.device.led", "live").await?;
    let got = device.receive_and_ack().await?;
    assert_eq!((got.payload_text(), got.qos), ("live", 0));
    Ok(())
}

#[tokio::test]
async fn an_acknowledged_message_is_in_the_stream_that_captures_it() -> Result<()> {
    let broker = Broker::start()?;
    let mut nats = Api::open(&broker.server).await?;
    nats.stream(
        "DATA",
        json!({"subjects": ["data.>"], "max_msgs": 4, "discard": "new"}),
    )
    .await?;
    for version in [Version::V5, Version::V3_1_1] {
        let mut mqtt = Login::new(version, "c").connect(broker.address()?).await?;
        for qos in [1, 2] {
            let before = nats.state("DATA").await?["messages"].as_u64();
            mqtt.publish(&Publish::new("data/a", "x").qos(qos)).await?;
            let after = nats.state("DATA").await?["messages"].as_u64();
            assert_eq!(after, before.map(|before| before + 1), "{version:?} {qos}");
        }
    }
    let mut v5_client = Login::v5("c").connect(broker.address()?).await?;
    let mut refused = Publish::new("data/a", "x").qos(1);
    refused.packet_id = 9;
    v5_client.send(refused.encode(Version::V5)).await?;
    assert_eq!(v5_client.expect_ack(4, 9).await?, 0x97);
    let mut v3_client = Login::new(Version::V3_1_1, "c")
        .connect(broker.address()?)
        .await?;
    v3_client.send(refused.encode(Version::V3_1_1)).await?;
    assert_eq!(v3_client.await_close().await?, None);
    Ok(())
}

#[tokio::test]
async fn a_refused_packet_id_is_free_after_a_crash() -> Result<()> {
    const PUBREC: u8 = 5;
    let mut broker = Broker::start()?;
    let mut nats = Api::open(&broker.server).await?;
    nats.stream(
        "FULL",
        json!({"subjects": ["full"], "max_msgs": 1, "discard": "new"}),
    )
    .await?;
    nats.put("full", &[], "x").await?;
    let reader = Login::v5("reader").persistent();
    let writer = Login::v5("writer").persistent();
    reader
        .connect(broker.address()?)
        .await?
        .subscribe("free", 1)
        .await?;
    for (topic, code) in [("full", 0x97), ("free", 0)] {
        let mut wire = writer.connect(broker.address()?).await?;
        let message = Publish {
            packet_id: 1,
            ..Publish::new(topic, topic).qos(2)
        };
        wire.send(message.encode(Version::V5)).await?;
        assert_eq!(wire.expect_ack(PUBREC, 1).await?, code);
        broker.kill_and_restart()?;
    }
    assert_eq!(
        reader
            .connect(broker.address()?)
            .await?
            .receive_and_ack()
            .await?
            .payload_text(),
        "free"
    );
    Ok(())
}
