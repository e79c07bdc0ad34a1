//! Topic selection and remapping by bridges, and the properties that forwarded messages keep.

use anyhow::Result;
use mainstem_tests::mqtt::{Broker, Login, Publish, id};

use crate::bridges::peer::{Mosquitto, bridge_yaml, start_connected, subscriber};

const PREFIXED_TOPICS: &str = "{filter: \"a/#\", direction: out, qos: 2, remote_prefix: site/}, \
                        {filter: \"b/+\", direction: in, qos: 2, local_prefix: hub/}";

#[tokio::test]
async fn each_direction_uses_its_own_filters_and_prefixes() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    for version in ["5", "3.1.1"] {
        let keys = format!("version: {version}, client_id: \"{version}\",");
        let broker = start_connected(&bridge_yaml(mosquitto.address(), &keys, PREFIXED_TOPICS)).await?;
        let mut there = subscriber(mosquitto.address(), "#").await?;
        let mut here = subscriber(broker.address()?, "#").await?;
        let mut from_here = Login::v5("p").connect(broker.address()?).await?;
        let mut from_there = Login::v5("p").connect(mosquitto.address()).await?;
        for qos in 0..=2 {
            from_here.publish(&Publish::new("a/x", "out").qos(qos)).await?;
            let got = there.receive_and_ack().await?;
            assert_eq!(
                (&*got.topic, got.payload_text(), got.qos),
                ("site/a/x", "out", qos),
                "{version}"
            );
            assert_eq!(here.receive_and_ack().await?.topic, "a/x");
            from_there.publish(&Publish::new("b/x", "in").qos(qos)).await?;
            let got = here.receive_and_ack().await?;
            assert_eq!(
                (&*got.topic, got.payload_text(), got.qos),
                ("hub/b/x", "in", qos),
                "{version}"
            );
            assert_eq!(there.receive_and_ack().await?.topic, "b/x");
        }
        // `a/#` is outbound only, so this message must not come in.
        from_there.publish(&Publish::new("a/x", "stays").qos(1)).await?;
        from_there.publish(&Publish::new("b/end", "end").qos(1)).await?;
        assert_eq!(here.receive_and_ack().await?.payload_text(), "end");
    }
    Ok(())
}

#[tokio::test]
async fn properties_and_retain_are_kept() -> Result<()> {
    let other = Broker::start()?;
    let topics = "{filter: \"kept/#\"}, {filter: \"live/#\", retain: false}";
    let broker = start_connected(&bridge_yaml(other.address()?, "", topics)).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    let message = |topic| {
        Publish::new(topic, "m")
            .qos(1)
            .retained()
            .with(id::CONTENT_TYPE, "text/plain")
            .with(id::CORRELATION_DATA, &b"\0\x01"[..])
            .with(id::USER_PROPERTY, ("color", "blue"))
    };
    let mut live = subscriber(other.address()?, "#").await?;
    for topic in ["live/a", "kept/a"] {
        publisher.publish(&message(topic)).await?;
        assert_eq!(live.receive_and_ack().await?.topic, topic);
    }
    let mut late = Login::v5("late").connect(other.address()?).await?;
    late.subscribe("#", 1).await?;
    let got = late.receive_and_ack().await?;
    assert_eq!((&*got.topic, got.retain), ("kept/a", true));
    let sent = message("kept/a");
    for id in [id::CONTENT_TYPE, id::CORRELATION_DATA] {
        assert_eq!(got.properties.bytes(id), sent.properties.bytes(id));
    }
    let users = got.properties.all(id::USER_PROPERTY);
    assert_eq!(users[0], sent.properties.all(id::USER_PROPERTY)[0]);
    assert_eq!(late.round_trip().await?.len(), 0);
    Ok(())
}

#[tokio::test]
async fn existing_retained_messages_are_synchronized_once() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let mut there = Login::v5("p").connect(mosquitto.address()).await?;
    for (topic, payload) in [("t/both", "peer"), ("t/there", "peer")] {
        there
            .publish(&Publish::new(topic, payload).qos(1).retained())
            .await?;
    }
    let mut broker = Broker::start()?;
    let mut here = Login::v5("p").connect(broker.address()?).await?;
    for (topic, payload) in [("t/both", "own"), ("t/here", "own")] {
        here.publish(&Publish::new(topic, payload).qos(1).retained())
            .await?;
    }
    // Add the bridge to the configuration and restart.
    let file = broker.server.dir().join("mainstem.yaml");
    std::fs::write(file, bridge_yaml(mosquitto.address(), "", "{filter: \"t/#\"}"))?;
    broker.kill_and_restart()?;
    let mut watcher = subscriber(mosquitto.address(), "t/here").await?;
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "own");
    for address in [mosquitto.address(), broker.address()?] {
        let mut late = Login::v5("late").connect(address).await?;
        for (topic, payload) in [("t/both", "peer"), ("t/here", "own"), ("t/there", "peer")] {
            late.subscribe(topic, 1).await?;
            assert_eq!(late.receive_and_ack().await?.payload_text(), payload, "{topic}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn forbidden_messages_of_a_peer_are_skipped() -> Result<()> {
    let peer = Broker::start()?;
    let users =
        "auth: {accounts: [{name: A, max_payload: 1KiB}], users: [{name: u, password: p, account: A}]}\n";
    let topics = "{filter: \"#\", direction: in, remote_prefix: site/}";
    let broker = start_connected(&(bridge_yaml(peer.address()?, "account: A,", topics) + users)).await?;
    let mut here = Login::v5("s").user("u", "p").connect(broker.address()?).await?;
    here.subscribe("#", 1).await?;
    here.subscribe("$KV/#", 1).await?;
    let mut there = Login::v5("p").connect(peer.address()?).await?;
    for message in [
        Publish::new("site/$KV/bucket/key", "m"),
        Publish::new("site/", "no topic"),
        Publish::new("site/large", [0; 2_000]),
        Publish::new("site/request", "m").with(id::RESPONSE_TOPIC, "$KV/bucket/key"),
    ] {
        there.publish(&message.qos(1)).await?;
    }
    let got = here.receive_and_ack().await?;
    assert_eq!(
        (&*got.topic, got.properties.bytes(id::RESPONSE_TOPIC)),
        ("request", None)
    );
    Ok(())
}
