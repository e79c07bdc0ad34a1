//! Sessions that outlive their connections.

use std::time::Instant;

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::{Broker, Login, Packet, Publish, Version, Wire, id};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;
use tokio::task::JoinSet;

async fn publish(publisher: &mut Wire, topic: &str, payloads: &[&str], qos: u8) -> Result<()> {
    for payload in payloads {
        publisher.publish(&Publish::new(topic, payload).qos(qos)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn offline_messages_are_delivered_in_order_on_reconnect() -> Result<()> {
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for version in Version::ALL {
        let login = Login::new(version, &format!("{version:?}")).persistent();
        let mut session = login.connect(broker.address()?).await?;
        session.subscribe("a/#", 2).await?;
        session.subscribe("left", 2).await?;
        session.unsubscribe("left").await?;
        session.disconnect().await?;
        publish(&mut publisher, "left", &["not this"], 1).await?;
        for number in 0..100 {
            let message = Publish::new(&format!("a/{}", number % 7), number.to_string());
            publisher.publish(&message.qos(1 + number % 2)).await?;
        }
        let mut session = login.connect(broker.address()?).await?;
        // MQTT 3.1 has no Session Present flag.
        ensure!(session.session_present || version == Version::V3_1, "{version:?}");
        for number in 0..100_u8 {
            let got = session.receive_and_ack().await?;
            ensure!(
                (got.payload_text(), got.qos) == (&number.to_string(), 1 + number % 2),
                "{got:?}"
            );
            ensure!(!got.dup, "it was never sent before: {got:?}");
        }
        publish(&mut publisher, "a/live", &["live"], 1).await?;
        assert_eq!(session.receive_and_ack().await?.payload_text(), "live");
    }
    Ok(())
}

/// The backlog is larger than one log read. The client also reconnects to a different worker thread, because each new connection
/// goes to the worker with the fewest connections.
#[tokio::test]
async fn a_large_offline_backlog_is_delivered_completely() -> Result<()> {
    let broker = Broker::start()?;
    let device = Login::v5("device").persistent();
    let mut wire = device.connect(broker.address()?).await?;
    wire.subscribe("a", 1).await?;
    wire.disconnect().await?;
    broker.until_away("device").await?;
    let mut publisher = Login::v5("publisher").connect(broker.address()?).await?;
    let expected: Vec<String> = (0..600).map(|number| number.to_string()).collect();
    let payloads: Vec<&str> = expected.iter().map(String::as_str).collect();
    publish(&mut publisher, "a", &payloads, 1).await?;
    let _others = (
        Login::v5("one").connect(broker.address()?).await?,
        Login::v5("two").connect(broker.address()?).await?,
    );
    let mut wire = device.connect(broker.address()?).await?;
    let mut got = wire.receive_until("599").await?;
    got.push("599".to_owned());
    ensure!(got == expected, "{} came", got.len());
    Ok(())
}

#[tokio::test]
async fn unacknowledged_messages_are_redelivered_first() -> Result<()> {
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for version in [Version::V3_1_1, Version::V5] {
        let login = Login::new(version, &format!("{version:?}")).persistent();
        let mut session = login.connect(broker.address()?).await?;
        session.subscribe("a", 2).await?;
        publish(&mut publisher, "a", &["1", "2"], 1).await?;
        publish(&mut publisher, "a", &["3"], 2).await?;
        publish(&mut publisher, "a", &["4"], 1).await?;
        let mut sent = Vec::new();
        for _ in 0..4 {
            sent.push(session.message().await?);
        }
        session.acknowledge(&sent[1]).await?;
        session.round_trip().await?;
        drop(session);
        broker.until_away(&format!("{version:?}")).await?;
        publish(&mut publisher, "a", &["5"], 1).await?;
        let mut session = login.connect(broker.address()?).await?;
        for before in [&sent[0], &sent[2], &sent[3]] {
            let wanted = Publish {
                dup: true,
                ..before.clone()
            };
            assert_eq!(session.receive_and_ack().await?, wanted, "{version:?}");
        }
        let new = session.receive_and_ack().await?;
        ensure!(new.payload_text() == "5" && !new.dup, "{new:?}");
    }
    Ok(())
}

/// The client sent PUBREC but disconnected before PUBCOMP, so the broker resends PUBREL.
#[tokio::test]
async fn pubrel_is_resent_on_reconnect() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("a", 2).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish(&mut publisher, "a", &["once"], 2).await?;
    let got = session.message().await?;
    session.ack(5, got.packet_id).await?;
    session.expect_ack(6, got.packet_id).await?;
    drop(session);
    let mut session = login.connect(broker.address()?).await?;
    session.expect_ack(6, got.packet_id).await?;
    session.ack(7, got.packet_id).await?;
    publish(&mut publisher, "a", &["end"], 2).await?;
    assert_eq!(session.receive_until("end").await?, [""; 0]);
    Ok(())
}

/// Inbound QoS 2: the session remembers the packet IDs that the client has not released.
#[tokio::test]
async fn a_qos_2_publish_resent_on_reconnect_is_delivered_once() -> Result<()> {
    let broker = Broker::start()?;
    let mut subscriber = Login::v5("s").connect(broker.address()?).await?;
    subscriber.subscribe("a", 2).await?;
    let login = Login::v5("p").persistent();
    let mut message = Publish {
        packet_id: 9,
        ..Publish::new("a", "once").qos(2)
    };
    for _ in 0..3 {
        let mut publisher = login.connect(broker.address()?).await?;
        publisher.send(message.encode(Version::V5)).await?;
        publisher.expect_ack(5, 9).await?;
        message.dup = true;
    }
    let mut publisher = login.connect(broker.address()?).await?;
    publisher.ack(6, 9).await?;
    publisher.expect_ack(7, 9).await?;
    publish(&mut publisher, "a", &["end"], 2).await?;
    assert_eq!(subscriber.receive_until("end").await?, ["once"]);
    Ok(())
}

/// The session records the packet ID, but storing the message then fails.
#[tokio::test]
async fn a_refused_qos_2_publish_is_stored_when_resent() -> Result<()> {
    let broker = Broker::start()?;
    let mut subscriber = Login::v5("s").connect(broker.address()?).await?;
    subscriber.subscribe("a", 2).await?;
    publish(&mut subscriber, "b", &["full"], 1).await?;
    let mut nats = Api::open(&broker.server).await?;
    let mut limit = async |max_msgs: i64| {
        let info = nats.call("STREAM.INFO.$MQTT_msgs", &json!({})).await?;
        let mut config = info["config"].clone();
        (config["max_msgs"], config["discard"]) = (max_msgs.into(), "new".into());
        nats.call_ok("STREAM.UPDATE.$MQTT_msgs", &config).await
    };
    limit(1).await?;
    let login = Login::new(Version::V3_1_1, "p").persistent();
    let mut publisher = login.connect(broker.address()?).await?;
    let mut message = Publish {
        packet_id: 9,
        ..Publish::new("a", "once").qos(2)
    };
    publisher.send(message.encode(Version::V3_1_1)).await?;
    publisher.await_close().await?;
    limit(-1).await?;
    let mut publisher = login.connect(broker.address()?).await?;
    ensure!(publisher.session_present, "no session");
    message.dup = true;
    publisher.send(message.encode(Version::V3_1_1)).await?;
    publisher.expect_ack(5, 9).await?;
    publisher.ack(6, 9).await?;
    publisher.expect_ack(7, 9).await?;
    publish(&mut publisher, "a", &["end"], 2).await?;
    assert_eq!(subscriber.receive_until("end").await?, ["once"]);
    Ok(())
}

#[tokio::test]
async fn clean_start_discards_the_session() -> Result<()> {
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for version in Version::ALL {
        let login = Login::new(version, "s").persistent();
        let mut session = login.connect(broker.address()?).await?;
        session.subscribe("a", 1).await?;
        session.disconnect().await?;
        publish(&mut publisher, "a", &["forgotten"], 1).await?;
        let clean = login.clone().clean().connect(broker.address()?).await?;
        ensure!(!clean.session_present, "{version:?}");
        clean.disconnect().await?;
        let mut session = login.connect(broker.address()?).await?;
        // Before MQTT 5, a clean session also ends with its connection.
        ensure!(session.session_present == (version == Version::V5), "{version:?}");
        session.subscribe("b", 1).await?;
        publish(&mut publisher, "a", &["not subscribed"], 1).await?;
        publish(&mut publisher, "b", &["end"], 1).await?;
        assert_eq!(session.receive_until("end").await?, [""; 0]);
        session.disconnect().await?;
        Login::new(version, "s").connect(broker.address()?).await?;
    }
    Ok(())
}

#[tokio::test]
async fn disconnect_can_change_the_session_expiry_interval() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let leave = async |seconds: u32| {
        let session = login.connect(broker.address()?).await?;
        let was_present = session.session_present;
        let expiry = [&[0, 5, id::SESSION_EXPIRY], &seconds.to_be_bytes()[..]].concat();
        session.disconnect_with(&expiry).await?;
        anyhow::Ok(was_present)
    };
    assert_eq!(
        [leave(100).await?, leave(0).await?, leave(0).await?],
        [false, true, false]
    );
    Ok(())
}

/// The reconnect races with the previous connection's write or deletion of the session record. A clean session also has a record
/// if it has a will.
#[tokio::test]
async fn an_immediate_reconnect_is_accepted() -> Result<()> {
    let broker = Broker::start()?;
    let address = broker.address()?;
    let disconnect = [0xE0, 7, 0, 5, id::SESSION_EXPIRY, 0, 0, 0, 0];
    let with_will = Login::v5("w").will(Publish::new("will", "gone"));
    for login in [with_will, Login::v5("k").persistent()] {
        let mut old = login.connect(address).await?;
        for round in 0..500 {
            let mut new = Wire::open(address, Version::V5).await?;
            old.send(disconnect).await?;
            new.send(login.encode()).await?;
            let response = new.packet().await?;
            ensure!(
                matches!(response, Packet::Connack { code: 0, .. }),
                "round {round}: {response:?}"
            );
            new.subscribe(["a", "$share/g/a"][round % 2], 1).await?;
            old = new;
        }
        old.publish(&Publish::new("a", "still there").qos(1)).await?;
        assert_eq!(old.receive_and_ack().await?.payload_text(), "still there");
    }
    Ok(())
}

/// Each CONNECT takes over the session from the previous one, even if that one has not received its CONNACK yet.
#[tokio::test]
async fn losing_a_takeover_race_returns_a_valid_connack_code() -> Result<()> {
    let broker = Broker::start()?;
    let connect = Login::v5("s").persistent().encode();
    let mut wires = Vec::new();
    for _ in 0..32 {
        wires.push(Wire::open(broker.address()?, Version::V5).await?);
    }
    for wire in &mut wires {
        wire.send(&connect).await?;
    }
    for wire in &mut wires {
        let response = wire.packet().await?;
        let is_known = matches!(response, Packet::Connack { code: 0 | 0x89, .. });
        ensure!(is_known, "{response:?}");
    }
    Ok(())
}

/// The test observes the expiry through the delayed will, which is published when the session ends.
#[tokio::test]
async fn a_session_expires_after_its_interval() -> Result<()> {
    let broker = Broker::start()?;
    let mut watcher = Login::v5("watcher").connect(broker.address()?).await?;
    watcher.subscribe("will", 1).await?;
    let will = Publish::new("will", "over").with(id::WILL_DELAY, 3600_u32);
    let mut session = Login::v5("s")
        .persistent_for(1)
        .will(will)
        .connect(broker.address()?)
        .await?;
    session.subscribe("a", 1).await?;
    drop(session);
    assert_eq!(watcher.receive_and_ack().await?.payload_text(), "over");
    let session = Login::v5("s").persistent().connect(broker.address()?).await?;
    ensure!(!session.session_present, "it is still there");
    Ok(())
}

#[tokio::test]
async fn max_session_messages_keeps_the_newest() -> Result<()> {
    expect_last_three_kept("mqtt: { max_session_messages: 3 }").await
}

#[tokio::test]
async fn max_session_bytes_keeps_the_newest() -> Result<()> {
    expect_last_three_kept("mqtt: { max_session_bytes: 4000B }").await
}

async fn expect_last_three_kept(config: &str) -> Result<()> {
    let broker = Broker::start_with(config)?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    let full = Login::v5("full").persistent();
    let other = Login::v5("other").persistent();
    for (login, filter) in [(&full, "a/#"), (&other, "b")] {
        let mut session = login.connect(broker.address()?).await?;
        session.subscribe(filter, 1).await?;
        session.disconnect().await?;
    }
    publish(&mut publisher, "b", &["0"], 1).await?;
    for number in 0..20 {
        let topic = format!("a/{:01000}", number % 3);
        publish(&mut publisher, &topic, &[&number.to_string()], 1).await?;
    }
    // The other session's messages are unaffected.
    for (login, wanted) in [(full, vec!["17", "18", "19"]), (other, vec!["0"])] {
        let mut session = login.connect(broker.address()?).await?;
        for payload in wanted {
            assert_eq!(session.receive_and_ack().await?.payload_text(), payload);
        }
        assert_eq!(session.round_trip().await?.len(), 0);
    }
    Ok(())
}

/// Message cleanup scans all session records while one of them is constantly being rewritten.
#[tokio::test]
async fn cleanup_keeps_the_messages_of_a_frequently_updated_session() -> Result<()> {
    const NO_RETAINED: u8 = 0x20;
    // The broker keeps stored messages for four times `return_grace` before cleanup, so a short one speeds up the test.
    let broker = Broker::start_with("mqtt: { return_grace: 3s }")?;
    let login = Login::v5("busy").persistent();
    let mut busy = login.connect(broker.address()?).await?;
    busy.subscribe("a", 1).await?;
    let mut other = Login::v5("p").connect(broker.address()?).await?;
    other.subscribe("b", 1).await?;
    publish(&mut other, "a", &["needed"], 1).await?;
    publish(&mut other, "b", &["not needed"], 1).await?;
    busy.message().await?;
    other.receive_and_ack().await?;
    // Create enough sessions that scanning them takes longer than an fsync.
    let address = broker.address()?;
    let mut others = JoinSet::new();
    for first in 0..100 {
        others.spawn(async move {
            for second in 0..150 {
                let login = Login::v5(&format!("other-{first}-{second}")).persistent();
                login.connect(address).await?.disconnect().await?;
            }
            anyhow::Ok(())
        });
    }
    others.join_all().await.into_iter().collect::<Result<()>>()?;
    let mut api = Api::open(&broker.server).await?;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while api.state("$MQTT_msgs").await?["messages"] == 2 {
        ensure!(Instant::now() < deadline, "nothing is removed");
        // Each call rewrites the session record and waits only for that write.
        for _ in 0..100 {
            busy.subscribe("c", 1 | NO_RETAINED).await?;
            busy.unsubscribe("c").await?;
        }
    }
    assert_eq!(api.state("$MQTT_msgs").await?["messages"], 1);
    drop(busy);
    let mut busy = login.connect(broker.address()?).await?;
    assert_eq!(busy.receive_and_ack().await?.payload_text(), "needed");
    Ok(())
}
