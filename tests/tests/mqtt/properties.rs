//! MQTT 5 message properties.

use anyhow::{Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::{Broker, Login, Publish, id};
use mainstem_tests::watch::POLL_INTERVAL;

#[tokio::test]
async fn all_publish_properties_are_delivered() -> Result<()> {
    let broker = Broker::start()?;
    let message = Publish::new("a", "ä")
        .qos(1)
        .retained()
        .with(id::PAYLOAD_FORMAT, 1_u32)
        .with(id::CONTENT_TYPE, "text/plain; charset=utf-8")
        .with(id::RESPONSE_TOPIC, "answers/a b.c")
        .with(id::CORRELATION_DATA, &[0, 13, 10, 255][..])
        .with(id::USER_PROPERTY, ("b", "1"))
        .with(id::USER_PROPERTY, ("a", "2: ä"))
        .with(id::USER_PROPERTY, ("b", ""))
        .with(id::USER_PROPERTY, ("", "1"));
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 1).await?;
    session.disconnect().await?;
    let mut live = Login::v5("live").connect(broker.address()?).await?;
    live.subscribe("a", 1).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publisher.publish(&message).await?;
    let mut session = login.connect(broker.address()?).await?;
    let mut late = Login::v5("late").connect(broker.address()?).await?;
    late.subscribe("a", 1).await?;
    for (path, client) in [
        ("live", &mut live),
        ("stored", &mut session),
        ("retained", &mut late),
    ] {
        let mut got = client.receive_and_ack().await?;
        // Order matters only among properties with the same ID.
        let mut wanted = message.properties.0.clone();
        for properties in [&mut got.properties.0, &mut wanted] {
            properties.sort_by_key(|(id, _)| *id);
        }
        assert_eq!(got.properties.0, wanted, "{path}");
    }
    Ok(())
}

/// The retained message on `clock` serves as a timer: it expires after `short`, and the test polls until it is gone.
#[tokio::test]
async fn an_expired_message_is_not_delivered_on_reconnect() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 1).await?;
    session.disconnect().await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for (topic, payload, seconds) in [("a", "short", 1_u32), ("a", "long", 100), ("clock", "x", 2)] {
        let message = Publish::new(topic, payload).qos(1).retained();
        publisher
            .publish(&message.with(id::MESSAGE_EXPIRY, seconds))
            .await?;
    }
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        publisher.subscribe("clock", 0).await?;
        publisher.publish(&Publish::new("clock", "end")).await?;
        if publisher.receive_until("end").await?.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut session = login.connect(broker.address()?).await?;
    let got = session.receive_and_ack().await?;
    let left = got.properties.number(id::MESSAGE_EXPIRY);
    ensure!(
        got.payload_text() == "long" && left.is_some_and(|left| (1..100).contains(&left)),
        "{got:?}"
    );
    Ok(())
}

#[tokio::test]
async fn request_response_uses_response_topic_and_correlation_data() -> Result<()> {
    let broker = Broker::start()?;
    let mut service = Login::v5("service").connect(broker.address()?).await?;
    let mut client = Login::v5("client").connect(broker.address()?).await?;
    service.subscribe("ask", 1).await?;
    client.subscribe("answers/client", 1).await?;
    let request = Publish::new("ask", "?")
        .qos(1)
        .with(id::RESPONSE_TOPIC, "answers/client")
        .with(id::CORRELATION_DATA, "17");
    client.publish(&request).await?;
    let received = service.receive_and_ack().await?;
    let property = |id| received.properties.bytes(id).unwrap_or_default();
    let response_topic = std::str::from_utf8(property(id::RESPONSE_TOPIC))?;
    let response =
        Publish::new(response_topic, "!").with(id::CORRELATION_DATA, property(id::CORRELATION_DATA));
    service.publish(&response).await?;
    let got = client.receive_and_ack().await?;
    assert_eq!(got.payload_text(), "!");
    assert_eq!(got.properties.bytes(id::CORRELATION_DATA), Some(&b"17"[..]));
    Ok(())
}
