//! Permissions on MQTT-specific paths: sessions, shared subscriptions, wills and operator requests.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire, id};
use mainstem_tests::server::Signal;
use mainstem_tests::wire;

const DENY_SECRET_PERMISSIONS: &str = "subscribe: {deny: [a.secret]}";

/// Returns a configuration with an unrestricted user `admin` and a user `guest` with `permissions`.
fn config(permissions: &str) -> String {
    format!(
        "auth:\n  users:\n    - {{name: admin, password: p}}\n    - {{name: guest, password: p, permissions: {{{permissions}}}}}\n"
    )
}

fn write_config(broker: &Broker, yaml: &str) -> Result<()> {
    Ok(std::fs::write(broker.server.dir().join("mainstem.yaml"), yaml)?)
}

/// Reloads the configuration. Works only once per broker process, because a second call would match the first one's log line.
pub(crate) fn reload(broker: &Broker, yaml: &str) -> Result<()> {
    write_config(broker, yaml)?;
    broker.server.signal(Signal::HUP)?;
    broker.server.await_log("Reloaded server configuration").map(drop)
}

fn guest_login(client_id: &str) -> Login {
    Login::v5(client_id).user("guest", "p")
}

async fn connect_admin(broker: &Broker) -> Result<Wire> {
    Login::v5("").user("admin", "p").connect(broker.address()?).await
}

/// Publishes each topic with itself as the payload.
async fn publish(client: &mut Wire, qos: u8, topics: &[&str]) -> Result<()> {
    for topic in topics {
        let code = client.publish(&Publish::new(topic, topic).qos(qos)).await?;
        ensure!(code < 0x80, "{topic}: {code:#x}");
    }
    Ok(())
}

#[tokio::test]
async fn a_resumed_session_skips_denied_messages_permanently() -> Result<()> {
    for qos in [1, 2] {
        let mut broker = Broker::start_with(&config(""))?;
        let login = guest_login("c").persistent().with(id::RECEIVE_MAXIMUM, 1);
        let mut client = login.connect(broker.address()?).await?;
        client.subscribe("a/#", qos).await?;
        publish(
            &mut connect_admin(&broker).await?,
            qos,
            &["a/secret", "a/secret", "a/open"],
        )
        .await?;
        let in_flight = client.message().await?;
        drop(client);
        broker.until_away("c").await?;
        reload(&broker, &config(DENY_SECRET_PERMISSIONS))?;
        let mut client = login.connect(broker.address()?).await?;
        if qos == 2 {
            client.expect_ack(6, in_flight.packet_id).await?;
            client.ack(7, in_flight.packet_id).await?;
        }
        assert_eq!(client.receive_and_ack().await?.payload_text(), "a/open");
        client.disconnect().await?;
        broker.until_away("c").await?;
        write_config(&broker, &config(""))?;
        broker.kill_and_restart()?;
        publish(&mut connect_admin(&broker).await?, qos, &["a/end"]).await?;
        assert_eq!(
            login
                .connect(broker.address()?)
                .await?
                .receive_and_ack()
                .await?
                .payload_text(),
            "a/end"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_reload_applies_to_queued_and_retained_messages() -> Result<()> {
    let broker = Broker::start_with(&config(""))?;
    let mut admin = connect_admin(&broker).await?;
    for topic in ["a/first", "a/secret"] {
        admin
            .publish(&Publish::new(topic, topic).qos(1).retained())
            .await?;
    }
    let mut client = guest_login("c")
        .with(id::RECEIVE_MAXIMUM, 1)
        .connect(broker.address()?)
        .await?;
    client.subscribe("a/#", 1).await?;
    client.subscribe("b", 1).await?;
    let first = client.message().await?;
    publish(&mut admin, 1, &["b", "a", "a/open"]).await?;
    reload(&broker, &config("subscribe: {allow: [a.>], deny: [a.secret]}"))?;
    publish(&mut admin, 0, &["b", "a", "a/secret"]).await?;
    publish(&mut admin, 1, &["a/end"]).await?;
    client.acknowledge(&first).await?;
    assert_eq!(client.receive_until("a/end").await?, ["a/open"]);
    Ok(())
}

#[tokio::test]
async fn revoked_members_leave_all_messages_to_the_others() -> Result<()> {
    const SHARE: &str = "$share/g/a/+";
    let broker = Broker::start_with(&config(""))?;
    let mut member = connect_admin(&broker).await?;
    let mut online = guest_login("online").connect(broker.address()?).await?;
    let mut offline = guest_login("offline")
        .persistent()
        .connect(broker.address()?)
        .await?;
    for client in [&mut online, &mut offline, &mut member] {
        assert_eq!(client.subscribe(SHARE, 1).await?, 1);
    }
    online.subscribe("a/+", 1).await?;
    offline.disconnect().await?;
    reload(&broker, &config(DENY_SECRET_PERMISSIONS))?;
    let mut resumed = guest_login("offline")
        .persistent()
        .connect(broker.address()?)
        .await?;
    assert_eq!(resumed.subscribe(SHARE, 1).await?, 0x80);
    for topic in ["a/secret", "a/secret", "a/secret", "a/open"] {
        publish(&mut member, 1, &[topic]).await?;
        assert_eq!(member.receive_and_ack().await?.payload_text(), topic);
    }
    // The client's non-shared subscription to the same filter keeps delivering permitted topics.
    assert_eq!(online.receive_and_ack().await?.payload_text(), "a/open");
    assert_eq!(resumed.round_trip().await?, []);
    Ok(())
}

#[tokio::test]
async fn shares_follow_queue_group_rules() -> Result<()> {
    let broker = Broker::start_with(&config("subscribe: {allow: [a.> g, a.> h], deny: [a.secret h]}"))?;
    let mut client = guest_login("c").connect(broker.address()?).await?;
    for (filter, code) in [("$share/g/a/#", 1), ("$share/h/a/#", 0x80), ("a/#", 0x80)] {
        assert_eq!(client.subscribe(filter, 1).await?, code, "{filter}");
    }
    let mut admin = connect_admin(&broker).await?;
    publish(&mut admin, 1, &["a", "a/open"]).await?;
    assert_eq!(client.receive_and_ack().await?.payload_text(), "a/open");
    // The rule `a.>` does not cover the topic `a`, so that message waits for a group member that may receive it.
    admin.subscribe("$share/g/a/#", 1).await?;
    assert_eq!(admin.receive_and_ack().await?.payload_text(), "a");
    Ok(())
}

#[tokio::test]
async fn a_shared_wildcard_skips_dollar_topics() -> Result<()> {
    let broker = Broker::start_with(&config("subscribe: {deny: [$secret.>]}"))?;
    let mut client = guest_login("c")
        .with(id::RECEIVE_MAXIMUM, 1)
        .connect(broker.address()?)
        .await?;
    assert_eq!(client.subscribe("$share/g/#", 1).await?, 1);
    publish(
        &mut connect_admin(&broker).await?,
        1,
        &["$secret/a", "$other/a", "open"],
    )
    .await?;
    assert_eq!(client.receive_and_ack().await?.payload_text(), "open");
    Ok(())
}

#[tokio::test]
async fn stored_wills_need_their_owners_current_rights() -> Result<()> {
    let mut broker = Broker::start_with(&(config("") + "    - {name: gone, password: p}\n"))?;
    let watcher = Login::v5("watcher").persistent().user("admin", "p");
    watcher
        .connect(broker.address()?)
        .await?
        .subscribe("will/#", 1)
        .await?;
    let mut clients = Vec::new();
    for (user, name, delay_s) in [
        ("gone", "removed", 0),
        ("guest", "denied", 1),
        ("guest", "last.one", 2),
    ] {
        let will = Publish::new(&format!("will/{name}"), name)
            .qos(1)
            .with(id::WILL_DELAY, delay_s);
        clients.push(
            Login::v5(name)
                .persistent()
                .user(user, "p")
                .will(will)
                .connect(broker.address()?)
                .await?,
        );
    }
    let users = config("publish: {allow: [will.%c], deny: [will.denied]}");
    write_config(&broker, &(users + "mqtt: {return_grace: 3s}"))?;
    broker.kill_and_restart()?;
    assert_eq!(
        watcher
            .connect(broker.address()?)
            .await?
            .receive_and_ack()
            .await?
            .payload_text(),
        "last.one"
    );
    Ok(())
}

#[tokio::test]
async fn internal_topics_are_refused_without_permissions_too() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    let mut wills = vec![
        Publish::new("$JS/API/INFO", ""),
        Publish::new("$SYS/broker/version", ""),
    ];
    for topic in ["$MQTT/sess/c", "$AMQP/queue/x", "$EXCHANGES/x"] {
        assert_eq!(client.subscribe(topic, 1).await?, 0x80, "{topic}");
        for message in [
            Publish::new(topic, "m"),
            Publish::new("a", "m").with(id::RESPONSE_TOPIC, topic),
        ] {
            assert_eq!(
                client.publish(&message.clone().qos(1).retained()).await?,
                0x87,
                "{message:?}"
            );
            wills.push(message);
        }
    }
    for will in wills {
        assert_eq!(
            Login::v5("w")
                .will(will)
                .expect_refusal(broker.address()?)
                .await?,
            0x87
        );
    }
    client.subscribe("a", 1).await?;
    assert_eq!(client.round_trip().await?, []);
    Ok(())
}

#[tokio::test]
async fn a_subject_without_a_topic_is_not_delivered() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client.subscribe("#", 0).await?;
    let mut nats = wire::Wire::login(broker.server.nats_address()?, "").await?;
    nats.send(b"PUB a\xff 0\r\n\r\nPUB %00 0\r\n\r\n").await?;
    nats.publish("a\0", vec![b'x'; 200_000]).await?;
    nats.publish("end", "").await?;
    assert_eq!(client.receive_and_ack().await?.topic, "end");
    Ok(())
}

#[tokio::test]
async fn operator_requests_respect_deny_rules() -> Result<()> {
    let broker = Broker::start_with(&config(
        "subscribe: {deny: [a.secret]}, publish: {deny: [b.fixed]}",
    ))?;
    let mut client = guest_login("c").connect(broker.address()?).await?;
    let mut admin = connect_admin(&broker).await?;
    admin.subscribe("$JS/API/MQTT/#", 1).await?;
    for (verb, body, is_permitted) in [
        ("CLIENT/TRACE", r#"{"client_id":"x"}"#, false),
        ("CLIENT/KICK", r#"{"client_id":"x"}"#, false),
        ("RETAINED/LIST", "", false),
        ("RETAINED/LIST", r#"{"filter":"b/#"}"#, true),
        ("RETAINED/DELETE", r#"{"filter":"b/#"}"#, false),
        ("RETAINED/DELETE", r#"{"filter":"a/#"}"#, true),
    ] {
        let request = Publish::new(&format!("$JS/API/MQTT/{verb}"), body).qos(1);
        assert_eq!(
            client.publish(&request).await? != 0x87,
            is_permitted,
            "{verb} {body}"
        );
        if is_permitted {
            // The administrator receives this request next, which shows that the refused ones before it were not stored.
            assert_eq!(admin.receive_and_ack().await?.payload_text(), body);
        }
    }
    Ok(())
}
