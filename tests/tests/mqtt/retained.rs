//! Retained messages.

use anyhow::{Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Publish, Version, Wire, id};
use mainstem_tests::watch::POLL_INTERVAL;

/// Subscription options of MQTT 5.
const RETAIN_AS_PUBLISHED: u8 = 1 << 3;
const RETAINED_IF_NEW: u8 = 1 << 4;
const NO_RETAINED: u8 = 2 << 4;

/// Subscribes to `topic`, publishes a live marker to it, and returns the payloads received before the marker.
async fn retained_on_subscribe(client: &mut Wire, topic: &str, options: u8) -> Result<Vec<String>> {
    client.subscribe(topic, options).await?;
    client.publish(&Publish::new(topic, "live").qos(1)).await?;
    client.receive_until("live").await
}

#[tokio::test]
async fn the_last_message_is_retained_until_an_empty_payload_deletes_it() -> Result<()> {
    let broker = Broker::start()?;
    for version in Version::ALL {
        let connect = async |name| Login::new(version, name).connect(broker.address()?).await;
        let mut publisher = connect("p").await?;
        let mut live = connect("live").await?;
        live.subscribe("a", 1).await?;
        for payload in ["1", "2"] {
            publisher
                .publish(&Publish::new("a", payload).qos(1).retained())
                .await?;
            let got = live.receive_and_ack().await?;
            ensure!(got.payload_text() == payload && !got.retain, "{got:?}");
        }
        let mut late = connect("late").await?;
        late.subscribe("a", 0).await?;
        let got = late.receive_and_ack().await?;
        ensure!(got.payload_text() == "2" && got.retain && got.qos == 0, "{got:?}");
        publisher
            .publish(&Publish::new("a", "").qos(1).retained())
            .await?;
        let got = live.receive_and_ack().await?;
        ensure!(got.payload.is_empty() && !got.retain, "{got:?}");
        assert_eq!(
            retained_on_subscribe(&mut connect("later").await?, "a", 1).await?,
            [""; 0]
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_deleted_retained_message_uses_no_storage() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for qos in 0..3 {
        for payload in ["x", ""] {
            client
                .publish(&Publish::new("a", payload).qos(qos).retained())
                .await?;
        }
        let mut nats = Api::open(&broker.server).await?;
        nats.until_state("$MQTT_rmsgs", |state| {
            state["last_seq"] == 2 * (qos + 1) && state["messages"] == 0
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_wildcard_receives_each_retained_topic_once() -> Result<()> {
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for number in (0..100).chain(50..150) {
        let topic = format!("room/{number}/heat");
        let message = Publish::new(&topic, &topic).qos(1).retained();
        publisher.publish(&message).await?;
    }
    publisher
        .publish(&Publish::new("other", "").qos(1).retained())
        .await?;
    let mut late = Login::v5("late").connect(broker.address()?).await?;
    late.subscribe("room/+/heat", 1).await?;
    let mut got = Vec::new();
    for _ in 0..150 {
        let message = late.receive_and_ack().await?;
        ensure!(
            message.payload_text() == message.topic && message.retain,
            "{message:?}"
        );
        got.push(message.topic);
    }
    got.sort();
    got.dedup();
    assert_eq!(got.len(), 150);
    publisher
        .publish(&Publish::new("room/x/heat", "end").qos(1))
        .await?;
    assert_eq!(late.receive_until("end").await?, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn retain_handling_controls_delivery_on_subscribe() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for topic in ["always", "new", "never"] {
        client
            .publish(&Publish::new(topic, "kept").qos(1).retained())
            .await?;
    }
    for (topic, options, first, again) in [
        ("always", 1, 1, 1),
        ("new", 1 | RETAINED_IF_NEW, 1, 0),
        ("never", 1 | NO_RETAINED, 0, 0),
    ] {
        for wanted in [first, again] {
            let got = retained_on_subscribe(&mut client, topic, options).await?;
            assert_eq!(got, vec!["kept"; wanted], "{topic}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn retain_as_published_preserves_the_flag() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("a", 1 | RETAIN_AS_PUBLISHED).await?;
    for retain in [true, false] {
        let message = Publish {
            retain,
            ..Publish::new("a", "x").qos(1)
        };
        client.publish(&message).await?;
        assert_eq!(client.receive_and_ack().await?.retain, retain);
    }
    Ok(())
}

#[tokio::test]
async fn an_expired_retained_message_is_not_delivered() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for (topic, seconds) in [("short", 1_u32), ("long", 100)] {
        let message = Publish::new(topic, "kept").qos(1).retained();
        client.publish(&message.with(id::MESSAGE_EXPIRY, seconds)).await?;
    }
    let deadline = Deadline::start();
    // Expiry produces no event, so poll for it.
    while !retained_on_subscribe(&mut client, "short", 1).await?.is_empty() {
        deadline.check()?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    client.subscribe("long", 1).await?;
    let left = client
        .receive_and_ack()
        .await?
        .properties
        .number(id::MESSAGE_EXPIRY);
    ensure!(left.is_some_and(|left| (1..100).contains(&left)), "{left:?}");
    Ok(())
}

#[tokio::test]
async fn retained_messages_exceeding_one_read_are_all_delivered() -> Result<()> {
    const COUNT: usize = 24;
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for number in 0..COUNT {
        let payload = format!("{number:02}{}", "x".repeat(900_000));
        let message = Publish::new(&format!("large/{number}"), payload)
            .retained()
            .qos(1);
        client.publish(&message).await?;
    }
    for qos in 0..2 {
        client.subscribe("large/#", qos).await?;
        let mut numbers = Vec::new();
        for _ in 0..COUNT {
            numbers.push(client.receive_and_ack().await?.payload_text()[..2].parse::<usize>()?);
        }
        numbers.sort_unstable();
        assert_eq!(numbers, (0..COUNT).collect::<Vec<_>>(), "QoS {qos}");
        assert_eq!(client.round_trip().await?.len(), 0, "QoS {qos}");
    }
    Ok(())
}
