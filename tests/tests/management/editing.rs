//! Changing streams, topics, consumers, policies and schemas through the admin API.

use anyhow::{Context, Result};
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Amqp, Client, Message, Nats, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use serde_json::{Value, json};

use crate::management::support::{Api, endpoint};

const USERS: &str = "
auth:
  users:
    - {name: admin, password: admin, admin_role: administrator}
    - {name: operator, password: operator, admin_role: operator}
    - {name: viewer, password: viewer, admin_role: viewer}
    - name: limited
      password: limited
      admin_role: administrator
      permissions:
        publish: {deny: [clicks, $JS.API.STREAM.UPDATE.>, $JS.API.CONSUMER.PAUSE.>]}
";

fn send(api: &Api, request: &str, body: Value) -> Result<Value> {
    let (method, path) = request.split_once(' ').context("no method")?;
    let response = api.0.json(method, &format!("/api/v1/{path}"), &body)?;
    response.ok().with_context(|| format!("{request} {body}"))
}

/// Asserts that a request fails with this status, and with an error that contains `cause`.
fn assert_fails(api: &Api, request: &str, body: Value, status: u16, cause: &str) -> Result<()> {
    let (method, path) = request.split_once(' ').context("no method")?;
    let response = api.0.json(method, &format!("/api/v1/{path}"), &body)?;
    let text = response.text();
    assert!(
        response.status == status && text.contains(cause),
        "{request} {body}: {} {text}",
        response.status
    );
    Ok(())
}

fn record(fields: Value) -> Value {
    let schema = json!({"type": "record", "name": "Click", "fields": fields});
    json!({"subject": "clicks-value", "schema": schema.to_string()})
}

#[test]
fn a_stream_or_topic_keeps_the_settings_that_are_not_sent() -> Result<()> {
    let server = kafka::start("kafka: {retention: 1h}")?;
    let api = Api::new(&server)?;
    let mut nats = Nats::connect(&endpoint(&server, "app")?)?;
    let config = json!({
        "subjects": ["s.>"], "max_bytes": 1_000_000, "deny_purge": true, "metadata": {"team": "a"},
        "republish": {"src": "s.>", "dest": "copy.>"},
    });
    nats.create_stream("S", config)?;
    (0..3).try_for_each(|_| nats.store("s.a", &Message::new("m")))?;
    let mut expected = nats.call("STREAM.INFO.S", &json!({}))?["config"].take();
    let big = (1_u64 << 53) + 1;
    let change = json!({"description": "d", "max_messages": 2, "max_bytes": null, "max_messages_per_subject": big.to_string()});
    send(&api, "PATCH stream?name=S", change)?;
    for (key, value) in [
        ("description", json!("d")),
        ("max_msgs", json!(2)),
        ("max_bytes", json!(-1)),
        ("max_msgs_per_subject", json!(big)),
    ] {
        expected[key] = value;
    }
    assert_eq!(nats.call("STREAM.INFO.S", &json!({}))?["config"], expected);
    api.await_matching(
        "stream?name=S",
        &json!({"max_bytes": null, "max_messages_per_subject": big.to_string(), "stats": {"messages": 2}}),
    )?;
    for (change, cause) in [
        (json!({"retention": "workqueue"}), "can not change retention"),
        (json!({"max_age_seconds": 0.5}), "duplicates window"),
    ] {
        assert_fails(&api, "PATCH stream?name=S", change, 400, cause)?;
    }
    assert_fails(
        &api,
        "PATCH stream?name=S",
        json!({"storage": "memory"}),
        422,
        "unknown field",
    )?;
    send(
        &api,
        "PATCH stream?name=S",
        json!({"max_age_seconds": 60.5, "duplicate_window_seconds": null}),
    )?;
    api.await_matching(
        "stream?name=S",
        &json!({"max_age_seconds": 60.5, "duplicate_window_seconds": 60.5}),
    )?;

    api.create(
        "topics",
        &json!({"name": "t", "partitions": 1, "settings": {"retention.ms": "5000", "segment.ms": "7"}}),
    )?;
    assert_fails(&api, "PATCH stream?name=t", json!({}), 409, "topic")?;
    send(
        &api,
        "PATCH topic?name=t",
        json!({"partitions": 3, "settings": {"retention.ms": null, "cleanup.policy": "compact"}}),
    )?;
    assert_fails(
        &api,
        "PATCH topic?name=t",
        json!({"partitions": 2, "settings": {"segment.ms": "8"}}),
        400,
        "only be increased",
    )?;
    assert_fails(
        &api,
        "PATCH topic?name=t",
        json!({"partitions": 4, "settings": {"segment.ms": "x"}}),
        400,
        "segment.ms",
    )?;
    let topic = api.get("topic?name=t")?;
    assert_eq!(topic["partitions"], 3);
    assert_eq!(
        topic["settings"],
        json!({"segment.ms": "7", "cleanup.policy": "compact"})
    );
    assert_eq!(topic["defaults"]["retention.ms"], "3600000");
    assert_eq!(topic["defaults"]["cleanup.policy"], "delete");
    Ok(())
}

#[test]
fn a_schema_is_checked_registered_and_deleted() -> Result<()> {
    let server = kafka::start("")?;
    let api = Api::new(&server)?;
    let first = record(json!([{"name": "id", "type": "long"}]));
    let breaking = record(json!([{"name": "id", "type": "long"}, {"name": "page", "type": "string"}]));
    assert_eq!(
        send(&api, "POST schemas/check", first.clone())?["compatible"],
        true
    );
    assert_eq!(api.get("schemas")?["total"], 0);
    assert_eq!(send(&api, "POST schemas", first.clone())?["version"], 1);
    assert_eq!(send(&api, "POST schemas/check", first)?["existing_version"], 1);
    let check = send(&api, "POST schemas/check", breaking.clone())?;
    assert!(
        check["compatible"] == false && check["reasons"].to_string().contains("page"),
        "{check}"
    );
    assert_fails(&api, "POST schemas", breaking.clone(), 409, "page")?;
    assert_fails(
        &api,
        "POST schemas/check",
        record(json!([{"name": "id", "type": "Missing"}])),
        400,
        "Missing",
    )?;

    for (level, shown) in [(json!("NONE"), "NONE"), (Value::Null, "BACKWARD")] {
        send(
            &api,
            "PUT schemas/compatibility",
            json!({"subject": "clicks-value", "compatibility": level}),
        )?;
        api.await_matching(
            "schemas/version?subject=clicks-value",
            &json!({"compatibility": shown, "inherits_compatibility": level.is_null()}),
        )?;
        assert_eq!(send(&api, "POST schemas", breaking.clone())?["version"], 2);
    }

    let schema = json!({"type": "array", "items": "Click"}).to_string();
    let references = json!([{"name": "Click", "subject": "clicks-value", "version": -1}]);
    send(
        &api,
        "POST schemas",
        json!({"subject": "visit", "schema": schema, "references": references}),
    )?;
    assert_fails(
        &api,
        "DELETE schemas/version?subject=clicks-value&version=2",
        Value::Null,
        409,
        "refers",
    )?;
    assert_fails(
        &api,
        "DELETE schemas/version?subject=clicks-value",
        Value::Null,
        400,
        "version",
    )?;
    api.call("DELETE", "schemas/version?subject=clicks-value&version=1")?;
    assert_eq!(
        api.get("schemas/version?subject=clicks-value")?["versions"],
        json!([2])
    );
    api.call("DELETE", "schemas/subject?subject=visit&permanent=true")?;
    assert_eq!(
        api.call("DELETE", "schemas/subject?subject=clicks-value")?["versions"],
        json!([2])
    );
    assert_eq!(
        api.call("DELETE", "schemas/subject?subject=clicks-value&permanent=true")?["versions"],
        json!([1, 2])
    );
    assert_eq!(api.get("schemas")?["total"], 0);
    Ok(())
}

#[test]
fn each_change_needs_a_role_and_a_permission_and_is_audited() -> Result<()> {
    let server = kafka::start(USERS)?;
    let api = Api::new(&server)?.login("admin");
    let mut nats = Nats::connect(&endpoint(&server, "admin")?)?;
    nats.create_stream("S", json!({"subjects": ["s"]}))?;
    nats.create_consumer("S", "c", json!({}))?;
    api.create("topics", &json!({"name": "clicks"}))?;
    let schema = record(json!([]));
    let level = json!({"subject": "clicks-value", "compatibility": "FULL"});
    for (action, request, body) in [
        ("stream.update", "PATCH stream?name=S", json!({"max_messages": 1})),
        (
            "topic.update",
            "PATCH topic?name=clicks",
            json!({"partitions": 9}),
        ),
        (
            "consumer.pause",
            "POST consumer/pause?stream=S&name=c",
            Value::Null,
        ),
        (
            "consumer.resume",
            "POST consumer/resume?stream=S&name=c",
            Value::Null,
        ),
        (
            "policy.set",
            "PUT policy?name=p",
            json!({"pattern": "", "definition": {}}),
        ),
        ("policy.delete", "DELETE policy?name=p", Value::Null),
        ("schema.register", "POST schemas", schema),
        ("schema.configure", "PUT schemas/compatibility", level),
        (
            "schema.delete",
            "DELETE schemas/version?subject=clicks-value&version=1",
            Value::Null,
        ),
        (
            "schema.erase",
            "DELETE schemas/subject?subject=clicks-value&permanent=true",
            Value::Null,
        ),
    ] {
        let (below, allowed) = if action.starts_with("consumer") {
            ("viewer", "operator")
        } else {
            ("operator", "admin")
        };
        assert_fails(&api.login(below), request, body.clone(), 403, "role")?;
        assert_fails(&api.login("limited"), request, body.clone(), 403, "")?;
        send(&api.login(allowed), request, body)?;
        let entries = [(allowed, "ok"), ("limited", "refused"), (below, "refused")]
            .map(|(user, outcome)| json!({"user": user, "action": action, "outcome": outcome}));
        api.await_matching(&format!("audit?q={action}"), &json!({"items": entries}))?;
    }
    Ok(())
}

#[test]
fn a_change_through_one_node_shows_on_another() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let [api, other] = [Api::new(&nodes[0])?, Api::new(&nodes[1])?];
    let endpoint = endpoint(&nodes[2], "app")?;
    retry(WAIT_TIMEOUT, || {
        api.create("streams", &json!({"name": "S", "subjects": ["s"], "replicas": 1}))
    })?;
    let mut nats = Nats::connect(&endpoint)?;
    retry(WAIT_TIMEOUT, || nats.create_consumer("S", "c", json!({})))?;

    assert_fails(
        &api,
        "POST consumer/pause?stream=S&name=c&until=2001-01-01T00:00:00Z",
        Value::Null,
        400,
        "future",
    )?;
    for (request, until) in [
        (
            "pause?until=2200-01-01T00:00:00Z&",
            json!("2200-01-01T00:00:00.000Z"),
        ),
        ("pause?", json!("2262-04-11T23:47:16.854Z")),
        ("resume?", Value::Null),
    ] {
        api.call("POST", &format!("consumer/{request}stream=S&name=c"))?;
        other.await_matching(
            "consumers",
            &json!({"items": [{"paused": !until.is_null(), "paused_until": until}]}),
        )?;
        assert_eq!(
            nats.call("CONSUMER.INFO.S.c", &json!({}))?["paused"] == true,
            !until.is_null()
        );
    }
    send(&other, "PATCH stream?name=S", json!({"replicas": 3}))?;
    api.await_matching(
        "stream?name=S",
        &json!({"replicas": 3, "subjects": ["s"], "stats": {"followers": [{}, {}]}}),
    )?;

    for name in ["jobs", "mail"] {
        api.create("queues", &json!({"name": name}))?;
    }
    let mut amqp = Amqp::connect(&endpoint)?;
    (0..3).try_for_each(|_| amqp.send("jobs", &Message::new("m")))?;
    let policy =
        json!({"pattern": "^jobs", "apply_to": "queues", "priority": -1, "definition": {"max-length": 1}});
    send(&api, "PUT policy?name=short&create_only=true", policy.clone())?;
    assert_fails(
        &other,
        "PUT policy?name=short&create_only=true",
        policy.clone(),
        409,
        "already exists",
    )?;
    assert_fails(
        &other,
        "PUT policy?name=short",
        json!({"pattern": "(", "definition": {}}),
        400,
        "invalid pattern",
    )?;
    other.await_matching("policy?name=short", &policy)?;
    other.await_matching("policies", &json!({"items": [{"name": "short", "queues": 1}]}))?;
    other.await_matching(
        "queues?policy=short",
        &json!({"items": [{"name": "jobs", "counts": {"ready": 1}}]}),
    )?;
    other.call("DELETE", "policy?name=short")?;
    api.await_matching("queue?name=jobs", &json!({"policy": null}))?;
    Ok(())
}
