//! Redelivery of messages to resumed sessions.

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Properties, Publish, Version, id};
use serde_json::json;

#[tokio::test]
async fn retained_messages_continue_after_a_reconnect_or_crash() -> Result<()> {
    let mut broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for name in ["d", "c", "b", "a"] {
        publisher
            .publish(&Publish::new(name, name).qos(2).retained())
            .await?;
    }
    for (qos, crashes) in [(1, false), (2, false), (1, true), (2, true)] {
        let login = Login::v5(&format!("{qos}{crashes}"))
            .persistent()
            .with(id::RECEIVE_MAXIMUM, 2_u32);
        let mut session = login.connect(broker.address()?).await?;
        session.subscribe("+", qos).await?;
        session.message().await?;
        if crashes {
            broker.kill_and_restart()?;
        }
        session = login.connect(broker.address()?).await?;
        for name in ["d", "c", "b", "a"] {
            let message = session.receive_and_ack().await?;
            assert_eq!((message.payload_text(), message.retain), (name, true));
        }
        session.publish(&Publish::new("end", "end").qos(1)).await?;
        assert_eq!(session.receive_and_ack().await?.payload_text(), "end");
    }
    Ok(())
}

#[tokio::test]
async fn resent_messages_keep_their_retain_flag_and_identifier() -> Result<()> {
    const RETAIN_AS_PUBLISHED: u8 = 8;
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session
        .publish(&Publish::new("a", "replaced").qos(1).retained())
        .await?;
    session
        .subscribe_with(
            "a",
            1 | RETAIN_AS_PUBLISHED,
            Properties::default().with(id::SUBSCRIPTION_ID, 7_u32),
        )
        .await?;
    session
        .publish(&Publish::new("a", "current").qos(1).retained())
        .await?;
    let first = [session.message().await?, session.message().await?];
    session = login.connect(broker.address()?).await?;
    for message in first {
        ensure!(message.retain);
        assert_eq!(session.receive_and_ack().await?, Publish { dup: true, ..message });
    }
    Ok(())
}

#[tokio::test]
async fn an_expired_message_is_not_resent_but_released() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 2).await?;
    let mut packet_id = 0;
    for qos in [1, 2] {
        session
            .publish(&Publish::new("a", "").qos(qos).with(id::MESSAGE_EXPIRY, 3_u32))
            .await?;
        packet_id = session.message().await?.packet_id;
    }
    // Use a will, delayed by the same 3 s, as a timer: once it arrives, the messages have expired.
    session.subscribe("later", 0).await?;
    Login::v5("timer")
        .persistent()
        .will(Publish::new("later", "").with(id::WILL_DELAY, 3_u32))
        .connect(broker.address()?)
        .await?;
    session.message().await?;
    session = login.connect(broker.address()?).await?;
    session.expect_ack(6, packet_id).await?;
    assert_eq!(session.round_trip().await?, []);
    Ok(())
}

#[tokio::test]
async fn shared_subscription_delivers_qos_2_once_despite_consumer_redelivery() -> Result<()> {
    let broker = Broker::start()?;
    let mut member = Login::v5("m").persistent().connect(broker.address()?).await?;
    member.subscribe("$share/g/a", 2).await?;
    member.publish(&Publish::new("a", "once").qos(2)).await?;
    assert_eq!(member.receive_and_ack().await?.payload_text(), "once");
    member.disconnect().await?;
    // Rewinding the consumer simulates a lost acknowledgement.
    let mut api = Api::open(&broker.server).await?;
    let mut config =
        api.call_ok("CONSUMER.LIST.$MQTT_msgs", &json!({})).await?["consumers"][0]["config"].take();
    let name = config["name"].as_str().unwrap_or_default().to_owned();
    config["deliver_policy"] = "all".into();
    api.call_ok(
        &format!("CONSUMER.DELETE.$MQTT_msgs.{name}"),
        &serde_json::Value::Null,
    )
    .await?;
    api.consumer("$MQTT_msgs", &name, config).await?;
    member = Login::v5("m").persistent().connect(broker.address()?).await?;
    member.publish(&Publish::new("a", "next").qos(2)).await?;
    assert_eq!(member.receive_and_ack().await?.payload_text(), "next");
    Ok(())
}

#[tokio::test]
async fn overlapping_mqtt_3_subscriptions_share_one_copy() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::new(Version::V3_1_1, "c")
        .connect(broker.address()?)
        .await?;
    let filters = [("a/b", 1), ("a/+", 0), ("a/b/#", 0), ("#", 0)];
    for (filter, qos) in filters {
        client.subscribe(filter, qos).await?;
    }
    for (filter, granted) in filters {
        for qos in [0, 1] {
            client.publish(&Publish::new("a/b", "").qos(qos)).await?;
            assert_eq!(client.receive_and_ack().await?.qos, qos.min(granted));
            assert_eq!(client.round_trip().await?, []);
        }
        client.unsubscribe(filter).await?;
    }
    Ok(())
}
