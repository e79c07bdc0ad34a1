//! Publishing, replaying dead letters and resetting offsets.

use anyhow::{Result, ensure};
use mainstem_tests::http::Client;
use mainstem_tests::protocols::{Client as _, Message, Nats, Property, Protocol, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use serde_json::{Value, json};

use super::{User, join_field, start, text};

const REPLAY_PATH: &str = "dead-letters/replay";
const DEAD_QUEUE_QUERY: &str = "kind=queue&name=dead&limit=1000";

#[test]
fn publishing_needs_a_role_and_a_permission() -> Result<()> {
    let (server, admin) = start()?;
    let limited = User::new(&server, "limited")?;
    let viewer = User::new(&server, "viewer")?;
    admin.create_stream("a", json!({}))?;
    admin.create_topic("secret", 1, json!({}))?;
    admin.declare_dead_lettering_queue("secret")?;
    for (user, kind, name, fields, status) in [
        (&viewer, "subject", "a.open", json!({}), 403),
        (&limited, "subject", "a.secret", json!({}), 403),
        (&limited, "mqtt", "a/secret", json!({"qos": 0}), 403),
        (&limited, "topic", "secret", json!({}), 403),
        (&limited, "queue", "secret", json!({}), 403),
        (&limited, "exchange", "amq.topic", json!({"key": "a.secret"}), 403),
        (&admin, "subject", "$JS.API.STREAM.DELETE.a", json!({}), 403),
        (&admin, "mqtt", "$JS/API/STREAM/DELETE/a", json!({}), 403),
        (
            &admin,
            "exchange",
            "amq.topic",
            json!({"key": "$JS.API.STREAM.DELETE.a"}),
            403,
        ),
        (
            &admin,
            "queue",
            "amq.rabbitmq.reply-to.subject.$JS.API.STREAM.DELETE.a",
            json!({}),
            403,
        ),
        (
            &admin,
            "subject",
            "a.open",
            json!({"reply_to": "$JS.API.STREAM.DELETE.a"}),
            403,
        ),
        (&admin, "subject", "a.*", json!({}), 400),
        (&admin, "mqtt", "a/+", json!({}), 400),
        (&admin, "subject", "a.open", json!({"retain": true}), 400),
        (&admin, "subject", "a.open", json!({"encoding": "base64"}), 400),
        (&admin, "topic", "secret", json!({"partition": 1}), 404),
        (&admin, "queue", "missing", json!({}), 404),
        (&admin, "exchange", "amq.direct", json!({}), 404),
    ] {
        assert_eq!(
            user.publish(kind, name, "!", fields)?.status,
            status,
            "{kind} {name}"
        );
    }
    assert_eq!(admin.browse("kind=stream&name=a")?, "");
    Ok(())
}

#[test]
fn a_confirmed_message_reaches_its_stream_without_a_pub_ack() -> Result<()> {
    let (server, admin) = start()?;
    admin.create_stream("a", json!({}))?;
    admin.create_stream("silent", json!({"no_ack": true}))?;
    let gateway = Client::for_api(&server, "http")?.login("admin", "admin");
    admin
        .publish("subject", "a.x", "1", json!({"reply_to": "r"}))?
        .ok()?;
    gateway.send("POST", "/v1/nats/a.x?reply_to=r", b"2")?.ok()?;
    gateway.send("POST", "/v1/nats/silent.x", b"3")?.ok()?;
    assert_eq!(
        [
            admin.browse("kind=stream&name=a")?,
            admin.browse("kind=stream&name=silent")?
        ],
        ["1 2", "3"]
    );
    Ok(())
}

#[test]
fn dead_letters_return_only_to_their_own_queues() -> Result<()> {
    let (server, admin) = start()?;
    let mut amqp = admin.declare_dead_lettering_queue("jobs")?;
    admin.declare_dead_lettering_queue("secret")?;
    admin.declare_dead_lettering_queue("gone")?;
    admin.send("queue", "dead", "0")?;
    for (queue, dead) in [
        ("jobs", "0 1"),
        ("secret", "0 1 2"),
        ("gone", "0 1 2 3"),
        ("jobs", "0 1 2 3 4"),
    ] {
        amqp.bind_queue(queue, "amq.direct", queue)?;
        admin
            .publish(
                "exchange",
                "amq.direct",
                &dead[dead.len() - 1..],
                json!({"key": queue, "expiry_ms": 1}),
            )?
            .ok()?;
        admin.await_messages(DEAD_QUEUE_QUERY, dead)?;
    }
    admin.http.send("DELETE", "/api/v1/queue?name=gone", b"")?.ok()?;
    amqp.bind_queue("secret", "amq.direct", "jobs")?;
    assert_eq!(
        join_field(
            &admin.get(&format!("messages?{DEAD_QUEUE_QUERY}"))?,
            "/dead_letter/queue"
        ),
        "null jobs secret gone jobs"
    );
    assert_eq!(
        User::new(&server, "viewer")?
            .post(REPLAY_PATH, json!({"queue": "dead"}))?
            .status,
        403
    );

    let limited = User::new(&server, "limited")?;
    for (position, status) in [(1, 409), (3, 403), (4, 404), (5, 200), (5, 404)] {
        assert_eq!(
            limited
                .post(REPLAY_PATH, json!({"queue": "dead", "position": position}))?
                .status,
            status,
            "{position}"
        );
    }
    let report = limited.post(REPLAY_PATH, json!({"queue": "dead"}))?.ok()?;
    assert_eq!(
        json!([report["replayed"], report["skipped"], report["cursor"]]),
        json!([1, 3, null])
    );
    assert_eq!(
        (admin.browse(DEAD_QUEUE_QUERY)?, amqp.declare_queue("dead", &[])?),
        ("0 2 3".into(), 3)
    );
    admin.await_messages("kind=queue&name=secret", "")?;
    admin.await_messages("kind=queue&name=jobs", "4 1")?;
    let letter = &admin.get("messages?kind=queue&name=jobs")?["items"][0];
    assert_eq!(
        json!([
            letter["address"],
            letter["properties"]["exchange"],
            letter["dead_letter"]
        ]),
        json!(["jobs", "amq.direct", null])
    );
    assert!(
        letter["headers"].to_string().contains("x-replay-count"),
        "{letter}"
    );

    amqp.resume("dead", "")?;
    amqp.receive()?;
    assert_eq!(admin.post(REPLAY_PATH, json!({"queue": "dead"}))?.status, 409);
    Ok(())
}

#[test]
fn a_crash_during_a_replay_loses_and_duplicates_nothing() -> Result<()> {
    let (mut server, admin) = start()?;
    let mut amqp = admin.declare_dead_lettering_queue("jobs")?;
    let numbers: Vec<_> = (0..40).map(|number| format!("{number:02}")).collect();
    // Large dead letters split the replay into many batches.
    for number in &numbers {
        amqp.publish_to(
            "",
            "jobs",
            &Message::new(number.repeat(50_000)).with(Property::Expiry, "1"),
        )?;
    }
    let dead = "kind=queue&name=dead&max_bytes=2";
    let jobs = "kind=queue&name=jobs&max_bytes=2";
    admin.await_messages(dead, &numbers.join(" "))?;
    admin.await_messages(jobs, "")?;
    let _replay = admin.http.with_header("content-type", "application/json").open(
        "POST",
        &format!("/api/v1/{REPLAY_PATH}"),
        br#"{"queue": "dead"}"#,
    )?;
    admin.browse(&format!("{jobs}&limit=1&wait_ms=5000"))?;
    server.restart(Signal::KILL)?;

    let admin = User::new(&server, "admin")?;
    admin.replay_all_dead_letters()?;
    assert_eq!(
        [admin.browse(dead)?, admin.browse(jobs)?],
        [String::new(), numbers.join(" ")]
    );
    Ok(())
}

#[test]
fn offsets_of_a_group_without_members_can_be_reset() -> Result<()> {
    let (server, admin) = start()?;
    admin.create_topic("secret", 2, json!({"mainstem.to": "out"}))?;
    for payload in ["0", "1", "2"] {
        admin
            .publish("topic", "secret", payload, json!({"partition": 0}))?
            .ok()?;
    }
    let reset = |user: &User, group: &str, mut body: Value| {
        (body["group"], body["topic"]) = (group.into(), "secret".into());
        user.post("offsets/reset", body)
    };
    for (body, expected) in [
        (json!({"to": "latest"}), ["null null", "3 0"]),
        (json!({"to": "earliest", "dry_run": true}), ["3 0", "0 0"]),
        (
            json!({"to": "time", "time": "2001-01-01T00:00:00Z", "partition": 0}),
            ["3", "0"],
        ),
        (json!({"to": "position", "position": "2"}), ["0 0", "2 0"]),
    ] {
        let changes = reset(&admin, "g", body)?.ok()?;
        assert_eq!(
            [join_field(&changes, "/before"), join_field(&changes, "/after")],
            expected
        );
    }
    assert_eq!(reset(&admin, "g", json!({"to": "position"}))?.status, 400);
    assert_eq!(
        reset(&admin, "mainstem.to.secret", json!({"to": "latest"}))?.status,
        403
    );
    assert_eq!(
        reset(&User::new(&server, "limited")?, "g", json!({"to": "latest"}))?.status,
        403
    );

    let rest = Client::for_api(&server, "rest")?
        .login("admin", "admin")
        .with_header("content-type", "application/vnd.kafka.v2+json");
    rest.json("POST", "/consumers/g", &json!({"name": "one", "format": "json"}))?
        .ok()?;
    rest.json(
        "POST",
        "/consumers/g/instances/one/subscription",
        &json!({"topics": ["secret"]}),
    )?
    .ok()?;
    let records = retry(WAIT_TIMEOUT, || {
        let records = rest.get("/consumers/g/instances/one/records")?.ok()?;
        ensure!(records != json!([]), "no records");
        Ok(records)
    })?;
    assert_eq!(records[0]["offset"], 2);
    assert_eq!(reset(&admin, "g", json!({"to": "latest"}))?.status, 409);
    Ok(())
}

#[test]
fn a_consumer_position_can_be_reset() -> Result<()> {
    let (server, admin) = start()?;
    admin.create_stream("a", json!({}))?;
    for payload in ["1", "2", "3"] {
        admin.send("subject", "a.x", payload)?;
    }
    Nats::connect(&admin.endpoint)?.create_consumer(
        "a",
        "c",
        json!({"deliver_policy": "by_start_sequence", "opt_start_seq": 2}),
    )?;
    let reset = |user: &User, mut body: Value| {
        (body["stream"], body["consumer"]) = ("a".into(), "c".into());
        user.post("offsets/reset", body)
    };
    let time = text(&admin.get("messages?kind=stream&name=a")?["items"][2]["time"]);
    for (body, expected) in [
        (json!({"to": "latest"}), ["2", "4"]),
        (json!({"to": "earliest"}), ["4", "2"]),
        (json!({"to": "time", "time": time}), ["2", "3"]),
    ] {
        let changes = reset(&admin, body)?.ok()?;
        assert_eq!(
            [join_field(&changes, "/before"), join_field(&changes, "/after")],
            expected
        );
    }
    for name in ["limited", "viewer"] {
        assert_eq!(
            reset(&User::new(&server, name)?, json!({"to": "latest"}))?.status,
            403
        );
    }
    assert_eq!(
        admin.endpoint.resume(Protocol::Nats, "c", "a.>")?.receive()?.body,
        "3"
    );
    Ok(())
}
