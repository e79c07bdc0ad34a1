//! MQTT and NATS clients see each other's messages.

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::{Broker, Login, Publish, id};
use mainstem_tests::wire::{Message, Wire};
use tokio::net::TcpStream;

async fn nats_subscriber(broker: &Broker, subject: &str) -> Result<Wire<TcpStream>> {
    let mut nats = Wire::login(broker.server.nats_address()?, "").await?;
    nats.send(format!("SUB {subject} 1\r\n")).await?;
    nats.round_trip().await?;
    Ok(nats)
}

#[tokio::test]
async fn topic_slashes_map_to_subject_dots() -> Result<()> {
    let broker = Broker::start()?;
    let mut nats = nats_subscriber(&broker, "home.*.heat").await?;
    let mut mqtt = Login::v5("c").connect(broker.address()?).await?;
    mqtt.subscribe("home/#", 1).await?;
    for qos in 0..3 {
        let message = Publish::new("home/kitchen/heat", [0, 13, 10, 255]).qos(qos);
        mqtt.publish(&message.with(id::USER_PROPERTY, ("Trace-Id", "t1")))
            .await?;
        let got = nats.message().await?;
        assert_eq!(
            (got.subject.as_str(), &got.payload[..]),
            ("home.kitchen.heat", &[0, 13, 10, 255][..])
        );
        let headers = String::from_utf8(got.headers)?;
        ensure!(headers.contains("Trace-Id: t1\r\n"), "{headers:?}");
        ensure!(got.reply.is_empty(), "{:?}", got.reply);
        assert_eq!(mqtt.receive_and_ack().await?.topic, "home/kitchen/heat");
    }
    nats.send("HPUB home.door.heat 26 29\r\nNATS/1.0\r\nTrace-Id: t2\r\n\r\nold\r\n")
        .await?;
    let got = mqtt.receive_and_ack().await?;
    assert_eq!(
        (got.topic.as_str(), got.payload_text(), got.qos),
        ("home/door/heat", "old", 0)
    );
    assert_eq!(
        got.properties.all(id::USER_PROPERTY),
        [&("Trace-Id", "t2").into()]
    );
    Ok(())
}

#[tokio::test]
async fn crlf_in_a_user_property_cannot_inject_a_header() -> Result<()> {
    let broker = Broker::start()?;
    let mut nats = nats_subscriber(&broker, "a").await?;
    let mut mqtt = Login::v5("c").connect(broker.address()?).await?;
    mqtt.subscribe("a", 1).await?;
    let properties = [
        ("x", "1\r\nForged: 1"),
        ("x: 1\r\nForged", "1"),
        ("x", "\r\n\r\n"),
    ];
    for (name, value) in properties {
        let message = Publish::new("a", "body").qos(1);
        mqtt.publish(&message.with(id::USER_PROPERTY, (name, value)))
            .await?;
        assert_eq!(
            mqtt.receive_and_ack().await?.properties.all(id::USER_PROPERTY),
            [&(name, value).into()]
        );
        let got = nats.message().await?;
        let headers = String::from_utf8(got.headers)?;
        ensure!(!headers.contains("\nForged"), "{headers:?}");
        assert_eq!(got.payload, b"body");
    }
    Ok(())
}

/// Returns the next message published by a client, skipping the broker's own `$` subjects.
async fn next_client_message(nats: &mut Wire<TcpStream>) -> Result<Message> {
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        let message = nats.message().await?;
        if !message.subject.starts_with('$') {
            return Ok(message);
        }
    }
}

/// Every topic maps to a subject that NATS clients can receive, and publishing to that subject maps back to the same topic.
#[tokio::test]
async fn unusual_topics_round_trip_through_nats() -> Result<()> {
    let broker = Broker::start()?;
    let mut nats = nats_subscriber(&broker, ">").await?;
    let mut mqtt = Login::v5("c").connect(broker.address()?).await?;
    for topic in [
        "a b", "a.b", "*", "a/>", "/", "a//b", "/a", "a/", ".", "a\r\nb", "\t", "ä", "a%20b", "\\", "~",
    ] {
        mqtt.publish(&Publish::new(topic, topic)).await?;
        let got = next_client_message(&mut nats).await?;
        assert_eq!(got.payload, topic.as_bytes());
        mqtt.subscribe(topic, 0).await?;
        nats.publish(&got.subject, "back").await?;
        let back = mqtt.receive_and_ack().await?;
        assert_eq!(
            (back.topic.as_str(), back.payload_text()),
            (topic, "back"),
            "{}",
            got.subject
        );
        mqtt.unsubscribe(topic).await?;
        assert_eq!(next_client_message(&mut nats).await?.payload, b"back");
    }
    Ok(())
}

#[tokio::test]
async fn a_nats_service_answers_an_mqtt_client() -> Result<()> {
    let broker = Broker::start()?;
    let mut service = nats_subscriber(&broker, "ask.time").await?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("answers/c", 1).await?;
    let request = Publish::new("ask/time", "?").qos(1);
    client
        .publish(&request.with(id::RESPONSE_TOPIC, "answers/c"))
        .await?;
    let received = service.message().await?;
    assert_eq!(received.reply, "answers.c");
    service.publish(&received.reply, "noon").await?;
    assert_eq!(client.receive_and_ack().await?.payload_text(), "noon");
    Ok(())
}

#[tokio::test]
async fn an_mqtt_service_answers_a_nats_client() -> Result<()> {
    let broker = Broker::start()?;
    let mut service = Login::v5("service").connect(broker.address()?).await?;
    service.subscribe("ask/time", 1).await?;
    let mut client = nats_subscriber(&broker, "_INBOX.x.*").await?;
    client.send("PUB ask.time _INBOX.x.1 1\r\n?\r\n").await?;
    let received = service.receive_and_ack().await?;
    let to = received
        .properties
        .bytes(id::RESPONSE_TOPIC)
        .context("a response topic")?;
    let to = std::str::from_utf8(to)?;
    service.publish(&Publish::new(to, "noon").qos(1)).await?;
    let response = client.message().await?;
    assert_eq!(
        (response.subject.as_str(), &response.payload[..]),
        ("_INBOX.x.1", &b"noon"[..])
    );
    Ok(())
}

/// Some NATS clients disconnect on a line longer than `max_control_line`.
#[tokio::test]
async fn a_nats_client_gets_no_subject_that_is_too_long_for_it() -> Result<()> {
    let broker = Broker::start()?;
    let mut nats = nats_subscriber(&broker, "long.*").await?;
    let mut mqtt = Login::v5("c").connect(broker.address()?).await?;
    mqtt.subscribe("long/+", 1).await?;
    for length in [5_000, 500] {
        let topic = format!("long/{}", "x".repeat(length));
        mqtt.publish(&Publish::new(&topic, length.to_string()).qos(1))
            .await?;
        assert_eq!(mqtt.receive_and_ack().await?.topic, topic);
    }
    assert_eq!(nats.message().await?.payload, b"500");
    Ok(())
}
