//! Tests of subject transforms and republishing, across all protocols and under permissions.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Client, Message, Nats, Protocol, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, user};
use crate::cross::jetstream::{config, is_permissions_violation};

#[test]
fn every_protocol_is_transformed_and_republished_to_every_protocol() -> Result<()> {
    let brokers = Brokers::start(1, &config(None))?;
    let endpoint = brokers.endpoint(0, ADMIN);
    let stream = json!({
        "subjects": ["in.x"],
        "subject_transform": {"src": "in.*", "dest": "stored.$1"},
        "republish": {"src": "stored.*", "dest": "out.$1"},
    });
    Nats::connect(&endpoint)?.create_stream("s", stream)?;
    for protocol in Protocol::ALL {
        endpoint
            .connect(protocol)?
            .create_durable(protocol.name(), "out.>")?;
    }
    for protocol in Protocol::SUBJECT_BASED {
        endpoint
            .connect(protocol)?
            .store("in.x", &Message::new(protocol.name()))?;
    }
    endpoint
        .connect(Protocol::Kafka)?
        .send("s", &Message::new("kafka"))?;
    for protocol in Protocol::ALL {
        let mut reader = endpoint.resume(protocol, protocol.name(), "out.>")?;
        for writer in Protocol::ALL {
            assert_eq!(reader.receive()?.body, writer.name(), "read by {protocol}");
        }
    }
    Ok(())
}

#[test]
fn queues_topics_and_sessions_ignore_the_id_of_a_republished_message() -> Result<()> {
    let brokers = Brokers::start(1, &config(None))?;
    let endpoint = brokers.endpoint(0, ADMIN);
    let protocols = || {
        Protocol::ALL
            .into_iter()
            .filter(|protocol| !matches!(protocol, Protocol::Nats))
    };
    for protocol in protocols() {
        endpoint
            .connect(protocol)?
            .create_durable(protocol.name(), "out.>")?;
    }
    let mut nats = Nats::connect(&endpoint)?;
    for name in ["east", "west"] {
        nats.create_stream(
            name,
            json!({"subjects": [name], "republish": {"src": name, "dest": "out.x"}}),
        )?;
        nats.store(name, &Message::new("x").with_header("Nats-Msg-Id", "7"))?;
    }
    for protocol in protocols() {
        let mut reader = endpoint.resume(protocol, protocol.name(), "out.>")?;
        for _ in 0..2 {
            assert_eq!(reader.receive()?.body, "x", "read by {protocol}");
        }
    }
    Ok(())
}

#[test]
fn the_permissions_of_the_owner_hold_after_a_reload() -> Result<()> {
    let denied = json!({"publish": {"deny": ["out.*.closed"]}, "subscribe": {"deny": ["*.secret"]}});
    let brokers = Brokers::start(1, &config(None))?;
    let connect = |user: &str| Nats::connect(&brokers.endpoint(0, user));
    let stream =
        json!({"subject_transform": {"src": "s.secret", "dest": "renamed"}, "republish": {"dest": "out.>"}});
    connect("app")?.create_stream("s", stream)?;
    connect("app")?.create_stream("r", json!({"republish": {"dest": "out.>"}}))?;
    let mut admin = connect(ADMIN)?;
    let mut reader = connect(ADMIN)?;
    reader.subscribe("out.>")?;
    admin.store("s.secret", &Message::new("before"))?;
    assert_eq!(reader.receive()?.subject, "out.renamed");

    brokers.reload(&config(Some(denied)))?;
    brokers.server(0).await_log("subject transform is suspended")?;
    let refusal = admin.store("s.secret", &Message::new("after")).unwrap_err();
    ensure!(
        format!("{refusal:#}").contains("transform is suspended"),
        "{refusal:#}"
    );
    assert_eq!(admin.call("STREAM.INFO.s", &json!({}))?["state"]["messages"], 1);
    for subject in ["r.secret", "r.closed", "r.open"] {
        admin.store(subject, &Message::new("after"))?;
    }
    assert_eq!(reader.receive()?.subject, "out.r.open");
    for setting in ["republish", "subject_transform"] {
        for (src, dest) in [("s.secret", "mine"), ("s.open", "out.s.closed")] {
            let update = json!({"name": "s", "subjects": ["s.>"], setting: {"src": src, "dest": dest}});
            ensure!(
                is_permissions_violation(connect("app")?.call("STREAM.UPDATE.s", &update)),
                "{update}"
            );
        }
        let create = json!({"name": "t", setting: {"src": "t", "dest": "out.s.closed"}});
        ensure!(
            is_permissions_violation(connect("app")?.call("STREAM.CREATE.t", &create)),
            "{create}"
        );
    }

    brokers.reload(&config(None))?;
    retry(WAIT_TIMEOUT, || {
        admin.store("s.secret", &Message::new("restored"))?;
        ensure!(reader.receive()?.subject == "out.renamed", "still suspended");
        Ok(())
    })
}

#[test]
fn republishing_transforms_and_schedules_outlive_their_owner() -> Result<()> {
    let brokers = Brokers::start(1, &config(None))?;
    let connect = |name: &str| Nats::connect(&brokers.endpoint(0, name));
    let stream = json!({
        "name": "s",
        "subjects": ["s.>"],
        "allow_msg_schedules": true,
        "subject_transform": {"src": "s.old", "dest": "s.new"},
        "republish": {"src": "s.new", "dest": "out"},
    });
    connect("app")?.call("STREAM.CREATE.s", &stream)?;
    let schedule = Message::new("x")
        .with_header("Nats-Schedule", "@every 1s")
        .with_header("Nats-Schedule-Target", "s.old");
    connect("app")?.store("s.schedule", &schedule)?;

    brokers.reload(&json!({"auth": {"users": [user(ADMIN)]}}))?;
    let mut reader = connect(ADMIN)?;
    reader.subscribe("out")?;
    // The first message may have fired before the reload.
    for _ in 0..2 {
        assert_eq!(reader.receive()?.body, "x");
    }
    Ok(())
}
